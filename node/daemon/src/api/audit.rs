//! The audit log: one event for every command that changes something, with the request, its author and the
//! outcome. The author appears twice: as the command names it, and as the user that the kernel reports.

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use cygnet_config::shortened;
use cygnet_ha::events::{EventLog, Severity};
use serde::Serialize;

use super::roles::{Caller, ConnectedCaller, changes_something};
use super::router::{Answer, Body, answer, body, refuse, short_line};
use super::types::{
    AUTHOR_BYTES_MAX, Admin, ApiError, COMMENT_BYTES_MAX, ErrorCode, MemberAction, MemberChange, NewToken,
    SetNode, SetServer, SwitchOver,
};
use crate::access::types::NewAccess;
use crate::certificates::types::{PutCertificate, RemoveCertificate};
use crate::configuration::types::{ApplyConfig, ConfirmConfig, RollBack};
use crate::connections::routes::EndConnections;
use crate::drill::types::Drill;
use crate::hooks::types::TestHook;
use crate::machines::types::SetMachine;
use crate::upgrade::types::Upgrade;

/// Subject and kind of these events.
const COMMAND: &str = "command";

/// A request that changes something.
pub(crate) trait Command {
    /// What is to be recorded of it.
    fn asked(&self) -> Asked<'_>;
}

/// A request, as it is recorded.
pub(crate) struct Asked<'c> {
    /// The command line for it; `None` for a dry run.
    words: Option<String>,
    /// The author, as the request names it.
    author: &'c str,
    /// The reason, in the author's words.
    comment: &'c str,
}

/// Attached to a response: the command line, its author and the reason.
#[derive(Clone)]
struct Recorded(String, String, String);

/// Attached to a response: the reason why nothing was done.
#[derive(Clone)]
pub(crate) struct NotDone(pub(crate) ErrorCode, pub(crate) String);

/// Runs a command, and attaches to the response the data that [`note`] records.
pub(crate) async fn command<C: Command, T: Serialize>(
    request: Body<C>,
    work: impl AsyncFnOnce(C) -> Answer<T>,
) -> Response {
    let command = match body(request).and_then(sound) {
        Ok(command) => command,
        Err(error) => return refuse(error),
    };
    let Asked { words, author, comment } = command.asked();
    let recorded = words.map(|words| Recorded(words, author.to_owned(), comment.to_owned()));
    let mut response = answer(work(command)).await;
    if let Some(recorded) = recorded {
        response.extensions_mut().insert(recorded);
    }
    response
}

fn sound<C: Command>(command: C) -> Result<C, ApiError> {
    let Asked { author, comment, .. } = command.asked();
    short_line("author", author, AUTHOR_BYTES_MAX)?;
    short_line("comment", comment, COMMENT_BYTES_MAX)?;
    Ok(command)
}

/// Records commands. A command that has begun runs to its end even if the caller disconnects, so that every
/// change is recorded.
pub(crate) async fn note(State(events): State<EventLog>, request: Request, next: Next) -> Response {
    if !changes_something(request.method(), request.uri().path()) {
        return next.run(request).await;
    }
    let caller = request.extensions().get::<ConnectInfo<ConnectedCaller>>();
    let caller = caller.and_then(|ConnectInfo(connected)| connected.caller.clone());
    let carried = tokio::spawn(async move {
        let response = next.run(request).await;
        if let Some(recorded) = response.extensions().get::<Recorded>() {
            write(&events, recorded, response.extensions().get(), caller.as_ref());
        }
        response
    });
    carried.await.unwrap_or_else(|error| {
        let error = format!("the command failed inside: {error}");
        refuse(ApiError::new(ErrorCode::Error, error, "see the log of the node"))
    })
}

fn write(events: &EventLog, recorded: &Recorded, failed: Option<&NotDone>, caller: Option<&Caller>) {
    let Recorded(words, author, comment) = recorded;
    let (severity, outcome) = match failed {
        None => (Severity::Info, "done".to_owned()),
        Some(NotDone(ErrorCode::TimedOut, error)) => (Severity::Warning, format!("undecided: {error}")),
        Some(NotDone(_, error)) => (Severity::Info, format!("not done: {error}")),
    };
    let user = caller.map_or_else(|| "an unknown user".to_owned(), ToString::to_string);
    let comment = if comment.is_empty() { String::new() } else { format!(": {comment}") };
    let (what, why) = (format!("cygnet {words}: {outcome}"), format!("by {author} ({user}){comment}"));
    events.record_kind(severity, COMMAND, COMMAND, what, why);
}

impl Command for ApplyConfig {
    fn asked(&self) -> Asked<'_> {
        let force = if self.force { " --force" } else { "" };
        let words = format!("config apply {}{force}", shortened(&self.file));
        Asked { words: Some(words), author: &self.author, comment: &self.comment }
    }
}

