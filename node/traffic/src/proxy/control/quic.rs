//! Opens the UDP ports of HTTP/3, and passes the rest of the process's calls about QUIC to the workers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::{Duration, Instant};

use cygnet_base::time::Time;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::sockets::udp::{self, Listener};
use parking_lot::Mutex;

use super::inherited::InheritedSockets;
use super::thread::{REPLY_TIMEOUT, Thread};
use crate::http3::steering::Routes;
use crate::plan::{ListenAt, Plan};
use crate::proxy::event_loop::command::Command;
use crate::proxy::event_loop::quic::QuicCommand;
use crate::proxy::quic::ports::Port;
use crate::proxy::worker_shared::quic::QuicShared;

/// How long a list waits for the workers. A move waits for it, and may be due to a worker that hangs.
const LIST_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) struct QuicPorts {
    relays: Vec<SocketAddr>,
    wanted: BTreeSet<SocketAddr>,
    open: BTreeSet<SocketAddr>,
}

impl QuicPorts {
    pub(super) fn new(relays: Vec<SocketAddr>) -> Self {
        Self { relays, wanted: BTreeSet::new(), open: BTreeSet::new() }
    }
}

/// [`Workers::quic`](super::Workers::quic).
pub struct QuicControl<'a> {
    pub(super) threads: &'a [Thread],
    pub(super) ports: &'a Mutex<QuicPorts>,
    pub(super) inherited: &'a InheritedSockets,
}

impl QuicControl<'_> {
    /// Opens the ports of a plan, and closes the others. The relays are needed only with some port for clients.
    pub(super) fn listen(&self, plan: &Plan) {
        let mut ports = self.ports.lock();
        let of_clients = plan.quic_listeners().keys();
        ports.wanted = of_clients
            .chain(ports.relays.iter().filter(|_| !plan.quic_listeners().is_empty()))
            .copied()
            .collect();
        drop(ports);
        self.open_missing();
    }

    /// Tries to open the ports that are closed, and returns the errors. These fail no service, because browsers then use TCP.
    pub fn open_missing(&self) -> BTreeMap<SocketAddr, io::Error> {
        let QuicPorts { relays, wanted, open } = &mut *self.ports.lock();
        for address in open.extract_if(.., |address| !wanted.contains(address)) {
            self.send_all(|| QuicCommand::Unlisten(address));
        }
        let mut errors = BTreeMap::new();
        for &address in wanted.iter().filter(|address| !open.contains(address)).collect::<Vec<_>>() {
            let is_relay = relays.contains(&address);
            match self.open_sockets(address, is_relay) {
                Ok(sockets) => {
                    open.insert(address);
                    for (thread, socket) in self.threads.iter().cycle().zip(sockets) {
                        thread.send(Command::Quic(QuicCommand::Listen(Box::new(Port::new(
                            address, socket, is_relay,
                        )))));
                    }
                }
                Err(error) => drop(errors.insert(address, error)),
            }
        }
        errors
    }

    /// One socket for each worker, or all that the process before this one had.
    fn open_sockets(&self, address: SocketAddr, is_relay: bool) -> io::Result<Vec<Listener>> {
        let mut sockets: Vec<_> =
            self.inherited.take(&ListenAt::udp(address)).into_iter().map(Listener::succeed).collect();
        while sockets.len() < self.threads.len() {
            let socket = udp::listen(address, true)?;
            // The link between two nodes may have a smaller MTU than an envelope needs.
            if !is_relay {
                socket.forbid_fragments()?;
            }
            sockets.push(socket);
        }
        Ok(sockets)
    }

    /// Sets the other nodes. Until the first call, their packets are dropped.
    pub fn set_routes(&self, routes: Routes) {
        self.shared().routes.store(Some(Arc::new(routes)));
    }

    #[must_use]
    pub fn routes(&self) -> Option<Arc<Routes>> {
        self.shared().routes.load_full()
    }

    /// When a packet has last gone to another node and back, by the workers' clock. They try that once a second.
    #[must_use]
    pub fn last_pong(&self, node: u64) -> Option<Time> {
        self.shared().pongs.load().get(&node).copied()
    }

    #[must_use]
    pub fn has_connections(&self) -> bool {
        !self.shared().capacity.is_unused()
    }

    /// Sets whether another process reads the ports. It then passes on the packets of this one's connections, and gets all new
    /// clients.
    pub fn leave_ports(&self, leaves: bool) {
        self.send_all(|| QuicCommand::Pause(leaves));
    }

    /// The connections to these addresses, and whether all workers have replied.
    #[must_use]
    pub fn list(&self, addresses: &[IpAddr]) -> (Vec<Flow>, bool) {
        let (lists, is_complete) =
            self.query_all(LIST_TIMEOUT, |reply| QuicCommand::List(addresses.to_vec(), reply));
        (lists.concat(), is_complete)
    }

    /// Closes those of the sorted `flows` that the workers have, and returns their number.
    pub fn close(&self, flows: &[Flow]) -> usize {
        self.query_all(REPLY_TIMEOUT, |reply| QuicCommand::Close(flows.to_vec(), reply)).0.into_iter().sum()
    }

    pub fn close_all(&self) {
        self.send_all(|| QuicCommand::CloseAll);
    }

    /// Returns the replies, and whether none is missing. A worker that has ended has nothing to report.
    fn query_all<T>(
        &self,
        timeout: Duration,
        command: impl Fn(SyncSender<T>) -> QuicCommand,
    ) -> (Vec<T>, bool) {
        if !self.has_connections() {
            return (Vec::new(), true);
        }
        let busy =
            self.threads.iter().filter(|it| it.worker.counters.connections.load(Ordering::Relaxed) > 0);
        let pending: Vec<_> =
            busy.map(|thread| thread.request(|reply| Command::Quic(command(reply)))).collect();
        let (deadline, count) = (Instant::now() + timeout, pending.len());
        let wait =
            |reply: Receiver<T>| reply.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        let replies: Vec<T> = pending.into_iter().flatten().filter_map(wait).collect();
        let is_complete = replies.len() == count;
        (replies, is_complete)
    }

    fn send_all(&self, command: impl Fn() -> QuicCommand) {
        self.threads.iter().for_each(|thread| thread.send(Command::Quic(command())));
    }

    /// There is always a worker.
    fn shared(&self) -> &QuicShared {
        &self.threads[0].worker.quic
    }
}
