//! Derives the result of a relay from who has sent bytes, and who has closed first.
//!
//! Without HTTP the server's first byte is the success. Its silence is a failure only where servers are known to respond,
//! because in some protocols only the client sends.

use std::time::Duration;

use super::duplex::Duplex;
use crate::ending::By;
use crate::http::Filter;
use crate::outcome::{Class, ClientResult};
use crate::plan::RequestFailure;
use crate::proxy::reporting::failures::{Failed, Protocol, usual_reason};
use crate::proxy::tcp::client::Client;
use crate::proxy::upstream::results::{self, Observation};
use crate::proxy::worker_local::WorkerLocal;

/// A server that closes sooner than this has turned the client away. Later it may only be ending an idle connection.
const AT_ONCE: Duration = Duration::from_secs(1);
/// Without HTTP there is no timeout for a response. A server hangs if its client gives up after this long.
const HANG: Duration = Duration::from_secs(5);

/// What has happened to a relay last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// The client has sent further bytes.
    SentMore,
    /// The client was reset.
    Aborted,
    TimedOut,
    Other,
}

/// Records the result of a relay, if it shows after this turn.
pub(super) fn after(
    turn: Turn,
    duplex: &Duplex,
    filter: Option<&mut Filter>,
    client: &mut Client,
    local: &WorkerLocal,
) {
    let waited = client.lifecycle.waited(local.now);
    let position = duplex.server.position() as usize;
    let observation = match filter {
        Some(filter) => of_http(filter, turn, duplex, client, waited),
        // The request that began a tunnel has its result already.
        None if client.service.http.is_some() || client.lifecycle.has_succeeded() => None,
        // A server may close a data connection without a byte, as after an upload or for a stranger.
        None if client.service.is_data_port(position, client.port()) => None,
        None => of_stream(turn, duplex, client, waited),
    };
    if let Some(observation) = observation {
        let status = if let Observation::Response(status) = observation { status } else { 0 };
        if let Some(outcome) =
            results::record(observation, &client.service, position, &mut client.lifecycle, local)
        {
            client.record_at(Some(position), (outcome, status), local);
            if status >= 400 || outcome.class() != Class::Served {
                let mut failed = Failed { status, ..client.failed(outcome, Some(position)) };
                if status > 0 {
                    failed.protocol = Protocol::Http1;
                }
                local.failures.record(&failed, usual_reason(outcome), local.now);
            }
        }
    }
}

/// Counts a client as served if its connection has carried data since the last call. The clients of a database keep their
/// connections for hours, so new ones say little.
pub(super) fn sample_data(duplex: &mut Duplex, client: &Client, local: &WorkerLocal) {
    let service = &client.service;
    if service.http.is_some() || !client.lifecycle.has_succeeded() {
        return;
    }
    let bytes = if service.state.has_responded() { client.bytes_out } else { client.bytes_in };
    if duplex.has_new_data(bytes) {
        let server = Some(duplex.server.position() as usize);
        service.sample(client.peer.ip(), ClientResult::Served, server, local.worker.index);
    }
}

fn of_http(
    filter: &mut Filter,
    turn: Turn,
    duplex: &Duplex,
    client: &Client,
    waited: Duration,
) -> Option<Observation> {
    if let Some(status) = filter.take_last_status() {
        return Some(Observation::Response(status));
    }
    if !filter.awaits_response() || filter.awaits_request_body() || client.lifecycle.has_failed() {
        return None;
    }
    match ended_by(turn, duplex, client)? {
        By::ServerTimeout => Some(Observation::Failure(RequestFailure::Timeout)),
        // The close of a connection that has served earlier requests may have crossed this one.
        By::Server if client.bytes_out == 0 => Some(Observation::Failure(RequestFailure::Closed)),
        By::Client => Some(Observation::ClientLeft(waited)),
        _ => None,
    }
}

fn of_stream(turn: Turn, duplex: &Duplex, client: &Client, waited: Duration) -> Option<Observation> {
    let state = &client.service.state;
    if client.bytes_out > 0 {
        state.set_responded();
        return Some(Observation::Success);
    }
    if client.lifecycle.has_failed() {
        return None;
    }
    let Some(by) = ended_by(turn, duplex, client) else {
        // A client that keeps sending waits for no response.
        return (turn == Turn::SentMore && waited >= AT_ONCE).then_some(Observation::Success);
    };
    let expects_response = client.bytes_in > 0 && state.has_responded();
    match by {
        By::Server if expects_response || (waited < AT_ONCE && !duplex.up.has_input_ended()) => {
            Some(Observation::Failure(RequestFailure::Closed))
        }
        By::ServerTimeout if expects_response => Some(Observation::Failure(RequestFailure::Timeout)),
        By::Client if expects_response && waited >= HANG => {
            Some(Observation::Failure(RequestFailure::Timeout))
        }
        By::Client if expects_response => Some(Observation::ClientLeft(waited)),
        // The client has delivered a message, and has not waited for a response.
        By::Client if client.bytes_in > 0 && waited < AT_ONCE => Some(Observation::Success),
        _ => None,
    }
}

/// The side that has ended the wait for a response; `None` while it goes on.
fn ended_by(turn: Turn, duplex: &Duplex, client: &Client) -> Option<By> {
    match client.lifecycle.known_end() {
        Some(end) => Some(end.by),
        None if turn == Turn::Aborted || client.lifecycle.first_to_close() == By::Client => Some(By::Client),
        None if duplex.down.has_input_ended() => Some(By::Server),
        None => (turn == Turn::TimedOut).then_some(By::ServerTimeout),
    }
}
