//! Connections to servers that are kept open without a client, spread over the servers of a service in turn.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cygnet_base::time::Time;
use cygnet_config::model::{Endpoint, Transport};
use cygnet_netlink::sockets::stream::{self, Origin};
use rustix::net::sockopt;

use super::failure::ConnectFailure;
use super::source::connect_from;
use crate::plan::{Admin, Lease, Plan, ServerPlan, ServicePlan, SourceAddress};
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::reporting::events;
use crate::proxy::worker_local::WorkerLocal;

/// Maximum number of connects of a worker to the servers of one service in one tick, so that servers that close at
/// once are not flooded.
const CONNECTS_PER_TICK: usize = 8;

struct Idler {
    service: Arc<ServicePlan>,
    /// The server's position in the service.
    position: usize,
    /// Closed on drop.
    socket: OwnedFd,
    lease: Lease,
    /// When the connect began.
    begun: Time,
    is_connected: bool,
}

/// The idle connections of a worker.
#[derive(Default)]
pub(crate) struct Idlers {
    open: Slots<Idler>,
    /// How many have completed their connect.
    connected: usize,
    /// The position of the server that got the last one.
    turn: usize,
}

impl Idlers {
    /// Handles an event of such a connection. Servers are not expected to send anything, so only the end of
    /// the connect and the end of the connection count.
    pub(crate) fn on_event(&mut self, key: Key, ready: Ready, local: &WorkerLocal) {
        let Some(idler) = self.open.get(key) else { return };
        if ready.any(Ready::READ_CLOSED.with(Ready::ERROR).with(Ready::CLOSED)) {
            if !idler.is_connected
                && let Ok(Err(error)) | Err(error) = sockopt::socket_error(&idler.socket)
            {
                idler.failed(&ConnectFailure::classify(error.into()), local);
            }
            self.remove(key);
        } else if ready.any(Ready::WRITE) && !idler.is_connected {
            idler.is_connected = true;
            idler.lease.connected();
            self.connected += 1;
        }
        self.publish_count(local);
    }

    /// Opens missing connections and closes surplus ones, according to the plan.
    pub(crate) fn tick(&mut self, plan: &Plan, local: &WorkerLocal, is_stopping: bool) {
        let wanted = |service: &ServicePlan| {
            let is_enabled = !is_stopping && service.settings.transport == Transport::Tcp;
            if is_enabled {
                share(service.settings.idlers, local.worker.index, local.worker.count)
            } else {
                0
            }
        };
        if self.open.is_empty() && plan.ticking().iter().all(|service| wanted(service) == 0) {
            return;
        }
        self.expire_connects(local);
        self.keep(|idler| plan.ticking().iter().any(|service| idler.belongs_to(service)));
        for service in plan.ticking() {
            let have: Vec<Key> = self.keys(|idler| idler.service.name == service.name);
            have.iter().skip(wanted(service)).for_each(|key| self.remove(*key));
            let missing = wanted(service).saturating_sub(have.len());
            (0..missing.min(CONNECTS_PER_TICK)).for_each(|_| self.connect(service, local));
        }
        self.publish_count(local);
    }

    /// Closes connections whose connect has timed out.
    fn expire_connects(&mut self, local: &WorkerLocal) {
        let late = self.keys(|idler| {
            !idler.is_connected && local.now.since(idler.begun) >= idler.service.settings.connect_timeout
        });
        for key in late {
            if let Some(idler) = self.open.get(key) {
                idler.failed(&ConnectFailure::timeout(idler.service.settings.connect_timeout), local);
            }
            self.remove(key);
        }
    }

    fn keys(&self, which: impl Fn(&Idler) -> bool) -> Vec<Key> {
        self.open.iter().filter(|(_, idler)| which(idler)).map(|(key, _)| key).collect()
    }

    fn keep(&mut self, which: impl Fn(&Idler) -> bool) {
        self.keys(|idler| !which(idler)).into_iter().for_each(|key| self.remove(key));
    }