impl Command for RollBack {
    fn asked(&self) -> Asked<'_> {
        let to = self.version.map_or_else(String::new, |version| format!(" {version}"));
        let words = (!self.dry_run).then(|| format!("config rollback{to}"));
        Asked { words, author: &self.author, comment: &self.comment }
    }
}

impl Command for ConfirmConfig {
    fn asked(&self) -> Asked<'_> {
        Asked { words: Some("config confirm".to_owned()), author: &self.author, comment: "" }
    }
}

impl Command for SetServer {
    fn asked(&self) -> Asked<'_> {
        let (wish, service, server) = (wish(self.admin), shortened(&self.service), shortened(&self.server));
        Asked { words: Some(format!("server {wish} {service} {server}")), author: &self.author, comment: "" }
    }
}

impl Command for SetMachine {
    fn asked(&self) -> Asked<'_> {
        let moves = if self.moves { " --move" } else { "" };
        let words = format!("server {} {}{moves}", wish(self.admin), shortened(&self.machine));
        Asked { words: (!self.dry_run).then_some(words), author: &self.author, comment: &self.comment }
    }
}

impl Command for EndConnections {
    fn asked(&self) -> Asked<'_> {
        let words = (!self.dry_run).then(|| format!("connections close{}", shortened(&self.options())));
        Asked { words, author: &self.author, comment: &self.comment }
    }
}

impl Command for SetNode {
    fn asked(&self) -> Asked<'_> {
        let words = (!self.dry_run).then(|| format!("node {}", wish(self.admin)));
        Asked { words, author: &self.author, comment: &self.comment }
    }
}

/// The options of a command that moves addresses.
fn which(vips: &[String], to: Option<&String>) -> String {
    let to = to.map_or_else(String::new, |to| format!(" --to {}", shortened(to)));
    let vips: String = vips.iter().map(|vip| format!(" --vip {}", shortened(vip))).collect();
    vips + &to
}

impl Command for SwitchOver {
    fn asked(&self) -> Asked<'_> {
        let words = (!self.dry_run).then(|| format!("switchover{}", which(&self.vips, self.to.as_ref())));
        Asked { words, author: &self.author, comment: "" }
    }
}

impl Command for Drill {
    fn asked(&self) -> Asked<'_> {
        let words = (!self.dry_run).then(|| format!("drill{}", which(&self.vips, self.to.as_ref())));
        Asked { words, author: &self.author, comment: "" }
    }
}

impl Command for MemberChange {
    fn asked(&self) -> Asked<'_> {
        let name = shortened(&self.name);
        let words = match self.action {
            MemberAction::Remove => format!("cluster remove {name}"),
            MemberAction::Promote => format!("cluster promote {name}"),
            MemberAction::Transfer => format!("cluster transfer {name}"),
            MemberAction::Recover => "cluster recover".to_owned(),
            MemberAction::Rotate => "cluster rotate-tickets".to_owned(),
        };
        Asked { words: Some(words), author: &self.author, comment: "" }
    }
}

impl Command for NewToken {
    fn asked(&self) -> Asked<'_> {
        let words = format!("token create{}", if self.witness { " --witness" } else { "" });
        Asked { words: Some(words), author: &self.author, comment: "" }
    }
}

impl Command for NewAccess {
    fn asked(&self) -> Asked<'_> {
        let words = format!("access create {}", shortened(&self.name));
        Asked { words: Some(words), author: &self.author, comment: "" }
    }
}

impl Command for PutCertificate {
    fn asked(&self) -> Asked<'_> {
        let verb = if self.replace { "replace" } else { "add" };
        let words = format!("certificate {verb} {}", shortened(&self.name));
        Asked { words: Some(words), author: &self.author, comment: "" }
    }
}

impl Command for RemoveCertificate {
    fn asked(&self) -> Asked<'_> {
        let words = format!("certificate remove {}", shortened(&self.name));
        Asked { words: Some(words), author: &self.author, comment: "" }
    }
}

impl Command for TestHook {
    fn asked(&self) -> Asked<'_> {
        let words = format!("hook test {}", shortened(&self.name));
        Asked { words: Some(words), author: &self.author, comment: "" }
    }
}

impl Command for Upgrade {
    fn asked(&self) -> Asked<'_> {
        let binary =
            self.binary.as_ref().map_or_else(String::new, |path| format!(" --binary {}", path.display()));
        let words = (!self.dry_run).then(|| format!("upgrade{}", shortened(&binary)));
        Asked { words, author: &self.author, comment: "" }
    }
}

fn wish(admin: Admin) -> &'static str {
    match admin {
        Admin::Ready => "ready",
        Admin::Drain => "drain",
    }
}
