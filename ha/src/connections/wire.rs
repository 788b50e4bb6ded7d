//! The wire format of the connection sync.
//!
//! ```text
//!   version | head | addresses | parts ...
//! ```
//! A frame lists each shared address once, and then refers to it by index: an IPv4 connection takes some 12 bytes.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cygnet_netlink::netfilter::conntrack::Transport;

use super::endpoints::{CLIENT, Endpoint, Endpoints, Key, Route};
use super::table::{BUCKET_MAX, BUCKETS, Buckets, Item};

const VERSION: u8 = 1;

/// A frame is sent when it reaches this size. It may exceed it by one full bucket with addresses that nothing else
/// shares.
pub(super) const FRAME_FULL: usize = 8 * 1024;

/// Maximum number of virtual addresses that a node may hold.
const HELD_MAX: usize = 1024;

const WHOLE: u8 = 1;
const COUNTED: u8 = 2;
const ACK: u8 = 4;
const WRONG: u8 = 8;
const EVERYWHERE: u8 = 16;
const LEVEL: u8 = 32;
const LACKING: u8 = 64;

const HELD: u8 = 1;
const DIGESTS: u8 = 2;
const BUCKET: u8 = 3;
const SET: u8 = 4;
const UNSET: u8 = 5;

/// The header of a frame.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    /// Seed of the sender's table. A new seed means that the sender has restarted.
    pub(super) seed: u64,
    /// Counts the connections between the two nodes.
    pub(super) session: u32,
    /// Sequence number of the last frame with parts: this one, if `counted`.
    pub(super) sequence: u32,
    pub(super) counted: bool,
    /// Like `whole`, but the latest changes may be missing.
    pub(super) level: bool,
    /// With this frame the receiver has the whole list, if it has missed no more frames than `missed`.
    pub(super) whole: bool,
    /// Every node has the whole list.
    pub(super) everywhere: bool,
    /// The sender's kernel refuses some of the copies.
    pub(super) lacking: bool,
    pub(super) missed: u32,
    /// The sender's acknowledgement of the receiver's frames.
    pub(super) ack: Option<Ack>,
}

/// An acknowledgement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ack {
    pub(super) seed: u64,
    pub(super) session: u32,
    /// The last frame received.
    pub(super) sequence: u32,
    /// The number of frames missed.
    pub(super) missed: u32,
    /// The number of connections in the copy.
    pub(super) known: u32,
    /// The number of connections dropped because the table is full.
    pub(super) refused: u32,
    /// Buckets whose digests differ.
    pub(super) wrong: Option<Box<Buckets>>,
}

/// One part of a frame. Addresses are indices into the frame's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The virtual addresses that the sender holds.
    Held(BTreeSet<IpAddr>),
    /// Digests of buckets, from this one on.
    Digests(usize, Vec<u32>),
    /// All connections in a bucket.
    Bucket(usize, Vec<Item>),
    /// Adds or replaces a connection.
    Set(Key, Route),
    /// Removes a connection.
    Unset(Key),
}

/// Writes a frame.
pub(super) struct Writer<'e> {
    endpoints: &'e Endpoints,
    /// Maps a local index to the index in the frame plus one.
    numbers: Vec<u16>,
    named: u16,
    addresses: Vec<u8>,
    parts: Vec<u8>,
}

