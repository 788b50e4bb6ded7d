//! Derives the holders' inputs from a kernel snapshot; pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cygnet_netlink::network::kernel::{Address, LOOPBACK, Snapshot};
use cygnet_netlink::network::virtual_mac::VirtualMac;
use cygnet_netlink::wire::Mac;

use crate::vip::holder::{Link, Presence, Stray};

/// An interface as it is now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// The kernel's number for it; `None` if it is not there.
    pub(super) index: Option<u32>,
    pub(super) mac: Mac,
    pub(super) link: Link,
    /// Our own addresses on it.
    pub(super) own: Own,
}

impl Seen {
    /// Adds our own IPv4 address to those that are probed, if there are any: a response for it reveals a proxy.
    pub(super) fn with_own_address(&self, probed: Vec<IpAddr>) -> Vec<IpAddr> {
        self.own.of(true).filter(|_| !probed.is_empty()).into_iter().chain(probed).collect()
    }
}

/// Where our adverts come from on an interface: the primary address of VRRP (RFC 9568 section 1.7).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Own {
    pub(super) v4: Option<Ipv4Addr>,
    /// The link-local IPv6 source.
    pub(super) v6: Option<Ipv6Addr>,
    /// The global IPv6 source, for peers beyond this link.
    pub(super) global: Option<Ipv6Addr>,
    /// All usable addresses, in the kernel's order.
    pub(super) all: Vec<IpAddr>,
}

impl Own {
    /// The source address of this family.
    pub(super) fn of(&self, is_ipv4: bool) -> Option<IpAddr> {
        if is_ipv4 { self.v4.map(IpAddr::V4) } else { self.v6.map(IpAddr::V6) }
    }

    /// The source for these unicast peers: our address in their list; else that of the family, unless only a global
    /// IPv6 address reaches them.
    pub(super) fn towards(&self, peers: &[IpAddr], is_ipv4: bool) -> Option<IpAddr> {
        let listed = || self.all.iter().find(|own| peers.contains(own)).copied();
        let afar = !is_ipv4 && peers.iter().any(|peer| !is_link_local(*peer));
        listed().or_else(|| if afar { self.global.map(IpAddr::V6) } else { self.of(is_ipv4) })
    }
}

/// The addresses that are forbidden or preferred as the source of adverts.
#[derive(Clone, Debug, Default)]
pub(super) struct Sources {
    /// Every virtual address of the configuration.
    pub(super) virtual_addresses: BTreeSet<IpAddr>,
    /// The virtual addresses with priority 255, which this node owns.
    pub(super) owned: BTreeSet<IpAddr>,
    /// Named by the operator.
    pub(super) preferred: Vec<IpAddr>,
}

/// Reads an interface from the snapshot. `seen`: its previous state. A renamed interface is no longer ours, but still
/// has our address.
pub(super) fn interface(snapshot: &Snapshot, name: &str, seen: &Seen, sources: &Sources) -> Seen {
    let before = seen.index;
    let gone = |link| Seen { index: before, mac: Mac::default(), link, own: Own::default() };
    match snapshot.link(name) {
        None if snapshot.links.iter().any(|link| Some(link.index) == before) => gone(Link::Renamed),
        None => Seen { index: None, ..gone(Link::Missing) },
        // Another interface has the name already; first our address must go from the one that had it.
        Some(link) if Some(link.index) != before && has_virtual_address(snapshot, before, sources) => {
            gone(Link::Renamed)
        }
        Some(link) => Seen {
            index: Some(link.index),
            mac: link.mac,
            link: if link.up { Link::Up } else { Link::Down },
            own: Own {
                v4: source(snapshot, link.index, seen.own.v4, sources),
                v6: source_v6(snapshot, link.index, seen.own.v6, sources, true),
                global: source_v6(snapshot, link.index, seen.own.global, sources, false),
                all: own(snapshot, link.index, sources).map(|entry| entry.address).collect(),
            },
        },
    }
}

/// Whether an interface still has a virtual address of ours.
fn has_virtual_address(snapshot: &Snapshot, index: Option<u32>, sources: &Sources) -> bool {
    let is_kept = |entry: &Address| {
        Some(entry.interface) == index && entry.ours && sources.virtual_addresses.contains(&entry.address)
    };
    snapshot.addresses.iter().any(is_kept)
}

