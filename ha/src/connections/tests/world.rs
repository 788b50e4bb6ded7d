//! Nodes with simulated kernels, and links that lose and delay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::netfilter::conntrack::{Connection, Transport};

use crate::connections::{Connections, Figures, Output, Step};

/// Frames on the way, with the time of their arrival.
type Link = VecDeque<(Time, Vec<u8>)>;
type Flow = (Transport, SocketAddr, SocketAddr);

pub(super) const VIPS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(10, 1, 0, 100)), IpAddr::V6(Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, 0x100))];

/// A generator of numbers that is the same everywhere (xorshift).
pub(super) struct Dice(u64);

impl Dice {
    pub(super) fn roll(&mut self, below: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % below
    }
}

pub(super) struct Node {
    pub(super) machine: Connections,
    pub(super) kernel: BTreeMap<Flow, Connection>,
    /// The size of the kernel's table.
    pub(super) capacity: usize,
    holds: bool,
}

pub(super) struct World {
    pub(super) now: Time,
    pub(super) dice: Dice,
    pub(super) nodes: BTreeMap<u64, Node>,
    links: BTreeMap<(u64, u64), Link>,
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// Lost frames per 1,000.
    pub(super) loss: u64,
    /// Lost kernel events per 1,000.
    pub(super) deaf: u64,
    pub(super) bytes: u64,
    /// The servers: connections are led to the client's port modulo their number, beginning with this one.
    pub(super) servers: u8,
}

/// TCP and UDP, IPv4 and IPv6, with the client's port and another one.
pub(super) fn connection(number: u32, server: u8) -> Connection {
    let [_, a, b, c] = number.to_be_bytes();
    let v6 = number % 4 == 1;
    let (client, server, vip) = if v6 {
        let client = Ipv6Addr::from([0xfd00, 9, 0, 0, 0, 0, u16::from(a), u16::from(b)]);
        (client.into(), Ipv6Addr::from([0xfd00, 1, 0, 0, 0, 0, 0, u16::from(server)]).into(), VIPS[1])
    } else {
        (IpAddr::from([10, 9, a, b]), IpAddr::from([10, 1, 0, server]), VIPS[0])
    };
    let client = SocketAddr::new(client, 1024 + u16::from(c));
    let transport = if number.is_multiple_of(7) { Transport::Udp } else { Transport::Tcp };
    let source = match number % 5 {
        0 => SocketAddr::new(vip, 999),
        1 => client,
        _ => SocketAddr::new(vip, client.port()),
    };
    Connection {
        transport,
        client,
        service: SocketAddr::new(vip, 443),
        server: SocketAddr::new(server, 8080),
        source,
    }
}

fn flow(connection: &Connection) -> Flow {
    (connection.transport, connection.client, connection.service)
}

impl World {
    pub(super) fn new(seed: u64, nodes: u64) -> Self {
        let mut world = Self {
            now: Time(1_000_000_000),
            dice: Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            loss: 0,
            deaf: 0,
            bytes: 0,
            servers: 11,
        };
        (1..=nodes).for_each(|id| world.start(id));
        world
    }

    /// Starts a node with an empty table and an empty kernel.
    pub(super) fn start(&mut self, id: u64) {
        let machine = Connections::new(self.dice.roll(u64::MAX));
        self.nodes.insert(id, Node { machine, kernel: BTreeMap::new(), capacity: usize::MAX, holds: false });
        self.list(id);
    }

    /// The power fails.
    pub(super) fn kill(&mut self, id: u64) {
        self.nodes.remove(&id);
        self.links.retain(|(from, to), _| *from != id && *to != id);
    }

    /// Restarts the program of a node; its kernel keeps its state.
    pub(super) fn restart(&mut self, id: u64) {
        let (seed, now) = (self.dice.roll(u64::MAX), self.now);
        let node = self.nodes.get_mut(&id).unwrap();
        node.machine = Connections::new(seed);
        if node.holds {
            node.machine.hold(now, &BTreeSet::from(VIPS));
        }
        self.list(id);
    }

    pub(super) fn hold(&mut self, id: u64, holds: bool) {
        let now = self.now;
        let node = self.nodes.get_mut(&id).unwrap();
        node.holds = holds;
        node.machine.hold(now, &if holds { BTreeSet::from(VIPS) } else { BTreeSet::new() });
        self.poll(id);
        self.list(id);
    }

