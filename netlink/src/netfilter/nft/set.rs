//! Sets and maps. Most are anonymous: they belong to one rule, and are deleted with it.

use std::net::IpAddr;
use std::time::Duration;

use super::rule::{ITEM, octets};
use super::{Batch, Family, MessageType};
use crate::netfilter::nfnetlink::Attributes;

/// NFT_SET_ANONYMOUS and NFT_SET_CONSTANT, NFT_SET_INTERVAL, NFT_SET_MAP, NFT_SET_TIMEOUT and NFT_SET_EVAL.
const ANONYMOUS: u32 = 3;
const INTERVAL: u32 = 4;
const MAP: u32 = 8;
const TIMEOUT: u32 = 0x10;
const DYNAMIC: u32 = 0x20;
/// NFT_SET_ELEM_INTERVAL_END: the key is the first one behind an interval.
const INTERVAL_END: u32 = 1;
/// Elements per message: an attribute is shorter than 64 KiB, and the longest element, one that leads to a
/// chain, takes less than 200 bytes.
const ELEMENTS_IN_MESSAGE: usize = 300;
/// The length of the longest name of a chain that fits.
pub(crate) const NAME_MAX: usize = 100;

/// The type of a key or a value. The numbers are nft's, which needs them to list the set.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Type {
    /// A number in the host's byte order.
    Number,
    /// The name of an interface.
    Interface,
    /// The names of the interfaces over which a packet comes and leaves.
    Way,
    /// An address of the table's family.
    Address,
    /// An address and a port.
    Socket,
    /// An address, a protocol and a port.
    Endpoint,
    /// The addresses and ports of both ends.
    Flow,
}

impl Type {
    /// The number of the type, and the length of its values in bytes.
    fn layout(self, family: Family) -> (u32, u32) {
        let (address, length) = if family == Family::Ip6 { (8, 16) } else { (7, 4) };
        match self {
            Self::Number => (4, 4),
            Self::Interface => (41, 16),
            Self::Way => (41 << 6 | 41, 32),
            Self::Address => (address, length),
            Self::Socket => (address << 6 | 13, length + 4),
            Self::Endpoint => (address << 12 | 12 << 6 | 13, length + 8),
            Self::Flow => (address << 18 | 13 << 12 | address << 6 | 13, 2 * (length + 4)),
        }
    }
}

/// A set in a transaction, which a rule of the same transaction refers to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Anonymous {
    /// `%d`: the kernel chooses a number.
    pub(crate) name: &'static str,
    pub(crate) id: u32,
}

/// The port as a value of four bytes.
fn port_bytes(port: u16) -> [u8; 4] {
    let [high, low] = port.to_be_bytes();
    [high, low, 0, 0]
}

/// The bytes of a [`Type::Socket`].
pub(crate) fn socket(address: IpAddr, port: u16) -> Vec<u8> {
    [octets(address), port_bytes(port).to_vec()].concat()
}

/// The bytes of a [`Type::Endpoint`].
pub(crate) fn endpoint(address: IpAddr, protocol: u8, port: u16) -> Vec<u8> {
    [octets(address), vec![protocol, 0, 0, 0], port_bytes(port).to_vec()].concat()
}

/// Creates a set of these keys.
pub(crate) fn new_set(batch: &mut Batch, family: Family, key: Type, keys: &[Vec<u8>]) -> Anonymous {
    let set = create(batch, family, (key, 0), None, keys.len());
    fill(batch, family, set, keys, |element, key| value(element, 1, key));
    set
}

/// Creates a set of intervals: the first key of each, and the first one behind it, unless it goes to the end.
/// They must be sorted, with gaps between them.
pub(crate) fn new_intervals(
    batch: &mut Batch,
    family: Family,
    key: Type,
    intervals: &[(Vec<u8>, Option<Vec<u8>>)],
) -> Anonymous {
    let mut edges: Vec<(&[u8], bool)> = Vec::with_capacity(intervals.len() * 2 + 1);
    let zero = vec![0; key.layout(family).1 as usize];
    // As nft does, marks the gap before the first interval too.
    if intervals.first().is_none_or(|(first, _)| *first != zero) {
        edges.push((&zero, true));
    }
    for (first, behind) in intervals {
        edges.push((first, false));
        edges.extend(behind.as_deref().map(|behind| (behind, true)));
    }
    let set = create(batch, family, (key, INTERVAL), None, edges.len());
    fill(batch, family, set, &edges, |element, (key, is_end)| {
        value(element, 1, key);
        if *is_end {
            element.number(3, INTERVAL_END);
        }
    });
    set
}

