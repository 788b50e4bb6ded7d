//! Checks the addresses of a configuration against the interfaces and networks of this node. Without I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use cygnet_config::model::{ClusterConfig, Endpoint, Service, Vip};
use cygnet_netlink::network::kernel::{Address, Snapshot};
use ipnet::IpNet;

use crate::types::facts::FarVip;

/// A node with more addresses than this reports none to the others: with a part of them, the rest would seem
/// to be missing.
const OWN_ADDRESSES_MAX: usize = 32;

/// The result of the check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AddressCheck {
    /// The node's own addresses, without virtual ones; `None` if there are too many, or if they cannot be
    /// read.
    pub(crate) own: Option<Vec<IpAddr>>,
    /// The real addresses on the interfaces of the advertisements, link-local ones included.
    pub(crate) advert_sources: BTreeSet<IpAddr>,
    /// Services with listen addresses that are neither virtual nor on an interface of this node.
    pub(crate) missing: Vec<(String, IpAddr)>,
    /// Virtual addresses that are in no network of their interface.
    pub(crate) far: Vec<FarVip>,
}

impl AddressCheck {
    /// `interface` returns the interface of a virtual address on this node.
    pub(crate) fn new(
        cluster: &ClusterConfig,
        snapshot: &Snapshot,
        known_virtual: &BTreeSet<IpAddr>,
        interface: impl Fn(&Vip, IpAddr) -> Option<String>,
    ) -> Self {
        // Before the first read, or with an incomplete list of addresses, nothing can be concluded.
        if snapshot.links.is_empty() || snapshot.truncated {
            return Self::default();
        }
        let missing = cluster.services.iter().flat_map(|service| {
            missing(cluster, service, snapshot).into_iter().map(|address| (service.name.clone(), address))
        });
        // A routed address belongs to no network of the node.
        let far = cluster.vips.iter().filter(|vip| !vip.routed).filter_map(|vip| {
            vip.all_addresses().find_map(|address| {
                let interface =
                    interface(vip, address).filter(|name| is_outside_networks(address, name, snapshot))?;
                let right = right_interface(address, &interface, snapshot).map(str::to_owned);
                // A prefix length or a route makes the address reachable in a network of its own.
                let has_route = vip.prefixes.contains_key(&address)
                    || vip.routes.iter().any(|route| route.via.is_none() && route.to.contains(&address));
                let is_one_of_several = vip.all_addresses().nth(1).is_some();
                (right.is_some() || !has_route).then(|| FarVip {
                    vip: vip.name.clone(),
                    address,
                    interface,
                    right,
                    is_one_of_several,
                })
            })
        });
        let own = snapshot
            .addresses
            .iter()
            .filter(|own| is_reachable_address(own) && !known_virtual.contains(&own.address));
        let own: BTreeSet<IpAddr> = own.map(|own| own.address).collect();
        let advertising: BTreeSet<String> =
            cluster.vips.iter().filter_map(|vip| interface(vip, vip.all_addresses().next()?)).collect();
        let advert_sources = snapshot.addresses.iter().filter(|own| {
            !own.ours
                && !known_virtual.contains(&own.address)
                && snapshot.link_at(own.interface).is_some_and(|link| advertising.contains(&link.name))
        });
        Self {
            advert_sources: advert_sources.map(|own| own.address).collect(),
            missing: missing.collect(),
            far: far.collect(),
            own: (own.len() <= OWN_ADDRESSES_MAX).then(|| own.into_iter().collect()),
        }
    }
}

/// Whether other machines can reach this one by the address.
fn is_reachable_address(own: &Address) -> bool {
    let local = match own.address {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    };
    !local && !own.ours
}

/// The listen addresses of a service that are neither virtual nor on an interface of this node.
pub(crate) fn missing(cluster: &ClusterConfig, service: &Service, snapshot: &Snapshot) -> Vec<IpAddr> {
    missing_of(cluster, service.listeners().filter_map(Endpoint::inet), snapshot)
}

/// Those of the listen addresses that are neither virtual nor on this node.
pub(crate) fn missing_of(
    cluster: &ClusterConfig,
    listen: impl Iterator<Item = SocketAddr>,
    snapshot: &Snapshot,
) -> Vec<IpAddr> {
    let is_virtual = |address: &IpAddr| cluster.vips.iter().any(|vip| vip.has_address(*address));
    let is_here = |address: &IpAddr| snapshot.addresses.iter().any(|own| own.address == *address);
    let everywhere =
        |address: &IpAddr| address.is_unspecified() || address.is_loopback() || address.is_multicast();
    let wanted: BTreeSet<IpAddr> = listen.map(|at| at.ip().to_canonical()).collect();
    wanted
        .into_iter()
        .filter(|address| !everywhere(address) && !is_virtual(address) && !is_here(address))
        .collect()
}