impl<'e> Writer<'e> {
    pub(super) fn new(endpoints: &'e Endpoints) -> Self {
        let numbers = vec![0; endpoints.len()];
        Self { endpoints, numbers, named: 0, addresses: Vec::new(), parts: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.parts.len() + self.addresses.len() >= FRAME_FULL
    }

    pub(super) fn held(&mut self, addresses: &BTreeSet<IpAddr>) {
        self.parts.push(HELD);
        put(&mut self.parts, addresses.len().min(HELD_MAX) as u32);
        for address in addresses.iter().take(HELD_MAX) {
            self.parts.push(u8::from(address.is_ipv6()));
            put_address(&mut self.parts, *address);
        }
    }

    pub(super) fn digests(&mut self, first: usize, digests: impl ExactSizeIterator<Item = u32>) {
        self.parts.push(DIGESTS);
        put(&mut self.parts, first as u32);
        put(&mut self.parts, digests.len() as u32);
        digests.for_each(|digest| self.parts.extend_from_slice(&digest.to_le_bytes()));
    }

    pub(super) fn bucket(&mut self, bucket: usize, items: &[Item]) {
        self.parts.push(BUCKET);
        put(&mut self.parts, bucket as u32);
        put(&mut self.parts, items.len() as u32);
        items.iter().for_each(|item| self.connection(&item.key, Some(&item.route)));
    }

    /// Writes the current state of a connection.
    pub(super) fn change(&mut self, key: &Key, route: Option<&Route>) {
        self.parts.push(if route.is_some() { SET } else { UNSET });
        self.connection(key, route);
    }

    fn connection(&mut self, key: &Key, route: Option<&Route>) {
        let service = self.name(key.service);
        put(&mut self.parts, service);
        if let Some(route) = route {
            let server = self.name(route.server);
            put(&mut self.parts, server);
            let same = route.source_port == key.port;
            // The port is mostly the client's own.
            let source = match route.source {
                CLIENT => 0,
                number => (self.name(number) + 1) << 1 | u32::from(same),
            };
            put(&mut self.parts, source);
            if source != 0 && !same {
                self.parts.extend_from_slice(&route.source_port.to_le_bytes());
            }
        }
        let v4 = self.endpoints.get(key.service).is_some_and(|service| service.address.is_ipv4());
        self.parts.extend_from_slice(if v4 { &key.client[12..] } else { &key.client });
        self.parts.extend_from_slice(&key.port.to_le_bytes());
    }

    /// The index of an address in this frame.
    fn name(&mut self, number: u16) -> u32 {
        let Some(named) = self.numbers.get_mut(usize::from(number)) else { return 0 };
        if *named == 0
            && let Some(endpoint) = self.endpoints.get(number)
        {
            self.named += 1;
            *named = self.named;
            let udp = u8::from(endpoint.transport == Transport::Udp);
            self.addresses.push(u8::from(endpoint.address.is_ipv6()) | udp << 1);
            put_address(&mut self.addresses, endpoint.address);
            self.addresses.extend_from_slice(&endpoint.port.to_le_bytes());
        }
        u32::from(named.saturating_sub(1))
    }

    pub(super) fn finish(self, head: &Head) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(80 + self.addresses.len() + self.parts.len());
        let wrong = head.ack.as_ref().and_then(|ack| ack.wrong.as_ref());
        let flag = |on: bool, flag: u8| if on { flag } else { 0 };
        bytes.push(VERSION);
        bytes.push(
            flag(head.whole, WHOLE)
                | flag(head.level, LEVEL)
                | flag(head.counted, COUNTED)
                | flag(head.ack.is_some(), ACK)
                | flag(wrong.is_some(), WRONG)
                | flag(head.everywhere, EVERYWHERE)
                | flag(head.lacking, LACKING),
        );
        bytes.extend_from_slice(&head.seed.to_le_bytes());
        [head.session, head.sequence, head.missed].iter().for_each(|number| put(&mut bytes, *number));
        if let Some(ack) = &head.ack {
            bytes.extend_from_slice(&ack.seed.to_le_bytes());
            let numbers = [ack.session, ack.sequence, ack.missed, ack.known, ack.refused];
            numbers.iter().for_each(|number| put(&mut bytes, *number));
            wrong.iter().for_each(|wrong| bytes.extend(wrong.bytes()));
        }
        put(&mut bytes, u32::from(self.named));
        bytes.extend_from_slice(&self.addresses);
        bytes.extend_from_slice(&self.parts);
        bytes
    }
}

fn put(bytes: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn put_address(bytes: &mut Vec<u8>, address: IpAddr) {
    match address {
        IpAddr::V4(address) => bytes.extend_from_slice(&address.octets()),
        IpAddr::V6(address) => bytes.extend_from_slice(&address.octets()),
    }
}

/// A parsed frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) head: Head,
    pub(super) addresses: Vec<Endpoint>,
    pub(super) parts: Vec<Part>,
}

/// Parses a frame; `None` if it is malformed or of an unknown version. Allocates only a small multiple of its size.
pub(super) fn read(bytes: &[u8]) -> Option<Frame> {
    let mut reader = Reader { bytes };
    if reader.byte()? != VERSION {
        return None;
    }
    let head = reader.head()?;
    let count = reader.number()?;
    let mut addresses = Vec::new();
    for _ in 0..count {
        addresses.push(reader.endpoint()?);
    }
    let mut parts = Vec::new();
    while !reader.bytes.is_empty() {
        parts.push(reader.part(&addresses)?);
    }
    Some(Frame { head, addresses, parts })
}

