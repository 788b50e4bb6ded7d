//! Receives and sends a worker's datagrams, and passes on those that belong to another worker or node.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::os::unix::net::UnixDatagram;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use cygnet_base::time::Time;
use cygnet_netlink::sockets::udp::{Inbox, Train};

use super::neighbours::{self, MESSAGE_MAX, Neighbours};
use super::ports::{Port, Ports};
use crate::http3::steering::{Envelope, Hop, IdReader, Kind, Owner, PAYLOAD_MAX, Routes, next_hop};
use crate::proxy::io::reactor::Token;
use crate::proxy::io::slots::Key;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_shared::quic::QuicShared;

/// The messages of other workers that are read in one turn.
const MESSAGES_PER_TURN: usize = 16;
/// The time between two tests of the way to each other node. They also keep a stateful firewall open for it.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// A datagram for this worker's endpoint.
pub(crate) struct Arrival {
    pub(crate) client: SocketAddr,
    pub(crate) local: SocketAddr,
    /// Whether another node has received it.
    pub(crate) is_relayed: bool,
    pub(crate) bytes: BytesMut,
}

/// The sockets that a worker reads, with their buffers.
pub(crate) struct Receivers {
    inbox: Inbox,
    forwarded: UnixDatagram,
    message: Box<[u8]>,
}

impl Receivers {
    pub(crate) fn open(local: &WorkerLocal) -> io::Result<Self> {
        let forwarded = neighbours::bind(local.worker.quic.owner(local.worker.index))?;
        local.reactor.add_listener(&forwarded, Token::Forwarded, false)?;
        Ok(Self { inbox: Inbox::new(), forwarded, message: vec![0; MESSAGE_MAX].into_boxed_slice() })
    }

    /// Reads one batch of a UDP socket. What is left is reported again.
    pub(crate) fn read_port(&mut self, key: Key, network: &mut Network, now: Time) {
        let Some(port) = network.ports.readable(key) else { return };
        network.follow_routes();
        let count = self.inbox.receive(&port.socket).unwrap_or(0);
        for received in (0..count).filter_map(|position| self.inbox.datagram(position)) {
            let mut local = received.to.unwrap_or(port.at);
            local.set_port(port.at.port());
            for datagram in received.train.datagrams() {
                if port.is_relay {
                    network.on_node_message(received.from, datagram, now);
                } else {
                    network.steer(Envelope { kind: Kind::Received, client: received.from, local, datagram });
                }
            }
        }
    }

    /// Reads what other workers have passed on.
    pub(crate) fn read_forwarded(&mut self, network: &mut Network) {
        network.follow_routes();
        for _ in 0..MESSAGES_PER_TURN {
            let Ok(length) = self.forwarded.recv(&mut self.message) else { return };
            for envelope in network.shared.keys.sealer.open(&self.message[..length]) {
                network.deliver(&envelope);
            }
        }
    }
}

pub(crate) struct Network {
    pub(crate) ports: Ports,
    /// The datagrams that wait for the endpoint.
    pub(crate) arrivals: Vec<Arrival>,
    shared: Arc<QuicShared>,
    own: Owner,
    ids: IdReader,
    routes: Option<Arc<Routes>>,
    neighbours: Neighbours,
    /// The messages for another node. Kept to reuse its memory.
    messages: Vec<u8>,
    next_ping: Time,
}

impl Network {
    pub(crate) fn new(local: &WorkerLocal) -> io::Result<Self> {
        let shared = Arc::clone(&local.worker.quic);
        Ok(Self {
            ports: Ports::default(),
            arrivals: Vec::new(),
            own: shared.owner(local.worker.index),
            ids: IdReader::new(&shared.keys)?,
            routes: shared.routes.load_full(),
            neighbours: Neighbours::default(),
            messages: Vec::new(),
            next_ping: Time::ZERO,
            shared,
        })
    }

    /// Queues datagrams for a client: through the holder of their source address, if that is another node.
    pub(crate) fn send(&mut self, port: &Rc<Port>, train: Train<'_>, local: SocketAddr, client: SocketAddr) {
        match self.routes.as_ref().and_then(|routes| routes.holder_of(local.ip())) {
            Some(holder) => {
                let envelope = |datagram| Envelope { kind: Kind::Outbound, client, local, datagram };
                self.send_to_node(holder, train.datagrams().map(envelope));
            }
            None => self.ports.send(port, train, local, client),
        }
    }

