//! The audit log: one event for every command that changes something, with the request, its author and the
//! outcome. The author appears twice: as the command names it, and as the user that the kernel reports.

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use cygnet_base::events::{EventLog, Severity};
use serde::Serialize;

use super::handler::{ApiResult, Body, body, error_response, respond, short_line};
use super::roles::{Caller, ConnectedCaller, changes_something};
use super::types::{AUTHOR_BYTES_MAX, ApiError, COMMENT_BYTES_MAX, ErrorCode};
use crate::base::task;

/// The subject and the kind of audit events.
const COMMAND: &str = "command";

/// A request that changes something.
pub trait Command {
    /// Describes the request for the audit log.
    fn audit(&self) -> AuditEntry<'_>;

    /// Checks the request by itself, before its handler runs.
    fn validate(&self) -> ApiResult<()> {
        Ok(())
    }
}

/// A request, as the audit log records it.
pub struct AuditEntry<'c> {
    /// The equivalent command line; `None` for a dry run, which is not recorded.
    pub(crate) command_line: Option<String>,
    /// The author that the request names.
    pub(crate) author: &'c str,
    /// The author's reason.
    pub(crate) comment: &'c str,
}

/// Attached to a response: the command line, its author and the reason.
#[derive(Clone)]
struct AuditedCommand(String, String, String);

/// Attached to a response: the reason why nothing was done.
#[derive(Clone)]
pub(crate) struct NotDone(pub(crate) ErrorCode, pub(crate) String);

/// Runs a command, and attaches to the response the data that `record` writes to the history.
pub async fn command<C: Command, T: Serialize>(
    request: Body<C>,
    work: impl AsyncFnOnce(C) -> ApiResult<T>,
) -> Response {
    let command = match body(request).and_then(check_author) {
        Ok(command) => command,
        Err(error) => return error_response(error),
    };
    let AuditEntry { command_line, author, comment } = command.audit();
    let recorded =
        command_line.map(|command_line| AuditedCommand(command_line, author.to_owned(), comment.to_owned()));
    let mut response = respond(async {
        command.validate()?;
        work(command).await
    })
    .await;
    if let Some(recorded) = recorded {
        response.extensions_mut().insert(recorded);
    }
    response
}

fn check_author<C: Command>(command: C) -> Result<C, ApiError> {
    let AuditEntry { author, comment, .. } = command.audit();
    short_line("author", author, AUTHOR_BYTES_MAX)?;
    short_line("comment", comment, COMMENT_BYTES_MAX)?;
    Ok(command)
}

/// Records commands. A command that has begun runs to its end even if the caller disconnects, so that every
/// change is recorded.
pub(crate) async fn record(State(events): State<EventLog>, request: Request, next: Next) -> Response {
    if !changes_something(request.method(), request.uri().path()) {
        return next.run(request).await;
    }
    let caller = request.extensions().get::<ConnectInfo<ConnectedCaller>>();
    let caller = caller.and_then(|ConnectInfo(connected)| connected.caller.clone());
    let carried = task::spawn(async move {
        let response = next.run(request).await;
        if let Some(recorded) = response.extensions().get::<AuditedCommand>() {
            write_event(&events, recorded, response.extensions().get(), caller.as_ref());
        }
        response
    });
    carried.await.unwrap_or_else(|error| {
        let error = format!("the command failed inside: {error}");
        error_response(ApiError::new(ErrorCode::Error, error, "see the log of the node"))
    })
}

fn write_event(
    events: &EventLog,
    recorded: &AuditedCommand,
    failed: Option<&NotDone>,
    caller: Option<&Caller>,
) {
    let outcome = match failed {
        None => (Severity::Info, "done".to_owned()),
        Some(NotDone(ErrorCode::TimedOut, error)) => (Severity::Warning, format!("undecided: {error}")),
        Some(NotDone(_, error)) => (Severity::Info, format!("not done: {error}")),
    };
    write_outcome(events, recorded, outcome, caller);
}

/// Records that a command begins whose result comes too late for the history, because this process then has no log.
pub(crate) fn record_start(events: &EventLog, command: &impl Command, caller: Option<&Caller>) {
    if let AuditEntry { command_line: Some(line), author, comment } = command.audit() {
        let recorded = AuditedCommand(line, author.to_owned(), comment.to_owned());
        write_outcome(events, &recorded, (Severity::Info, "started".to_owned()), caller);
    }
}

fn write_outcome(
    events: &EventLog,
    AuditedCommand(command_line, author, comment): &AuditedCommand,
    (severity, outcome): (Severity, String),
    caller: Option<&Caller>,
) {
    let user = caller.map_or_else(|| "an unknown user".to_owned(), ToString::to_string);
    let comment = if comment.is_empty() { String::new() } else { format!(": {comment}") };
    let (what, why) = (format!("cygnet {command_line}: {outcome}"), format!("by {author} ({user}){comment}"));
    events.record_kind(severity, COMMAND, COMMAND, what, why);
}
