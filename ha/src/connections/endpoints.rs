//! Interns the addresses that many connections share: services, servers and NAT sources. With an index for each, a
//! connection takes 28 bytes instead of 132.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use cygnet_netlink::netfilter::conntrack::{Connection, Transport};

/// Replaces the index of a source address if the server sees the client's own address.
pub(super) const CLIENT: u16 = u16::MAX;

/// An address that many connections share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Endpoint {
    pub(super) transport: Transport,
    pub(super) address: IpAddr,
    pub(super) port: u16,
}

/// Identifies a connection in the kernel: only one with these addresses exists at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Key {
    /// IPv4 is stored as `::ffff:a.b.c.d`; the service determines the family.
    pub(super) client: [u8; 16],
    pub(super) port: u16,
    /// Index of the virtual address and port.
    pub(super) service: u16,
}

/// The server and the NAT source of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    /// Index of the server.
    pub(super) server: u16,
    /// Index of the source address that the server sees, or [`CLIENT`].
    pub(super) source: u16,
    /// The port that the server sees; 0 with [`CLIENT`].
    pub(super) source_port: u16,
}

/// The interned addresses.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    known: Vec<(Endpoint, u64)>,
    numbers: HashMap<Endpoint, u16>,
    free: Vec<u16>,
}

impl Endpoints {
    /// An upper bound of all assigned indices.
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// Whether all indices are taken.
    pub(super) fn is_full(&self) -> bool {
        self.free.is_empty() && self.known.len() >= usize::from(CLIENT)
    }

    /// The index of an address; `None` if all indices are taken.
    pub(super) fn number(&mut self, endpoint: Endpoint) -> Option<u16> {
        if let Some(number) = self.numbers.get(&endpoint) {
            return Some(*number);
        }
        let entry = (endpoint, hash_of(&endpoint));
        let number = if let Some(number) = self.free.pop() {
            *self.known.get_mut(usize::from(number))? = entry;
            number
        } else {
            let number = u16::try_from(self.known.len()).ok().filter(|number| *number != CLIENT)?;
            self.known.push(entry);
            number
        };
        self.numbers.insert(endpoint, number);
        Some(number)
    }

    pub(super) fn get(&self, number: u16) -> Option<&Endpoint> {
        self.known.get(usize::from(number)).map(|(endpoint, _)| endpoint)
    }

    /// A hash of the address that is the same on every node.
    pub(super) fn hash(&self, number: u16) -> u64 {
        self.known.get(usize::from(number)).map_or(1, |(_, hash)| *hash)
    }

    /// Frees the indices that are not `used`.
    pub(super) fn keep(&mut self, used: &[bool]) {
        self.numbers.retain(|_, number| used.get(usize::from(*number)).copied().unwrap_or(false));
        let free = used.iter().zip(0u16..).filter(|(used, _)| !**used);
        self.free = free.map(|(_, number)| number).collect();
    }

    /// Converts a connection to indices; `None` if all are taken, or its addresses are of different families.
    pub(super) fn pack(&mut self, connection: &Connection) -> Option<(Key, Route)> {
        let Connection { transport, client, service, server, source } = *connection;
        if [service, server, source].iter().any(|address| address.is_ipv4() != client.is_ipv4()) {
            return None;
        }
        let endpoint =
            |address: SocketAddr| Endpoint { transport, address: address.ip(), port: address.port() };
        let key = Key {
            client: octets(client.ip()),
            port: client.port(),
            service: self.number(endpoint(service))?,
        };
        let server = self.number(endpoint(server))?;
        if (source.ip(), source.port()) == (client.ip(), client.port()) {
            return Some((key, Route { server, source: CLIENT, source_port: 0 }));
        }
        let seen = Endpoint { transport: Transport::Tcp, address: source.ip(), port: 0 };
        Some((key, Route { server, source: self.number(seen)?, source_port: source.port() }))
    }

    /// Converts indices back to the kernel's form of a connection.
    pub(super) fn unpack(&self, key: &Key, route: &Route) -> Option<Connection> {
        let (service, server) = (self.get(key.service)?, self.get(route.server)?);
        let address = Ipv6Addr::from(key.client);
        let address = match service.address {
            IpAddr::V4(_) => IpAddr::V4(address.to_ipv4_mapped()?),
            IpAddr::V6(_) => IpAddr::V6(address),
        };
        let client = SocketAddr::new(address, key.port);
        let source = match route.source {
            CLIENT => client,
            number => SocketAddr::new(self.get(number)?.address, route.source_port),
        };
        Some(Connection {
            transport: service.transport,
            client,
            service: SocketAddr::new(service.address, service.port),
            server: SocketAddr::new(server.address, server.port),
            source,
        })
    }
}

pub(super) fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// Mixes two values so that both affect every bit of the result.
pub(super) fn mix(one: u64, other: u64) -> u64 {
    let product = u128::from(one ^ 0x9e37_79b9_7f4a_7c15) * u128::from(other ^ 0xe703_7ed1_a0b4_28db);
    (product >> 64) as u64 ^ product as u64
}

/// The two halves of an address.
pub(super) fn halves(octets: [u8; 16]) -> (u64, u64) {
    let both = u128::from_be_bytes(octets);
    ((both >> 64) as u64, both as u64)
}

fn hash_of(endpoint: &Endpoint) -> u64 {
    let (high, low) = halves(octets(endpoint.address));
    let kind = u64::from(endpoint.port) << 1 | u64::from(endpoint.transport == Transport::Udp);
    mix(mix(high, low), kind)
}
