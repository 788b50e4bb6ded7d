//! A client's connection, from accept to close: the transitions between its stages.
//!
//! ```text
//! Accepted --> [ Handshake ] --+--> Connecting --> Relay --+--> Closing
//!                              |                     ^     |
//!                              +--> Http1 -----------+-----+     a relay after an upgrade
//!                              |                           |
//!                              +--> Http2 -----------------+
//!                              |                           |
//!                              +--> LocalResponse ---------+
//! ```
//!
//! Each stage is a type that owns the data it needs, borrows the [`Client`], and returns what is to happen next.
//! `Handshake` and `Connecting` also go on to `Closing` when they have an alert or an error response to deliver.
//! Every stage may end the connection at once, with a [`Termination`].

use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use super::client::Client;
use super::closing::{Closing, Leftover};
use super::connecting::Connecting;
use super::handshake::{self, Handshake};
use super::http1::{self, Http1Client};
use super::http2::Http2Client;
use super::local_response::LocalResponse;
use super::relay::Relay;
use crate::ending::{By, End};
use crate::http::Exchanges;
use crate::outcome::{Class, Outcome};
use crate::plan::{Plan, ServerPlan, ServerState};
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::slots::Key;
use crate::proxy::limits::capacity::Permit;
use crate::proxy::limits::response_budget::Backlog;
use crate::proxy::reporting::failures::interruption;
use crate::proxy::reporting::lifecycle::Lifecycle;
use crate::proxy::reporting::stage::{Close, Stage, Status, Step, Termination};
use crate::proxy::requests::client::ClientFacts;
use crate::proxy::requests::handle::Owner;
use crate::proxy::requests::table::ExchangeTable;
use crate::proxy::upstream::Progress;
use crate::proxy::worker_local::WorkerLocal;
use crate::{balance, http2};

/// A connection as shown to an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Unique among the open connections: the worker in the upper 32 bits, the slot in the lower ones.
    pub id: u64,
    pub worker: usize,
    pub service: Arc<str>,
    /// The client; 0.0.0.0:0 for a client of a Unix socket.
    pub peer: SocketAddr,
    /// The proxy in front, if the connection began with a PROXY protocol header.
    pub front: Option<SocketAddr>,
    /// The server's position in the service, once one is selected.
    pub server: Option<usize>,
    pub server_name: Option<Arc<str>>,
    pub client_fd: i32,
    /// The descriptor of the server's socket, if there is one.
    pub server_fd: Option<i32>,
    /// Bytes that wait to be written to the client.
    pub pending_down: usize,
    /// Bytes that wait to be written to the server.
    pub pending_up: usize,
    pub to_client: u64,
    pub from_client: u64,
    pub stage: Stage,
}

/// A connection in a worker's table. There may be a million, so rarely used data is boxed.
///
/// The event handlers return a [`Termination`] when the connection is over; the caller then calls [`Connection::end`].
pub(crate) struct Connection {
    client: Client,
    state: State,
    /// The last field, so that both sockets are closed before another client is admitted.
    _permit: Permit,
}

#[derive(Default)]
enum State {
    /// Before the first stage, and for a moment during each transition.
    #[default]
    Accepted,
    Handshake(Handshake),
    Connecting(Connecting),
    Relay(Relay),
    Http1(Box<Http1Client>),
    Http2(Box<Http2Client>),
    LocalResponse(LocalResponse),
    Closing(Closing),
}

impl Connection {
    pub(crate) fn new(client: Client, permit: Permit) -> Self {
        Self { client, state: State::Accepted, _permit: permit }
    }

