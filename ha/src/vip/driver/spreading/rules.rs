//! Translates layouts, which name nodes, into the description of the kernel's rules, which names next hops; pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use cygnet_base::vip::VipSettings;
use cygnet_netlink::netfilter::spread::{BucketMap, Spread, TUNNEL};
use cygnet_netlink::netfilter::tunnel::{Member, SPREAD, Tunnel};
use cygnet_netlink::network::kernel::Snapshot;

use crate::spread::buckets::{NextNodes, Table};
use crate::spread::{Layout, Location, Owners, TUNNEL_PORT};
use crate::vip::driver::paths::arp_source;

/// The next hop of each other node, for one link and family.
type Hops = BTreeMap<u64, IpAddr>;

/// The input of a [`Table`]: this node, its walk, and the owners.
type Decision = (u64, BTreeSet<u64>, Owners);

/// The number of each node's buckets, by the name of the virtual router.
type Shares = BTreeMap<String, BTreeMap<u64, usize>>;

/// The three maps for one link and family.
struct Maps {
    owner: BucketMap,
    first: BucketMap,
    later: BucketMap,
    shares: BTreeMap<u64, usize>,
}

/// The maps of the last change. Most addresses have the same ones, and most changes are only upkeep.
#[derive(Default)]
pub(super) struct Tables(BTreeMap<(Decision, Hops), Arc<Maps>>);

impl Tables {
    /// Describes the rules of each address.
    pub(super) fn describe(&mut self, layouts: &[Layout], snapshot: &Snapshot) -> (Vec<Spread>, Shares) {
        let mut before = std::mem::take(&mut self.0);
        let (mut spreads, mut shares) = (Vec::new(), Shares::new());
        for layout in layouts {
            for address in layout.settings.all_addresses() {
                let hops = hops(layout, address);
                let key = ((layout.node, layout.walk.clone(), layout.owners.clone()), hops.clone());
                let maps = self.0.entry(key).or_insert_with_key(|key| {
                    before.remove(key).unwrap_or_else(|| Arc::new(Maps::new(layout, &hops)))
                });
                shares.insert(layout.settings.name.clone(), maps.shares.clone());
                spreads.push(describe(layout, address, (maps, &hops), snapshot));
            }
        }
        (spreads, shares)
    }
}

impl Maps {
    fn new(layout: &Layout, hops: &Hops) -> Self {
        // A node that runs another configuration for a moment may lack a link.
        let walk = layout.walk.iter().copied().filter(|node| hops.contains_key(node)).collect();
        let Table { owner, first, later, shares } = Table::new(layout.node, &walk, &layout.owners);
        let map = |nodes: NextNodes| nodes.into_iter().map(|node| hops.get(&node?).copied()).collect();
        Self { owner: map(owner), first: map(first), later: map(later), shares }
    }
}

fn describe(layout: &Layout, address: IpAddr, (maps, hops): (&Maps, &Hops), snapshot: &Snapshot) -> Spread {
    let settings = &layout.settings;
    let interface = settings.interface_of(address).to_owned();
    let ports = layout.ports.iter().filter(|(_, port)| port.ip() == address);
    let holder_ports = settings.ports.of_holder.iter().filter(|range| !layout.holds && range.ip() == address);
    let arp_sender = || {
        let own = hop(settings, address, &layout.location);
        let index = snapshot.link(&interface).filter(|_| !settings.routed).map(|link| link.index);
        let sender = index.map_or(own, |index| arp_source(settings, address, own, snapshot, index));
        sender.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    };
    Spread {
        address,
        ports: ports.map(|(transport, port)| (*transport, port.port())).collect(),
        holder_ports: holder_ports.map(|range| range.ports()).collect(),
        is_vacant: !layout.holds && layout.holder.is_none(),
        with_port: layout.with_port,
        link: if layout.location.is_tunnelled { TUNNEL.to_owned() } else { interface.clone() },
        echo: layout.location.mac.filter(|_| layout.location.is_tunnelled || interface == settings.interface),
        owner: Arc::clone(&maps.owner),
        first: Arc::clone(&maps.first),
        later: Arc::clone(&maps.later),
        syn_walk: layout.syn_walk,
        drops_unknown: layout.drops_unknown,
        others: layout.walk.iter().filter_map(|node| hops.get(node)).copied().collect(),
        holder: layout.holder.filter(|_| settings.routed).and_then(|node| hops.get(&node)).copied(),
        suppress_arp: (address.is_ipv4() && (settings.routed || !layout.holds)).then(arp_sender),
        interface,
    }
}

