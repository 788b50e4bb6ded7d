//! Balancing by request: each request gets a server, and connections to servers are shared.
//!
//! ```text
//! client's driver --ExchangeId--> Exchange --Transport--> a server's connection <--> Pool
//!        ^                           |
//!        +-------ResponseSink--------+
//! ```
//!
//! | file | job |
//! |---|---|
//! | exchange.rs | one request with its response, whatever the protocols: the order of its stages |
//! | transaction.rs | the data that the stages share |
//! | authentication/, buffering/, files/, compression/ | the optional stages |
//! | forwarding.rs | the stage with a server |
//! | awaited.rs | what it waits for, and the timeout of that |
//! | selection.rs | the choice of its server, over all attempts |
//! | attempt.rs, retries.rs | the request at one server, and whether it may be sent again |
//! | route.rs | the newest plan, `client_rate`, the rules, and the head for the server |
//! | outgoing.rs, responder.rs | the request on its way to a server, and the response on its way to the client |
//! | own_response.rs | a response without a server |
//! | trace.rs | the line in the access log |
//! | sides.rs, http1/, http2/ | the interfaces to the protocols, and each version on both sides |
//! | pool.rs | the connections to servers |
//! | reconnect.rs | spreads the reconnects of clients after a move, and before the process ends |
//!
//! A driver is a stage of its client's connection. It starts an exchange for each request, feeds it the body, and
//! advances it. An exchange has its own key, timeout and entry in the queue. The worker only records their events in
//! it, and then calls the driver, so all work happens in [`ExchangeId::advance`].
//!
//! Neither side is read while the other has output pending. Exchanges are reused with their buffers, so a request
//! without optional stages allocates nothing.

mod attempt;
mod authentication;
mod awaited;
mod buffering;
mod compression;
mod exchange;
mod files;
mod forwarding;
mod outgoing;
mod own_response;
mod responder;
mod retries;
mod route;
mod selection;
pub(crate) mod sink;
pub(crate) mod streams;
mod trace;
mod transaction;
mod transport;

use std::collections::HashSet;
use std::sync::Arc;

use cygnet_ha::time::Time;

use self::exchange::Exchange;
use self::route::Router;
use self::sink::{Progress, ResponseSink};
use self::trace::{Finished, Trace};
use crate::ending::{By, End, Phase};
use crate::http::Fault;
use crate::http::compression::Encoders;
use crate::http::message::ParsedRequest;
use crate::http2::{BufferPool, Wakeups};
use crate::plan::{ServerPlan, ServerState, ServicePlan};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::io::timeouts::Timeouts;
use crate::proxy::pool::Pool;
use crate::proxy::reporting::events;
use crate::proxy::tcp::client::Client;
use crate::proxy::upstream::ServerConnection;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_shared::plans::Plans;

/// How many exchanges are kept for reuse.
const SPARE_MAX: usize = 1024;

/// A worker's requests in flight, and its connections to their servers.
pub(crate) struct Requests {
    /// An entry is `None` while its exchange runs.
    exchanges: Slots<Option<Box<Exchange>>>,
    #[expect(clippy::vec_box, reason = "the table holds them in boxes")]
    spare: Vec<Box<Exchange>>,
    /// Indexed by the slots of the exchanges.
    pub(crate) timeouts: Timeouts,
    /// Exchanges that are to be woken at the next tick.
    sleeping: HashSet<Key>,
    router: Router,
    encoders: Encoders,
    pub(crate) http2_buffers: BufferPool,
    /// The memory of the bodies that are being buffered, bytes.
    buffered: usize,
    pub(crate) pool: Pool,
}

/// The client's side of an exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) connection: Key,
    /// The driver's own number for the exchange.
    pub(crate) stream: u32,
    pub(crate) is_http2: bool,
}

/// An event of an exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Signal {
    /// An event of the socket to its server.
    Ready(Ready),
    Timeout,
    /// Its server is down, and `on_down` or an operator ends the requests to it.
    ServerDown,
    Wake,
}

/// A request in flight, for `cygnet connections`.
pub(crate) struct InFlight<'a> {
    pub(crate) connection: Key,
    pub(crate) service: &'a ServicePlan,
    pub(crate) server: Option<&'a ServerPlan>,
}

impl Requests {
    pub(crate) fn new(plans: Arc<Plans>, wakeups: Wakeups) -> Self {
        Self {
            exchanges: Slots::default(),
            spare: Vec::new(),
            timeouts: Timeouts::default(),
            sleeping: HashSet::new(),
            router: Router::new(plans),
            encoders: Encoders::default(),
            http2_buffers: BufferPool::default(),
            buffered: 0,
            pool: Pool::new(wakeups),
        }
    }

