//! Frees source ports before they run out. Pure.
//!
//! Each connection to a server needs a port of the source address. The kernel keeps a port for 30 s after a DNS response,
//! and for 120 s after a TCP close, which allows only some thousand new connections a second. Shorter timeouts would cut
//! off slow responses at any load. So the timeouts stay, and when the ports for one server run low, the entries that have
//! been finished for longest are evicted. Open TCP connections and UDP streams are never evicted.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::netfilter::conntrack::{Connection, Entry, Event, Transport};

use crate::types::forward::ScarcePorts;

/// Eviction keeps the use of ports at this share, %. The kernel tries only a few ports for each connection, and begins to
/// fail at about 80 %.
const TARGET: usize = 60;
/// The port usage, in percent, from which ports are reported as scarce.
const SCARCE: usize = 75;
/// The source ports of TCP connections.
const TCP_PORTS: RangeInclusive<u16> = 1024..=u16::MAX;
/// The minimum time that an entry stays after a UDP reply or a TCP close, for packets that are still on their way.
const AFTER_FINISH: Duration = Duration::from_millis(200);
/// The minimum time that a UDP flow may wait for its first reply. A stub resolver has given up by then.
const FOR_REPLY: Duration = Duration::from_secs(5);

/// The connections that compete for ports: those with the same transport, source address and server.
type PoolKey = (Transport, IpAddr, SocketAddr);

#[derive(Debug, Default)]
struct Pool {
    /// The ports in use, each with the time from which it may be evicted.
    ports: HashMap<u16, Option<Time>>,
    evictable: BTreeSet<(Time, u16)>,
}

impl Pool {
    fn set(&mut self, port: u16, evictable_from: Option<Time>) {
        self.remove(port);
        self.ports.insert(port, evictable_from);
        self.evictable.extend(evictable_from.map(|from| (from, port)));
    }

    fn remove(&mut self, port: u16) {
        if let Some(Some(from)) = self.ports.remove(&port) {
            self.evictable.remove(&(from, port));
        }
    }
}

/// The source ports that this node's connections use.
#[derive(Debug)]
pub(super) struct Ports {
    udp_ports: RangeInclusive<u16>,
    pools: HashMap<PoolKey, Pool>,
}

impl Ports {
    pub(super) fn new(udp_ports: RangeInclusive<u16>) -> Self {
        Self { udp_ports, pools: HashMap::new() }
    }

    fn range(&self, transport: Transport) -> RangeInclusive<u16> {
        if transport == Transport::Udp { self.udp_ports.clone() } else { TCP_PORTS }
    }

    /// `None`: the connection takes none of this node's ports.
    fn key(&self, connection: &Connection) -> Option<PoolKey> {
        let Connection { transport, client, server, source, .. } = *connection;
        let takes_port = source != client && self.range(transport).contains(&source.port());
        takes_port.then_some((transport, source.ip(), server))
    }

    fn set(&mut self, connection: &Connection, evictable_from: Option<Time>) {
        if let Some(key) = self.key(connection) {
            self.pools.entry(key).or_default().set(connection.source.port(), evictable_from);
        }
    }

    pub(super) fn on_event(&mut self, now: Time, event: &Event) {
        match event {
            Event::New(flow) => self.set(flow, Some(now + FOR_REPLY)),
            Event::Begun(flow) if flow.transport == Transport::Udp => {
                self.set(flow, Some(now + AFTER_FINISH));
            }
            Event::Begun(connection) | Event::Stream(connection) => self.set(connection, None),
            Event::Closed { connection, .. } => self.set(connection, Some(now + AFTER_FINISH)),
            Event::Ended(counted) | Event::Unreplied(counted) => {
                if let Some(key) = self.key(&counted.connection)
                    && let Some(pool) = self.pools.get_mut(&key)
                {
                    pool.remove(counted.connection.source.port());
                    // Each port of a range has a pool of its own.
                    if pool.ports.is_empty() {
                        self.pools.remove(&key);
                    }
                }
            }
            Event::Lost => {}
        }
    }

