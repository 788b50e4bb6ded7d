//! The UDP part on a worker's event loop.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cygnet_config::model::{Endpoint, Transport};
use cygnet_ha::events::{Fault, Severity};
use cygnet_ha::time::Time;
use cygnet_netlink::sockets::udp::Listener;

use super::EventLoop;
use crate::balance::NoServer;
use crate::log::ClientText;
use crate::plan::{ListenAt, ServicePlan, Standing};
use crate::proxy::io::reactor;
use crate::proxy::reporting::events;
use crate::proxy::udp::{Host, Token};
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

/// The parts of the worker that flows need.
struct WorkerHost<'a> {
    worker: &'a WorkerShared,
    reactor: &'a reactor::Reactor,
}

impl<'a> WorkerHost<'a> {
    fn of(local: &'a WorkerLocal) -> Self {
        Self { worker: &local.worker, reactor: &local.reactor }
    }
}

impl Host for WorkerHost<'_> {
    fn watch(&self, socket: BorrowedFd<'_>, token: Token) -> io::Result<()> {
        self.reactor.add_listener(socket, reactor::Token::Datagrams(token.to_bits()), false)
    }

    fn returned_all_events(&self) -> bool {
        self.reactor.returned_all_events()
    }

    fn refused(&self, service: &ServicePlan, client: SocketAddr, why: &NoServer, now: Time) {
        events::no_server(service, self.worker, now, client, why, None);
    }

    fn failed(&self, service: &ServicePlan, position: usize, error: &io::Error, now: Time) {
        let Some(server) = service.servers.get(position) else { return };
        if let Some(suppressed) = server.state.reports.pass(now, REPORT_INTERVAL) {
            let mut what = format!("server {} ({}) does not accept datagrams", server.name, server.address);
            if let Standing::Blacklisted(until) = service.standing(position, now) {
                what += &format!(", and gets no new clients for {:.0?}", until.since(now));
            }
            let why = format!("{error} ({suppressed} more since the last report)");
            self.worker.events.record(Severity::Warning, &format!("service {}", service.name), what, why);
        }
    }

    fn source_replaced(&self, service: &ServicePlan, error: &io::Error, now: Time) {
        events::source_replaced(service, self.worker, now, error);
    }
}

impl EventLoop {
    /// Starts to receive datagrams.
    pub(crate) fn receive(&mut self, receiver: Receiver) {
        let Receiver { at, socket, service } = receiver;
        if let Err(error) = self.udp.open(at, socket, &service, &WorkerHost::of(&self.local)) {
            let item = format!("datagrams of service {} at {at}", service.name);
            self.local.worker.events.raise_for(&NOT_RECEIVING, &item, error);
        }
    }

    /// The addresses at which datagrams are received, with copies of the sockets.
    pub(crate) fn receiving(&self) -> impl Iterator<Item = io::Result<(ListenAt, OwnedFd)>> {
        self.udp.sockets().map(|(at, socket)| socket.copy().map(|socket| (listen_at(at), socket)))
    }

    /// Stops receiving datagrams at this address; `None`: at all of them. Their flows end.
    pub(crate) fn stop_receiving(&mut self, address: Option<&ListenAt>) {
        let concerned = |at: &SocketAddr| address.is_none_or(|address| *address == listen_at(*at));
        let addresses: Vec<SocketAddr> = self.udp.listening().filter(concerned).collect();
        addresses.into_iter().for_each(|at| self.udp.close(at, self.local.now));
    }

    /// Handles a descriptor with datagrams.
    pub(crate) fn datagrams(&mut self, token: u32) {
        self.udp.ready(Token::from_bits(token), &WorkerHost::of(&self.local), self.local.now);
    }

    /// Sends and receives the datagrams of this turn, and counts the flows.
    pub(crate) fn end_datagrams(&mut self) {
        self.follow_plan();
        self.udp.end_turn(&WorkerHost::of(&self.local), self.local.now);
        self.log_ended_flows();
        let (now, before) = (self.udp.len(), std::mem::replace(&mut self.flows, self.udp.len()));
        self.local.worker.counters.flows.store(now, Ordering::Relaxed);
        let connections = &self.local.worker.counters.connections;
        if now > before {
            connections.fetch_add(now - before, Ordering::Relaxed);
        } else if now < before {
            connections.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// Logs the flows that have ended.
    fn log_ended_flows(&mut self) {
        for (service, record) in self.udp.log_records.drain(..) {
            self.local.log.queue.push(&service, &record, &ClientText::default());
        }
    }

    /// Ends idle flows.
    pub(crate) fn tick_datagrams(&mut self) {
        self.follow_plan();
        self.udp.tick(self.local.now, self.local.worker.clock.unix());
        self.log_ended_flows();
    }

    /// Applies a new plan to the listeners.
    fn follow_plan(&mut self) {
        let generation = self.plans.generation();
        if generation == self.flows_generation {
            return;
        }
        self.flows_generation = generation;
        self.adapt_listeners();
        let plan = self.plans.current();
        for at in self.udp.listening().collect::<Vec<_>>() {
            // When the plan lacks this address, the listener is about to be closed.
            if let Some(service) = plan.service_at(&listen_at(at)) {
                self.udp.serve(at, service, self.local.now);
            }
        }
    }
}

fn listen_at(address: SocketAddr) -> ListenAt {
    ListenAt { transport: Transport::Udp, endpoint: Endpoint::Inet(address) }
}
