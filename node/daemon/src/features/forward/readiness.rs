//! Finds the reasons why this node could not forward a new connection now, although its rules are installed. Every node
//! checks all the time, because a standby has no traffic that would show them. The elections and the verdict get them
//! through [`super::ForwardState::problem`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_netlink::netfilter::conntrack::{Table, Usage};
use cygnet_netlink::netfilter::forward::Firewall;
use cygnet_netlink::network::source::resolve_route;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::state::{Obstacles, Routing};
use super::{Handles, held};
use crate::features::probes::Probes;

const INTERVAL: Duration = Duration::from_secs(1);
/// Reading a large ruleset is slow, so the pause after a check is at least this many times its duration.
const PAUSE_FACTOR: u32 = 20;

/// Checks for obstacles to forwarding until this future is dropped.
pub(crate) async fn run(handles: Handles, probes: Arc<Probes>) {
    let mut checks = Checks::default();
    loop {
        handles.state.wait_for_services().await;
        let (start, mut routing) = (Instant::now(), handles.state.shared.lock().routing.clone());
        let running = Arc::clone(&handles.node.running.borrow());
        routing.lacks_route |= probes.is_forwarding_unrouted(&running.cluster);
        let (is_holder, unrouted) = (!held(&handles.node).is_empty(), probes.unrouted_client());
        match block_in_place(|| checks.run(start, &routing, is_holder, unrouted)) {
            Ok(obstacles) => handles.state.shared.lock().obstacles = obstacles,
            Err(error) => tracing::debug!(%error, "cannot check whether the kernel could forward"),
        }
        sleep(INTERVAL.max(start.elapsed() * PAUSE_FACTOR)).await;
    }
}

#[derive(Default)]
struct Checks {
    /// The host's firewall, with the generation and the interfaces for which it was read.
    firewall: Option<(u32, BTreeSet<String>, Firewall)>,
    digest: u64,
    drops: Drops,
    fullness: Fullness,
}

impl Checks {
    /// `unrouted`: a recent client to which this node has no route.
    fn run(
        &mut self,
        now: Instant,
        routing: &Routing,
        is_holder: bool,
        unrouted: Option<IpAddr>,
    ) -> io::Result<Obstacles> {
        let Routing { generation, interfaces, .. } = routing;
        let is_current = |it: &(u32, BTreeSet<String>, Firewall)| (it.0, &it.1) == (*generation, interfaces);
        let (.., firewall) = match self.firewall.take().filter(is_current) {
            Some(current) => self.firewall.insert(current),
            None => {
                let firewall = Firewall::read(interfaces)?;
                if std::mem::replace(&mut self.digest, firewall.digest()) != self.digest {
                    self.drops.forget();
                }
                self.firewall.insert((*generation, interfaces.clone(), firewall))
            }
        };
        let chain = |address: &IpAddr| Some((*address, firewall.obstacle(*address)?));
        let chains: BTreeMap<IpAddr, String> = routing.addresses.iter().filter_map(chain).collect();
        if routing.lacks_route {
            // The health checks or the probes report the missing route, and they also notice its repair.
            self.drops.forget();
        }
        if self.drops.unrouted.is_some_and(|client| resolve_route(client).is_ok()) {
            self.drops.forget();
        }
        let usage = Usage::read().ok();
        let is_table_full = match usage.filter(Fullness::is_near) {
            Some(_) => self.fullness.is_dropping(now, Table::open()?.drops()?) || !is_holder,
            None => {
                self.fullness = Fullness::default();
                false
            }
        };
        let dropping = self.drops.update(now, routing.dropped, routing.begun, unrouted);
        Ok(Obstacles { chains, dropping, unrouted: self.drops.unrouted, is_table_full, usage })
    }
}

/// Decides whether a full table costs connections. Under a flood the kernel evicts half-open entries, and drops none.
#[derive(Debug, Default)]
struct Fullness {
    /// The kernel's count of drops, and when it last grew.
    last: Option<(u32, Option<Instant>)>,
}