    /// Sends all that is queued. Call it at the end of each turn.
    pub(crate) fn flush(&mut self) {
        self.ports.flush();
        self.neighbours.flush(&self.shared.keys.sealer);
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| !routes.peers.is_empty())
    }

    /// `pings`: this worker tests the ways to the other nodes.
    pub(crate) fn tick(&mut self, pings: bool, now: Time) {
        self.follow_routes();
        if now < self.next_ping {
            return;
        }
        self.next_ping = now + PING_INTERVAL;
        self.neighbours.close_unused();
        if let Some(routes) = self.routes.clone().filter(|_| pings) {
            for address in routes.peers.iter().filter_map(|peer| peer.addresses.first()) {
                self.send_test(Kind::Ping, *address);
            }
        }
    }

    fn follow_routes(&mut self) {
        let current = self.shared.routes.load();
        if current.as_ref().map(Arc::as_ptr) != self.routes.as_ref().map(Arc::as_ptr) {
            self.routes.clone_from(&current);
        }
    }

    fn on_node_message(&mut self, from: SocketAddr, message: &[u8], now: Time) {
        let Some(peer) = self.routes.as_ref().and_then(|routes| routes.peer_at(from)).map(|peer| peer.id)
        else {
            return;
        };
        for envelope in self.shared.keys.sealer.open(message) {
            match envelope.kind {
                Kind::Relayed => self.steer(envelope),
                Kind::Outbound => {
                    if let Some(port) = self.ports.serving(envelope.local) {
                        self.ports.send(
                            &port,
                            Train::new(envelope.datagram, None),
                            envelope.local,
                            envelope.client,
                        );
                    }
                }
                Kind::Ping => self.send_test(Kind::Pong, from),
                Kind::Pong => self.shared.record_pong(peer, now),
                Kind::Received => {}
            }
        }
    }

    fn steer(&mut self, envelope: Envelope<'_>) {
        let is_relayed = envelope.kind == Kind::Relayed;
        let hop = match self.ids.owner(envelope.datagram) {
            Some(owner) => next_hop(owner, self.own, is_relayed, self.routes.as_deref()),
            // Only the first packets of a client have another ID, and their header is long.
            None if matches!(envelope.datagram, [0x80..=0xff, ..]) && !is_relayed => Hop::Here,
            None => Hop::Drop,
        };
        match hop {
            Hop::Worker(owner) if self.neighbours.send(owner, &envelope, &self.shared.keys.sealer) => {}
            Hop::Here | Hop::Worker(_) => self.deliver(&envelope),
            Hop::Node(relay) => self.send_to_node(relay, [Envelope { kind: Kind::Relayed, ..envelope }]),
            Hop::Drop => {}
        }
    }

    fn deliver(&mut self, &Envelope { kind, client, local, datagram }: &Envelope<'_>) {
        self.arrivals.push(Arrival {
            client,
            local,
            is_relayed: kind == Kind::Relayed,
            bytes: datagram.into(),
        });
    }

    fn send_test(&mut self, kind: Kind, relay: SocketAddr) {
        self.send_to_node(
            relay,
            [Envelope { kind, client: relay, local: relay, datagram: &[0; PAYLOAD_MAX as usize] }],
        );
    }

    /// Sends each envelope as a message of its own. Those of a train have one length, so they form a train again.
    fn send_to_node<'a>(&mut self, relay: SocketAddr, envelopes: impl IntoIterator<Item = Envelope<'a>>) {
        let Some(port) = self.ports.relay_towards(relay) else { return };
        self.messages.clear();
        let mut segment = None;
        for envelope in envelopes {
            let start = self.messages.len();
            envelope.write(&mut self.messages);
            self.shared.keys.sealer.seal(&mut self.messages, start);
            segment = segment.or_else(|| NonZeroU16::new(u16::try_from(self.messages.len()).ok()?));
        }
        self.ports.send(&port, Train::new(&self.messages, segment), port.at, relay);
    }
}
