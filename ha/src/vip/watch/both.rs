//! Virtual hosts that are advertised over both families at once (CARP).
//!
//! Nothing in an advert says that the host that sends it over IPv6 is the one that sends it over IPv4, and the BSDs
//! send both from the virtual MAC. So each family is watched by itself: in each there is one holder, and a second one
//! is a rival. Both agree unless the network has a fault, so the events of IPv6 are reported only while IPv4 is
//! silent.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cygnet_base::time::Time;
use cygnet_base::vip::families;

use super::event::WatchEvent;
use super::router::Router;
use super::{WatchSettings, Watcher};

/// The IPv6 state of the routers with both families. An unchanged router keeps its state.
pub(super) fn ipv6_routers(
    wanted: &[WatchSettings],
    before: &[Router],
    mut known: BTreeMap<usize, Router>,
) -> BTreeMap<usize, Router> {
    let has_both = |(_, settings): &(usize, &WatchSettings)| families(&settings.addresses).count() > 1;
    let side = |(index, settings): (usize, &WatchSettings)| {
        let old = before.iter().position(|router| router.settings.has_same_identity(settings));
        let old = old.and_then(|old| known.remove(&old));
        let mut router = old.unwrap_or_else(|| Router::new(settings.clone()));
        router.settings = settings.clone();
        (index, router)
    };
    wanted.iter().enumerate().filter(has_both).map(side).collect()
}

impl Watcher {
    /// A virtual router's state for the family of `source`, and the last counters received over the other: FreeBSD
    /// shares one counter between the two.
    pub(super) fn side(&mut self, index: usize, source: IpAddr) -> (&mut Router, Vec<u64>) {
        let first = &mut self.routers[index];
        match self.second.get_mut(&index) {
            Some(second) if source.is_ipv6() => (second, first.last_counters().collect()),
            Some(second) => (first, second.last_counters().collect()),
            None => (first, Vec::new()),
        }
    }

    /// Merges the events of both families after a valid advert, so that each is reported once.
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
            if first.was_advertising_at(now) {
                changes.clear();
            }
        }
    }

    /// Runs the timers of the IPv6 side.
    pub(super) fn expire_second(&mut self, now: Time, changes: &mut Vec<WatchEvent>) {
        for (index, second) in &mut self.second {
            let (held, mut own) = (second.last_held(), Vec::new());
            second.expire(now, *index, &mut own);
            if !held.is_some_and(|held| self.routers[*index].was_advertising_at(held)) {
                changes.extend(own);
            }
        }
    }
}

#[cfg(test)]
mod tests;
