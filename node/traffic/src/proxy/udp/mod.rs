//! UDP: the flows of clients through one worker.
//!
//! ```text
//! clients --recvmmsg--> listener --table--> flow --send--> socket connected to the server
//! clients <--sendmmsg-- listener <-- outbox <--recv-- the same socket
//! ```
//!
//! Datagrams of one flow that arrive close together are moved as a train (GRO, GSO): those of clients always,
//! those of servers when several arrived at once. Each remains the datagram that it was.
//!
//! A flow is a client's address and port at one listener. On a wildcard listener, the destination address is part of
//! the flow too, and responses are sent from it. A flow keeps its server and its socket for its whole life, so a
//! response can only reach the client whose datagrams went out through this socket. Sockets are used again for later
//! flows, after a quarantine in which nothing arrived (`quarantine.rs`). The number of flows per worker is limited; a
//! new one replaces a finished one, or is refused (`life.rs`). An upgrade passes the flows with their sockets to the new process (`passed.rs`).
//!
//! If a server refuses a datagram (ICMP), the flow ends, and a copy of the datagram (`recent.rs`) opens a new one.
//! A flow that has had responses first waits for the restart of its server ([`crate::balance::FlowFacts`]).
//! [`crate::health::datagrams`] finds the silent servers.

mod flow;
mod host;
mod life;
mod listening;
pub(crate) mod passed;
mod quarantine;
mod recent;
mod sockets;
mod table;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::flows;
use cygnet_netlink::sockets::udp::{BATCH, Inbox, Listener, Outbox};

use self::flow::Flow;
pub(super) use self::flow::Unanswered;
use self::host::LISTENER;
pub(super) use self::host::{Host, Token};
use self::listening::Listening;
use self::passed::PassedFlow;
use self::recent::RecentDatagrams;
use self::sockets::{SocketId, Sockets};
use self::table::{FlowId, Key};

use crate::availability::Evidence;
use crate::clients::ClientTable;
use crate::log::Record;
use crate::plan::{Admin, ServerState, ServicePlan};
use crate::proxy::limits::capacity::Capacity;

/// Maximum number of flows over all workers, unless the settings say otherwise. The kernel has 28,232 ports for each
/// source address, and takes longer to find a free one the fewer are left.
const FLOWS_DEFAULT: usize = 16_384;
/// Maximum number of sockets in quarantine over all workers: enough for 80,000 new flows a second with the shortest
/// quarantine. Together with the flows they leave some thousand ports to others.
const QUARANTINED_MAX: usize = 8192;
/// The most idle flows that end in one tick; each takes 1 us.
const EXPIRED_PER_TICK: usize = 2048;
/// Maximum number of responses that are read from one socket in one turn, because the other sockets wait.
const RESPONSES_PER_TURN: usize = 16;

/// After this many responses from one socket in one turn, its server is assumed to send bursts of datagrams.
const TRAIN: usize = 4;

/// A flow as shown to an operator.
pub(super) struct OpenFlow<'a> {
    pub(super) client: SocketAddr,
    pub(super) service: &'a Arc<str>,
    pub(super) server: &'a Arc<str>,
    pub(super) age: Duration,
    pub(super) seen: Time,
    pub(super) from_client: u64,
    pub(super) to_client: u64,
}

/// A flow that a move keeps on this node.
#[derive(Clone, Debug)]
pub struct UdpSession {
    /// The addresses and ports in its client's datagrams.
    pub flow: flows::Flow,
    pub age: Duration,
    /// The number of datagrams from the client.
    pub requests: u32,
    /// The number of the latest response, if the kernel has refused to send it.
    pub refused_response: Option<u32>,
}

