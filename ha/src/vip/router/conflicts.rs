//! Finds other machines that respond for an address that this node holds (RFC 5227, RFC 4862 section 5.4).
//!
//! The RFCs probe once, and then rely on overhearing the other machine. But a machine that only responds does so by
//! unicast, and is never overheard. So the holder keeps probing, slowly. A conflict is only reported: whoever can send
//! ARP could otherwise take the address away from the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::network::virtual_mac::mac_of;
use cygnet_netlink::wire::Mac;

use crate::vip::peers::Peers;
use crate::vip::shared::{Node, Order, Vip};
use crate::vip::takeover::{Conflict, TakeoverView};

/// The interval between two probes for an address, and the interval while a machine responds for it.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between two probes of this node. Switches that inspect ARP shut a port down at 15 packets a second.
pub(crate) const PROBE_SPACING: Duration = Duration::from_millis(200);

/// The first probe waits until the previous holder has removed the address.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(500);

/// A conflict begins when a machine has responded to this many probes, and ends when it has missed as many in a row.
const PROBES_TO_DECIDE: u8 = 3;

/// Maximum machines that are tracked for one address.
const RESPONDERS_MAX: usize = 4;

/// A machine that has claimed an address.
#[derive(Clone, Copy, Debug)]
struct Responder {
    mac: Mac,
    /// The number of probes after which it has claimed the address, and the probes since its last claim.
    responses: u8,
    missed: u8,
    /// The machine also responds for this node's own address, so it does for any.
    is_proxy: bool,
}

/// The rank of a probe that is due: addresses with a suspect come first, and then the one that has waited longest.
pub(crate) type Urgency = (bool, Option<Time>);

/// The probes for one address.
#[derive(Clone, Debug, Default)]
struct Probes {
    last: Option<Time>,
    responders: Vec<Responder>,
}

impl Probes {
    fn suspects(&self) -> impl Iterator<Item = &Responder> {
        self.responders.iter().filter(|responder| !responder.is_proxy)
    }

    fn has_suspect(&self) -> bool {
        self.suspects().next().is_some()
    }

    fn due(&self) -> Time {
        let interval = if self.has_suspect() { RECHECK_INTERVAL } else { PROBE_INTERVAL };
        self.last.map_or(Time::ZERO, |last| last + interval)
    }

    /// The rank of the next probe if it is due; the lowest goes first.
    fn urgency(&self, now: Time) -> Option<Urgency> {
        (self.due() <= now).then(|| (!self.has_suspect(), self.last))
    }

    /// Records a probe. True if a machine has ceased to claim the address.
    fn on_sent(&mut self, now: Time) -> bool {
        let before = self.suspects().count();
        self.last = Some(now);
        self.responders.retain(|responder| responder.missed < PROBES_TO_DECIDE);
        self.responders.iter_mut().for_each(|responder| responder.missed += 1);
        self.suspects().count() < before
    }

    fn on_claim(&mut self, mac: Mac) {
        if let Some(known) = self.responders.iter_mut().find(|known| known.mac == mac) {
            let is_new_response = std::mem::take(&mut known.missed) > 0;
            known.responses = known.responses.saturating_add(is_new_response.into());
        } else if self.responders.len() < RESPONDERS_MAX {
            self.responders.push(Responder { mac, responses: 1, missed: 0, is_proxy: false });
        }
    }
}

/// The probes for the addresses of one virtual router, while this node is their only holder.
#[derive(Clone, Debug, Default)]
pub(super) struct Conflicts(BTreeMap<IpAddr, Probes>);

impl Conflicts {
    /// Starts and ends the probes for the addresses. `has_rival`: another router of the election advertises them. The
    /// election resolves that, and the condition `two-holders` reports it.
    pub(super) fn select_addresses(&mut self, now: Time, has_rival: bool, vip: &Vip, peers: &Peers) {
        let probed = &vip.interface.probed;
        let is_probing = !probed.is_empty()
            && vip.holds()
            && now.since(vip.holder.since()) >= FIRST_PROBE_DELAY
            && !has_rival
            && peers.other_holder(now, vip.name()).is_none();
        if !is_probing {
            return self.0.clear();
        }
        self.0.retain(|address, _| probed.contains(address));
        for address in probed {
            self.0.entry(*address).or_default();
        }
    }

    /// When the next probe is due.
    pub(super) fn due(&self) -> Option<Time> {
        self.0.values().map(Probes::due).min()
    }

    /// The most urgent of the probes that are due.
    pub(super) fn next_probe(&self, now: Time) -> Option<(Urgency, IpAddr)> {
        self.0.iter().filter_map(|(address, probes)| Some((probes.urgency(now)?, *address))).min()
    }

    /// Orders a probe. Returns whether a machine has ceased to claim the address.
    pub(super) fn probe(&mut self, now: Time, address: IpAddr, vip: &Vip, node: &mut Node) -> bool {
        let Some(probes) = self.0.get_mut(&address) else { return false };
        let has_conflict_ended = probes.on_sent(now);
        let finds_proxies = address.is_ipv4() && probes.has_suspect();
        node.order(Order::ProbeAddress { router: vip.id, address, finds_proxies });
        has_conflict_ended
    }

    /// Handles a packet in which a MAC claims an address. The router's virtual MAC belongs to all who share it.
    pub(super) fn on_claim(&mut self, address: IpAddr, mac: Mac, vip: &Vip, node: &Node) {
        let is_shared = [true, false].into_iter().any(|is_ipv4| mac == mac_of(vip.settings().id, is_ipv4));
        if let Some(probes) = self.0.get_mut(&address)
            && !is_shared
            && !node.own_macs.contains(&mac)
        {
            probes.on_claim(mac);
        }
    }

    /// Handles a machine's response for one of this node's own addresses.
    pub(super) fn on_proxy_response(&mut self, mac: Mac) {
        let ipv4 = self.0.iter_mut().filter(|(address, _)| address.is_ipv4());
        for responder in ipv4.flat_map(|(_, probes)| &mut probes.responders) {
            responder.is_proxy |= responder.mac == mac;
        }
    }

    /// The first few conflicts that are certain.
    pub(super) fn view(&self, vip: &Vip, peers: &Peers) -> Vec<Conflict> {
        let conflicts = self.0.iter().filter(|_| vip.is_active()).flat_map(|(address, probes)| {
            probes.suspects().filter(|it| it.responses >= PROBES_TO_DECIDE).map(move |responder| Conflict {
                address: *address,
                interface: vip.settings().interface_of(*address).to_owned(),
                mac: responder.mac.to_string(),
                node: peers.owner_of(responder.mac),
            })
        });
        conflicts.take(TakeoverView::LISTED_MAX).collect()
    }
}