    /// Starts anew from a list of the kernel's entries, because events may have been lost. Known ports keep their order.
    pub(super) fn on_list<'e>(
        &mut self,
        now: Time,
        udp_ports: RangeInclusive<u16>,
        entries: impl Iterator<Item = &'e Entry>,
    ) {
        let before = std::mem::replace(self, Self::new(udp_ports));
        for entry in entries {
            let connection = &entry.connection;
            let wait = match connection.transport {
                Transport::Tcp => entry.is_closed().then_some(AFTER_FINISH),
                Transport::Udp if entry.assured => None,
                Transport::Udp => Some(if entry.replied { AFTER_FINISH } else { FOR_REPLY }),
            };
            let known =
                || *before.pools.get(&before.key(connection)?)?.ports.get(&connection.source.port())?;
            self.set(connection, wait.map(|wait| known().unwrap_or(now + wait).min(now + wait)));
        }
    }

    /// Returns the entries to delete, of which only the transport, the source and the server are set. `table_limit` is the
    /// size of the kernel's table: with many servers it would be full before their ports are.
    pub(super) fn evict(&mut self, now: Time, table_limit: usize) -> Vec<Connection> {
        let (budget, total) =
            (table_limit / 2, self.pools.values().map(|pool| pool.ports.len()).sum::<usize>());
        let share = if total > budget { budget / self.pools.len() } else { usize::MAX };
        let (udp, mut evicted) = (self.udp_ports.len(), Vec::new());
        for (&(transport, source, server), pool) in &mut self.pools {
            let available = if transport == Transport::Udp { udp } else { TCP_PORTS.len() };
            while pool.ports.len() > share.min(available * TARGET / 100)
                && let Some(&(_, port)) = pool.evictable.first().filter(|(from, _)| *from <= now)
            {
                pool.remove(port);
                let source = SocketAddr::new(source, port);
                evicted.push(Connection { transport, client: source, service: server, server, source });
            }
        }
        evicted
    }

    /// The servers for which eviction does not free enough ports.
    pub(super) fn scarce(&self) -> impl Iterator<Item = ScarcePorts> {
        let pools = self.pools.iter().map(|(&(transport, _, server), pool)| ScarcePorts {
            is_udp: transport == Transport::Udp,
            server,
            used: pool.ports.len(),
            available: self.range(transport).len(),
        });
        pools.filter(|pool| pool.used * 100 >= pool.available * SCARCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: usize = 262_144;

    fn flow(server: u8, port: u16) -> Connection {
        let at = |host: u8, port| SocketAddr::from(([192, 0, 2, host], port));
        let (client, service) = (at(9, port), at(100, 53));
        Connection {
            transport: Transport::Udp,
            client,
            service,
            server: at(server, 53),
            source: at(100, port),
        }
    }

    fn ms(count: u64) -> Time {
        Time(count * 1_000_000)
    }

    fn evicted(ports: &mut Ports, now: Time, table: usize) -> Vec<u16> {
        ports.evict(now, table).iter().map(|flow| flow.source.port()).collect()
    }

    #[test]
    fn the_oldest_replied_flows_are_evicted_when_ports_run_low_but_never_streams() {
        let mut ports = Ports::new(2000..=2009);
        ports.on_event(ms(0), &Event::Stream(flow(1, 2000)));
        ports.on_event(ms(0), &Event::New(flow(1, 2001)));
        (2002..2006).for_each(|port| ports.on_event(ms(port.into()), &Event::Begun(flow(1, port))));
        assert_eq!(evicted(&mut ports, ms(3000), TABLE), [0; 0], "six of ten are in use");
        (2006..2008).for_each(|port| ports.on_event(ms(3000), &Event::Begun(flow(1, port))));
        assert_eq!(evicted(&mut ports, ms(3000), TABLE), [2002, 2003]);
        assert_eq!(ports.scarce().count(), 0);
    }

    #[test]
    fn flows_that_wait_for_a_reply_stay_for_five_seconds_and_make_ports_scarce() {
        let mut ports = Ports::new(2000..=2009);
        (2000..2008).for_each(|port| ports.on_event(ms(0), &Event::New(flow(1, port))));
        // Another node's port, as after a take-over.
        ports.on_event(ms(0), &Event::New(flow(1, 3000)));
        assert_eq!(evicted(&mut ports, ms(4999), TABLE), [0; 0]);
        assert_eq!(ports.scarce().map(|pool| (pool.used, pool.available)).collect::<Vec<_>>(), [(8, 10)]);
        assert_eq!(evicted(&mut ports, ms(5000), TABLE), [2000, 2001]);
    }

    #[test]
    fn many_servers_share_half_of_the_table() {
        let mut ports = Ports::new(2000..=2999);
        for (server, count) in [(1, 500), (2, 500), (3, 10)] {
            (2000..2000 + count).for_each(|port| ports.on_event(ms(0), &Event::Begun(flow(server, port))));
        }
        assert_eq!(evicted(&mut ports, ms(1000), 2020).len(), 0);
        assert_eq!(evicted(&mut ports, ms(1000), 1800).len(), 400);
    }

    #[test]
    fn a_list_replaces_what_events_have_reported_and_keeps_the_order() {
        let mut ports = Ports::new(2000..=2002);
        ports.on_event(ms(0), &Event::Begun(flow(1, 2001)));
        ports.on_event(ms(0), &Event::Stream(flow(1, 2002)));
        let entry = |port| Entry {
            connection: flow(1, port),
            replied: true,
            assured: false,
            timeout: Duration::from_secs(30),
            tcp: None,
        };
        ports.on_list(ms(1000), 2000..=2002, [2000, 2001].map(entry).iter());
        assert_eq!(evicted(&mut ports, ms(2000), TABLE), [2001]);
    }
}
