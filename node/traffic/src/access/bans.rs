//! The clients that all services refuse. The list is published beside the plan, so a change of it rebuilds nothing else.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

/// The banned networks, compiled so that a look-up is one binary search.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BanList {
    banned: NetworkSet,
    exempt: NetworkSet,
}

impl BanList {
    /// A client in `exempt` is admitted, although its network is banned.
    #[must_use]
    pub fn new(banned: NetworkSet, exempt: NetworkSet) -> Self {
        Self { banned, exempt }
    }

    /// Whether a client is refused. One of a Unix socket has no address, and never is.
    #[must_use]
    pub fn refuses(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        self.banned.contains(client) && !self.exempt.contains(client) && !client.is_unspecified()
    }

    /// Whether the list may refuse a client that `earlier` has admitted.
    #[must_use]
    pub fn is_stricter_than(&self, earlier: &Self) -> bool {
        let is_new = |network: &IpNet| earlier.banned.networks.binary_search(network).is_err();
        self.exempt != earlier.exempt || self.banned.networks.iter().any(is_new)
    }

    #[must_use]
    pub fn banned(&self) -> &Arc<[IpNet]> {
        &self.banned.networks
    }

    #[must_use]
    pub fn exempt(&self) -> &Arc<[IpNet]> {
        &self.exempt.networks
    }
}

/// Networks of both families.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NetworkSet {
    /// Sorted, without those that another one contains.
    networks: Arc<[IpNet]>,
    /// The same as numbers, which are smaller and quicker to compare.
    v4: Ranges<u32>,
    v6: Ranges<u128>,
}

impl NetworkSet {
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(address) => self.v4.overlaps(address.to_bits(), address.to_bits()),
            IpAddr::V6(address) => self.v6.overlaps(address.to_bits(), address.to_bits()),
        }
    }

    /// Whether the set contains any address of a network.
    #[must_use]
    pub fn overlaps(&self, network: IpNet) -> bool {
        match network {
            IpNet::V4(network) => {
                self.v4.overlaps(network.network().to_bits(), network.broadcast().to_bits())
            }
            IpNet::V6(network) => {
                self.v6.overlaps(network.network().to_bits(), network.broadcast().to_bits())
            }
        }
    }
}

impl FromIterator<IpNet> for NetworkSet {
    fn from_iter<I: IntoIterator<Item = IpNet>>(networks: I) -> Self {
        let mut networks: Vec<IpNet> = networks.into_iter().map(|network| network.trunc()).collect();
        // A network sorts before those that it contains.
        networks.sort_unstable();
        networks.dedup_by(|next, kept| kept.contains(&*next));
        let mut set = Self::default();
        for network in &networks {
            match network {
                IpNet::V4(v4) => set.v4.0.push((v4.network().to_bits(), v4.broadcast().to_bits())),
                IpNet::V6(v6) => set.v6.0.push((v6.network().to_bits(), v6.broadcast().to_bits())),
            }
        }
        Self { networks: networks.into(), ..set }
    }
}

/// The first and the last address of sorted, disjoint ranges.
#[derive(Debug, Default, PartialEq, Eq)]
struct Ranges<Address>(Vec<(Address, Address)>);

impl<Address: Copy + Ord> Ranges<Address> {
    fn overlaps(&self, first: Address, last: Address) -> bool {
        let next = self.0.partition_point(|(_, end)| *end < first);
        self.0.get(next).is_some_and(|(start, _)| *start <= last)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    fn set(networks: &[&str]) -> NetworkSet {
        networks.iter().map(|text| text.parse::<IpNet>().unwrap()).collect()
    }

    #[test]
    fn a_set_overlaps_what_any_of_its_networks_overlaps() {
        // All networks of up to three bits in both families, and all sets of three of them.
        let mut all = Vec::new();
        for prefix in 0..=3 {
            for first in (0..=u8::MAX).step_by(256 >> prefix) {
                all.push(IpNet::new(Ipv4Addr::new(first, 0, 0, 0).into(), prefix).unwrap());
                all.push(IpNet::new(Ipv6Addr::from_bits(u128::from(first) << 120).into(), prefix).unwrap());
            }
        }
        for number in 0..all.len().pow(3) {
            let chosen = [0, 1, 2].map(|digit| all[number / all.len().pow(digit) % all.len()]);
            let set = NetworkSet::from_iter(chosen);
            for other in &all {
                let overlaps = chosen.iter().any(|one| one.contains(other) || other.contains(one));
                assert_eq!(set.overlaps(*other), overlaps, "{chosen:?} {other}");
                let last = other.broadcast();
                assert_eq!(set.contains(last), chosen.iter().any(|one| one.contains(&last)));
            }
        }
    }

    #[test]
    fn mapped_clients_are_refused_but_not_exempt_ones_or_those_of_unix_sockets() {
        let list = BanList::new(set(&["0.0.0.0/1"]), set(&["10.0.0.0/8"]));
        let refused = ["9.0.0.1", "::ffff:9.0.0.1", "10.0.0.1", "0.0.0.0", "::9.0.0.1"]
            .map(|client| list.refuses(client.parse().unwrap()));
        assert_eq!(refused, [true, true, false, false, false]);
    }

    #[test]
    fn a_new_network_or_a_lost_exemption_makes_a_list_stricter() {
        let both = BanList::new(set(&["10.0.0.0/8", "2001:db8::/64"]), set(&[]));
        let one = BanList::new(set(&["2001:db8::/64"]), set(&[]));
        let with_exemption = BanList::new(set(&["10.0.0.0/8", "2001:db8::/64"]), set(&["10.0.0.1/32"]));
        assert!(both.is_stricter_than(&one) && both.is_stricter_than(&with_exemption));
        assert!(!one.is_stricter_than(&both) && !both.is_stricter_than(&both));
    }
}