    /// Records an event. Returns the owner, whose driver has to advance the exchange.
    pub(crate) fn signal(&mut self, key: Key, signal: Signal) -> Option<Owner> {
        let exchange = self.exchange(key)?;
        exchange.record(signal);
        Some(exchange.owner())
    }

    /// Does the periodic work, and returns the signals that are due.
    pub(crate) fn tick(&mut self) -> Vec<(Key, Signal)> {
        self.follow_plan();
        self.pool.tick();
        let mut expired = Vec::new();
        self.timeouts.take_expired(&mut expired);
        let expired = expired.into_iter().filter_map(|slot| self.exchanges.key_at(slot));
        let woken = self.sleeping.drain().map(|key| (key, Signal::Wake));
        expired.map(|key| (key, Signal::Timeout)).chain(woken).collect()
    }

    pub(crate) fn owner_of(&mut self, key: Key) -> Option<Owner> {
        Some(self.exchange(key)?.owner())
    }

    /// The service whose servers an exchange is for.
    pub(crate) fn service_of(&mut self, key: Key) -> Option<&ServicePlan> {
        self.exchange(key)?.service()
    }

    /// The exchanges that count against this server.
    pub(crate) fn to_server(&self, server: &Arc<ServerState>) -> Vec<Key> {
        self.iter().filter(|(_, exchange)| exchange.has_lease_of(server)).map(|(key, _)| key).collect()
    }

    pub(crate) fn in_flight(&self) -> impl Iterator<Item = InFlight<'_>> {
        self.iter().filter_map(|(_, exchange)| exchange.in_flight())
    }

    /// The site that a client's latest request was for.
    pub(crate) fn site_of(&self, connection: Key) -> Option<&Arc<ServicePlan>> {
        self.router.site_of(connection)
    }

    fn follow_plan(&mut self) {
        if let Some(plan) = self.router.refresh() {
            self.pool.follow(plan);
        }
    }

    fn exchange(&mut self, key: Key) -> Option<&mut Exchange> {
        self.exchanges.get(key)?.as_deref_mut()
    }

    fn iter(&self) -> impl Iterator<Item = (Key, &Exchange)> {
        self.exchanges.iter().filter_map(|(key, exchange)| Some((key, exchange.as_deref()?)))
    }
}

/// Releases all that a client's connection has left, at its end. The end is counted for the client's last site.
pub(crate) fn close_client(key: Key, end: End, client: &mut Client, local: &mut WorkerLocal) {
    local.requests.pool.close_private(key);
    let (site, tunnel) = local.requests.router.forget(key);
    if let Some(tunnel) = tunnel {
        tunnel.with(local, |exchange, _| exchange.count_tunnel(client));
        tunnel.finish_with(end, client, local);
    }
    if let Some(site) = site {
        client.service = site;
    }
}

/// Reports and logs a request that was refused on the level of HTTP/2, so that neither its head nor a status is known.
pub(crate) fn log_refusal(connection: Key, reason: &str, by: By, client: &Client, local: &mut WorkerLocal) {
    let site = Arc::clone(local.requests.site_of(connection).unwrap_or(&client.service));
    events::client_refused(&site, &local.worker, local.now, client.peer, reason);
    local.log.on_request(connection);
    if site.is_logged {
        let end = Some(End::new(by, Phase::Request));
        let finished = Finished {
            owner: Owner { connection, stream: 0, is_http2: true },
            peer: client.peer,
            request_id: None,
            logged_by: &site,
            service: &site,
            head: b"",
            response_headers: b"",
            status: 0,
            from_client: 0,
            to_client: 0,
        };
        let trace = Trace { begun: local.now, parsed: local.now, end, ..Trace::default() };
        trace.log(&finished, client, &mut Vec::new(), local);
    }
}

/// A driver's handle of an exchange. The driver calls [`ExchangeId::finish`] once for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExchangeId(pub(crate) Key);

impl ExchangeId {
    /// Starts an exchange, without any I/O. One for a refused request only responds with the error.
    pub(crate) fn start(
        request: Result<ParsedRequest<'_>, Fault>,
        owner: Owner,
        local: &mut WorkerLocal,
    ) -> Self {
        let key = local.requests.exchanges.insert(None);
        let mut exchange = Exchange::new(key, owner, local.requests.spare.pop(), local.now);
        exchange.accept(request, local);
        local.log.on_request(owner.connection);
        if let Some(entry) = local.requests.exchanges.get(key) {
            *entry = Some(exchange);
        }
        Self(key)
    }

