//! Finds other machines that respond for an address that this node holds (RFC 5227, RFC 4862 section 5.4).
//!
//! The RFCs probe once, and then rely on overhearing the other machine. But a machine that only responds does so by
//! unicast, and is never overheard. So the holder keeps probing, slowly. A conflict is only reported: whoever can send
//! ARP could otherwise take the address away from the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::Mode;
use cygnet_netlink::network::virtual_mac::mac_of;
use cygnet_netlink::wire::Mac;

use super::types::Order;
use super::{Node, Router, VipCore};
use crate::vip::{Conflict, Role, TakeoverView};

/// The interval between two probes for an address, and the interval while a machine responds for it.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between two probes of this node. Switches that inspect ARP shut a port down at 15 packets a second.
const PROBE_SPACING: Duration = Duration::from_millis(200);

/// The first probe waits until the previous holder has removed the address.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(500);

/// A conflict begins when a machine has responded to this many probes, and ends when it has missed as many in a row.
const PROBES_TO_DECIDE: u8 = 3;

/// Maximum machines that are tracked for one address.
const RESPONDERS_MAX: usize = 4;

/// Another router counts as a second holder until it is silent for this many intervals.
const RIVAL_INTERVALS: u32 = 3;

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

    /// The rank of the next probe if it is due; the lowest goes first.
    fn urgency(&self, now: Time) -> Option<(bool, Option<Time>)> {
        let interval = if self.has_suspect() { RECHECK_INTERVAL } else { PROBE_INTERVAL };
        self.last.is_none_or(|last| now.since(last) >= interval).then(|| (!self.has_suspect(), self.last))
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

impl VipCore {
    /// Sends the most urgent probe.
    pub(super) fn probe_addresses(&mut self, now: Time) {
        let node = &mut self.node;
        if now < node.next_probe {
            return;
        }
        node.next_probe = now + PROBE_SPACING;
        self.routers.iter_mut().for_each(|router| router.select_probed(now, node));
        let due = self.routers.iter().enumerate().flat_map(|(index, router)| {
            let addresses = router.conflicts.0.iter();
            addresses.filter_map(move |(address, probes)| Some((probes.urgency(now)?, index, *address)))
        });
        let Some((_, index, address)) = due.min() else { return };
        let router = &mut self.routers[index];
        let Some(probes) = router.conflicts.0.get_mut(&address) else { return };
        // The neighbours may have learnt the MAC of a machine that is gone now.
        router.must_reclaim |= probes.on_sent(now);
        let finds_proxies = address.is_ipv4() && probes.has_suspect();
        node.order(Order::ProbeAddress { router: router.id, address, finds_proxies });
    }

    /// Handles a machine's response for one of this node's own addresses.
    pub(super) fn on_proxy_response(&mut self, mac: Mac) {
        let probes = self.routers.iter_mut().flat_map(|router| router.conflicts.0.iter_mut());
        let responders =
            probes.filter(|(address, _)| address.is_ipv4()).flat_map(|(_, it)| &mut it.responders);
        responders.filter(|responder| responder.mac == mac).for_each(|responder| responder.is_proxy = true);
    }

    /// The results of the rehearsal and the probes for a router.
    pub(super) fn takeover_view(&self, router: &Router) -> TakeoverView {
        let holds = router.holder.role() == Role::Active;
        let conflicts = router.conflicts.0.iter().filter(|_| holds).flat_map(|(address, probes)| {
            probes.suspects().filter(|it| it.responses >= PROBES_TO_DECIDE).map(move |responder| Conflict {
                address: *address,
                interface: router.settings().interface_of(*address).to_owned(),
                mac: responder.mac.to_string(),
                node: self.node.peers.owner_of(responder.mac),
            })
        });
        TakeoverView {
            blocker: router.blocker(),
            unheld: router.holder.unheld().take(TakeoverView::LISTED_MAX).collect(),
            conflicts: conflicts.take(TakeoverView::LISTED_MAX).collect(),
        }
    }
}

impl Router {
    /// Handles a packet in which a MAC claims an address. The router's virtual MAC belongs to all who share it.
    pub(super) fn on_address_claim(&mut self, address: IpAddr, mac: Mac, node: &Node) {
        let is_shared = [true, false].into_iter().any(|is_ipv4| mac == mac_of(self.settings().id, is_ipv4));
        if let Some(probes) = self.conflicts.0.get_mut(&address)
            && !is_shared
            && !node.own_macs.contains(&mac)
        {
            probes.on_claim(mac);
        }
    }

    /// Starts and ends the probes for the addresses.
    fn select_probed(&mut self, now: Time, node: &Node) {
        if self.interface.probed.is_empty() || !self.is_only_holder(now, node) {
            return self.conflicts.0.clear();
        }
        let Self { conflicts, interface, .. } = self;
        conflicts.0.retain(|address, _| interface.probed.contains(address));
        interface.probed.iter().for_each(|address| _ = conflicts.0.entry(*address).or_default());
    }

    /// Whether no other router of the election may have the addresses. The election resolves a second holder, and the
    /// condition `two-holders` reports it.
    fn is_only_holder(&self, now: Time, node: &Node) -> bool {
        let (settings, since) = (self.settings(), self.holder.since());
        let is_rival = |(heard, _): (Time, IpAddr)| {
            heard > since + settings.interval && now.since(heard) <= settings.interval * RIVAL_INTERVALS
        };
        settings.mode == Mode::Hold
            && self.holder.role() == Role::Active
            && now.since(since) >= FIRST_PROBE_DELAY
            && !self.claims.heard.is_some_and(is_rival)
            && node.peers.other_holder(now, self.name()).is_none()
            && !node.peers.has_silent_peer_without_macs(now)
    }
}
