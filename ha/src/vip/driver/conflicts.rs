//! The probes for address conflicts (`station/conflicts.rs`): which addresses have them, and their way to and from the
//! wire.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cygnet_base::vip::{Mode, VipSettings};
use cygnet_netlink::network::kernel::{Link, Snapshot};
use cygnet_netlink::wire::Mac;
use cygnet_netlink::wire::probe::ClaimKind;

use super::port::Frame;
use super::route_plan::own_addresses_in;
use super::run::Driver;
use crate::vip::core::{Input, Router, RouterId};
use crate::vip::watch::claim;

/// Whether the node has an address of its own on the link whose network includes `address`.
pub(super) fn has_own_network(address: IpAddr, link: &Link, snapshot: &Snapshot) -> bool {
    own_addresses_in(snapshot, link.index, address.into()).next().is_some()
}

/// Whether neighbours find an address by ARP or NDP. An IPv4 address in no known network may be reached by a route
/// alone. Servers then need not hide it from ARP, although they have it for direct server return.
pub(super) fn uses_neighbour_discovery(
    settings: &VipSettings,
    address: IpAddr,
    link: &Link,
    snapshot: &Snapshot,
) -> bool {
    let is_in_network = || {
        has_own_network(address, link, snapshot)
            || settings.prefixes.get(&address).is_some_and(|length| *length < 32)
    };
    link.is_ethernet && !link.has_no_arp && !settings.routed && (address.is_ipv6() || is_in_network())
}

/// The addresses of a router for which the holder sends probes.
pub(super) fn probed(settings: &VipSettings, snapshot: &Snapshot) -> BTreeSet<IpAddr> {
    let is_probed = |address: &IpAddr| {
        let link = snapshot.link(settings.interface_of(*address));
        link.is_some_and(|link| uses_neighbour_discovery(settings, *address, link, snapshot))
    };
    settings
        .all_addresses()
        .filter(|_| settings.mode == Mode::Hold && settings.probes)
        .filter(is_probed)
        .collect()
}

/// The MACs of this host's links. Linux responds to ARP on each link that the request reaches, for all its addresses.
pub(super) fn own_macs(snapshot: &Snapshot) -> Vec<Mac> {
    snapshot.links.iter().filter(|link| link.is_ethernet && link.enabled).map(|link| link.mac).collect()
}

impl Driver {
    /// Makes the captures receive the responses to probes.
    pub(super) fn listen_for_responses(&mut self, snapshot: &Snapshot) {
        let mut targets: Vec<(&str, IpAddr)> = Vec::new();
        for settings in self.station.routers().iter().map(Router::settings) {
            let addresses = probed(settings, snapshot).into_iter();
            targets.extend(addresses.map(|address| (settings.interface_of(address), address)));
        }
        let on = |name: &str| -> Vec<IpAddr> {
            targets.iter().filter(|(interface, _)| *interface == name).map(|(_, address)| *address).collect()
        };
        for (name, port) in &mut self.ports {
            port.listen_for_responses(on(name));
        }
        let on_other = |name: &str| if self.ports.contains_key(name) { Vec::new() } else { on(name) };
        self.other_links.listen_for_responses(on_other, &self.frame_sender);
    }

    /// Sends a probe for an address, and with `finds_proxies` one for this node's own address on that link.
    pub(super) fn probe_address(&mut self, id: RouterId, address: IpAddr, finds_proxies: bool) {
        let Some(settings) = self.station.router(id).map(Router::settings) else { return };
        let own = self.interface_of(settings, address).and_then(|seen| seen.own.of(true));
        let name = settings.interface_of(address);
        for target in std::iter::once(address).chain(own.filter(|_| finds_proxies)) {
            let sent = match self.ports.get(name).filter(|_| name == settings.interface) {
                Some(port) => port.probe(target),
                None => self.other_links.probe(name, target),
            };
            if let Err(error) = sent {
                tracing::debug!(%error, %target, "a probe for a conflict was not sent");
            }
        }
    }

    /// Handles a frame if it is a claim that concerns no watcher, and returns whether it was.
    pub(super) fn receive_claim(&mut self, frame: &Frame) -> bool {
        let Ok((address, mac)) = claim(frame.source_mac, &frame.bytes) else { return false };
        let (kind, name) = (ClaimKind::of(&frame.bytes), &*frame.interface);
        let has_it = |router: &&Router| {
            let settings = router.settings();
            !router.is_leaving() && settings.has_address(address) && settings.interface_of(address) == name
        };
        let router = self.station.routers().iter().find(has_it);
        let is_watched = router
            .is_some_and(|it| it.settings().interface == name && it.settings().addresses.contains(&address));
        let input = match (router.map(Router::id), kind) {
            (Some(router), ClaimKind::Unsolicited) if !is_watched => Input::Claimed { router, address, mac },
            (_, ClaimKind::Unsolicited) => return false,
            (_, ClaimKind::ProxyResponse) => return true,
            (Some(router), ClaimKind::Response) => Input::AddressResponse { router, address, mac },
            (None, ClaimKind::Response) if self.sources.virtual_addresses.contains(&address) => return true,
            (None, ClaimKind::Response) => Input::ProxyResponse(mac),
        };
        self.input(input);
        true
    }
}
