//! The ports of services and servers: how to look them up, and how to match them in rules.
//!
//! Single ports go into a hash set, and each range gets a rule of its own. One set could hold all ranges, but nft 1.0.6
//! cannot load its own listing of such a set, and a saved ruleset must load.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::expressions::{CT_ADDRESS, CT_ADDRESS6, CT_PORT};
use super::rules::protocol;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::rule::{End, FIRST, Rule, octets};
use crate::netfilter::nft::set::{self, Anonymous, Type, new_chain_map, new_set};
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

/// Endpoints that one rule can match.
pub(super) enum Group {
    Singles(BTreeSet<Endpoint>),
    /// The same ports of several addresses.
    Range {
        transport: Transport,
        ports: RangeInclusive<u16>,
        addresses: Vec<IpAddr>,
    },
}

/// A [`Group`] with its set in the transaction, for one rule.
pub(super) enum Match {
    Singles(Anonymous),
    Range { transport: Transport, ports: RangeInclusive<u16>, addresses: Anonymous },
}

/// No group is empty, because nft's syntax has no empty set.
pub(super) fn groups(endpoints: &BTreeSet<Endpoint>) -> Vec<Group> {
    let (singles, ranges) = partition(endpoints);
    let mut by_ports: BTreeMap<(Transport, u16, u16), Vec<IpAddr>> = BTreeMap::new();
    for (transport, range) in ranges {
        by_ports.entry((transport, range.first().port(), range.last_port())).or_default().push(range.ip());
    }
    let mut groups = Vec::from_iter((!singles.is_empty()).then_some(Group::Singles(singles)));
    for ((transport, first, last), addresses) in by_ports {
        groups.push(Group::Range { transport, ports: first..=last, addresses });
    }
    groups
}

impl Group {
    pub(super) fn new_match(&self, batch: &mut Batch, family: Family) -> Match {
        match self {
            Self::Singles(endpoints) => Match::Singles(new_single_set(batch, family, endpoints)),
            Self::Range { transport, ports, addresses } => {
                let keys: Vec<Vec<u8>> = addresses.iter().copied().map(octets).collect();
                let addresses = new_set(batch, family, Type::Address, &keys);
                Match::Range { transport: *transport, ports: ports.clone(), addresses }
            }
        }
    }
}

/// Creates the set of endpoints that have one port each.
pub(super) fn new_single_set(batch: &mut Batch, family: Family, endpoints: &BTreeSet<Endpoint>) -> Anonymous {
    let keys: Vec<Vec<u8>> = endpoints.iter().map(key).collect();
    new_set(batch, family, Type::Endpoint, &keys)
}

fn key((transport, range): &Endpoint) -> Vec<u8> {
    set::endpoint(range.ip(), protocol(*transport), range.first().port())
}

/// One of the rules that lead packets to the chain of their destination.
pub(super) enum Branch<'c> {
    Map(Anonymous),
    Range(Match, &'c str),
}

pub(super) fn new_branches<'c>(
    batch: &mut Batch,
    family: Family,
    chains: &'c BTreeMap<Endpoint, String>,
) -> Vec<Branch<'c>> {
    let mut singles = Vec::new();
    let mut ranges: BTreeMap<&str, BTreeSet<Endpoint>> = BTreeMap::new();
    for (endpoint, chain) in chains {
        if endpoint.1.is_single() {
            singles.push((key(endpoint), chain.as_str()));
        } else {
            ranges.entry(chain).or_default().insert(*endpoint);
        }
    }
    let mut branches = Vec::new();
    if !singles.is_empty() {
        branches.push(Branch::Map(new_chain_map(batch, family, Type::Endpoint, &singles)));
    }
    for (chain, endpoints) in ranges {
        for group in groups(&endpoints) {
            branches.push(Branch::Range(group.new_match(batch, family), chain));
        }
    }
    branches
}

impl Rule<'_, '_> {
    /// Matches packets that have one of the endpoints at this end.
    pub(super) fn endpoint_in(&mut self, end: End, endpoints: Match) -> &mut Self {
        match endpoints {
            Match::Singles(set) => self.endpoint(end).lookup(set, FIRST, false),
            Match::Range { transport, ports, addresses } => {
                let offset = if end == End::Source { 0 } else { 2 };
                self.address_in(end, addresses).protocol(protocol(transport)).port_in(offset, ports)
            }
        }
    }

    /// Matches connections whose original destination is one of the endpoints.
    pub(super) fn original_destination_in(&mut self, endpoints: Match) -> &mut Self {
        match endpoints {
            Match::Singles(set) => self.original_destination().lookup(set, FIRST, false),
            // The caller has matched the protocol, without which nft cannot parse a port.
            Match::Range { ports, addresses, .. } => {
                let address = if self.family == Family::Ip6 { CT_ADDRESS6 } else { CT_ADDRESS };
                self.connection(address, true).lookup(addresses, FIRST, false);
                self.connection(CT_PORT, true).is_port_in(ports)
            }
        }
    }

    pub(super) fn branch(&mut self, branch: Branch<'_>) -> &mut Self {
        match branch {
            Branch::Map(map) => self.endpoint(End::Destination).map(map, FIRST, 0),
            Branch::Range(endpoints, chain) => self.endpoint_in(End::Destination, endpoints).go_to(chain),
        }
    }
}