/// The UDP part of a worker.
#[derive(Debug)]
pub(super) struct Udp {
    worker: usize,
    clients: Arc<ClientTable>,
    /// Seconds since 1970, as of the last tick.
    unix: u32,
    listeners: Vec<Option<Listening>>,
    sockets: Sockets,
    recent: RecentDatagrams,
    flows: usize,
    flows_max: usize,
    /// Allocated with the first listener.
    batches: Option<Box<Batches>>,
    /// Listeners with input. They are read after all responses of servers, at the end of the turn.
    waiting: Vec<usize>,
    /// Counts the turns of the worker's loop.
    turn: u64,
    /// The log records of the flows that have ended in this turn.
    pub(super) log_records: Vec<(Arc<ServicePlan>, Record)>,
    /// The flows that have failed in this turn.
    pub(super) unanswered: Vec<Unanswered>,
}

#[derive(Debug, Default)]
struct Batches {
    inbox: Inbox,
    outbox: Outbox,
    /// The listener through which the outbox is sent.
    through: usize,
    /// The flow of each message in the outbox.
    senders: [Option<FlowId>; BATCH],
}

/// The limits of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) flows: usize,
    /// Sockets without a flow, in quarantine.
    pub(super) quarantine: usize,
}

impl Limits {
    /// One worker's part of the limits. `flows_max` is the limit on flows over all workers, if it is
    /// configured; `descriptors` is what the process may open, of which connections need a part.
    pub(super) fn per_worker(workers: usize, flows_max: Option<usize>, descriptors: usize) -> Self {
        let each = |all: usize| (all / workers.max(1)).max(1);
        Self {
            flows: each(flows_max.unwrap_or(FLOWS_DEFAULT).min(descriptors / 4)),
            quarantine: each(QUARANTINED_MAX.min(descriptors / 4)),
        }
    }
}

impl Udp {
    /// Starts without listeners.
    pub(super) fn new(
        worker: usize,
        clients: Arc<ClientTable>,
        unix: u32,
        limits: Limits,
        capacity: Arc<Capacity>,
    ) -> Self {
        let flows_max = limits.flows.clamp(1, LISTENER as usize);
        Self {
            worker,
            clients,
            unix,
            listeners: Vec::new(),
            sockets: Sockets::new(limits.quarantine, capacity),
            recent: RecentDatagrams::default(),
            flows: 0,
            flows_max,
            batches: None,
            waiting: Vec::new(),
            turn: 0,
            log_records: Vec::new(),
            unanswered: Vec::new(),
        }
    }

    /// Starts to listen. Fails if the socket cannot be registered.
    pub(super) fn open(
        &mut self,
        at: SocketAddr,
        socket: Listener,
        service: &Arc<ServicePlan>,
        host: &impl Host,
    ) -> io::Result<()> {
        let index = self.listeners.iter().position(Option::is_none).unwrap_or(self.listeners.len());
        let number = u32::try_from(index).map_err(io::Error::other)?;
        host.watch(socket.as_fd(), Token(number | LISTENER))?;
        let listening = Listening::new(at, socket, Arc::clone(service));
        self.batches.get_or_insert_default();
        match self.listeners.get_mut(index) {
            Some(free) => *free = Some(listening),
            None => self.listeners.push(Some(listening)),
        }
        Ok(())
    }

    /// Stops listening at this address, and ends its flows.
    pub(super) fn close(&mut self, at: SocketAddr, now: Time) {
        self.flush();
        let is_it = |known: &Option<Listening>| known.as_ref().is_some_and(|known| known.at == at);
        let Some(index) = self.listeners.iter().position(is_it) else { return };
        while let Some((flow, _)) = self.listeners[index].as_ref().and_then(|known| known.flows.oldest()) {
            self.end(index, flow, now);
        }
        self.listeners[index] = None;
    }

    /// The addresses that are listened on.
    pub(super) fn listening(&self) -> impl Iterator<Item = SocketAddr> {
        self.listeners.iter().flatten().map(|listening| listening.at)
    }

    /// The listening addresses with their sockets.
    pub(super) fn sockets(&self) -> impl Iterator<Item = (SocketAddr, &Listener)> {
        self.listeners.iter().flatten().map(|listening| (listening.at, &listening.socket))
    }

