//! Access lists as the kernel needs them: the ranges of addresses that are permitted, without any order.

use std::collections::BTreeSet;

use super::{Access, Network};
use crate::netfilter::nft::Family;

/// Addresses as numbers: the first one, and the first one behind the range, unless it goes to the end.
pub(super) type Range = (u128, Option<u128>);

/// The permitted ranges of a family, sorted, with gaps between them.
pub(super) fn permitted(access: &Access, family: Family) -> Vec<Range> {
    // Each entry begins and ends somewhere. Between two such points, the earliest open entry decides.
    let mut edges: Vec<(u128, bool, usize)> = Vec::with_capacity(access.entries.len() * 2);
    for (index, (_, network)) in access.entries.iter().enumerate() {
        if Family::from(network.address) == family {
            let (first, behind) = range(network);
            edges.push((first, true, index));
            edges.extend(behind.map(|behind| (behind, false, index)));
        }
    }
    edges.sort_unstable();
    let mut open = BTreeSet::new();
    let decision = |open: &BTreeSet<usize>| {
        let entry = open.first().and_then(|index| access.entries.get(*index));
        entry.map_or(access.otherwise, |(permit, _)| *permit)
    };
    let mut ranges = Vec::new();
    let mut since = access.otherwise.then_some(0);
    for group in edges.chunk_by(|one, other| one.0 == other.0) {
        for (_, begins, index) in group {
            _ = if *begins { open.insert(*index) } else { open.remove(index) };
        }
        match (since, decision(&open), group[0].0) {
            (None, true, here) => since = Some(here),
            (Some(first), false, here) => {
                // Nothing is before the first address.
                ranges.extend((first < here).then_some((first, Some(here))));
                since = None;
            }
            _ => {}
        }
    }
    ranges.extend(since.map(|first| (first, None)));
    ranges
}

fn range(network: &Network) -> Range {
    let (bits, address) = match network.address {
        std::net::IpAddr::V4(address) => (32, u128::from(address.to_bits())),
        std::net::IpAddr::V6(address) => (128, address.to_bits()),
    };
    let host = bits - u32::from(network.prefix).min(bits);
    let size = 1_u128.checked_shl(host);
    let first = size.map_or(0, |size| address & !(size - 1));
    let behind = size.and_then(|size| first.checked_add(size));
    (first, behind.filter(|behind| bits == 128 || *behind < 1 << bits))
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;

    fn network(text: &str) -> Network {
        let (address, prefix) = text.split_once('/').expect("a prefix");
        Network { address: address.parse().expect("an address"), prefix: prefix.parse().expect("a number") }
    }

    /// The plain reading: one entry after the other.
    fn decides(access: &Access, client: u128, v4: bool) -> bool {
        let fits = |network: &Network| {
            let (first, behind) = range(network);
            network.address.is_ipv4() == v4 && first <= client && behind.is_none_or(|behind| client < behind)
        };
        access
            .entries
            .iter()
            .find(|(_, network)| fits(network))
            .map_or(access.otherwise, |(permit, _)| *permit)
    }

    #[test]
    fn exception_before_its_network_takes_precedence() {
        let entries = vec![(false, network("10.1.0.0/16")), (true, network("10.0.0.0/8"))];
        let of = |address: [u8; 4]| u128::from(Ipv4Addr::from(address).to_bits());
        let expected =
            vec![(of([10, 0, 0, 0]), Some(of([10, 1, 0, 0]))), (of([10, 2, 0, 0]), Some(of([11, 0, 0, 0])))];
        let mut access = Access { entries, otherwise: false };
        assert_eq!(permitted(&access, Family::Ip), expected);
        assert_eq!(permitted(&access, Family::Ip6), []);
        access.otherwise = true;
        assert_eq!(permitted(&access, Family::Ip6), [(0, None)]);
        access.entries = vec![(false, network("::/0")), (true, network("::1/128"))];
        assert_eq!(permitted(&access, Family::Ip6), []);
        access.entries = vec![(false, network("ff00::/8"))];
        assert_eq!(permitted(&access, Family::Ip6), [(0, Some(0xff << 120))]);
    }

    proptest! {
        #[test]
        fn ranges_match_the_same_addresses_as_the_list(
            entries in prop::collection::vec((any::<bool>(), any::<bool>(), 0..4_u8, 0..=8_u8), 0..12),
            otherwise: bool,
        ) {
            // Few distinct networks, so that they overlap: only the first byte differs.
            let entries = entries.into_iter().map(|(permit, v4, number, prefix)| {
                let first = number << 6 | number;
                let address: IpAddr = match v4 {
                    true => Ipv4Addr::new(first, 0, 0, 0).into(),
                    false => Ipv6Addr::from_bits(u128::from(first) << 120).into(),
                };
                (permit, Network { address, prefix })
            });
            let access = Access { entries: entries.collect(), otherwise };
            for (family, bits) in [(Family::Ip, 32), (Family::Ip6, 128)] {
                let ranges = permitted(&access, family);
                prop_assert!(ranges.is_sorted() && ranges.windows(2).all(|two| two[0].1 < Some(two[1].0)));
                for client in (0..=255_u128).map(|first| first << (bits - 8)) {
                    let within = ranges.iter().any(|(first, behind)| {
                        *first <= client && behind.is_none_or(|behind| client < behind)
                    });
                    prop_assert_eq!(within, decides(&access, client, bits == 32));
                }
            }
        }
    }
}