impl Fullness {
    const MEMORY: Duration = Duration::from_secs(10);

    fn is_near(usage: &Usage) -> bool {
        usage.limit > 0 && usage.entries.saturating_mul(100) >= usage.limit.saturating_mul(99)
    }

    fn is_dropping(&mut self, now: Instant, drops: u32) -> bool {
        let grew = self.last.and_then(|(before, grew)| if drops == before { grew } else { Some(now) });
        self.last = Some((drops, grew));
        grew.is_some_and(|grew| now.duration_since(grew) < Self::MEMORY)
    }
}

/// How many of the connections that the rules have translated are dropped on this host afterwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Dropping {
    #[default]
    None,
    Most,
    All,
}

/// Detects a firewall by its effect on the holder. That also finds legacy iptables, and rules that cannot be evaluated.
#[derive(Debug, Default)]
struct Drops {
    /// The counters at the last update.
    dropped: u64,
    begun: u64,
    /// The updates in a row in which most connections were dropped, and those in which all were.
    most: u32,
    all: u32,
    last_drop: Option<Instant>,
    /// A client without a route at the time of the drops. Then `rp_filter` is their cause, not a firewall.
    unrouted: Option<IpAddr>,
}

impl Drops {
    /// A few connections are always between the two counters, so a shorter streak may be chance.
    const ROW: u32 = 5;
    /// A node that has given its address up gets no new evidence, so the old one expires.
    const MEMORY: Duration = Duration::from_secs(600);

    fn update(&mut self, now: Instant, dropped: u64, begun: u64, unrouted: Option<IpAddr>) -> Dropping {
        let new_drops = dropped.saturating_sub(std::mem::replace(&mut self.dropped, dropped));
        let passed =
            begun.saturating_sub(std::mem::replace(&mut self.begun, begun)).saturating_sub(new_drops);
        if passed > new_drops || self.last_drop.is_some_and(|last| now.duration_since(last) >= Self::MEMORY) {
            self.forget();
        } else if new_drops > 0 {
            self.most = self.most.saturating_add(1);
            self.all = if passed == 0 { self.all.saturating_add(1) } else { 0 };
            (self.last_drop, self.unrouted) = (Some(now), unrouted.or(self.unrouted));
        }
        match (self.most >= Self::ROW, self.all >= Self::ROW) {
            (_, true) => Dropping::All,
            (true, false) => Dropping::Most,
            (false, false) => Dropping::None,
        }
    }

    fn forget(&mut self) {
        (self.most, self.all, self.last_drop, self.unrouted) = (0, 0, None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_count_until_a_connection_passes_or_the_evidence_is_old() {
        let (start, mut drops) = (Instant::now(), Drops::default());
        let mut update =
            |second, dropped, begun| drops.update(start + Duration::from_secs(second), dropped, begun, None);
        assert_eq!(update(0, 2, 100), Dropping::None, "a few are always on their way");
        let row: Vec<_> = (1..=5).map(|second| update(second, 2 + second, 100 + second)).collect();
        assert_eq!(row[3..], [Dropping::None, Dropping::All]);
        assert_eq!(update(60, 7, 105), Dropping::All, "no client has tried since");
        assert_eq!(update(61, 9, 108), Dropping::Most);
        assert_eq!(update(62, 9, 109), Dropping::None);
        (1..=5).for_each(|second| _ = update(100 + second, 9 + second, 109 + second));
        assert_eq!([update(704, 14, 114), update(705, 14, 114)], [Dropping::All, Dropping::None]);
    }

    #[test]
    fn a_full_table_counts_while_the_kernel_drops_packets() {
        let (start, mut fullness) = (Instant::now(), Fullness::default());
        let mut is_dropping =
            |second, drops| fullness.is_dropping(start + Duration::from_secs(second), drops);
        assert_eq!([is_dropping(0, 7), is_dropping(1, 7), is_dropping(2, 8)], [false, false, true]);
        assert_eq!([is_dropping(11, 8), is_dropping(12, 8)], [true, false]);
    }
}
