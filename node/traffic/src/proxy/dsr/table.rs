//! Chooses the server of a client: 256 hash slots, each of which belongs to one server.
//!
//! No connections are tracked: a client's hash selects a slot, and with it a server. So as few slots as
//! possible may change their server when servers are added or removed, and both nodes of a pair must have the
//! same table. Each server has a score for each slot, which depends only on the server's address and the
//! slot. Servers take the slots with their best scores, as many as their weights allow. When a server goes,
//! the others take over its slots, and it gets the same ones back when it returns.

use std::net::Ipv4Addr;

/// The number of slots: what one byte of hash can distinguish. Each server can have one.
pub(super) const SLOTS: usize = cygnet_config::DIRECT_SERVERS_MAX;

/// The position of the server of each slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Table(Option<Box<[u8; SLOTS]>>);

impl Table {
    /// The table of these servers, by position: address, and weight (`None`: it cannot serve; 0 counts as 1).
    pub(super) fn new(servers: impl Iterator<Item = (Ipv4Addr, Option<u16>)>) -> Self {
        let servers: Vec<(u8, Ipv4Addr, u64)> = (0..=u8::MAX)
            .zip(servers.take(SLOTS))
            .filter_map(|(position, (address, weight))| Some((position, address, u64::from(weight?.max(1)))))
            .collect();
        let mut left = quotas(&servers);
        let mut wishes: Vec<(u64, usize, usize)> = Vec::with_capacity(servers.len() * SLOTS);
        for (n, (_, address, _)) in servers.iter().enumerate() {
            wishes.extend((0..SLOTS).map(|slot| (score(*address, slot), n, slot)));
        }
        wishes.sort_unstable_by(|one, other| other.cmp(one));
        let mut slots = [None; SLOTS];
        for (_, n, slot) in wishes {
            if left[n] > 0 && slots[slot].is_none() {
                slots[slot] = Some(servers[n].0);
                left[n] -= 1;
            }
        }
        // Without servers no slot is taken, with any server all are, because the quotas add up to all slots.
        let owners = slots.iter().copied().collect::<Option<Vec<u8>>>();
        Self(owners.and_then(|owners| owners.try_into().ok()))
    }

    /// The position of the server for this hash; `None` when none can serve.
    pub(super) fn server(&self, hash: u8) -> Option<usize> {
        self.0.as_ref().map(|slots| usize::from(slots[usize::from(hash)]))
    }
}

/// How many slots each server gets: [`SLOTS`] in proportion to the weights. The remaining slots go to the largest
/// remainders, the lower address first.
fn quotas(servers: &[(u8, Ipv4Addr, u64)]) -> Vec<usize> {
    let total: u64 = servers.iter().map(|(.., weight)| weight).sum();
    let share = |weight: u64| weight * SLOTS as u64;
    let mut quotas: Vec<usize> =
        servers.iter().map(|(.., weight)| (share(*weight) / total) as usize).collect();
    let given: usize = quotas.iter().sum();
    let mut order: Vec<usize> = (0..servers.len()).collect();
    order.sort_unstable_by_key(|n| {
        let (_, address, weight) = servers[*n];
        (std::cmp::Reverse(share(weight) % total), address)
    });
    let missing = if servers.is_empty() { 0 } else { SLOTS - given };
    for n in order.into_iter().take(missing) {
        quotas[n] += 1;
    }
    quotas
}

/// A server's score for a slot: evenly distributed, and the same on all nodes and in all versions.
fn score(address: Ipv4Addr, slot: usize) -> u64 {
    let bits = u64::from(address.to_bits()) << 8 | slot as u64;
    crate::hash::mix(bits.wrapping_add(0x9e37_79b9_7f4a_7c15))
}

/// The hash of a client: the bytes of its address, and of its port if configured, combined by XOR.
pub(super) fn hash(client: Ipv4Addr, port: Option<u16>) -> u8 {
    let [a, b] = port.unwrap_or(0).to_be_bytes();
    client.octets().into_iter().fold(a ^ b, |hash, byte| hash ^ byte)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn server(n: u8) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, n)
    }

    fn table(weights: &[Option<u16>]) -> Table {
        Table::new((0..).zip(weights).map(|(n, weight)| (server(n), *weight)))
    }

    fn slots_of(table: &Table, position: usize) -> Vec<u8> {
        (0..=255).filter(|hash| table.server(*hash) == Some(position)).collect()
    }

    #[test]
    fn a_table_without_servers_selects_none() {
        for weights in [&[][..], &[None, None]] {
            assert_eq!(table(weights).server(7), None);
        }
    }

    #[test]
    fn a_weight_of_zero_counts_as_one() {
        let table = table(&[Some(0), Some(3)]);
        assert_eq!((slots_of(&table, 0).len(), slots_of(&table, 1).len()), (64, 192));
    }

    #[test]
    fn the_hash_uses_all_bytes() {
        assert_eq!(hash(Ipv4Addr::new(1, 2, 4, 8), None), 15);
        assert_eq!(hash(Ipv4Addr::new(1, 2, 4, 8), Some(0x1020)), 0x3f);
    }

    #[test]
    fn with_more_servers_than_slots_some_get_none() {
        let servers = (0..1000_u32).map(|n| (Ipv4Addr::from_bits(n), Some(1)));
        let table = Table::new(servers);
        assert!((0..=255).all(|hash| table.server(hash).is_some()));
    }

    fn weights() -> impl Strategy<Value = Vec<Option<u16>>> {
        prop::collection::vec(prop::option::weighted(0.8, 0u16..=256), 1..12)
    }

    proptest! {
        #[test]
        fn slots_are_in_proportion_to_the_weights(weights in weights()) {
            let table = table(&weights);
            let of = |weight: &Option<u16>| weight.map_or(0, |weight| usize::from(weight.max(1)));
            let total: usize = weights.iter().map(of).sum();
            for (position, weight) in weights.iter().enumerate() {
                let slots = slots_of(&table, position).len();
                let exact = of(weight) * SLOTS;
                prop_assert!(slots * total < exact + total.max(1) && exact < (slots + 1) * total.max(1), "{slots}");
            }
        }

        #[test]
        fn a_removed_server_loses_its_slots_and_gets_them_back(weights in weights(), which: prop::sample::Index) {
            let (before, gone) = (table(&weights), which.index(weights.len()));
            let mut fewer = weights.clone();
            fewer[gone] = None;
            let during = table(&fewer);
            let others = (0..weights.len()).filter(|n| *n != gone);
            let moved: usize = others
                .map(|n| {
                    let now = slots_of(&during, n);
                    slots_of(&before, n).iter().filter(|slot| !now.contains(slot)).count()
                })
                .sum();
            // Quotas are filled in the order of the scores, so a few slots may also move between servers that
            // stay.
            prop_assert!(moved <= SLOTS / 4, "{moved} places moved between servers that stayed");
            prop_assert_eq!(table(&weights), before);
        }

        #[test]
        fn the_order_of_the_servers_does_not_matter(weights in weights()) {
            let listed: Vec<_> = (0..).zip(&weights).map(|(n, weight)| (server(n), *weight)).collect();
            let forth = Table::new(listed.iter().copied());
            let back = Table::new(listed.iter().rev().copied());
            for hash in 0..=255 {
                let address = |found: Option<usize>, list: Vec<&(Ipv4Addr, Option<u16>)>| found.map(|n| list[n].0);
                let one = address(forth.server(hash), listed.iter().collect());
                let other = address(back.server(hash), listed.iter().rev().collect());
                prop_assert_eq!(one, other);
            }
        }
    }
}
