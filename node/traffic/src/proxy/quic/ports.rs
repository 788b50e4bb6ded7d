//! A worker's UDP sockets for QUIC, and the datagrams that wait to be sent through them.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;

use cygnet_netlink::sockets::udp::{Listener, Outbox, Train};

use crate::plan::ListenAt;
use crate::proxy::io::reactor::{Reactor, Token};
use crate::proxy::io::slots::{Key, Slots};

/// A socket on which clients arrive, or the packets that other nodes relay. Each connection keeps its own alive.
pub(crate) struct Port {
    pub(crate) at: SocketAddr,
    pub(super) socket: Listener,
    pub(super) is_relay: bool,
    /// The plan lacks it, so it is closed once no connection needs it.
    is_closing: Cell<bool>,
}

impl Port {
    pub(crate) fn new(at: SocketAddr, socket: Listener, is_relay: bool) -> Self {
        Self { at, socket, is_relay, is_closing: Cell::new(false) }
    }

    fn serves(&self, local: SocketAddr) -> bool {
        let is_wildcard = self.at.ip().is_unspecified() && self.at.is_ipv4() == local.is_ipv4();
        !self.is_relay && self.at.port() == local.port() && (is_wildcard || self.at.ip() == local.ip())
    }
}

#[derive(Default)]
pub(crate) struct Ports {
    table: Slots<Rc<Port>>,
    /// Whether another process reads the sockets, so that this one only sends through them.
    is_paused: bool,
    outbox: Outbox,
    /// The port of the datagrams in `outbox`.
    sending: Option<Rc<Port>>,
}

impl Ports {
    pub(crate) fn add(&mut self, port: Port, reactor: &Reactor) -> io::Result<()> {
        let key = self.table.insert(Rc::new(port));
        self.watch(key, reactor)
    }

    fn watch(&self, key: Key, reactor: &Reactor) -> io::Result<()> {
        match self.table.peek(key) {
            Some(port) if !self.is_paused => reactor.add_listener(&port.socket, Token::Quic(key), false),
            _ => Ok(()),
        }
    }

    /// `None` also for an event from before a pause.
    pub(super) fn readable(&self, key: Key) -> Option<Rc<Port>> {
        self.table.peek(key).filter(|_| !self.is_paused).cloned()
    }

    pub(crate) fn set_paused(&mut self, is_paused: bool, reactor: &Reactor) -> io::Result<()> {
        if std::mem::replace(&mut self.is_paused, is_paused) == is_paused {
            return Ok(());
        }
        self.table.iter().for_each(|(_, port)| reactor.remove_listener(&port.socket));
        self.table.iter().try_for_each(|(key, _)| self.watch(key, reactor))
    }

    /// Closes the sockets at an address once they are unused. `None`: all sockets.
    pub(crate) fn retire(&self, address: Option<SocketAddr>) {
        let concerned = self.table.iter().filter(|(_, port)| address.is_none_or(|at| at == port.at));
        concerned.for_each(|(_, port)| port.is_closing.set(true));
    }

    /// Closes the retired sockets that no connection needs. Any connection may need a relay.
    pub(crate) fn prune(&mut self, has_connections: bool, reactor: &Reactor) {
        self.flush();
        let is_unused =
            |port: &Rc<Port>| if port.is_relay { !has_connections } else { Rc::strong_count(port) == 1 };
        let unused = self.table.iter().filter(|(_, port)| port.is_closing.get() && is_unused(port));
        for key in unused.map(|(key, _)| key).collect::<Vec<_>>() {
            if let Some(port) = self.table.remove(key) {
                reactor.remove_listener(&port.socket);
            }
        }
    }

    /// Copies of the sockets, for another process of this node.
    pub(crate) fn sockets(&self) -> impl Iterator<Item = io::Result<(ListenAt, OwnedFd)>> {
        let open = self.table.iter().filter(|(_, port)| !port.is_closing.get());
        open.map(|(_, port)| Ok((ListenAt::udp(port.at), port.socket.copy()?)))
    }

    /// A port for the clients of this address.
    pub(crate) fn serving(&self, local: SocketAddr) -> Option<Rc<Port>> {
        let all = self.table.iter().map(|(_, port)| port).filter(|port| port.serves(local));
        all.min_by_key(|port| port.is_closing.get()).cloned()
    }

    /// The relay on the link to another node: the one whose address has the most in common with that node's.
    pub(super) fn relay_towards(&self, peer: SocketAddr) -> Option<Rc<Port>> {
        let bits = |address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let relays = self
            .table
            .iter()
            .map(|(_, port)| port)
            .filter(|it| it.is_relay && it.at.is_ipv4() == peer.is_ipv4());
        relays.min_by_key(|port| bits(port.at) ^ bits(peer)).cloned()
    }

    /// Queues a train. `from` is the source address, which a wildcard socket needs.
    pub(super) fn send(&mut self, port: &Rc<Port>, train: Train<'_>, from: SocketAddr, to: SocketAddr) {
        if self.outbox.is_full() || self.sending.as_ref().is_none_or(|sending| !Rc::ptr_eq(sending, port)) {
            self.flush();
            self.sending = Some(Rc::clone(port));
        }
        if let Some(room) = self.outbox.room().and_then(|room| room.get_mut(..train.bytes.len())) {
            room.copy_from_slice(train.bytes);
            self.outbox.push(
                train.bytes.len(),
                train.segment,
                to,
                port.at.ip().is_unspecified().then_some(from),
            );
        }
    }

    /// Sends the queued datagrams. QUIC repeats what the kernel drops.
    pub(super) fn flush(&mut self) {
        if let Some(port) = self.sending.take() {
            self.outbox.flush(&port.socket);
        }
    }
}
