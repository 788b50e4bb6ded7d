//! The UDP part on a worker's event loop.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use cygnet_base::events::{Fault, Severity};
use cygnet_base::names::server_with_address;
use cygnet_base::time::Time;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::sockets::udp::Listener;
use parking_lot::Mutex;

use crate::access::bans::BanList;
use crate::balance::NoServer;
use crate::log::ClientText;
use crate::outcome::Outcome;
use crate::plan::{ListenAt, Plan, ServicePlan, Standing, review};
use crate::proxy::io::reactor;
use crate::proxy::reporting::failures::{Failed, FailureLog, Protocol};
use crate::proxy::reporting::{events, outcomes};
use crate::proxy::udp::passed::PassedFlow;
use crate::proxy::udp::{Host, Limits, Token, Udp, UdpSession, Unanswered};
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_shared::WorkerShared;

const NOT_RECEIVING: Fault = Fault::alert("node", "cannot be received", "restart the node");

/// The shortest time between two events about the same server: if it is gone, each flow fails.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// A UDP listener that is being handed to a worker.
pub(crate) struct Receiver {
    pub(crate) at: SocketAddr,
    pub(crate) socket: Listener,
    pub(crate) service: Arc<ServicePlan>,
}

/// The flows of the previous process, by the inode of their listener. Each worker takes its own out, once.
pub(crate) type FlowsByListener = Arc<Mutex<HashMap<u64, Vec<PassedFlow>>>>;

/// A command about a worker's UDP flows.
pub(crate) enum UdpCommand {
    /// Leave all listeners to the previous process, until [`UdpCommand::Adopt`].
    AwaitFlows,
    /// Continue these flows, begin to read the listeners, and return the number of flows.
    Adopt(FlowsByListener, SyncSender<usize>),
    /// Stop listening, and return all flows.
    PassOn(SyncSender<Vec<PassedFlow>>),
    /// List the flows to these addresses that a move keeps.
    List(Arc<BTreeSet<IpAddr>>, SyncSender<Vec<UdpSession>>),
    /// End these flows, which are sorted.
    Close(Arc<[Flow]>),
}

/// The parts of the worker that flows need.
struct WorkerHost<'a> {
    worker: &'a WorkerShared,
    reactor: &'a reactor::Reactor,
    bans: &'a BanList,
    failures: &'a FailureLog,
}

impl<'a> WorkerHost<'a> {
    fn of(local: &'a WorkerLocal) -> Self {
        Self { worker: &local.worker, reactor: &local.reactor, bans: &local.bans, failures: &local.failures }
    }
}

impl Host for WorkerHost<'_> {
    fn watch(&self, socket: BorrowedFd<'_>, token: Token) -> io::Result<()> {
        self.reactor.add_listener(socket, reactor::Token::Datagrams(token.to_bits()), false)
    }

    fn unwatch(&self, socket: BorrowedFd<'_>) {
        self.reactor.remove_listener(socket);
    }

    fn returned_all_events(&self) -> bool {
        self.reactor.returned_all_events()
    }

    fn is_banned(&self, client: SocketAddr) -> bool {
        self.bans.refuses(client.ip())
    }

    fn refused(&self, service: &ServicePlan, client: SocketAddr, why: &NoServer, now: Time) {
        events::no_server(service, self.worker, now, client, why, None);
        let outcome = outcomes::of_refusal(why, false, None);
        self.failures.record(&Failed::new(client, service, Protocol::Udp, outcome), why.in_full(), now);
        if why.is_banned {
            outcomes::record_ban(client.ip(), service, self.worker, now);
        } else {
            outcomes::record_client((outcome, 0), client.ip(), (service, None), self.worker.index, now);
        }
    }

    fn lacks_room(&self, service: &ServicePlan, client: SocketAddr, now: Time) {
        events::flows_full(service, self.worker, now, client);
        outcomes::record(Outcome::Overloaded, service, self.worker.index, now);
        let failed = Failed::new(client, service, Protocol::Udp, Outcome::Overloaded);
        self.failures.record(&failed, events::FLOWS_FULL, now);
    }

    fn failed(&self, service: &ServicePlan, position: usize, error: &io::Error, now: Time) {
        let Some(server) = service.servers.get(position) else { return };
        if let Some(suppressed) = server.state.reports.pass(now, REPORT_INTERVAL) {
            let mut what = format!(
                "server {} does not accept datagrams",
                server_with_address(&server.name, &server.address)
            );
            if let Standing::Blacklisted(until) = service.standing(position, now) {
                what += &format!(", and gets no new clients for up to {:.0?}", until.since(now));
            }
            let why = format!("{error} ({suppressed} more since the last report)");
            self.worker.events.record(Severity::Warning, &format!("service {}", service.name), what, why);
        }
    }

    fn source_replaced(&self, service: &ServicePlan, error: &io::Error, now: Time) {
        events::source_replaced(service, self.worker, now, error);
    }
}

/// A worker's UDP flows, with their counters and their access log.
pub(super) struct Datagrams {
    pub(super) udp: Udp,
    /// The flows that the worker's count of connections includes.
    counted: usize,
    /// The listeners that the previous process still reads; `None` if there is no such process.
    waiting: Option<Vec<Receiver>>,
}