/// Creates a map from keys to values.
pub(crate) fn new_map(
    batch: &mut Batch,
    family: Family,
    types: (Type, Type),
    elements: &[(Vec<u8>, Vec<u8>)],
) -> Anonymous {
    let set = create(batch, family, (types.0, MAP), Some(types.1.layout(family)), elements.len());
    fill(batch, family, set, elements, |element, (key, to)| {
        value(element, 1, key);
        value(element, 2, to);
    });
    set
}

/// Creates a map from keys to chains.
pub(crate) fn new_chain_map(
    batch: &mut Batch,
    family: Family,
    key: Type,
    elements: &[(Vec<u8>, &str)],
) -> Anonymous {
    /// NFT_DATA_VERDICT.
    const VERDICT: u32 = 0xffff_ff00;
    let set = create(batch, family, (key, MAP), Some((VERDICT, 0)), elements.len());
    fill(batch, family, set, elements, |element, (key, chain)| {
        value(element, 1, key);
        element.nest(2, |data| super::rule::go_to(data, chain));
    });
    set
}

/// Creates a set with a name, to which rules add keys. It holds up to `size` keys, and each is forgotten after
/// `timeout`.
pub(crate) fn new_dynamic(
    batch: &mut Batch,
    family: Family,
    name: &str,
    key: Type,
    (size, timeout): (u32, Option<Duration>),
) {
    create_named(batch, family, name, key, |it| {
        it.number(3, DYNAMIC | timeout.map_or(0, |_| TIMEOUT));
        it.nest(9, |description| description.number(1, size));
        if let Some(timeout) = timeout {
            it.bytes(11, &u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).to_be_bytes());
        }
    });
}

/// Creates an empty set with a name, which grows with [`change_named`].
pub(crate) fn new_named(batch: &mut Batch, family: Family, name: &str, key: Type) {
    create_named(batch, family, name, key, |_| {});
}

/// Adds keys to a set with a name, or deletes them.
pub(crate) fn change_named(
    batch: &mut Batch,
    family: Family,
    change: MessageType,
    name: &str,
    keys: &[Vec<u8>],
) {
    for some in keys.chunks(ELEMENTS_IN_MESSAGE) {
        batch.push(change, family, |it| {
            it.text(2, name);
            it.nest(3, |list| some.iter().for_each(|key| list.nest(ITEM, |element| value(element, 1, key))));
        });
    }
}

/// Deletes a set with a name; the chains that use it must be deleted first.
pub(crate) fn delete_named(batch: &mut Batch, family: Family, name: &str) {
    batch.push(MessageType::DeleteSet, family, |it| it.text(2, name));
}

fn create_named(
    batch: &mut Batch,
    family: Family,
    name: &str,
    key: Type,
    more: impl FnOnce(&mut Attributes<'_>),
) {
    let id = batch.sequence();
    let (kind, length) = key.layout(family);
    batch.push(MessageType::NewSet, family, |it| {
        it.text(2, name);
        it.number(4, kind);
        it.number(5, length);
        it.number(10, id);
        more(it);
    });
}

fn value(element: &mut Attributes<'_>, kind: u16, value: &[u8]) {
    element.nest(kind, |data| data.bytes(1, value));
}

/// `data`: the number and the length of the values' type.
fn create(
    batch: &mut Batch,
    family: Family,
    (key, flags): (Type, u32),
    data: Option<(u32, u32)>,
    size: usize,
) -> Anonymous {
    let name = if data.is_some() { "__map%d" } else { "__set%d" };
    // The ID only has to be unique within the transaction.
    let set = Anonymous { name, id: batch.sequence() };
    let (kind, length) = key.layout(family);
    batch.push(MessageType::NewSet, family, |it| {
        it.text(2, name);
        it.number(3, ANONYMOUS | flags);
        it.number(4, kind);
        it.number(5, length);
        if let Some((kind, length)) = data {
            it.number(6, kind);
            it.number(7, length);
        }
        it.nest(9, |description| description.number(1, u32::try_from(size).unwrap_or(u32::MAX)));
        it.number(10, set.id);
        if matches!(key, Type::Number | Type::Interface) {
            // NFTNL_UDATA_SET_KEYBYTEORDER, 4 bytes: the host's. Without it, nft turns the keys round.
            it.bytes(13, &[&[0, 4][..], &1_u32.to_ne_bytes()].concat());
        }
    });
    set
}

fn fill<T>(
    batch: &mut Batch,
    family: Family,
    set: Anonymous,
    elements: &[T],
    write: impl Fn(&mut Attributes<'_>, &T),
) {
    for some in elements.chunks(ELEMENTS_IN_MESSAGE) {
        batch.push(MessageType::NewElements, family, |it| {
            it.text(2, set.name);
            it.number(4, set.id);
            it.nest(3, |list| some.iter().for_each(|one| list.nest(ITEM, |element| write(element, one))));
        });
    }
}