/// Chooses the IPv6 source: the interface's usable link-local address (RFC 9568 section 5.1.2.1), or a global one for
/// peers beyond the link. The current source stays while it exists, because the peers identify this node by it.
/// Otherwise the oldest is chosen, so that a restart finds the same; the kernel lists the newest first. Deprecated
/// addresses rank lower unless they are in use, and temporary ones lowest, even then.
fn source_v6(
    snapshot: &Snapshot,
    index: u32,
    used: Option<Ipv6Addr>,
    sources: &Sources,
    on_link: bool,
) -> Option<Ipv6Addr> {
    let candidates = own(snapshot, index, sources).filter_map(|entry| match entry.address {
        IpAddr::V6(address) if address.is_unicast_link_local() == on_link => Some((entry, address)),
        _ => None,
    });
    let rank = |(entry, address): &(&Address, Ipv6Addr)| {
        (!entry.temporary, Some(*address) == used, !entry.deprecated)
    };
    // Of equal candidates, `max_by_key` returns the last.
    candidates.max_by_key(rank).map(|(_, address)| address)
}

/// This node's addresses on an interface that adverts may come from.
fn own<'s>(snapshot: &'s Snapshot, index: u32, sources: &'s Sources) -> impl Iterator<Item = &'s Address> {
    let own = move |entry: &&Address| entry.interface == index && !entry.ours && !entry.tentative;
    let may_be = |entry: &&Address| !sources.virtual_addresses.contains(&entry.address);
    snapshot.addresses.iter().filter(own).filter(may_be)
}

pub(super) fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

