//! Virtual hosts that are advertised over both families at once (CARP).
//!
//! Nothing in an advert says that the host that sends it over IPv6 is the one that sends it over IPv4, and the BSDs send both from
//! the virtual MAC. So each family is watched by itself: in each there is one holder, and a second one is a rival. They say the same
//! unless something is wrong on the way; what IPv6 says is told only while IPv4 is silent.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::event::WatchEvent;
use super::router::Router;
use super::{WatchSettings, Watcher};
use crate::time::Time;
use crate::vip::families;

/// The IPv6 sides of those that have both. What is known of one that is still the same is kept.
pub(super) fn second_sides(
    wanted: &[WatchSettings],
    before: &[Router],
    mut known: BTreeMap<usize, Router>,
) -> BTreeMap<usize, Router> {
    let has_both = |(_, settings): &(usize, &WatchSettings)| families(&settings.addresses).count() > 1;
    let side = |(index, settings): (usize, &WatchSettings)| {
        let old = before.iter().position(|router| router.settings.is_of_the_same(settings));
        let old = old.and_then(|old| known.remove(&old));
        let mut router = old.unwrap_or_else(|| Router::new(settings.clone()));
        router.settings = settings.clone();
        (index, router)
    };
    wanted.iter().enumerate().filter(has_both).map(side).collect()
}

impl Watcher {
    /// What is known of a virtual router over the family of `source`, and the last counters that were heard over the other: FreeBSD
    /// counts on between the two.
    pub(super) fn side(&mut self, index: usize, source: IpAddr) -> (&mut Router, Vec<u64>) {
        let first = &mut self.routers[index];
        match self.second.get_mut(&index) {
            Some(second) if source.is_ipv6() => (second, first.last_counters().collect()),
            Some(second) => (first, second.last_counters().collect()),
            None => (first, Vec::new()),
        }
    }

    /// Something valid was heard from there: what IPv4 tells as well is told once.
    pub(super) fn reconcile(
        &mut self,
        now: Time,
        index: usize,
        source: IpAddr,
        changes: &mut Vec<WatchEvent>,
    ) {
        if source.is_ipv6() && self.second.contains_key(&index) {
            let first = &mut self.routers[index];
            first.on_other_family_advert();
            if first.spoke_at(now) {
                changes.clear();
            }
        }
    }

    /// What is due over IPv6.
    pub(super) fn expire_second(&mut self, now: Time, changes: &mut Vec<WatchEvent>) {
        for (index, second) in &mut self.second {
            let (held, mut own) = (second.last_held(), Vec::new());
            second.expire(now, *index, &mut own);
            if !held.is_some_and(|held| self.routers[*index].spoke_at(held)) {
                changes.extend(own);
            }
        }
    }
}

#[cfg(test)]
mod tests;
