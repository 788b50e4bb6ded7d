//! A worker's requests in flight. Drivers and the event loop reach an exchange only through this table.

use std::sync::Arc;

use cygnet_base::time::Time;

use super::client::{ClientFacts, ClientState};
use super::exchange::Exchange;
use super::handle::{ExchangeId, InFlight, Owner, Passed, Signal, Version};
use super::route::Router;
use super::sink::{Progress, ResponseSink};
use super::trace::{Finished, Trace};
use crate::ending::{By, End, Phase};
use crate::http::Fault;
use crate::http::message::ParsedRequest;
use crate::http::rules::History;
use crate::outcome::Outcome;
use crate::plan::{Plan, ServerState, ServicePlan};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::cursor::Cursor;
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::io::splice::SplicedPart;
use crate::proxy::pool::Pool;
use crate::proxy::reporting::failures::Failed;
use crate::proxy::reporting::{events, outcomes};
use crate::proxy::upstream::ServerConnection;
use crate::proxy::worker_local::WorkerLocal;

/// How many exchanges are kept for reuse.
const SPARE_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct ExchangeTable {
    entries: Slots<Box<Exchange>>,
    #[expect(clippy::vec_box, reason = "the table holds them in boxes")]
    spare: Vec<Box<Exchange>>,
    router: Router,
    visit_cursor: Cursor,
}

/// The calls of a client's driver.
impl ExchangeTable {
    /// Starts an exchange, without any I/O. One for a refused request only responds with the error.
    pub(crate) fn start(
        &mut self,
        request: Result<ParsedRequest<'_>, Fault>,
        owner: Owner,
        local: &mut WorkerLocal,
    ) -> ExchangeId {
        let key = self.entries.insert_with(|key| {
            let mut exchange = Exchange::new(key, owner, self.spare.pop(), local.now);
            exchange.accept(request, local);
            exchange
        });
        local.log.on_request(owner.connection);
        ExchangeId(key)
    }

    /// Records when the first byte of the request arrived, if that was before its head was complete.
    pub(crate) fn set_begun(&mut self, id: ExchangeId, begun: Time) {
        if let Some(exchange) = self.unfinished(id) {
            exchange.set_begun(begun);
        }
    }

    pub(crate) fn send_body(&mut self, id: ExchangeId, data: &[u8]) {
        if let Some(exchange) = self.unfinished(id) {
            exchange.outgoing().push(data);
        }
    }

    /// Whether [`Self::send_spliced`] may be called now.
    pub(crate) fn takes_spliced(&mut self, id: ExchangeId) -> bool {
        self.unfinished(id).is_some_and(Exchange::takes_spliced)
    }

    /// Like [`Self::send_body`]. The exchange has to be advanced next, which returns the pipe to its pool.
    pub(crate) fn send_spliced(&mut self, id: ExchangeId, pipe: SplicedPart) {
        if let Some(exchange) = self.unfinished(id) {
            exchange.outgoing().push_spliced(pipe);
        }
    }

    pub(crate) fn end_body(&mut self, id: ExchangeId, trailers: &[u8]) {
        if let Some(exchange) = self.unfinished(id) {
            exchange.outgoing().push_end(trailers);
        }
    }

    /// The bytes of the request that no server has taken yet. The driver feeds more when there are none.
    pub(crate) fn unsent(&mut self, id: ExchangeId) -> usize {
        self.unfinished(id).map_or(0, Exchange::unsent)
    }

    /// The memory of the body beyond its unsent bytes: the copy for a retry, and unused capacity.
    pub(crate) fn spare(&mut self, id: ExchangeId) -> usize {
        self.unfinished(id).map_or(0, |exchange| exchange.outgoing().spare())
    }

    /// Frees the [`spare`](Self::spare) memory.
    pub(crate) fn shrink(&mut self, id: ExchangeId) {
        if let Some(exchange) = self.unfinished(id) {
            exchange.outgoing().shrink();
        }
    }

    /// The memory that the exchange holds while its client does not read, bytes.
    pub(crate) fn response_memory(&mut self, id: ExchangeId) -> usize {
        self.unfinished(id).map_or(0, Exchange::response_memory)
    }

    /// Whether the client has to reconnect. That may be known long before the response.
    pub(crate) fn forbids_reuse(&mut self, id: ExchangeId) -> bool {
        self.unfinished(id).is_some_and(|exchange| exchange.forbids_reuse())
    }