    pub(super) fn kernel(&self, id: u64) -> &BTreeMap<Flow, Connection> {
        &self.nodes[&id].kernel
    }

    pub(super) fn figures(&self, id: u64) -> Figures {
        self.nodes[&id].machine.figures(self.now)
    }

    /// Dumps the kernel table of a node.
    pub(super) fn list(&mut self, id: u64) {
        self.poll(id);
        let now = self.now;
        let node = self.nodes.get_mut(&id).unwrap();
        node.machine.list_begins();
        let all: Vec<Connection> = node.kernel.values().copied().collect();
        node.machine.listed(now, &all);
        self.poll(id);
    }

    /// A client connects through a node.
    pub(super) fn begin(&mut self, id: u64, number: u32) {
        let (new, now, ack) = (connection(number, self.servers), self.now, self.dice.roll(1000) >= self.deaf);
        let node = self.nodes.get_mut(&id).unwrap();
        if node.kernel.contains_key(&flow(&new)) {
            return;
        }
        node.kernel.insert(flow(&new), new);
        if ack {
            node.machine.begun(now, &new);
        }
        self.poll(id);
    }

    /// Connects the first `count` clients through a node.
    pub(super) fn begin_many(&mut self, id: u64, count: u32) {
        let node = self.nodes.get_mut(&id).unwrap();
        for new in (0..count).map(|number| connection(number, self.servers)) {
            node.kernel.insert(flow(&new), new);
            node.machine.begun(self.now, &new);
        }
        self.poll(id);
    }

    /// The kernel of a node gives a connection up.
    pub(super) fn end(&mut self, id: u64, number: u32) {
        let (old, now, ack) = (connection(number, 0), self.now, self.dice.roll(1000) >= self.deaf);
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(old) = node.kernel.remove(&flow(&old)) else { return };
        if ack {
            node.machine.ended(now, &old);
        }
        self.poll(id);
    }

    fn poll(&mut self, id: u64) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Output { frames, steps } = node.machine.poll(self.now);
        for step in steps {
            match step {
                Step::Insert(connections) => {
                    let mut refused = Vec::new();
                    for connection in connections {
                        if node.kernel.len() < node.capacity || node.kernel.contains_key(&flow(&connection)) {
                            node.kernel.entry(flow(&connection)).or_insert(connection);
                        } else {
                            refused.push(connection);
                        }
                    }
                    node.machine.refused(self.now, &refused);
                }
                Step::Delete(connections) => {
                    for connection in connections {
                        node.kernel.remove(&flow(&connection));
                    }
                }
            }
        }
        for (to, frame) in frames {
            assert!(frame.len() <= 32 * 1024, "{} bytes", frame.len());
            self.bytes += frame.len() as u64;
            if self.cut.contains(&(id, to)) || self.dice.roll(1000) < self.loss {
                continue;
            }
            let link = self.links.entry((id, to)).or_default();
            // In order, as over TCP.
            let last = link.back().map_or(Time::ZERO, |(at, _)| *at);
            let arrival = self.now + Duration::from_micros(100 + self.dice.roll(900));
            link.push_back((arrival.max(last), frame));
        }
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in &ids {
            let others = ids.iter().filter(|other| *other != id && !self.cut.contains(&(*id, **other)));
            let others = others.copied().collect();
            self.nodes.get_mut(id).unwrap().machine.connected(self.now, &others);
        }
        while self.now < end {
            let due = self.nodes.values().map(|node| node.machine.due());
            let arrivals = self.links.values().filter_map(|link| link.front().map(|(at, _)| *at));
            let next = due.chain(arrivals).min().unwrap_or(end);
            // A driver needs some time for each turn.
            self.now = next.min(end).max(self.now + Duration::from_micros(100));
            for id in &ids {
                self.deliver(*id);
                if self.nodes[id].machine.due() <= self.now {
                    self.poll(*id);
                }
            }
        }
    }

    fn deliver(&mut self, id: u64) {
        let mut come = Vec::new();
        for ((from, to), link) in &mut self.links {
            while *to == id && link.front().is_some_and(|(at, _)| *at <= self.now) {
                come.extend(link.pop_front().map(|(_, frame)| (*from, frame)));
            }
        }
        for (from, frame) in come {
            let now = self.now;
            if let Some(node) = self.nodes.get_mut(&id) {
                node.machine.received(now, from, &frame);
            }
            self.poll(id);
        }
    }
}
