//! Lets clients and servers run on the nodes themselves.
//!
//! A node that does not hold an address has a copy of each translated entry. If an end of the connection is on that node,
//! its own entry would have the same tuple as the copy. So all traffic between this node and a virtual address that is
//! elsewhere is tracked in a conntrack zone of its own. When the address arrives, the same packets are routed locally,
//! stay in the default zone, and match the copy. No rule has to change at that moment.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::endpoint::Endpoint;
use super::plan::{BEFORE_TRACKING, Plan, RuleSpec};
use crate::netfilter::nft::objects::{OUTPUT, PREROUTING};
use crate::netfilter::nft::rule::End;
use crate::wire::PortRange;

/// Other programs use low numbers.
pub(super) const PEER_ZONE: u16 = 0xc947;

/// The traffic of the translated services of one family.
#[derive(Debug, Default)]
pub(super) struct Translated {
    pub(super) services: BTreeSet<Endpoint>,
    pub(super) servers: BTreeSet<Endpoint>,
    /// The virtual addresses that clients connect to, and those that servers see.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// The UDP servers on this node.
    pub(super) local_udp: BTreeSet<PortRange>,
}

/// Adds the chains that choose the zone. `interfaces`: those over which clients and servers reach this node.
pub(super) fn add_chains(plan: &mut Plan, translated: &Translated, interfaces: &BTreeSet<String>) {
    let Translated { services, servers, addresses, local_udp } = translated;
    let mut inbound = Vec::new();
    if !interfaces.is_empty() {
        // Nearly all packets leave here. That includes those that still arrive after the address has moved away.
        inbound.push(RuleSpec::AcceptArriving(End::Destination, services.clone(), interfaces.clone()));
        inbound.push(RuleSpec::AcceptArriving(End::Source, servers.clone(), interfaces.clone()));
    }
    // The second rule is for containers and other hosts that this node routes for.
    inbound.extend([RuleSpec::ZoneFromPeer(addresses.clone()), RuleSpec::ZoneToPeer(addresses.clone())]);
    plan.hooked("peer_in", "filter", PREROUTING, BEFORE_TRACKING - 1, inbound);
    let mut outbound = vec![RuleSpec::ZoneToPeer(addresses.clone())];
    outbound.extend(local_udp.iter().map(|server| RuleSpec::CorrectSource(*server, addresses.clone())));
    plan.hooked("peer_out", "filter", OUTPUT, BEFORE_TRACKING - 1, outbound);
}
