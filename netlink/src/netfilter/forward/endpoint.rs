//! The ports of services and servers: how to look them up, and how to write them as nf_tables sets.
//!
//! Single ports go into a hash set. Ranges go into a set of intervals, which is much slower to fill with many elements. So a
//! rule for both kinds is written once for each.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use super::rules::protocol;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::set::{
    self, Anonymous, KeyRange, Type, new_chain_map, new_range_chain_map, new_range_set, new_set,
};
use crate::netfilter::nft::{Batch, Family};
use crate::wire::PortRange;

/// An address with a port or a range of ports, of TCP or UDP.
pub type Endpoint = (Transport, PortRange);

/// The entry whose ports include this one.
#[must_use]
pub fn find_endpoint<V>(
    entries: &BTreeMap<Endpoint, V>,
    transport: Transport,
    address: SocketAddr,
) -> Option<(&Endpoint, &V)> {
    entries.range(beginning_by(transport, address)).rfind(|((_, range), _)| range.contains(address))
}

/// Whether any of the endpoints has a port of this one.
pub(super) fn overlaps(endpoints: &BTreeSet<Endpoint>, (transport, range): Endpoint) -> bool {
    let last = SocketAddr::new(range.ip(), range.last_port());
    endpoints.range(beginning_by(transport, last)).rev().any(|(_, other)| other.overlaps(range))
}

/// The bounds of the endpoints of an address that begin at this port, or below it.
fn beginning_by(transport: Transport, address: SocketAddr) -> RangeInclusive<Endpoint> {
    let lowest = PortRange::from(SocketAddr::new(address.ip(), 0));
    let highest = PortRange::new(address, u16::MAX).unwrap_or(lowest);
    (transport, lowest)..=(transport, highest)
}

/// The single ports, and the ranges.
pub(super) fn partition(endpoints: &BTreeSet<Endpoint>) -> (BTreeSet<Endpoint>, BTreeSet<Endpoint>) {
    endpoints.iter().partition(|(_, range)| range.is_single())
}

/// The parts of [`partition`] that are not empty. An empty set cannot be written in nft's syntax, and a saved ruleset must load.
pub(super) fn by_kind(endpoints: &BTreeSet<Endpoint>) -> impl Iterator<Item = BTreeSet<Endpoint>> + use<> {
    let (singles, ranges) = partition(endpoints);
    [singles, ranges].into_iter().filter(|part| !part.is_empty())
}

/// Creates the set for endpoints of one kind.
pub(super) fn new_endpoint_set(
    batch: &mut Batch,
    family: Family,
    endpoints: &BTreeSet<Endpoint>,
) -> Anonymous {
    if endpoints.iter().all(|(_, range)| range.is_single()) {
        let keys: Vec<Vec<u8>> = endpoints.iter().map(|endpoint| keys(*endpoint).0).collect();
        return new_set(batch, family, Type::Endpoint, &keys);
    }
    // Two services may have ranges at one server, and the kernel refuses those that overlap.
    let mut merged = Vec::new();
    for transport in [Transport::Tcp, Transport::Udp] {
        let ranges = endpoints.iter().filter(|(other, _)| *other == transport).map(|(_, range)| *range);
        merged.extend(PortRange::merge(ranges).into_iter().map(|range| keys((transport, range))));
    }
    new_range_set(batch, family, &merged)
}

/// Creates a map to chains for each kind of endpoint that `chains` has.
pub(super) fn new_endpoint_maps(
    batch: &mut Batch,
    family: Family,
    chains: &BTreeMap<Endpoint, String>,
) -> Vec<Anonymous> {
    let (mut singles, mut ranges) = (Vec::new(), Vec::new());
    for (endpoint, chain) in chains {
        if endpoint.1.is_single() {
            singles.push((keys(*endpoint).0, chain.as_str()));
        } else {
            ranges.push((keys(*endpoint), chain.as_str()));
        }
    }
    let mut maps = Vec::new();
    if !singles.is_empty() {
        maps.push(new_chain_map(batch, family, Type::Endpoint, &singles));
    }
    if !ranges.is_empty() {
        maps.push(new_range_chain_map(batch, family, &ranges));
    }
    maps
}

fn keys((transport, range): Endpoint) -> KeyRange {
    let key = |port| set::endpoint(range.ip(), protocol(transport), port);
    (key(range.first().port()), key(range.last_port()))
}