fn hops(layout: &Layout, address: IpAddr) -> Hops {
    let of = |node: &u64| match layout.location.is_tunnelled {
        true => Some((*node, SPREAD.hop(Member::number_of(*node), address))),
        false => Some((*node, hop(&layout.settings, address, layout.peers.get(node)?)?)),
    };
    layout.walk.iter().filter_map(of).collect()
}

/// A node's own address on the link of a virtual address, in its family.
fn hop(settings: &VipSettings, address: IpAddr, node: &Location) -> Option<IpAddr> {
    let link = |address: IpAddr| (settings.interface_of(address), address.is_ipv4());
    let is_on_link =
        |(serves, _): &&(IpAddr, IpAddr)| settings.has_address(*serves) && link(*serves) == link(address);
    node.hops.iter().find(is_on_link).map(|(_, own)| *own)
}

/// The one tunnel of this node. Its ends are those of the first address that needs it, and IPv4 comes first because its
/// header is shorter.
pub(super) fn tunnel(layouts: &[Layout]) -> Option<Tunnel> {
    let tunnelled = layouts.iter().filter(|layout| layout.location.is_tunnelled);
    let layout = tunnelled.min_by_key(|layout| !layout.settings.is_ipv4())?;
    let member =
        |node: u64, at: &Location| Some(Member { number: Member::number_of(node), address: at.source? });
    Some(Tunnel {
        own: member(layout.node, &layout.location)?,
        port: TUNNEL_PORT,
        others: layout.peers.iter().filter_map(|(node, at)| member(*node, at)).collect(),
    })
}

#[cfg(test)]
mod tests {
    use cygnet_base::vip::Protocol;
    use cygnet_base::vip::spread::Ports;

    use super::*;

    #[test]
    fn only_a_node_that_is_not_the_holder_drops_the_holders_ports_of_each_address() {
        let addresses = vec![[192, 0, 2, 100].into(), [192, 0, 2, 101].into()];
        let of_holder = ["192.0.2.100:5432", "192.0.2.101:7000-7009"].map(|range| range.parse().unwrap());
        let settings = Arc::new(VipSettings {
            ports: Ports { of_holder: of_holder.into(), ..Ports::default() },
            ..VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, addresses)
        });
        let spreads = |holds: bool, holder: Option<u64>| {
            let layout = Layout {
                settings: Arc::clone(&settings),
                node: 1,
                ports: BTreeSet::new(),
                with_port: false,
                walk: BTreeSet::new(),
                owners: Owners::new(),
                syn_walk: false,
                drops_unknown: false,
                holds,
                holder,
                offers_route: false,
                location: Location::default(),
                peers: BTreeMap::new(),
            };
            Tables::default().describe(&[layout], &Snapshot::default()).0
        };
        let dropped_ports =
            |holds| Vec::from_iter(spreads(holds, None).into_iter().map(|it| it.holder_ports));
        assert_eq!(dropped_ports(false), [[5432..=5432], [7000..=7009]]);
        assert_eq!(dropped_ports(true), [[], []]);
        assert!(spreads(false, None)[0].is_vacant);
        assert!(!spreads(false, Some(2))[0].is_vacant);
        assert!(!spreads(true, None)[0].is_vacant);
    }
}