    /// Fails a request whose body is invalid or cannot be kept.
    pub(crate) fn fail_request(&mut self, id: ExchangeId, fault: Fault, local: &mut WorkerLocal) {
        if let Some(exchange) = self.unfinished(id) {
            exchange.fail(fault, End::new(By::Proxy, Phase::Request), local);
            exchange.outgoing().discard();
        }
    }

    /// Passes the client's half-close on after the request. An HTTP/1 server decides whether it still responds;
    /// one of HTTP/2 gets a short time for that.
    pub(crate) fn half_close(&mut self, id: ExchangeId, local: &mut WorkerLocal) {
        if let Some(exchange) = self.unfinished(id) {
            exchange.half_close(local);
        }
    }

    /// Does the work that is possible now, for about the capacity of `sink`. Overwrites [`Buffers::plain`].
    pub(crate) fn advance(
        &mut self,
        id: ExchangeId,
        sink: &mut impl ResponseSink,
        client: &mut impl ClientState,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Progress {
        let Some(exchange) = self.entries.get(id.0) else { return Progress::Truncated };
        exchange.advance(sink, client, &mut self.router, buffers, local)
    }

    /// After [`Progress::Upgraded`], in place of [`Self::finish`]: returns the server's connection for a relay,
    /// and gives the client that server's service. The exchange is logged when the client's connection ends.
    pub(crate) fn take_tunnel(
        &mut self,
        id: ExchangeId,
        client: &mut impl ClientState,
        local: &mut WorkerLocal,
    ) -> Option<ServerConnection> {
        let exchange = self.entries.get(id.0)?;
        self.router.keep_tunnel(exchange.owner().connection, id);
        exchange.take_tunnel(client, local)
    }

    /// Logs and frees the exchange. `cause` counts if it has not ended by itself.
    pub(crate) fn finish(
        &mut self,
        id: ExchangeId,
        cause: By,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) {
        if let Some(exchange) = self.unfinished(id) {
            let end = End::new(cause, exchange.phase());
            self.remove(id, end, client, local);
        }
    }

    /// Releases all that a client's connection has left, at its end. The end is counted for the client's last site.
    /// Returns whether the connection had requests.
    pub(crate) fn close_client(
        &mut self,
        key: Key,
        end: End,
        client: &mut impl ClientState,
        local: &mut WorkerLocal,
    ) -> bool {
        local.requests.pool.close_private(key);
        let had_requests = self.router.has_requests(key);
        let (site, tunnel) = self.router.forget(key);
        if let Some(id) = tunnel
            && let Some(exchange) = self.unfinished(id)
        {
            exchange.count_tunnel(client);
            self.remove(id, end, client, local);
        }
        if let Some(site) = site {
            client.set_service(site);
        }
        had_requests
    }

    /// Reports and logs a request that its framing layer has refused, so that neither its head nor a status is known.
    pub(crate) fn log_refusal(
        &self,
        connection: Key,
        version: Version,
        reason: &str,
        by: By,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) {
        let site = Arc::clone(self.site_of(connection).unwrap_or(client.service()));
        events::client_refused(&site, &local.worker, local.now, client.peer(), reason);
        local.log.on_request(connection);
        let outcome = Outcome::of_end(by);
        outcomes::record(outcome, &site, local.worker.index, local.now);
        local.failures.record(&Failed::new(client.peer(), &site, version.into(), outcome), reason, local.now);
        if site.is_logged {
            let end = Some(End::new(by, Phase::Request));
            let finished = Finished {
                owner: Owner { connection, stream: 0, version },
                peer: client.peer(),
                history: &History::default(),
                logged_by: &site,
                service: &site,
                head: b"",
                response_headers: b"",
                status: 0,
                outcome,
                from_client: 0,
                to_client: 0,
            };
            let trace = Trace { begun: local.now, parsed: local.now, end, ..Trace::default() };
            trace.log(&finished, client, &mut Vec::new(), local);
        }
    }

    fn unfinished(&mut self, id: ExchangeId) -> Option<&mut Exchange> {
        let exchange = self.entries.get(id.0);
        debug_assert!(exchange.is_some(), "{id:?} is used after it was finished");
        exchange.map(Box::as_mut)
    }

    fn remove(&mut self, id: ExchangeId, end: End, client: &impl ClientFacts, local: &mut WorkerLocal) {
        let Some(mut exchange) = self.entries.remove(id.0) else { return };
        exchange.finish(end, client, local);
        if self.spare.len() < SPARE_MAX {
            self.spare.push(exchange);
        }
    }
}

/// The calls of the event loop. An event may be older than the end of its exchange; then its key matches nothing.
impl ExchangeTable {
    /// Records an event. Returns the owner, whose driver has to advance the exchange.
    pub(crate) fn signal(&mut self, key: Key, signal: Signal) -> Option<Owner> {
        let exchange = self.entries.get(key)?;
        exchange.record(signal);
        Some(exchange.owner())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Does the periodic work, and returns the signals that are due.
    pub(crate) fn tick(&self, local: &mut WorkerLocal) -> Vec<(Key, Signal)> {
        local.requests.follow_plan();
        local.requests.pool.tick(&mut local.disk, local.now);
        let mut expired = Vec::new();
        local.requests.timeouts.take_expired(&mut expired);
        let expired = expired.into_iter().filter_map(|slot| self.entries.key_at(slot));
        let woken = local.requests.sleeping.drain().map(|key| (key, Signal::Wake));
        expired.map(|key| (key, Signal::Timeout)).chain(woken).collect()
    }

    /// Starts the keepalive of the requests that have lasted until now, for a part of the table.
    pub(crate) fn visit(&mut self) {
        for slot in self.visit_cursor.advance(self.entries.slots()) {
            if let Some(exchange) = self.entries.key_at(slot).and_then(|key| self.entries.get(key)) {
                exchange.start_keepalive();
            }
        }
    }

    pub(crate) fn owner_of(&mut self, key: Key) -> Option<Owner> {
        Some(self.entries.get(key)?.owner())
    }

    /// The service whose servers an exchange is for.
    pub(crate) fn service_of(&mut self, key: Key) -> Option<&ServicePlan> {
        self.entries.get(key)?.service()
    }

    /// The exchanges that count against this server.
    pub(crate) fn to_server(&self, server: &Arc<ServerState>) -> Vec<Key> {
        self.entries
            .iter()
            .filter(|(_, exchange)| exchange.has_lease_of(server))
            .map(|(key, _)| key)
            .collect()
    }

    /// Fails the requests that trusted proxies have sent for banned clients. Returns the exchanges, which have to be
    /// advanced, and the connections that such a request has turned into a tunnel.
    pub(crate) fn fail_banned(&mut self, local: &mut WorkerLocal) -> (Vec<Key>, Vec<Key>) {
        let mut failed = Vec::new();
        let mut tunnels = Vec::new();
        for key in self.entries.iter().map(|(key, _)| key).collect::<Vec<_>>() {
            if let Some(exchange) = self.entries.get(key)
                && exchange.fail_if_banned(local)
            {
                let connection = exchange.owner().connection;
                if self.router.is_tunnel(connection) {
                    tunnels.push(connection);
                } else {
                    failed.push(key);
                }
            }
        }
        (failed, tunnels)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        self.entries.iter().map(|(key, _)| key)
    }

    /// Why `plan` no longer accepts the certificate of the request's server.
    pub(crate) fn server_refusal(&self, key: Key, plan: &Plan, pool: &Pool) -> Option<&'static str> {
        self.entries.peek(key)?.server_refusal(plan, pool)
    }

    pub(crate) fn passed(&self, key: Key) -> Option<Passed<'_>> {
        self.entries.peek(key)?.passed()
    }

    /// Fails a request whose client is not admitted any more. It has to be advanced, unless it has become a tunnel.
    pub(crate) fn fail_as_refused(&mut self, key: Key, local: &mut WorkerLocal) {
        if let Some(exchange) = self.entries.get(key) {
            exchange.fail_as_refused(local);
        }
    }

    pub(crate) fn is_tunnel(&self, connection: Key) -> bool {
        self.router.is_tunnel(connection)
    }

    pub(crate) fn in_flight(&self) -> impl Iterator<Item = InFlight<'_>> {
        self.entries.iter().filter_map(|(_, exchange)| exchange.in_flight())
    }

    /// The site that a client's latest request was for.
    pub(crate) fn site_of(&self, connection: Key) -> Option<&Arc<ServicePlan>> {
        self.router.site_of(connection)
    }

    /// Offers a free server to a queued exchange. Returns whether it has left the queue, and has to be advanced.
    pub(crate) fn try_dequeue(
        &mut self,
        key: Key,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) -> bool {
        self.entries.get(key).is_some_and(|exchange| exchange.try_dequeue(client, local))
    }
}