struct Reader<'b> {
    bytes: &'b [u8],
}

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.bytes.split_first_chunk::<N>()?;
        self.bytes = rest;
        Some(*taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take::<1>().map(|[byte]| byte)
    }

    fn number(&mut self) -> Option<u32> {
        let mut number = 0u64;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(number).ok();
            }
        }
        None
    }

    fn index(&mut self, below: usize) -> Option<u16> {
        let index = self.number()?;
        (index as usize).lt(&below).then_some(index as u16)
    }

    fn address(&mut self, v6: bool) -> Option<IpAddr> {
        Some(if v6 {
            Ipv6Addr::from(self.take::<16>()?).into()
        } else {
            Ipv4Addr::from(self.take::<4>()?).into()
        })
    }

    fn head(&mut self) -> Option<Head> {
        let flags = self.byte()?;
        let has = |flag: u8| flags & flag != 0;
        let mut head = Head {
            seed: u64::from_le_bytes(self.take()?),
            session: self.number()?,
            sequence: self.number()?,
            missed: self.number()?,
            counted: has(COUNTED),
            level: has(LEVEL),
            whole: has(WHOLE),
            everywhere: has(EVERYWHERE),
            lacking: has(LACKING),
            ack: None,
        };
        if has(ACK) {
            let mut ack = Ack {
                seed: u64::from_le_bytes(self.take()?),
                session: self.number()?,
                sequence: self.number()?,
                missed: self.number()?,
                known: self.number()?,
                refused: self.number()?,
                wrong: None,
            };
            if has(WRONG) {
                let wrong = self.take::<{ Buckets::BYTES }>()?;
                ack.wrong = Buckets::read(&wrong).map(Box::new);
            }
            head.ack = Some(ack);
        }
        Some(head)
    }

    fn endpoint(&mut self) -> Option<Endpoint> {
        let kind = self.byte()?;
        let transport = if kind & 2 == 0 { Transport::Tcp } else { Transport::Udp };
        Some(Endpoint {
            transport,
            address: self.address(kind & 1 == 1)?,
            port: u16::from_le_bytes(self.take()?),
        })
    }

    fn part(&mut self, addresses: &[Endpoint]) -> Option<Part> {
        Some(match self.byte()? {
            HELD => {
                let count = self.number()? as usize;
                let mut held = BTreeSet::new();
                for _ in 0..(count <= HELD_MAX).then_some(count)? {
                    let v6 = self.byte()? == 1;
                    held.insert(self.address(v6)?);
                }
                Part::Held(held)
            }
            DIGESTS => {
                let (first, count) = (self.number()? as usize, self.number()? as usize);
                let mut digests = Vec::new();
                for _ in 0..(first <= BUCKETS && count <= BUCKETS - first).then_some(count)? {
                    digests.push(u32::from_le_bytes(self.take()?));
                }
                Part::Digests(first, digests)
            }
            BUCKET => {
                let (bucket, count) = (self.number()? as usize, self.number()? as usize);
                let mut items = Vec::new();
                for _ in 0..(bucket < BUCKETS && count <= BUCKET_MAX).then_some(count)? {
                    let (key, route) = self.connection(addresses, true)?;
                    items.push(Item { key, route: route?, seen: true });
                }
                Part::Bucket(bucket, items)
            }
            SET => {
                let (key, route) = self.connection(addresses, true)?;
                Part::Set(key, route?)
            }
            UNSET => Part::Unset(self.connection(addresses, false)?.0),
            _ => return None,
        })
    }

    fn connection(&mut self, addresses: &[Endpoint], routed: bool) -> Option<(Key, Option<Route>)> {
        let service = self.index(addresses.len())?;
        let v4 = addresses.get(usize::from(service))?.address.is_ipv4();
        let fits = |number: u16| {
            addresses.get(usize::from(number)).is_some_and(|endpoint| endpoint.address.is_ipv4() == v4)
        };
        let mut route = None;
        if routed {
            let server = Some(self.index(addresses.len())?).filter(|server| fits(*server))?;
            let source = self.number()?;
            route = Some(match (source >> 1, source & 1) {
                (0, _) => (Route { server, source: CLIENT, source_port: 0 }, false),
                (number, same) => {
                    let source = u16::try_from(number - 1).ok().filter(|source| fits(*source))?;
                    let source_port = if same == 1 { 0 } else { u16::from_le_bytes(self.take()?) };
                    (Route { server, source, source_port }, same == 1)
                }
            });
        }
        let client = match self.address(!v4)? {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        let port = u16::from_le_bytes(self.take()?);
        let route =
            route.map(|(route, same)| if same { Route { source_port: port, ..route } } else { route });
        Some((Key { client, port, service }, route))
    }
}