    /// Gives each listener the service that `service_at` has for its address, if any. Flows whose server that still has
    /// continue; the others end.
    pub(super) fn serve<'p>(
        &mut self,
        service_at: impl Fn(SocketAddr) -> Option<&'p Arc<ServicePlan>>,
        now: Time,
    ) {
        for index in 0..self.listeners.len() {
            let Some(known) = self.listeners[index].as_ref() else { continue };
            let Some(service) = service_at(known.at) else { continue };
            let before = Arc::clone(&known.service);
            let position = |former: usize| {
                let former = &before.servers[former];
                service
                    .servers
                    .iter()
                    .position(|it| it.is(former) && it.settings.same_port == former.settings.same_port)
            };
            // The flows end with the old service, because their server positions refer to it.
            self.end_matching(index, now, |_, flow| position(flow.server).is_none());
            if let Some(listening) = &mut self.listeners[index] {
                listening.flows.for_each(|_, flow| {
                    flow.server = position(flow.server).unwrap_or(flow.server);
                    flow.home = flow.home.and_then(position);
                });
                listening.service = Arc::clone(service);
            }
        }
    }

    /// Ends all flows to this server; the next datagrams of their clients start new ones. Returns how many
    /// there were.
    pub(super) fn close_server(&mut self, server: &Arc<ServerState>, now: Time) -> usize {
        let mut count = 0;
        for index in 0..self.listeners.len() {
            let Some(listening) = &self.listeners[index] else { continue };
            let service = Arc::clone(&listening.service);
            // Such a flow moves with its next datagram, and so keeps the server to return to.
            let moves_itself = |flow: &Flow| {
                service.servers[flow.server].admin == Admin::Ready
                    && flow.next_home(&service).is_some()
                    && flow.is_stranded(&service, now)
            };
            count += self.end_matching(index, now, |_, flow| {
                Arc::ptr_eq(flow.lease.server(), server) && !moves_itself(flow)
            });
        }
        count
    }

    /// All flows.
    pub(super) fn open_flows(&self, now: Time) -> impl Iterator<Item = OpenFlow<'_>> {
        self.listeners.iter().flatten().flat_map(move |listening| {
            let service = &listening.service;
            listening.flows.iter().filter_map(move |(_, key, seen, flow)| {
                Some(OpenFlow {
                    client: key.client,
                    service: &service.name,
                    server: &service.servers.get(flow.server)?.name,
                    age: flow.age(now),
                    seen: seen.min(now),
                    from_client: flow.from_client,
                    to_client: flow.to_client,
                })
            })
        })
    }

    /// The flows to these addresses that a move keeps.
    pub(super) fn sessions(&self, addresses: &BTreeSet<IpAddr>, now: Time) -> Vec<UdpSession> {
        let mut sessions = Vec::new();
        for listening in self.listeners.iter().flatten() {
            for (_, key, _, flow) in listening.flows.iter().filter(|(.., flow)| flow.is_session()) {
                sessions.push(UdpSession {
                    flow: listening.on_the_wire(key),
                    age: flow.age(now),
                    requests: flow.requests,
                    refused_response: flow.refused_response.filter(|number| *number == flow.responses),
                });
            }
        }
        sessions.retain(|session| addresses.contains(&session.flow.service.ip()));
        sessions
    }

    /// Ends those of the sorted `flows` that this worker has.
    pub(super) fn end_listed(&mut self, flows: &[flows::Flow], now: Time) {
        for index in 0..self.listeners.len() {
            let Some(listening) = &self.listeners[index] else { continue };
            let listed = listening
                .flows
                .iter()
                .filter(|(_, key, ..)| flows.binary_search(&listening.on_the_wire(key)).is_ok());
            for id in listed.map(|(id, ..)| id).collect::<Vec<_>>() {
                self.end(index, id, now);
            }
        }
    }

    /// Stops listening, and gives all flows up without ending them. Their datagrams wait in the sockets.
    pub(super) fn pass_on(&mut self, host: &impl Host, now: Time) -> Vec<PassedFlow> {
        self.flush();
        let mut passed = Vec::with_capacity(self.flows);
        for listening in self.listeners.drain(..).flatten() {
            host.unwatch(listening.socket.as_fd());
            passed.extend(listening.pass_on(&mut self.sockets, host, now));
        }
        self.flows = 0;
        passed
    }

    /// Continues the flows of the previous process that belong to a listener of this worker, and returns their number.
    /// `take` yields the flows of a listener by its inode.
    pub(super) fn adopt(
        &mut self,
        mut take: impl FnMut(u64) -> Vec<PassedFlow>,
        host: &impl Host,
        now: Time,
    ) -> usize {
        let before = self.flows;
        for (index, listening) in self.listeners.iter_mut().enumerate() {
            let Some(listening) = listening else { continue };
            let flows = listening.socket.inode().map(&mut take).unwrap_or_default();
            self.flows += listening.resume(flows, index, &mut self.sockets, host, now);
        }
        self.flows - before
    }

    /// Ends the flows that match by client, service and server. Returns their number.
    pub(super) fn end_flows(
        &mut self,
        now: Time,
        is_meant: impl Fn(SocketAddr, &str, &str) -> bool,
    ) -> usize {
        let count = self.listeners.len();
        let per_worker = |index: usize| {
            let Some(listening) = &self.listeners[index] else { return 0 };
            let service = Arc::clone(&listening.service);
            let name = |flow: &Flow| service.servers.get(flow.server).map_or("", |server| &server.name);
            self.end_matching(index, now, |key, flow| is_meant(key.client, &service.name, name(flow)))
        };
        (0..count).map(per_worker).sum()
    }

    /// Ends the flows whose clients the access lists refuse, and reports each.
    pub(super) fn end_refused(&mut self, now: Time, report: impl Fn(&ServicePlan, SocketAddr)) {
        for index in 0..self.listeners.len() {
            let Some(listening) = &self.listeners[index] else { continue };
            let service = Arc::clone(&listening.service);
            self.end_matching(index, now, |key, flow| {
                let is_refused = service.refuses(key.client, Some(flow.server));
                if is_refused {
                    report(&service, key.client);
                }
                is_refused
            });
        }
    }

    fn end_matching(&mut self, index: usize, now: Time, which: impl Fn(&Key, &Flow) -> bool) -> usize {
        let mut those = Vec::new();
        if let Some(listening) = &self.listeners[index] {
            let meant = listening.flows.iter().filter(|(_, key, _, flow)| which(key, flow));
            those.extend(meant.map(|(id, ..)| id));
        }
        let count = those.len();
        those.into_iter().for_each(|flow| self.end(index, flow, now));
        count
    }

    /// Handles input on a descriptor.
    pub(super) fn ready(&mut self, token: Token, host: &impl Host, now: Time) {
        match token.0 & LISTENER {
            0 => self.receive_responses(SocketId(token.0), host, now),
            _ => self.waiting.push((token.0 & !LISTENER) as usize),
        }
    }

    /// Sends the responses and reads the clients' datagrams. Called once in each turn, after all events.
    pub(super) fn end_turn(&mut self, host: &impl Host, now: Time) {
        self.flush();
        self.turn += 1;
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.drain(..).for_each(|index| self.datagrams(index, host, now));
        self.waiting = waiting;
    }

    /// Ends idle flows. Called about ten times a second. `unix`: seconds since 1970.
    pub(super) fn tick(&mut self, now: Time, unix: u32) {
        self.unix = unix;
        for listening in self.listeners.iter_mut().flatten() {
            listening.visit_flows(&self.clients, unix, self.worker, now, &mut self.unanswered);
        }
        let mut left = EXPIRED_PER_TICK;
        for index in 0..self.listeners.len() {
            while let Some(flow) = self.listeners[index].as_ref().and_then(|known| known.expired(now)) {
                if left == 0 {
                    return;
                }
                left -= 1;
                self.count_idle(index);
                self.end(index, flow, now);
            }
        }
        self.sockets.tick(now);
    }

    /// The number of flows.
    pub(super) fn len(&self) -> usize {
        self.flows
    }

    /// Reads a batch of datagrams from clients.
    fn datagrams(&mut self, index: usize, host: &impl Host, now: Time) {
        // Taken out so that the flows can borrow `self`; put back in any case.
        let Some(mut batches) = self.batches.take() else { return };
        let received = match self.listeners.get(index) {
            Some(Some(listening)) => batches.inbox.receive(&listening.socket),
            _ => Ok(0),
        };
        match received {
            Ok(count) => (0..count).filter_map(|at| batches.inbox.datagram(at)).for_each(|datagram| {
                let key = Key { client: datagram.from, to: datagram.to };
                self.forward(index, key, datagram.train, None, host, now);
            }),
            Err(error) => tracing::debug!(%error, "no datagrams could be received"),
        }
        self.batches = Some(batches);
    }

    /// Reads the responses of a server.
    fn receive_responses(&mut self, id: SocketId, host: &impl Host, now: Time) {
        let Some((index, flow)) = self.sockets.owner(id) else { return self.sockets.discard(id) };
        let most = if self.sockets.is_busy(id, self.turn) { RESPONSES_PER_TURN } else { 1 };
        for taken in 0..most {
            match self.forward_response(index, flow, id, now) {
                Ok(()) if taken + 1 == TRAIN => self.sockets.coalesce(id),
                Ok(()) => {}
                Err(error) if is_transient(&error) => return,
                Err(error) => {
                    self.fail(index, flow, &error, host, now);
                    return;
                }
            }
        }
    }

    /// Forwards one response, or several that the kernel has coalesced (`UDP_GRO`).
    fn forward_response(&mut self, index: usize, flow_id: FlowId, id: SocketId, now: Time) -> io::Result<()> {
        if self.batches.as_ref().is_some_and(|batches| batches.through != index || batches.outbox.is_full()) {
            self.flush();
        }
        let (Some(batches), Some(Some(listening))) = (&mut self.batches, self.listeners.get_mut(index))
        else {
            return Ok(());
        };
        batches.through = index;
        let Some(room) = batches.outbox.room() else { return Ok(()) };
        let (length, segment) = self.sockets.receive(id, room)?;
        batches.senders[batches.outbox.len()] = Some(flow_id);
        if let Some((key, flow)) = listening.flows.touch(flow_id, now) {
            let answers = segment.map_or(1, |segment| length.div_ceil(segment.get().into()));
            batches.outbox.push(length, segment, key.client, key.to);
            if flow.responses == 0 {
                flow.response_time = flow.age(now);
                listening.service.state.shard(self.worker).first_byte.add(flow.response_time);
                if !flow.is_data {
                    flow.lease.server().shard(self.worker).count_first_byte(flow.response_time);
                }
            }
            if !flow.is_data {
                flow.lease.server().report(Evidence::Works, &listening.service.settings, now);
            }
            flow.home = None;
            flow.pending = None;
            flow.waiting_since = None;
            flow.responses = flow.responses.saturating_add(answers as u32);
            flow.to_client += length as u64;
            flow.lease.server().shard(self.worker).to_client.add(length as u64);
            let kind = flow.kind();
            listening.flows.set_kind(flow_id, kind, now);
        }
        Ok(())
    }

    fn flush(&mut self) {
        let Some(batches) = self.batches.as_mut().filter(|batches| !batches.outbox.is_empty()) else {
            return;
        };
        let Some(Some(listening)) = self.listeners.get_mut(batches.through) else { return };
        for sender in batches.outbox.flush(&listening.socket).refused().filter_map(|at| batches.senders[at]) {
            if let Some(flow) = listening.flows.get_mut(sender) {
                flow.refused_response = Some(flow.responses);
            }
        }
    }
}

/// Whether the error is temporary: there is no input, or the send buffer is full. The flow continues.
fn is_transient(error: &io::Error) -> bool {
    /// ENOBUFS, ENOMEM, EMSGSIZE: only this datagram is lost.
    const LOST: [i32; 3] = [105, 12, 90];
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
        || error.raw_os_error().is_some_and(|number| LOST.contains(&number))
}

#[cfg(test)]
mod tests;