impl Datagrams {
    pub(super) fn new(worker: &WorkerShared, limits: Limits) -> Self {
        let clients = Arc::clone(&worker.clients);
        let capacity = Arc::clone(&worker.capacity);
        Self {
            udp: Udp::new(worker.index, clients, worker.clock.unix(), limits, capacity),
            counted: 0,
            waiting: None,
        }
    }

    pub(super) fn listen(&mut self, receiver: Receiver, local: &WorkerLocal) {
        if let Some(waiting) = &mut self.waiting {
            return waiting.push(receiver);
        }
        let Receiver { at, socket, service } = receiver;
        if let Err(error) = self.udp.open(at, socket, &service, &WorkerHost::of(local)) {
            let item = format!("datagrams of service {} at {at}", service.name);
            local.worker.events.raise_for(&NOT_RECEIVING, &item, error);
        }
    }

    /// The caller may have given up waiting for a reply.
    pub(super) fn run_command(&mut self, command: UdpCommand, plan: &Plan, local: &WorkerLocal) {
        let host = WorkerHost::of(local);
        match command {
            UdpCommand::AwaitFlows => self.waiting = Some(Vec::new()),
            UdpCommand::Adopt(flows, reply) => {
                for receiver in self.waiting.take().into_iter().flatten() {
                    self.listen(receiver, local);
                }
                self.follow(plan, local.now);
                let take = |listener| flows.lock().remove(&listener).unwrap_or_default();
                let adopted = self.udp.adopt(take, &host, local.now);
                self.count_flows(local);
                let _ = reply.try_send(adopted);
            }
            UdpCommand::PassOn(reply) => {
                let passed = self.udp.pass_on(&host, local.now);
                self.count_flows(local);
                let _ = reply.try_send(passed);
            }
            UdpCommand::List(addresses, reply) => {
                drop(reply.try_send(self.udp.sessions(&addresses, local.now)));
            }
            UdpCommand::Close(flows) => self.udp.end_listed(&flows, local.now),
        }
    }

    /// The addresses at which datagrams are received, with copies of the sockets.
    pub(super) fn sockets(&self) -> impl Iterator<Item = io::Result<(ListenAt, OwnedFd)>> {
        self.udp.sockets().map(|(at, socket)| socket.copy().map(|socket| (ListenAt::udp(at), socket)))
    }

    /// Stops receiving datagrams at this address; `None`: at all of them. Their flows end.
    pub(super) fn unlisten(&mut self, address: Option<&ListenAt>, now: Time) {
        if let Some(waiting) = &mut self.waiting {
            waiting.retain(|receiver| address.is_some_and(|address| *address != ListenAt::udp(receiver.at)));
        }
        for at in self.udp.listening().collect::<Vec<_>>() {
            if address.is_none_or(|address| *address == ListenAt::udp(at)) {
                self.udp.close(at, now);
            }
        }
    }

    pub(super) fn on_event(&mut self, token: u32, local: &WorkerLocal) {
        self.udp.ready(Token::from_bits(token), &WorkerHost::of(local), local.now);
    }

    /// Sends and receives the datagrams of this turn, and counts the flows.
    pub(super) fn end_turn(&mut self, local: &mut WorkerLocal) {
        self.udp.end_turn(&WorkerHost::of(local), local.now);
        self.report_flows(local);
        self.count_flows(local);
    }

    fn count_flows(&mut self, local: &WorkerLocal) {
        let flows = self.udp.len();
        let counters = &local.worker.counters;
        counters.flows.store(flows, Ordering::Relaxed);
        if flows > self.counted {
            counters.connections.fetch_add(flows - self.counted, Ordering::Relaxed);
        } else if flows < self.counted {
            counters.connections.fetch_sub(self.counted - flows, Ordering::Relaxed);
        }
        self.counted = flows;
    }

    /// Ends idle flows.
    pub(super) fn tick(&mut self, local: &mut WorkerLocal) {
        self.udp.tick(local.now, local.worker.clock.unix());
        self.report_flows(local);
    }

    /// Gives each listener its service of a new plan.
    pub(super) fn follow(&mut self, plan: &Plan, now: Time) {
        // When the plan lacks an address, its listener is about to be closed.
        self.udp.serve(|at| plan.service_at(&ListenAt::udp(at)), now);
    }

    /// Ends the flows whose clients the access lists refuse.
    pub(super) fn end_refused(&mut self, local: &WorkerLocal) {
        self.udp.end_refused(local.now, |service, client| {
            events::client_disconnected(service, &local.worker, local.now, client, review::DENIED);
            let failed = Failed::new(client, service, Protocol::Udp, Outcome::Denied);
            local.failures.record(&failed, review::DENIED, local.now);
        });
    }

    /// Keeps the failures of this turn, and logs the flows that have ended.
    fn report_flows(&mut self, local: &mut WorkerLocal) {
        for Unanswered { service, client, server, error } in self.udp.unanswered.drain(..) {
            let mut failed = Failed::new(client, &service, Protocol::Udp, Outcome::Timeout);
            failed.server = &service.servers[server].name;
            match error {
                Some(error) => {
                    failed.outcome = Outcome::Connect;
                    local.failures.record(
                        &failed,
                        format_args!("the datagram was not delivered: {error}"),
                        local.now,
                    );
                }
                None => {
                    local.failures.record(&failed, "the server has not responded to a new flow", local.now);
                }
            }
        }
        for (service, record) in self.udp.log_records.drain(..) {
            local.log.queue.push(&service, &record, &ClientText::default());
        }
    }
}