    /// Enters the first stage, and registers the client's socket unless the connection is over already.
    pub(crate) fn start(
        &mut self,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let client = &mut self.client;
        if let Some(observer) = &client.service.observer {
            observer.opened(local.worker.index, client.peer);
        }
        local.timeouts.begin(key.index());
        client.lifecycle.on_accept(local.now);
        // A route, a request or a new plan may lead to a service with a log.
        if client.service.is_logged || client.service.routes.is_some() || client.service.balances_requests() {
            local.log.on_accept(key, local.now);
        }
        if client.deny_if_banned(local) {
            return Some(Termination::Refused);
        }
        let termination = if Handshake::is_needed(client) {
            let Some(handshake) = Handshake::start(client, key, local) else {
                return Some(Termination::Refused);
            };
            self.state = State::Handshake(handshake);
            self.advance(key, exchanges, local)
        } else {
            self.serve(Vec::new(), key, exchanges, local)
        };
        termination.or_else(|| {
            let added = local.reactor.add_connection(self.client.stream.socket.fd(), Token::Client(key));
            added.is_err().then_some(Termination::Aborted)
        })
    }

    pub(crate) fn on_client_event(
        &mut self,
        ready: Ready,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        self.client.stream.socket.mark_ready(ready);
        match &self.state {
            State::Connecting(connecting) => connecting.on_client_event(ready, &mut self.client, key),
            _ => self.advance(key, exchanges, local),
        }
    }

    pub(crate) fn on_server_event(
        &mut self,
        ready: Ready,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        match &mut self.state {
            State::Connecting(connecting) => {
                let progress = connecting.on_server_event(ready, &mut self.client, key, local);
                self.after_connecting(progress, key, exchanges, local)
            }
            State::Relay(relay) => {
                relay.mark_server_ready(ready);
                self.advance(key, exchanges, local)
            }
            // The server's socket was closed earlier in this turn.
            State::Accepted
            | State::Handshake(_)
            | State::Http1(_)
            | State::Http2(_)
            | State::LocalResponse(_)
            | State::Closing(_) => None,
        }
    }

    /// Continues after an event of one of the client's requests.
    pub(crate) fn on_exchange(
        &mut self,
        owner: Owner,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let State::Http2(http) = &mut self.state else {
            return self.advance(owner.connection, exchanges, local);
        };
        let step = http.on_exchange(owner, &mut self.client, exchanges, local);
        self.take_step(step, owner.connection, exchanges, local)
    }

    /// Makes a client whose requests are balanced leave with its next response, or after it was idle for `grace`.
    pub(crate) fn reconnect(&mut self, grace: Duration, key: Key, local: &mut WorkerLocal) {
        match &mut self.state {
            State::Http1(http) => http.reconnect(grace, &self.client, key, local),
            State::Http2(http) => http.reconnect(grace, key, local),
            _ => {}
        }
    }

    /// Closes an HTTP/1 connection that has no request in progress.
    pub(crate) fn close_if_idle(
        &mut self,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let State::Http1(http) = &mut self.state else { return None };
        let step = http.close_if_idle(&self.client, key, local);
        self.take_step(step, key, exchanges, local)
    }

    /// Handles the expiry of the connection's timeout. A retry selects among the servers of `plan`.
    pub(crate) fn on_timeout(
        &mut self,
        plan: &Plan,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        match &mut self.state {
            State::Handshake(handshake) => {
                handshake.report_incomplete(By::ClientTimeout, &mut self.client, key, local);
                Some(Termination::Aborted)
            }
            State::Connecting(connecting) => {
                let progress = connecting.on_timeout(plan, &mut self.client, key, local);
                self.after_connecting(progress, key, exchanges, local)
            }
            State::Relay(relay) => {
                let step = relay.on_timeout(&mut self.client, key, local);
                self.take_step(step, key, exchanges, local)
            }
            State::Http1(http) => {
                let next = http.on_timeout(&mut self.client, key, exchanges, local);
                self.after_http1(next, key, exchanges, local)
            }
            State::Http2(http) => {
                let step = http.on_timeout(&mut self.client, key, exchanges, local);
                self.take_step(step, key, exchanges, local)
            }
            State::LocalResponse(response) => {
                let step = response.on_timeout(&mut self.client, key, local);
                self.take_step(step, key, exchanges, local)
            }
            State::Closing(closing) => closing.on_timeout(&self.client, key, local),
            State::Accepted => Some(Termination::TimedOut),
        }
    }