/// Chooses the IPv4 source: a configured one, else the first of a subnet, else the first; among equals the current
/// one. Never a virtual address, unless we own it.
fn source(snapshot: &Snapshot, index: u32, used: Option<Ipv4Addr>, sources: &Sources) -> Option<Ipv4Addr> {
    let here = |entry: &&Address| entry.interface == index && !entry.ours && entry.address.is_ipv4();
    let is_own = |entry: &&Address| !sources.virtual_addresses.contains(&entry.address);
    let rank = |entry: &&Address| {
        let is_used = used.is_some_and(|used| entry.address == IpAddr::V4(used));
        (sources.preferred.contains(&entry.address), entry.prefix < 32, is_used)
    };
    let own = snapshot.addresses.iter().filter(here).filter(is_own);
    // Of equal candidates, `max_by_key` returns the last, which is the first in the kernel's order.
    let best = own.rev().max_by_key(rank);
    let owned =
        || snapshot.addresses.iter().filter(here).find(|entry| sources.owned.contains(&entry.address));
    match best.or_else(owned)?.address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Looks a virtual address up on one interface.
pub(super) fn presence(snapshot: &Snapshot, index: Option<u32>, address: IpAddr) -> Presence {
    let host = if address.is_ipv4() { 32 } else { 128 };
    let mut presence = Presence::default();
    for entry in &snapshot.addresses {
        if Some(entry.interface) != index || entry.address != address {
            continue;
        }
        if entry.prefix == host {
            presence.exact = true;
            presence.marked |= entry.ours;
        } else {
            presence.shorter = Some(entry.prefix);
        }
    }
    presence
}

/// Whether neighbours can resolve addresses on this link. Not so on the loopback and on links without ARP (dummy),
/// where hosts keep the addresses of others on purpose.
fn has_neighbours(snapshot: &Snapshot, index: u32) -> bool {
    let link = snapshot.link_at(index);
    index != LOOPBACK && link.is_some_and(|link| link.enabled && !link.has_no_arp)
}

/// Looks on all interfaces for a virtual address that another daemon moves: keepalived has it on a link of its own
/// with `use_vmac`, and on any with `dev`.
pub(super) fn presence_anywhere(snapshot: &Snapshot, index: Option<u32>, address: IpAddr) -> Presence {
    let places = snapshot.addresses.iter().filter(|entry| entry.address == address && !entry.ours);
    let elsewhere = places.map(|entry| entry.interface).filter(|at| has_neighbours(snapshot, *at));
    let places = index.into_iter().chain(elsewhere);
    places.map(|at| presence(snapshot, Some(at), address)).find(|presence| presence.any()).unwrap_or_default()
}

/// Finds the interfaces on which neighbours can reach these addresses, although this program has not added them.
/// `index`: the virtual router's own interface, which always counts, with its configured name: it may have several.
pub(super) fn found(
    snapshot: &Snapshot,
    (index, name): (Option<u32>, &str),
    addresses: &[IpAddr],
) -> Vec<Stray> {
    let is_found = |entry: &&Address| {
        addresses.contains(&entry.address)
            && !entry.ours
            && (Some(entry.interface) == index || has_neighbours(snapshot, entry.interface))
    };
    let stray = |entry: &Address| {
        let link = snapshot.link_at(entry.interface).filter(|link| VirtualMac::of(link).is_none())?;
        let interface = if Some(link.index) == index { name } else { &link.name };
        Some(Stray { address: entry.address, prefix: entry.prefix, interface: interface.to_owned() })
    };
    snapshot.addresses.iter().filter(is_found).filter_map(stray).collect()
}

/// Every non-virtual address of this host. A packet from one of them on this interface is our own, or forged. A
/// link-local address of another interface may also be a neighbour's here (RFC 4007 section 5).
pub(super) fn own_addresses(snapshot: &Snapshot, index: Option<u32>, sources: &Sources) -> Vec<IpAddr> {
    let is_ours =
        |entry: &&Address| !entry.ours && (Some(entry.interface) == index || !is_link_local(entry.address));
    let own = snapshot.addresses.iter().filter(is_ours).map(|entry| entry.address);
    let mut own: Vec<IpAddr> = own.filter(|address| !sources.virtual_addresses.contains(address)).collect();
    own.extend(sources.preferred.iter().filter(|address| !sources.virtual_addresses.contains(address)));
    own.sort_unstable();
    own.dedup();
    own
}

#[cfg(test)]
mod tests {
    use super::*;
    use cygnet_netlink::network::kernel;

    fn address(interface: u32, text: &str, prefix: u8, ours: bool) -> Address {
        Address {
            interface,
            address: text.parse().expect("an address"),
            prefix,
            peer: None,
            tentative: false,
            deprecated: false,
            temporary: false,
            global: true,
            ours,
        }
    }

    fn snapshot(addresses: Vec<Address>) -> Snapshot {
        let link = kernel::Link {
            index: 2,
            name: "eth0".into(),
            mac: Mac([2; 6]),
            up: true,
            ..kernel::Link::default()
        };
        Snapshot { links: vec![link], addresses, ..Snapshot::default() }
    }

    fn sources(virtual_address: &str) -> Sources {
        let virtual_addresses = [virtual_address.parse().expect("an address")].into();
        Sources { virtual_addresses, ..Sources::default() }
    }

    fn before(index: Option<u32>) -> Seen {
        Seen { index, ..Seen::default() }
    }

    fn found(snapshot: &Snapshot, sources: &Sources) -> Option<String> {
        interface(snapshot, "eth0", &Seen::default(), sources).own.v4.map(|source| source.to_string())
    }

    #[test]
    fn the_source_of_adverts_is_never_virtual_and_follows_the_operator() {
        let vip = "192.0.2.100";
        let all = snapshot(vec![
            address(2, vip, 24, false),
            address(2, "192.0.2.77", 32, true),
            address(2, "192.0.2.50", 32, false),
            address(2, "192.0.2.1", 24, false),
            address(2, "192.0.2.2", 24, false),
            address(3, "192.0.2.3", 24, false),
        ]);
        assert_eq!(found(&all, &sources(vip)).as_deref(), Some("192.0.2.1"));
        let preferred = vec!["192.0.2.2".parse().expect("an address")];
        assert_eq!(found(&all, &Sources { preferred, ..sources(vip) }).as_deref(), Some("192.0.2.2"));
        let only_virtual = snapshot(vec![address(2, vip, 24, false)]);
        assert_eq!(found(&only_virtual, &sources(vip)), None);
        let owned = [vip.parse().expect("an address")].into();
        assert_eq!(found(&only_virtual, &Sources { owned, ..sources(vip) }).as_deref(), Some(vip));
    }

    #[test]
    fn unicast_source_is_our_address_in_the_peer_list() {
        let all = snapshot(vec![
            address(2, "192.0.2.1", 24, false),
            address(2, "192.0.2.2", 24, false),
            address(2, "fe80::1", 64, false),
            address(2, "2001:db8::1", 64, false),
        ]);
        let own = interface(&all, "eth0", &Seen::default(), &sources("192.0.2.100")).own;
        let towards = |peers: &[&str]| {
            let peers: Vec<IpAddr> = peers.iter().map(|text| text.parse().expect("an address")).collect();
            own.towards(&peers, peers[0].is_ipv4()).map(|source| source.to_string())
        };
        assert_eq!(towards(&["192.0.2.9", "192.0.2.2"]).as_deref(), Some("192.0.2.2"));
        assert_eq!(towards(&["192.0.2.9"]).as_deref(), Some("192.0.2.1"));
        assert_eq!(towards(&["fe80::9"]).as_deref(), Some("fe80::1"));
        assert_eq!(towards(&["2001:db8::9"]).as_deref(), Some("2001:db8::1"));
        assert_eq!(towards(&["2001:db8::9", "fe80::1"]).as_deref(), Some("fe80::1"));
    }

    #[test]
    fn ipv6_source_is_stable_and_not_temporary() {
        // The kernel has the newest first.
        let six = |text: &str| address(2, text, 64, false);
        let temporary = Address { temporary: true, ..six("2001:db8::7e3b") };
        let seen = |before: &Seen, addresses: &[Address]| {
            interface(&snapshot(addresses.to_vec()), "eth0", before, &sources("2001:db8::100"))
        };
        let of = |seen: &Seen| [seen.own.global, seen.own.v6].map(|own| own.map(|own| own.to_string()));
        let both = |global: &str, link_local: &str| [Some(global.to_owned()), Some(link_local.to_owned())];
        let first = seen(&Seen::default(), &[temporary.clone(), six("2001:db8::1"), six("fe80::1")]);
        assert_eq!(of(&first), both("2001:db8::1", "fe80::1"));
        let old = Address { deprecated: true, ..six("2001:db8::1") };
        let more = [six("2001:db8::2"), temporary.clone(), old, six("fe80::2"), six("fe80::1")];
        assert_eq!(of(&seen(&first, &more)), of(&first), "as long as it is there");
        assert_eq!(of(&seen(&Seen::default(), &more)), both("2001:db8::2", "fe80::1"));
        let gone = [six("2001:db8::3"), six("2001:db8::2"), temporary.clone(), six("fe80::2")];
        let next = seen(&first, &gone);
        assert_eq!(of(&next), both("2001:db8::2", "fe80::2"), "the one that has been there for longest");
        assert_eq!(of(&seen(&next, &[temporary]))[0].as_deref(), Some("2001:db8::7e3b"), "better than none");
    }

    #[test]
    fn the_source_over_ipv4_stays_unless_the_operator_names_another() {
        let four = |text: &str| address(2, text, 24, false);
        let second = snapshot(vec![four("192.0.2.2")]);
        let before = interface(&second, "eth0", &Seen::default(), &sources("192.0.2.100"));
        let both = snapshot(vec![four("192.0.2.1"), four("192.0.2.2")]);
        let source =
            |sources: &Sources| interface(&both, "eth0", &before, sources).own.v4.map(|it| it.to_string());
        assert_eq!(source(&sources("192.0.2.100")).as_deref(), Some("192.0.2.2"));
        let preferred = vec!["192.0.2.1".parse().expect("an address")];
        assert_eq!(source(&Sources { preferred, ..sources("192.0.2.100") }).as_deref(), Some("192.0.2.1"));
    }

    #[test]
    fn address_is_found_on_every_interface_that_has_neighbours() {
        let vip: IpAddr = "192.0.2.100".parse().expect("an address");
        let link = |index, name: &str| kernel::Link {
            index,
            name: name.into(),
            enabled: true,
            up: true,
            ..kernel::Link::default()
        };
        let dummy = kernel::Link { has_no_arp: true, ..link(4, "dummy0") };
        let all = |addresses| Snapshot {
            links: vec![link(1, "lo"), link(2, "eth0"), link(3, "vrrp.51"), dummy.clone()],
            addresses,
            ..Snapshot::default()
        };
        let of_servers =
            all(vec![address(1, "192.0.2.100", 32, false), address(4, "192.0.2.100", 32, false)]);
        assert_eq!(presence_anywhere(&of_servers, Some(2), vip), Presence::default());
        assert_eq!(super::found(&of_servers, (Some(2), "eth0"), &[vip]), []);
        assert!(
            presence_anywhere(&of_servers, Some(4), vip).any(),
            "it is the interface of the virtual router"
        );
        let of_keepalived =
            all(vec![address(3, "192.0.2.100", 32, false), address(2, "192.0.2.1", 24, false)]);
        assert!(presence_anywhere(&of_keepalived, Some(2), vip).any());
        let stray = Stray { address: vip, prefix: 32, interface: "vrrp.51".into() };
        assert_eq!(super::found(&of_keepalived, (Some(2), "eth0"), &[vip]), [stray]);
        assert_eq!(
            super::found(&all(vec![address(2, "192.0.2.100", 32, true)]), (Some(2), "eth0"), &[vip]),
            [],
            "our own"
        );
        let left = all(vec![address(2, "192.0.2.100", 24, false)]);
        let stray = Stray { address: vip, prefix: 24, interface: "enp1s0".into() };
        assert_eq!(super::found(&left, (Some(2), "enp1s0"), &[vip]), [stray], "by its configured name");
    }

    #[test]
    fn a_link_local_address_is_our_own_only_on_the_interface_that_has_it() {
        let all = snapshot(vec![
            address(2, "fe80::1", 64, false),
            address(3, "fe80::2", 64, false),
            address(3, "2001:db8::2", 64, false),
            address(3, "192.0.2.2", 24, false),
        ]);
        let own = |index| -> Vec<String> {
            let own = own_addresses(&all, index, &sources("192.0.2.100"));
            own.iter().map(ToString::to_string).collect()
        };
        assert_eq!(own(Some(2)), ["192.0.2.2", "2001:db8::2", "fe80::1"]);
        assert_eq!(own(Some(3)), ["192.0.2.2", "2001:db8::2", "fe80::2"]);
        assert_eq!(own(None), ["192.0.2.2", "2001:db8::2"]);
    }

    #[test]
    fn presence_distinguishes_exact_and_shorter_prefixes() {
        let vip: IpAddr = "192.0.2.100".parse().expect("an address");
        let all = snapshot(vec![
            address(2, "192.0.2.100", 24, false),
            address(2, "192.0.2.100", 32, true),
            address(3, "192.0.2.101", 32, true),
        ]);
        let both = Presence { exact: true, marked: true, shorter: Some(24) };
        assert_eq!(presence(&all, Some(2), vip), both);
        assert_eq!(presence(&all, Some(3), vip), Presence::default());
        assert_eq!(presence(&all, None, vip), Presence::default());
    }

    #[test]
    fn missing_interface_is_reported_as_missing() {
        let seen = interface(&Snapshot::default(), "eth0", &before(Some(2)), &Sources::default());
        assert_eq!((seen.link, seen.index), (Link::Missing, None));
    }

    #[test]
    fn an_interface_with_a_new_name_can_still_be_cleaned() {
        let mut renamed = snapshot(Vec::new());
        renamed.links[0].name = "lan0".into();
        let seen = interface(&renamed, "eth0", &before(Some(2)), &Sources::default());
        assert_eq!((seen.link, seen.index), (Link::Renamed, Some(2)));
        // A new interface under the old name has to wait until the address is gone from the old one.
        let mut replaced = snapshot(vec![address(1, "192.0.2.100", 32, true)]);
        let seen = |all: &Snapshot| interface(all, "eth0", &before(Some(1)), &sources("192.0.2.100"));
        assert_eq!((seen(&replaced).link, seen(&replaced).index), (Link::Renamed, Some(1)));
        replaced.addresses.clear();
        assert_eq!((seen(&replaced).link, seen(&replaced).index), (Link::Up, Some(2)));
        let never_ours = interface(&renamed, "eth0", &before(None), &Sources::default());
        assert_eq!((never_ours.link, never_ours.index), (Link::Missing, None));
    }
}