/// Whether an address is outside all networks of its interface. It may still be reachable by a route.
fn is_outside_networks(address: IpAddr, interface: &str, snapshot: &Snapshot) -> bool {
    let Some(link) = snapshot.link(interface) else { return false };
    let mut networks = snapshot
        .addresses
        .iter()
        .filter(|own| own.interface == link.index && own.address.is_ipv4() == address.is_ipv4())
        .filter(|own| own.address != address && is_reachable_address(own))
        .peekable();
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !is_link_local && networks.peek().is_some() && !networks.any(|own| is_in_network(address, own))
}

/// The interface to whose network an address belongs, if it is in none of `interface`.
pub(crate) fn right_interface<'s>(
    address: IpAddr,
    interface: &str,
    snapshot: &'s Snapshot,
) -> Option<&'s str> {
    let is_host = |own: &&Address| own.prefix >= if own.address.is_ipv4() { 32 } else { 128 };
    let own = snapshot.addresses.iter().filter(|own| is_reachable_address(own) && !is_host(own));
    let near = own.filter(|own| is_in_network(address, own) && own.address != address);
    let link = near.filter_map(|own| snapshot.link_at(own.interface)).next()?;
    is_outside_networks(address, interface, snapshot).then_some(link.name.as_str())
}

/// The remedy for an address that belongs on the interface `right`.
pub(crate) fn interface_remedy(vip: &str, address: IpAddr, right: &str, is_one_of_several: bool) -> String {
    let line = match is_one_of_several {
        true => format!(
            "interface = \"{right}\", or for this address alone interfaces = {{ \"{address}\" = \"{right}\" }},"
        ),
        false => format!("interface = \"{right}\""),
    };
    format!("write {line} below [vip.{vip}] in node.toml, and restart this node")
}

/// Whether `address` is in the network of one of the machine's addresses.
#[must_use]
pub fn is_in_network(address: IpAddr, own: &Address) -> bool {
    IpNet::new(own.address, own.prefix).is_ok_and(|network| network.contains(&address))
}

/// The interface that has this address as a real address. A virtual address that another program has left behind does
/// not count: a real one is the only address of its family on the interface.
pub(crate) fn own_interface(address: IpAddr, snapshot: &Snapshot) -> Option<&str> {
    let own = snapshot.addresses.iter().find(|own| own.address == address && !own.ours)?;
    let mut others = snapshot.addresses.iter().filter(|other| {
        other.interface == own.interface
            && other.address != address
            && other.address.is_ipv4() == address.is_ipv4()
            && is_reachable_address(other)
    });
    let link = snapshot.link_at(own.interface).filter(|_| others.next().is_none())?;
    Some(&link.name)
}