    /// Continues the work that did not fit into the last turn.
    pub(crate) fn on_rescheduled(
        &mut self,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        self.client.stream.socket.is_rescheduled = false;
        self.advance(key, exchanges, local)
    }

    /// Offers a free server to a client in the queue. Returns `None` if the client stays in the queue.
    pub(crate) fn try_dequeue(
        &mut self,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Option<Termination>> {
        let State::Connecting(connecting) = &mut self.state else { return None };
        let progress = connecting.try_dequeue(&mut self.client, key, local)?;
        Some(self.after_connecting(progress, key, exchanges, local))
    }

    /// Lets a client in the queue select among the servers of a newer plan.
    pub(crate) fn adopt_plan(&mut self, plan: &Plan) {
        if let State::Connecting(connecting) = &mut self.state {
            connecting.adopt_plan(plan, &mut self.client);
        }
    }

    /// Ends the relay to a server that is down, so that the client reconnects and gets another one.
    pub(crate) fn abandon_server(
        &mut self,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let State::Relay(relay) = &mut self.state else { return None };
        relay.abandon_server(&mut self.client);
        self.advance(key, exchanges, local)
    }

    /// Keeps the client's sticky entry from expiring while the connection is idle. Under Pen's rules it does expire.
    pub(crate) fn keep_sticky(&mut self, key: Key, exchanges: &ExchangeTable, local: &WorkerLocal) {
        let client = &self.client;
        match &mut self.state {
            _ if client.service.settings.quirks.remembers_attempts => {}
            State::Relay(relay) => relay.keep_sticky(client, local),
            State::Http1(_) | State::Http2(_) => {
                let site = exchanges.site_of(key).unwrap_or(&client.service);
                balance::prolong(site, &local.worker.clients, client.sticky_key(), local.unix(site));
            }
            _ => {}
        }
    }

    /// Starts the keepalive of a relay's server, and counts its client as served if it has carried data since the last call.
    pub(crate) fn visit(&mut self, local: &WorkerLocal) {
        if let State::Relay(relay) = &mut self.state {
            relay.visit(&self.client, local);
        }
    }

    /// Checks whether a pending reset can be sent. Called once a tick.
    pub(crate) fn poll_reset(&mut self, key: Key, local: &mut WorkerLocal) -> Option<Termination> {
        let State::Closing(closing) = &mut self.state else { return None };
        closing.poll_reset(&self.client, key, local)
    }

    /// Returns idle pipes to the worker's pool, and whether the connection still has any. Called once a tick.
    pub(crate) fn release_idle_pipes(&mut self, local: &mut WorkerLocal) -> bool {
        let State::Relay(relay) = &mut self.state else { return false };
        relay.release_idle_pipes(local)
    }

    /// Does all the work that the known readiness of the sockets allows.
    fn advance(
        &mut self,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let client = &mut self.client;
        let step = match &mut self.state {
            State::Accepted | State::Connecting(_) => return None,
            State::Handshake(handshake) => {
                let progress = handshake.advance(client, key, local);
                return self.after_handshake(progress, key, exchanges, local);
            }
            State::Relay(relay) => relay.advance(client, key, local),
            State::Http1(http) => {
                let next = http.advance(client, key, exchanges, local);
                return self.after_http1(next, key, exchanges, local);
            }
            State::Http2(http) => http.advance(client, key, exchanges, local),
            State::LocalResponse(response) => response.advance(client, key, local),
            State::Closing(closing) => return closing.advance(client, key, local),
        };
        self.take_step(step, key, exchanges, local)
    }

    fn after_handshake(
        &mut self,
        progress: handshake::Progress,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        match progress {
            handshake::Progress::Incomplete(step) => self.take_step(step, key, exchanges, local),
            handshake::Progress::Done { early_data } => {
                self.leave_stage(exchanges, local);
                self.serve(early_data, key, exchanges, local)
            }
        }
    }

    /// Starts to serve the client. `early_data` was read during the handshake.
    fn serve(
        &mut self,
        early_data: Vec<u8>,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        if self.client.service.responds_locally() {
            if let Some(why) = self.client.denial(local.now) {
                self.client.deny(&why, local);
                return Some(Termination::Refused);
            }
            self.state = State::LocalResponse(LocalResponse::start(early_data, &self.client, key, local));
            return self.advance(key, exchanges, local);
        }
        if self.client.service.balances_requests() {
            let is_http2 = self.client.stream.tls().is_some_and(|tls| tls.alpn() == Some(http2::ALPN));
            return self.serve_requests(early_data, is_http2, key, exchanges, local);
        }
        let (connecting, progress) = Connecting::start(early_data, &mut self.client, key, local);
        self.state = State::Connecting(connecting);
        self.after_connecting(progress, key, exchanges, local)
    }

    /// Starts the stage of a client whose requests are balanced. `input` was read before.
    fn serve_requests(
        &mut self,
        input: Vec<u8>,
        is_http2: bool,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        local.timeouts.set(key.index(), None);
        self.state = if is_http2 {
            State::Http2(Box::new(Http2Client::new(&input, &mut self.client, local)))
        } else {
            State::Http1(Box::new(Http1Client::new(input, &mut self.client)))
        };
        if let Some(grace) = local.reconnects.grace_for_new(|| self.client.stream.socket.local_ip()) {
            self.reconnect(grace, key, local);
        }
        self.advance(key, exchanges, local)
    }

    fn after_http1(
        &mut self,
        next: http1::Next,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        match next {
            http1::Next::Step(step) => self.take_step(step, key, exchanges, local),
            http1::Next::Http2(input) => {
                self.leave_stage(exchanges, local);
                self.serve_requests(input, true, key, exchanges, local)
            }
            http1::Next::Tunnel(server, early_data) => {
                self.leave_stage(exchanges, local);
                self.state =
                    State::Relay(Relay::with_filter(None, server, early_data, &mut self.client, key, local));
                self.advance(key, exchanges, local)
            }
        }
    }

    fn after_connecting(
        &mut self,
        progress: Progress,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let State::Connecting(connecting) = &mut self.state else { return None };
        match progress {
            Progress::Pending => None,
            // A whole connection accepts no pooled one.
            Progress::ClientGone | Progress::Pooled { .. } => Some(Termination::Aborted),
            Progress::Unavailable(unavailable) => {
                let step = connecting.refuse(&unavailable, &mut self.client, key, local);
                self.take_step(step, key, exchanges, local)
            }
            Progress::Connected(server) => {
                let early_data = connecting.take_early_data();
                self.state = State::Relay(Relay::start(server, early_data, &mut self.client, key, local));
                self.advance(key, exchanges, local)
            }
        }
    }

    fn take_step(
        &mut self,
        step: Step,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let close = match step {
            Step::Continue => return None,
            Step::End(termination) => return Some(termination),
            Step::Close(close) => close,
        };
        if let (State::Relay(relay), Close::Respond(_) | Close::Reset) = (&self.state, &close) {
            // The server may have half a request, and must not take it for a whole one.
            relay.reset_server_on_close();
        }
        let leftover = self.leave_stage(exchanges, local);
        let (closing, termination) = Closing::start(close, leftover, &mut self.client, key, local);
        self.state = State::Closing(closing);
        termination
    }

    /// Drops the current stage with its server's socket, and returns what [`Closing`] needs of it.
    fn leave_stage(&mut self, exchanges: &mut ExchangeTable, local: &mut WorkerLocal) -> Leftover {
        match std::mem::take(&mut self.state) {
            State::Relay(relay) => relay.into_leftover(&self.client, local),
            mut state => {
                let client_eof = match &state {
                    State::Connecting(connecting) => connecting.client_eof(),
                    State::Http1(http) => http.client_eof(),
                    State::Http2(http) => http.client_eof(),
                    State::LocalResponse(response) => response.client_eof(),
                    _ => false,
                };
                state.release(By::Client, &self.client, exchanges, local);
                local.log.recycle(state.take_exchanges());
                Leftover { client_eof, ..Leftover::default() }
            }
        }
    }

    /// Logs and counts the connection, and closes its sockets so that both peers can tell how it ended.
    pub(crate) fn end(
        mut self,
        key: Key,
        termination: Termination,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        local.timeouts.set(key.index(), None);
        let status = self.state.status(&self.client);
        let end = self.client.lifecycle.end(termination, &status, &self.client.service);
        let (server, output_finished) = (status.server, status.output_finished);
        let is_orderly = match termination {
            Termination::Finished | Termination::Closed => true,
            Termination::TimedOut => status.pending_up + status.pending_down == 0,
            Termination::Refused => self.client.service.settings.quirks.closes_refused,
            Termination::Aborted | Termination::Killed => false,
        };
        let socket = &mut self.client.stream.socket;
        if termination == Termination::Killed {
            socket.allow_lost_address();
        }
        if termination == Termination::Closed || !is_orderly && output_finished {
            // With unread input, close(2) would send a reset, and destroy the output that is still in flight.
            let _ = socket.recv(&mut local.buffer);
        } else if !is_orderly {
            socket.reset_on_close();
        }
        if let (State::Relay(relay), false) = (&self.state, is_orderly) {
            relay.reset_server_on_close();
        }
        // The lease is released before the end shows in any counter or log.
        self.state.release(end.by, &self.client, exchanges, local);
        let had_requests = self.client.service.balances_requests()
            && exchanges.close_client(key, end, &mut self.client, local);
        if !had_requests && end != End::NORMAL {
            self.record_interruption(end, server, local);
        }
        if !had_requests && self.client.lifecycle.outcome.is_none() {
            self.client.record(Outcome::of_end(end.by), local);
        }
        let (client, worker) = (&self.client, local.worker.index);
        if client.service.is_logged {
            local.log.connection_end(
                &client.log_subject(key, server),
                self.state.take_exchanges(),
                end,
                local.now,
            );
        }
        client.lifecycle.count(end, termination, local.now, client.service.state.shard(worker));
        if let Some(observer) = &client.service.observer {
            let server = server.map(|position| position as usize);
            observer.closed(worker, client.peer, server, client.bytes_out, client.bytes_in);
        }
    }

    /// Keeps the end of a connection that its client has not asked for, unless a stage has reported a failure.
    fn record_interruption(&self, end: End, server: Option<u32>, local: &WorkerLocal) {
        let client = &self.client;
        let has_failed = client.lifecycle.outcome.is_some_and(|outcome| outcome.class() != Class::Served);
        let Some(server) = server.filter(|_| !has_failed) else { return };
        // An HTTP client expects that an idle connection ends.
        let is_expected = end.by == By::ClientTimeout && client.service.http.is_some();
        if let Some(reason) = interruption(end.by).filter(|_| !is_expected) {
            let failed = client.failed(Outcome::of_end(end.by), Some(server as usize));
            local.failures.record(&failed, reason, local.now);
        }
    }

    pub(crate) fn backlog(&self, exchanges: &mut ExchangeTable) -> Backlog {
        let client = &self.client;
        let pending = client.stream.pending_memory();
        let in_stage = match &self.state {
            State::Http1(http) if pending > 0 => http.response_memory(exchanges),
            State::Http2(http) => http.response_memory(client),
            _ => 0,
        };
        Backlog { client: client.peer.ip(), memory: pending + in_stage, written: client.bytes_out }
    }

    pub(crate) fn lifecycle(&mut self) -> &mut Lifecycle {
        &mut self.client.lifecycle
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn is_in_handshake(&self) -> bool {
        matches!(self.state, State::Handshake(_))
    }

    /// Whether the connection is established to this server, and counts against its limit.
    pub(crate) fn relays_to(&self, server: &Arc<ServerState>) -> bool {
        matches!(&self.state, State::Relay(relay) if relay.has_lease_of(server))
    }

    /// Why `plan` no longer accepts the certificate of the relay's server.
    pub(crate) fn server_refusal(&self, plan: &Plan) -> Option<&'static str> {
        let State::Relay(relay) = &self.state else { return None };
        let server = relay.server();
        plan.server_refusal(&self.client.service, server.position() as usize, server.stream.tls()?)
    }

    /// The server, once one is selected.
    pub(crate) fn server(&self) -> Option<&ServerPlan> {
        self.client.service.servers.get(self.server_position()?)
    }

    pub(crate) fn server_position(&self) -> Option<usize> {
        self.state.status(&self.client).server.map(|position| position as usize)
    }

    pub(crate) fn info(&self, key: Key, worker: usize) -> ConnectionInfo {
        let (client, status) = (&self.client, self.state.status(&self.client));
        ConnectionInfo {
            id: (worker as u64) << 32 | key.index() as u64,
            worker,
            service: Arc::clone(&client.service.name),
            peer: client.peer,
            front: client.front(),
            server: status.server.map(|position| position as usize),
            server_name: self.server().map(|server| Arc::clone(&server.name)),
            client_fd: client.stream.socket.fd().as_raw_fd(),
            server_fd: status.server_fd,
            pending_down: status.pending_down,
            pending_up: status.pending_up,
            to_client: client.bytes_out,
            from_client: client.bytes_in,
            stage: status.stage,
        }
    }
}

impl State {
    fn status(&self, client: &Client) -> Status<'_> {
        let mut status = match self {
            Self::Accepted => Status::new(Stage::New),
            Self::Handshake(_) => Status::new(Stage::Handshake),
            Self::Connecting(connecting) => connecting.status(),
            Self::Relay(relay) => relay.status(),
            Self::Http1(_) | Self::Http2(_) => Status::new(Stage::Relaying),
            Self::LocalResponse(_) => Status::new(Stage::LocalResponse),
            Self::Closing(closing) => closing.status(),
        };
        status.pending_down += client.stream.pending();
        status
    }

