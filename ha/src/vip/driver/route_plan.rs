//! Derives the routes of a virtual router from its settings and this node's addresses; pure.
//!
//! An address with a prefix length is still added as /32 or /128, and its network becomes a route. With the prefix on
//! the address itself, it would vanish with the first address of its network (`promote_secondaries`), or be the first
//! and take the node's own address with it. The kernel would also choose it as the source of other programs'
//! connections, and a change of the length would remove it for a moment.

use std::net::IpAddr;

use cygnet_base::vip::{VipSettings, VirtualRoute};
use cygnet_netlink::network::kernel::{Address, Snapshot};
use cygnet_netlink::network::routes::{MAIN_TABLE, Route, kept};
use ipnet::IpNet;

use super::kernel_state::is_link_local;

/// The metric of the route to an address's network: so high that any other route to that network wins.
const NETWORK_METRIC: u32 = 112_199;

/// A route as it is shown, and as the kernel gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Planned {
    pub(super) shown: VirtualRoute,
    pub(super) route: Route,
}

/// Plans the routes of a router, each after those that lead to its gateway. A route whose interface is missing is left
/// out. `mac_link`: the link with the router's virtual MAC, while it is in use.
pub(super) fn plan(settings: &VipSettings, snapshot: &Snapshot, mac_link: Option<u32>) -> Vec<Planned> {
    let index = |name: &str| snapshot.link(name).map(|link| link.index);
    let mut networks: Vec<Planned> = Vec::new();
    for network in settings.networks() {
        let (address, to) = (network.addr(), network.trunc());
        let Some(interface) = index(settings.interface_of(address)) else { continue };
        if is_connected(settings, snapshot, interface, to) {
            continue;
        }
        // The interface below a virtual MAC would name a foreign address in its ARP requests, which routers ignore.
        let interface = mac_link.filter(|_| settings.mac_of(address).is_some()).or(Some(interface));
        if networks.iter().any(|known| (known.route.to, known.route.interface) == (to, interface)) {
            continue;
        }
        // The kernel has no better source in that network. An IPv6 route would lose its source with each move.
        let source = Some(address).filter(IpAddr::is_ipv4);
        let shown = VirtualRoute::new(to);
        networks.push(Planned {
            shown,
            route: Route { source, metric: NETWORK_METRIC, ..in_kernel(&shown, interface) },
        });
    }
    let configured = |shown: &VirtualRoute| {
        let named = settings.interfaces.get(&shown.to);
        let network =
            networks.iter().find(|network| shown.via.is_some_and(|via| network.route.to.contains(&via)));
        let interface = match (named, network, shown.via) {
            (Some(name), ..) if *name != settings.interface => Some(index(name)?),
            (_, Some(network), _) => network.route.interface,
            (None, None, Some(via)) if !is_link_local(via) => None,
            _ => Some(index(&settings.interface)?),
        };
        let source = shown.source.or(network.and_then(|network| network.route.source));
        Some(Planned { shown: *shown, route: Route { source, ..in_kernel(shown, interface) } })
    };
    let mut routes: Vec<Planned> = settings.routes.iter().filter_map(configured).collect();
    routes.sort_by_key(|planned| planned.route.via.is_some());
    [networks, routes].concat()
}

/// Confines a plan to the connections of a move: its routes leave the main table. The operator's rules select the packets
/// for any other table.
pub(super) fn confine(plan: &[Planned]) -> Vec<Planned> {
    let mut confined = Vec::new();
    for planned in plan {
        let route = planned.route;
        if route.table == MAIN_TABLE {
            confined.push(Planned { route: Route { table: kept::TABLE, source: None, ..route }, ..*planned });
            continue;
        }
        // The kernel looks for a gateway only in the route's table and in the main one.
        let mut on_link =
            plan.iter().map(|it| it.route).filter(|it| it.table == MAIN_TABLE && it.via.is_none());
        if let Some(via) = route.via
            && let Some(network) = on_link.find(|network| network.to.contains(&via))
        {
            let shown = VirtualRoute { table: route.table, ..VirtualRoute::new(via.into()) };
            confined.push(Planned { shown, route: in_kernel(&shown, network.interface) });
        }
        confined.push(*planned);
    }
    confined
}