/// The address that was probably meant, if one of the candidates differs by a typing error.
pub(crate) fn meant(address: IpAddr, candidates: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
    let typed = address.to_string();
    let near = candidates.filter(|candidate| candidate.is_ipv4() == address.is_ipv4());
    let near = near.map(|candidate| (strsim::osa_distance(&typed, &candidate.to_string()), candidate));
    near.filter(|(slips, _)| *slips <= 2).min().map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use cygnet_config::parse_cluster;
    use cygnet_netlink::network::kernel::Link;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn own(interface: u32, address: &str, prefix: u8) -> Address {
        Address {
            interface,
            address: ip(address),
            prefix,
            peer: None,
            tentative: false,
            deprecated: false,
            temporary: false,
            global: true,
            ours: false,
        }
    }

    /// 192.0.2.1 on eth0, and additional addresses.
    fn machine(more: &[(&str, u8)]) -> Snapshot {
        let link = Link { index: 2, name: "eth0".to_owned(), up: true, ..Link::default() };
        let more = more.iter().map(|(address, prefix)| own(2, address, *prefix));
        let addresses = [own(1, "127.0.0.1", 8), own(2, "192.0.2.1", 24)].into_iter().chain(more).collect();
        Snapshot { links: vec![link], addresses, ..Snapshot::default() }
    }

    fn listening(addresses: &str) -> ClusterConfig {
        let text = format!(
            "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n\
             [[service]]\nname = \"web\"\nlisten = [{addresses}]\n[[service.server]]\nname = \"s1\"\naddress = \"10.1.0.1:80\"\n"
        );
        parse_cluster(&text, "c.toml").unwrap()
    }

    fn new(cluster: &ClusterConfig, snapshot: &Snapshot) -> AddressCheck {
        let known = cluster.vips.iter().flat_map(|vip| &vip.addresses).copied().collect();
        AddressCheck::new(cluster, snapshot, &known, |_, _| Some("eth0".to_owned()))
    }

    #[test]
    fn a_listening_address_that_no_interface_has_is_found() {
        let found = |addresses: &str| {
            let missing = new(&listening(addresses), &machine(&[])).missing;
            missing.into_iter().map(|(_, address)| address.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(found("\"192.0.2.10:80\", \"192.0.2.100:80\""), ["192.0.2.10"]);
        assert_eq!(found("\"[2001:db8::100]:80\""), ["2001:db8::100"], "it has no [[vip]]");
        let good = "\"192.0.2.100:80\", \"192.0.2.1:80\", \"0.0.0.0:81\", \"[::]:82\", \"127.0.0.1:83\", \"/run/web.sock\"";
        assert_eq!(found(good), Vec::<String>::new());
        let unread = new(&listening("\"192.0.2.10:80\""), &Snapshot::default());
        assert_eq!(unread, AddressCheck::default(), "nothing was read yet");
    }

    #[test]
    fn the_addresses_of_a_node_are_reported_without_virtual_ones() {
        let cluster = listening("\"192.0.2.100:80\"");
        let found = new(&cluster, &machine(&[("192.0.2.100", 32), ("10.1.0.1", 24)]));
        assert_eq!(found.own, Some(vec![ip("10.1.0.1"), ip("192.0.2.1")]));
        let many: Vec<String> = (1..=40).map(|last| format!("10.1.0.{last}")).collect();
        let many: Vec<(&str, u8)> = many.iter().map(|address| (address.as_str(), 24)).collect();
        assert_eq!(new(&cluster, &machine(&many)).own, None);
    }

    #[test]
    fn a_virtual_address_in_a_network_that_its_interface_does_not_have_is_found() {
        let cluster = listening("\"192.0.2.100:80\"");
        assert_eq!(new(&cluster, &machine(&[])).far, []);
        let mut elsewhere = machine(&[]);
        elsewhere.addresses[1] = own(2, "198.51.100.1", 24);
        assert_eq!(
            new(&cluster, &elsewhere).far,
            [FarVip {
                vip: "www".to_owned(),
                address: ip("192.0.2.100"),
                interface: "eth0".to_owned(),
                right: None,
                is_one_of_several: false,
            }]
        );
        elsewhere.links.push(Link { index: 3, name: "eth1".to_owned(), up: true, ..Link::default() });
        elsewhere.addresses.push(own(3, "192.0.2.1", 24));
        assert_eq!(new(&cluster, &elsewhere).far[0].right.as_deref(), Some("eth1"));
        elsewhere.addresses.pop();
        elsewhere.addresses.truncate(1);
        assert_eq!(new(&cluster, &elsewhere).far, [], "an interface without addresses has only virtual ones");
    }

    #[test]
    fn the_only_address_of_an_interface_is_the_nodes_own() {
        assert_eq!(own_interface(ip("192.0.2.1"), &machine(&[])), Some("eth0"));
        assert_eq!(own_interface(ip("192.0.2.2"), &machine(&[])), None);
        let left = machine(&[("192.0.2.100", 24)]);
        assert_eq!(own_interface(ip("192.0.2.100"), &left), None, "another program has put it there");
    }

    #[test]
    fn a_mistyped_address_gets_a_suggestion() {
        let candidates = || ["192.0.2.100", "192.0.2.1", "10.0.0.1"].map(ip).into_iter();
        assert_eq!(meant(ip("192.0.2.10"), candidates()), Some(ip("192.0.2.1")));
        assert_eq!(meant(ip("192.0.2.110"), [ip("192.0.2.100")].into_iter()), Some(ip("192.0.2.100")));
        assert_eq!(meant(ip("172.16.0.77"), candidates()), None);
        assert_eq!(meant(ip("2001:db8::10"), [ip("2001:db8::100")].into_iter()), Some(ip("2001:db8::100")));
    }
}
