//! Explains a request that has failed, for `cygnet why`.

use std::borrow::Cow;

use super::client::ClientFacts;
use super::handle::Version;
use super::route::Route;
use super::transaction::Transaction;
use crate::access::passwords::PasswordResult;
use crate::http::rules::Url;
use crate::outcome::{Class, Outcome};
use crate::proxy::reporting::failures::{Failed, Protocol, interruption, usual_reason};
use crate::proxy::worker_local::WorkerLocal;

impl From<Version> for Protocol {
    fn from(version: Version) -> Self {
        match version {
            Version::Http1 => Self::Http1,
            Version::Http2 => Self::Http2,
            Version::Http3 => Self::Http3,
        }
    }
}

/// Whether a request that has ended is a failure for its client.
#[inline]
pub(super) fn has_failed(tx: &Transaction, outcome: Outcome) -> bool {
    if tx.responder.status >= 400 || !tx.reason.is_empty() || interruption_of(tx).is_some() {
        return true;
    }
    match outcome {
        Outcome::Denied => true,
        // Without an error, the client has cancelled the request, or repeats it over HTTP/1.
        Outcome::Left | Outcome::Invalid => false,
        _ => outcome.class() != Class::Served && !tx.responder.is_complete,
    }
}

#[inline]
fn interruption_of(tx: &Transaction) -> Option<&'static str> {
    tx.trace.end.filter(|_| !tx.responder.is_complete).and_then(|end| interruption(end.by))
}

#[cold]
pub(super) fn record(tx: &Transaction, outcome: Outcome, client: &impl ClientFacts, local: &WorkerLocal) {
    let (_, server_name) = client.tls_version_and_name();
    let site = client.service().site_named(Some(server_name).filter(|name| !name.is_empty()));
    let mut failed = Failed::new(client.peer(), site, tx.owner.version.into(), outcome);
    failed.status = tx.responder.status;
    if !tx.head.is_empty() {
        let request = tx.request();
        let url = Url::parse(request.method(), request.target(), request.host()).unwrap_or_default();
        failed.method = request.method();
        failed.host = url.host;
        failed.path = url.path;
    }
    let mut reason = Cow::Borrowed(reason_of(tx, outcome));
    if let Some(route) = &tx.route {
        add_route(&mut failed, tx, route);
        if let Some((max, policy)) =
            route.body_limit().filter(|_| outcome == Outcome::Invalid && failed.status == 413)
        {
            failed.policy = policy;
            reason = format!("{reason}: `max_body` is {max} bytes").into();
        }
    }
    if let Some(unavailable) = &tx.unavailable {
        failed.server = unavailable.failed_server().unwrap_or(failed.server);
        reason = unavailable.to_string().into();
    }
    let is_cut_off = (200..400).contains(&failed.status) && !tx.responder.is_complete;
    let prefix = if is_cut_off { "the response was cut off: " } else { "" };
    local.failures.record(&failed, format_args!("{prefix}{reason}"), local.now);
}

fn add_route<'a>(failed: &mut Failed<'a>, tx: &Transaction, route: &'a Route) {
    failed.client = route.origin.client;
    // Without a head, the server name of the handshake is the better clue to the site.
    if !tx.head.is_empty() || route.site.sites.is_none() {
        failed.service = &route.site;
    }
    failed.rule = route.rule();
    failed.policy = tx.history.refusing_policy.get().map(usize::from);
    if route.has_other_service() {
        failed.upstream_service = &route.service.name;
    }
    if let Some(server) = tx.trace.server.and_then(|position| route.service.servers.get(position as usize)) {
        failed.server = &server.name;
    }
}

fn reason_of(tx: &Transaction, outcome: Outcome) -> &'static str {
    if tx.reason.is_empty()
        && let Some(reason) = interruption_of(tx)
    {
        return reason;
    }
    match outcome {
        Outcome::Denied if tx.history.password.get() == Some(PasswordResult::Rejected) => {
            "the user or the password is wrong"
        }
        _ if !tx.reason.is_empty() => tx.reason,
        Outcome::Denied if tx.trace.server.is_some() => "the client is refused, and gets the `abuse` server",
        Outcome::Denied => "the rule responds with this status",
        Outcome::File => "the request does not fit the file",
        _ => usual_reason(outcome),
    }
}