    /// Returns everything that the stage holds of the worker's and the server's limits. Called once for a stage.
    /// `cause` is to blame for the requests that are still in progress.
    fn release(
        &mut self,
        cause: By,
        client: &Client,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        match self {
            Self::Accepted => {}
            Self::Handshake(_) => local.handshakes.finish(),
            Self::Connecting(connecting) => connecting.cancel(client, local),
            Self::Relay(relay) => relay.release(client, local),
            Self::Http1(http) => http.release(cause, client, exchanges, local),
            Self::Http2(http) => http.release(cause, client, exchanges, local),
            Self::LocalResponse(response) => response.release(local),
            Self::Closing(closing) => closing.release(local),
        }
    }

    /// Takes the requests that are not logged yet.
    fn take_exchanges(&mut self) -> Option<Box<Exchanges>> {
        match self {
            Self::Accepted | Self::Handshake(_) | Self::Connecting(_) | Self::Http1(_) | Self::Http2(_) => {
                None
            }
            Self::Relay(relay) => relay.take_exchanges(),
            Self::LocalResponse(response) => response.take_exchanges(),
            Self::Closing(closing) => closing.take_exchanges(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_stays_small_in_every_stage() {
        assert!(size_of::<Connection>() <= 208, "{} bytes", size_of::<Connection>());
    }
}