    /// Records when the first byte of the request arrived, if that was before its head was complete.
    pub(crate) fn set_begun(self, begun: Time, local: &mut WorkerLocal) {
        self.with(local, |exchange, _| exchange.set_begun(begun));
    }

    pub(crate) fn send_body(self, data: &[u8], local: &mut WorkerLocal) {
        self.with(local, |exchange, _| exchange.outgoing().push(data));
    }

    pub(crate) fn end_body(self, trailers: &[u8], local: &mut WorkerLocal) {
        self.with(local, |exchange, _| exchange.outgoing().push_end(trailers));
    }

    /// The bytes of the request that no server has taken yet. The driver feeds more when there are none.
    pub(crate) fn unsent(self, local: &mut WorkerLocal) -> usize {
        local.requests.exchange(self.0).map_or(0, Exchange::unsent)
    }

    /// The memory of the body beyond its unsent bytes: the copy for a retry, and unused capacity.
    pub(crate) fn spare(self, local: &mut WorkerLocal) -> usize {
        local.requests.exchange(self.0).map_or(0, |exchange| exchange.outgoing().spare())
    }

    /// Frees the [`spare`](Self::spare) memory.
    pub(crate) fn shrink(self, local: &mut WorkerLocal) {
        self.with(local, |exchange, _| exchange.outgoing().shrink());
    }

    /// Fails a request whose body is invalid or cannot be kept.
    pub(crate) fn fail_request(self, fault: Fault, local: &mut WorkerLocal) {
        self.with(local, |exchange, local| {
            exchange.fail(fault, End::new(By::Proxy, Phase::Request), local);
            exchange.outgoing().discard();
        });
    }

    /// Passes the client's half-close on after the request. An HTTP/1 server decides whether it still responds;
    /// one of HTTP/2 gets a short time for that.
    pub(crate) fn half_close(self, local: &mut WorkerLocal) {
        self.with(local, Exchange::half_close);
    }

    /// Does the work that is possible now, for about the capacity of `sink`. Overwrites [`Buffers::plain`].
    pub(crate) fn advance(
        self,
        sink: &mut impl ResponseSink,
        client: &mut Client,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Progress {
        let progress = self.with(local, |exchange, local| exchange.advance(sink, client, buffers, local));
        progress.unwrap_or(Progress::Truncated)
    }

    /// Offers a free server to a queued exchange. Returns whether it has left the queue, and has to be advanced.
    pub(crate) fn try_dequeue(self, client: &Client, local: &mut WorkerLocal) -> bool {
        self.with(local, |exchange, local| exchange.try_dequeue(client, local)).unwrap_or(false)
    }

    /// After [`Progress::Upgraded`], in place of [`ExchangeId::finish`]: returns the server's connection for a relay,
    /// and gives the client that server's service. The exchange is logged when the client's connection ends.
    pub(crate) fn into_tunnel(
        self,
        client: &mut Client,
        local: &mut WorkerLocal,
    ) -> Option<ServerConnection> {
        self.with(local, |exchange, local| {
            local.requests.router.keep_tunnel(exchange.owner().connection, self);
            exchange.take_tunnel(client, local)
        })?
    }

    /// Logs and frees the exchange. `cause` counts if it has not ended by itself.
    pub(crate) fn finish(self, cause: By, client: &Client, local: &mut WorkerLocal) {
        let phase = local.requests.exchange(self.0).map_or(Phase::Data, |exchange| exchange.phase());
        self.finish_with(End::new(cause, phase), client, local);
    }

    fn finish_with(self, end: End, client: &Client, local: &mut WorkerLocal) {
        let Some(mut exchange) = local.requests.exchanges.remove(self.0).flatten() else { return };
        exchange.finish(end, client, local);
        if local.requests.spare.len() < SPARE_MAX {
            local.requests.spare.push(exchange);
        }
    }

    /// Takes the exchange out of the table for the time of `work`, which may need the table's other entries.
    fn with<T>(
        self,
        local: &mut WorkerLocal,
        work: impl FnOnce(&mut Exchange, &mut WorkerLocal) -> T,
    ) -> Option<T> {
        let mut exchange = local.requests.exchanges.get(self.0)?.take()?;
        let result = work(&mut exchange, local);
        *local.requests.exchanges.get(self.0)? = Some(exchange);
        Some(result)
    }
}