    fn remove(&mut self, key: Key) {
        if self.open.remove(key).is_some_and(|idler| idler.is_connected) {
            self.connected -= 1;
        }
    }

    /// Opens one more, to the next server that can take one. If none can, the next tick tries again.
    fn connect(&mut self, service: &Arc<ServicePlan>, local: &WorkerLocal) {
        let all = service.regular().len();
        let mut turns = (1..=all).map(|step| self.turn.wrapping_add(step) % all);
        let next = turns.find(|position| is_usable(service, *position, local.now));
        let Some(position) = next else { return };
        self.turn = position;
        let server = &service.servers[position];
        let (late, max) = (service.settings.quirks.counts_to_the_end, server.settings.max);
        let lease = if late { server.state.admit(max) } else { server.state.reserve(max) };
        let Some(lease) = lease else { return };
        let (service, begun) = (Arc::clone(service), local.now);
        match begin(server, &service, local) {
            Ok(socket) => {
                let idler = Idler { service, position, socket, lease, begun, is_connected: false };
                let key = self.open.insert(idler);
                let Some(Idler { socket, .. }) = self.open.get(key) else { return };
                if local.reactor.add_connection(&*socket, Token::Idler(key)).is_err() {
                    self.remove(key);
                }
            }
            Err(error) => {
                ConnectFailure::classify(error).record(&service, position, &local.worker, local.now);
            }
        }
    }

    /// Publishes the number of connections.
    fn publish_count(&self, local: &WorkerLocal) {
        local.worker.counters.idlers.store(self.connected, Ordering::Relaxed);
    }
}

impl Idler {
    /// Reports the failure. As with a client's connection, the server is then blacklisted for a while.
    fn failed(&self, failure: &ConnectFailure, local: &WorkerLocal) {
        failure.record(&self.service, self.position, &local.worker, local.now);
    }

    /// Whether the service still has this server, and the operator has not drained it.
    fn belongs_to(&self, service: &ServicePlan) -> bool {
        let own = &self.service.servers[self.position];
        let is_same = |server: &ServerPlan| server.is(own) && server.admin == Admin::Ready;
        service.name == self.service.name && service.regular().iter().any(is_same)
    }
}

/// Whether the server can be connected to: it has an address and a source, and is neither blacklisted nor
/// drained.
fn is_usable(service: &ServicePlan, position: usize, now: Time) -> bool {
    let server = &service.servers[position];
    // A Pen slot without an address.
    let is_unset = server.address.inet().is_some_and(|address| address.port() == 0);
    let is_skipped = service.standing(position, now).is_excluded();
    !is_unset && !is_skipped && server.admin == Admin::Ready && server.source.is_ok()
}

fn begin(server: &ServerPlan, service: &ServicePlan, local: &WorkerLocal) -> io::Result<OwnedFd> {
    let origin = match &server.source {
        Err(reason) => return Err(io::Error::other(reason.to_string())),
        Ok(SourceAddress::Kernel) => Origin::Kernel,
        Ok(SourceAddress::Fixed(own)) => Origin::Address(*own),
    };
    match &server.address {
        Endpoint::Unix(path) => stream::connect_unix(path),
        Endpoint::Range(_) | Endpoint::Named(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
        Endpoint::Inet(address) => {
            let connect = |origin| stream::connect(*address, origin);
            let report = |error: &_| events::source_replaced(service, &local.worker, local.now, error);
            connect_from(service, [origin, Origin::Kernel], connect, report)
        }
    }
}

/// One worker's part of `all`.
fn share(all: u32, worker: usize, workers: usize) -> usize {
    let (all, workers) = (all as usize, workers.max(1));
    all / workers + usize::from(worker < all % workers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_of_the_workers_add_up_to_the_total() {
        for (all, workers) in [(0, 3), (1, 3), (7, 3), (9, 3), (5, 1)] {
            assert_eq!((0..workers).map(|worker| share(all, worker, workers)).sum::<usize>(), all as usize);
        }
    }
}
