//! Access lists: which clients may use a service or a server.
//!
//! The first entry that matches a client decides. If none matches, the opposite of the last entry applies, of
//! whatever family that is; an empty list permits. Entries of another address family are skipped. A client of
//! a Unix socket has no address and is not checked (`attempt.rs`). An IPv4 client of an IPv6 listener
//! (`::ffff:192.0.2.1`) is an IPv6 client, as in Pen.
//!
//! A list is compiled, so that thousands of entries cost little: those with the same mask are sorted by
//! address, and a look-up is one binary search for each mask that could still decide earlier. Lists of
//! networks have at most 33 masks (IPv6: 129 prefixes); with many odd masks it becomes a linear search. The
//! country is looked up at most once, and only if an entry with a country could still decide.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use cygnet_config::model::{Acl, AclMatch};
use ipnet::IpNet;

use super::Permits;
use super::geo::Countries;

/// A compiled access list.
#[derive(Debug, Default)]
pub struct AccessList {
    v4: Vec<MaskGroup<u32>>,
    v6: Vec<MaskGroup<u128>>,
    /// Sorted; each country once, with the first entry that names it.
    country_entries: Vec<([u8; 2], u32)>,
    /// The lowest index in `country_entries`.
    first_country_entry: u32,
    countries: Option<Arc<Countries>>,
    /// Whether each entry permits.
    permits: Vec<bool>,
    /// Whether a client that matches no entry is permitted.
    otherwise: bool,
}

/// The entries with one mask.
#[derive(Debug)]
struct MaskGroup<Address> {
    mask: Address,
    /// The lowest index among them.
    first: u32,
    /// Sorted; each address once, with the first entry that has it.
    entries: Vec<(Address, u32)>,
}

/// No entry.
const NONE: u32 = u32::MAX;

impl AccessList {
    /// Compiles a configured list. Without a database in `countries`, entries with a country never match.
    #[must_use]
    pub fn new(acl: &Acl, countries: Option<&Arc<Countries>>) -> Self {
        let (mut v4, mut v6, mut country_entries) = (Vec::new(), Vec::new(), Vec::new());
        let (entries, otherwise) = acl.effective();
        for (entry, index) in entries.iter().zip(0..NONE) {
            match entry.who {
                AclMatch::V4 { address, mask } => v4.push((mask.to_bits(), address.to_bits(), index)),
                AclMatch::V6 { address, prefix } => {
                    let mask = u128::MAX.checked_shl(128 - u32::from(prefix.min(128))).unwrap_or(0);
                    v6.push((mask, address.to_bits() & mask, index));
                }
                AclMatch::Country(code) => country_entries.push((code, index)),
                AclMatch::All => {}
            }
        }
        Self {
            // An IPv4 entry with address bits outside its mask never matches.
            v4: group_by_mask(
                v4.into_iter().filter(|(mask, address, _)| address & mask == *address).collect(),
            ),
            v6: group_by_mask(v6),
            first_country_entry: country_entries.iter().map(|(_, index)| *index).min().unwrap_or(NONE),
            country_entries: dedup_keep_first(country_entries),
            countries: countries.map(Arc::clone),
            permits: entries.iter().map(|entry| entry.permit).collect(),
            otherwise,
        }
    }
}

impl Permits for AccessList {
    fn permits(&self, client: IpAddr) -> bool {
        self.verdict(client) == Some(true)
    }

    fn lacks_countries(&self) -> bool {
        !self.country_entries.is_empty() && self.countries.as_ref().is_some_and(|it| !it.is_known())
    }

    fn named_networks(&self) -> Vec<IpNet> {
        let mut networks = Vec::new();
        let mut add = |address: IpAddr, prefix: u32, entry: u32| {
            if self.permits.get(entry as usize) == Some(&true) {
                networks.extend(IpNet::new(address, prefix as u8));
            }
        };
        for group in &self.v4 {
            for &(address, entry) in &group.entries {
                add(Ipv4Addr::from_bits(address).into(), group.mask.leading_ones(), entry);
            }
        }
        for group in &self.v6 {
            for &(address, entry) in &group.entries {
                add(Ipv6Addr::from_bits(address).into(), group.mask.leading_ones(), entry);
            }
        }
        networks
    }

    fn verdict(&self, client: IpAddr) -> Option<bool> {
        let verdict_of = |entry: u32| self.permits.get(entry as usize).copied().unwrap_or(self.otherwise);
        let mut best = match client {
            IpAddr::V4(address) => first_match(&self.v4, |mask| address.to_bits() & mask),
            IpAddr::V6(address) => first_match(&self.v6, |mask| address.to_bits() & mask),
        };
        let could_overrule =
            |(_, entry): &([u8; 2], u32)| *entry < best && verdict_of(*entry) != verdict_of(best);
        if self.lacks_countries() && self.country_entries.iter().any(could_overrule) {
            return None;
        }
        if self.first_country_entry < best
            && let Some(countries) = &self.countries
            && let Some(country) = countries.country(client)
            && let Ok(found) = self.country_entries.binary_search_by_key(&country, |(code, _)| *code)
        {
            best = best.min(self.country_entries[found].1);
        }
        Some(verdict_of(best))
    }
}

/// Groups entries (mask, address, index) by mask, the group with the earliest entry first.
fn group_by_mask<Address: Copy + Ord>(mut entries: Vec<(Address, Address, u32)>) -> Vec<MaskGroup<Address>> {
    entries.sort_unstable();
    let mut groups: Vec<_> = entries
        .chunk_by(|left, right| left.0 == right.0)
        .map(|group| MaskGroup {
            mask: group[0].0,
            first: group.iter().map(|(_, _, index)| *index).min().unwrap_or(NONE),
            entries: dedup_keep_first(group.iter().map(|(_, address, index)| (*address, *index)).collect()),
        })
        .collect();
    groups.sort_unstable_by_key(|group| group.first);
    groups
}

/// Sorts the entries, and keeps each key with its lowest index.
fn dedup_keep_first<Key: Copy + Ord>(mut entries: Vec<(Key, u32)>) -> Vec<(Key, u32)> {
    entries.sort_unstable();
    entries.dedup_by_key(|(key, _)| *key);
    entries
}

/// The index of the first entry that matches, or [`NONE`].
fn first_match<Address: Copy + Ord>(groups: &[MaskGroup<Address>], cut: impl Fn(Address) -> Address) -> u32 {
    let mut best = NONE;
    for group in groups {
        if group.first > best {
            break;
        }
        let address = cut(group.mask);
        if let Ok(found) = group.entries.binary_search_by_key(&address, |(address, _)| *address) {
            best = best.min(group.entries[found].1);
        }
    }
    best
}

#[cfg(test)]
mod tests;