/// Whether the node has an address of its own on the interface whose network includes all of `network`.
fn is_connected(settings: &VipSettings, snapshot: &Snapshot, interface: u32, network: IpNet) -> bool {
    own_addresses_in(snapshot, interface, network).any(|own| !settings.has_address(own))
}

/// The addresses that other programs have put on an interface, and whose networks include all of `network`.
pub(super) fn own_addresses_in(
    snapshot: &Snapshot,
    interface: u32,
    network: IpNet,
) -> impl Iterator<Item = IpAddr> {
    let includes = move |own: &&Address| {
        own.interface == interface
            && !own.ours
            && IpNet::new(own.address, own.prefix).is_ok_and(|own| own.contains(&network))
    };
    snapshot.addresses.iter().filter(includes).map(|own| own.address)
}

fn in_kernel(route: &VirtualRoute, interface: Option<u32>) -> Route {
    let VirtualRoute { to, via, source, table, .. } = *route;
    Route { to, via, interface, source, metric: route.kernel_metric(), table }
}

#[cfg(test)]
mod tests {
    use cygnet_base::vip::Protocol;
    use cygnet_netlink::network::kernel::Link;

    use super::*;

    /// `eth0` (2) with 192.0.2.1/24, and `eth1` (3) without an address.
    fn node() -> Snapshot {
        let link = |index, name: &str| Link { index, name: name.to_owned(), ..Link::default() };
        let own = Address {
            interface: 2,
            address: IpAddr::from([192, 0, 2, 1]),
            prefix: 24,
            peer: None,
            tentative: false,
            deprecated: false,
            temporary: false,
            global: true,
            ours: false,
        };
        Snapshot {
            links: vec![link(2, "eth0"), link(3, "eth1")],
            addresses: vec![own],
            ..Snapshot::default()
        }
    }

    fn router(addresses: &[&str], routes: &[(&str, &str)]) -> VipSettings {
        let networks: Vec<IpNet> = addresses.iter().map(|text| text.parse().unwrap()).collect();
        let route = |(to, via): &(&str, &str)| VirtualRoute {
            via: via.parse().ok(),
            ..VirtualRoute::new(to.parse().unwrap())
        };
        VipSettings {
            prefixes: networks.iter().map(|network| (network.addr(), network.prefix_len())).collect(),
            routes: routes.iter().map(route).collect(),
            ..VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, networks.iter().map(IpNet::addr).collect())
        }
    }

    fn planned(settings: &VipSettings, mac_link: Option<u32>) -> Vec<String> {
        let line = |Planned { shown, route }| format!("{shown} {:?} {:?}", route.interface, route.source);
        plan(settings, &node(), mac_link).into_iter().map(line).collect()
    }

    #[test]
    fn only_a_network_without_an_own_address_gets_a_route() {
        let settings =
            router(&["192.0.2.100/24", "192.0.2.101/28", "198.51.100.100/24", "198.51.100.101/24"], &[]);
        assert_eq!(planned(&settings, None), ["198.51.100.0/24 Some(2) Some(198.51.100.100)"]);
        assert_eq!(
            planned(&router(&["192.0.2.100/23"], &[]), None),
            ["192.0.2.0/23 Some(2) Some(192.0.2.100)"]
        );
    }

    #[test]
    fn a_route_follows_the_route_to_its_gateway_and_takes_its_interface_and_source() {
        let routes = [
            ("0.0.0.0/0", "198.51.100.1"),
            ("10.0.0.0/8", "10.9.0.1"),
            ("10.9.0.0/24", ""),
            ("::/0", "fe80::1"),
        ];
        let mut settings = VipSettings { virtual_mac: true, ..router(&["198.51.100.100/24"], &routes) };
        settings.interfaces.insert("10.9.0.0/24".parse().unwrap(), "eth1".to_owned());
        assert_eq!(
            planned(&settings, Some(9)),
            [
                "198.51.100.0/24 Some(9) Some(198.51.100.100)",
                "10.9.0.0/24 Some(3) None",
                "0.0.0.0/0 via 198.51.100.1 Some(9) Some(198.51.100.100)",
                "10.0.0.0/8 via 10.9.0.1 None None",
                "::/0 via fe80::1 Some(2) None",
            ]
        );
    }
}
