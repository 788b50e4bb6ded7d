//! Makes a holder give way if no packets reach it, while they reach another node that has the address too. Its kernel
//! sees nothing wrong, because the cable to the first switch is intact, and the missing adverts look like the peer's
//! death. Pure.
//!
//! In a sync group the standby does not take the address while it receives the holder's adverts on another link. It
//! is compared all the same.
//!
//! Only the difference counts: where nothing comes to either node, both keep the address, and the first client decides.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use super::types::Order;
use super::{Node, Router, VipCore};
use crate::vip::election::Reason;
use crate::vip::holder::Action;
use crate::vip::peers::OtherHolder;
use crate::vip::{PeerTerms, Role};

/// A node counts as unreachable if it gets no packet for this long after another node took the address as well.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for a node that has received some packets: a neighbour behind the same broken switch may send now and
/// then.
const SILENCE_TIMEOUT_AFTER_TRAFFIC: Duration = Duration::from_secs(30);

/// Interval between queries to the kernel while two nodes have the address.
const QUERY_INTERVAL: Duration = Duration::from_millis(500);

/// A node that has given way stays out for this long, unless it receives the other holder's adverts, or that one
/// releases the address. Single packets of a neighbour behind the same broken switch must not move the address every
/// other second.
const REJOIN_DELAY: Duration = Duration::from_secs(10);

/// Two nodes that have the address for less than this time are handing it over.
const HAND_OVER_MAX: Duration = Duration::from_millis(500);

/// The times after a peer's last status at which the holder announces the address. The peer may have taken it in a
/// split and then died, which leaves the neighbours with a dead MAC address. The pauses grow, because in a lasting split
/// each announcement moves clients between the two holders.
const RECLAIM_AFTER_SILENCE: [Duration; 4] =
    [Duration::from_secs(4), Duration::from_secs(8), Duration::from_secs(16), Duration::from_secs(32)];

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    /// This node gives way, and why.
    GivesWay(String),
    /// This node rejoins the election, for this reason.
    TakesPart(String),
}

/// The packets that reach the interface of one virtual router while another node has the address.
#[derive(Debug, Default)]
pub(super) struct Reception {
    /// Since when both nodes have the address, or since this node gave way.
    since: Option<Time>,
    /// The kernel's packet count, and the time of the last query.
    count: Option<u64>,
    counted: Time,
    /// When packets last arrived after `since`.
    came: Option<Time>,
    asked: Time,
    /// Why the router is out of the election.
    out: Option<String>,
}

impl Reception {
    /// Records the kernel's packet count.
    pub(super) fn count(&mut self, now: Time, packets: u64) {
        let grows = self.count.replace(packets).is_some_and(|before| before != packets);
        if grows && self.since.is_some() {
            self.came = Some(now);
        }
        self.counted = now;
    }

    /// Why the router is out of the election, if so.
    pub(super) fn why(&self) -> Option<&str> {
        self.out.as_deref()
    }

    /// Whether packets arrive here while another node has the address as well.
    pub(super) fn is_reached(&self) -> bool {
        self.came.is_some() && !self.is_silent()
    }

    fn is_silent(&self) -> bool {
        match (self.came, self.since) {
            (Some(came), _) => self.counted.since(came) >= SILENCE_TIMEOUT_AFTER_TRAFFIC,
            (None, Some(since)) => self.counted.since(since) >= SILENCE_TIMEOUT,
            (None, None) => false,
        }
    }

    /// Handles an advert, which proves a path to the other node. Returns whether this node rejoins the election.
    fn on_advert(&mut self) -> bool {
        let was_out = self.out.is_some();
        if was_out {
            *self = Self::default();
        }
        was_out
    }

    /// Whether a query to the kernel is due.
    fn is_query_due(&mut self, now: Time) -> bool {
        let asks = self.since.is_some() && now.since(self.asked) >= QUERY_INTERVAL;
        if asks {
            self.asked = now;
        }
        asks
    }

    /// Starts a new observation, and discards the earlier counts.
    fn begin(&mut self, now: Time, out: Option<String>) {
        *self = Self { since: Some(now), counted: now, asked: self.asked, out, ..Self::default() };
    }

    /// Compares the two nodes. `holds`: the address is here. `rival`: the other holder.
    fn update(
        &mut self,
        now: Time,
        holds: bool,
        interface: &str,
        rival: Option<&OtherHolder>,
    ) -> Option<Change> {
        let Some(rival) = rival.filter(|_| holds || self.out.is_some()) else {
            let why = std::mem::take(self).out?;
            return Some(Change::TakesPart(format!("no other node has the address any more ({why})")));
        };
        let Some(since) = self.since else {
            self.begin(now, None);
            return None;
        };
        if self.out.is_some() {
            return (self.came.is_some() && now.since(since) >= REJOIN_DELAY).then(|| {
                *self = Self::default();
                Change::TakesPart(format!("packets come from the network of {interface} again"))
            });
        }
        (self.is_silent() && rival.reached).then(|| {
            let why = format!("no packets come from the network of {interface}; {} gets some", rival.name);
            self.begin(now, Some(why.clone()));
            Change::GivesWay(why)
        })
    }
}

impl VipCore {
    /// Compares the traffic that reaches the nodes that have the same address.
    pub(super) fn check_reachability(&mut self, now: Time) {
        for router in &mut self.routers {
            router.compare_reception(now, &mut self.node);
        }
    }

    /// The other nodes' terms as the holder of a virtual router.
    pub(crate) fn peer_terms(&self, now: Time, router: &Router) -> PeerTerms {
        let is_current = self.node.peers.other_holder(now, router.name()).is_some();
        PeerTerms { ended: router.peer_terms_ended, is_current }
    }

    /// Announces the addresses that a peer may have held, and those for which a time of [`RECLAIM_AFTER_SILENCE`] has
    /// come since `previous`.
    pub(super) fn reclaim_from_peers(&mut self, previous: Time, now: Time) {
        for router in &mut self.routers {
            let is_due = |heard: Time| {
                RECLAIM_AFTER_SILENCE.iter().any(|after| previous < heard + *after && heard + *after <= now)
            };
            // A process that has taken over during a split has never heard the peer.
            let start = self.node.knows_peers_since.filter(|_| self.node.peers.has_unheard());
            let is_due = self.node.peers.last_heard(router.name()).chain(start).any(is_due);
            router.must_reclaim |= is_due;
            if self.node.may_announce() && std::mem::take(&mut router.must_reclaim) {
                router.reclaim_neighbours(now, &mut self.node);
            }
        }
    }
}

impl Router {
    /// Whether the router sees no holder, and only its sync group keeps it from taking over.
    pub(super) fn is_held_back(&self) -> bool {
        matches!(self.holder.takeover_request(), Some(Reason::Silence { .. }))
    }

    /// Records that a peer has held the address, or may have. That also explains its claims by ARP.
    pub(super) fn on_peer_term_ended(&mut self) {
        self.must_reclaim = true;
        self.peer_terms_ended = self.peer_terms_ended.wrapping_add(1);
        self.claims.forget_arp_claim();
    }

    fn compare_reception(&mut self, now: Time, node: &mut Node) {
        let rival = node.peers.other_holder(now, self.name());
        if rival.is_none() && self.reception.since.is_none() {
            return;
        }
        let holds =
            (self.holder.role() == Role::Active || self.is_held_back()) && self.settings().mode == Mode::Hold;
        let interface = self.settings().interface.clone();
        if rival.is_none() && self.reception.since.is_some_and(|since| now.since(since) >= HAND_OVER_MAX) {
            self.reclaim_neighbours(now, node);
        }
        let before = self.reception.is_reached();
        let change = self.reception.update(now, holds, &interface, rival.as_ref());
        node.changed |= self.reception.is_reached() != before;
        if self.reception.is_query_due(now) {
            node.order(Order::RequestSnapshot);
        }
        let (severity, what, why) = match change {
            Some(Change::GivesWay(why)) => {
                (Severity::Warning, "this node gives way: no client reaches it", why)
            }
            Some(Change::TakesPart(why)) => {
                (Severity::Info, "this node takes part in the election again", why)
            }
            None => return,
        };
        node.emit_event(severity, &self.subject, what, why);
        self.update_ground(now, node);
    }

    /// Announces the address, because another node has, or may have, held it during a split. If that node lost its link before the
    /// split ended, no advertisement of it shows that the neighbours have learnt its MAC address.
    pub(super) fn reclaim_neighbours(&mut self, now: Time, node: &mut Node) {
        if self.holder.role() == Role::Active && self.settings().mode == Mode::Hold {
            self.act(now, vec![Action::Announce], node);
        }
    }

    /// Handles another router's advert, after which an unreachable node may be reachable again.
    pub(super) fn on_rival_advert(&mut self, now: Time, node: &mut Node) {
        if self.reception.on_advert() {
            let what = "this node takes part in the election again";
            node.emit_event(
                Severity::Info,
                &self.subject,
                what,
                "advertisements of another node arrive again",
            );
            self.update_ground(now, node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Time {
        Time(count * 1_000_000)
    }

    fn rival(reached: bool) -> Option<OtherHolder> {
        Some(OtherHolder { name: "lb2".into(), reached })
    }

    /// Polls every 100 ms, with the packet counts of `count`. Returns when this node gives way, and when it rejoins.
    fn run(
        reception: &mut Reception,
        times: std::ops::Range<u64>,
        rival: Option<&OtherHolder>,
        count: impl Fn(u64) -> u64,
    ) -> Vec<(u64, bool)> {
        let mut changes = Vec::new();
        for time in times.step_by(100) {
            if reception.is_query_due(ms(time)) {
                reception.count(ms(time), count(time));
            }
            let holds = reception.why().is_none();
            changes.extend(
                reception
                    .update(ms(time), holds, "eth0", rival)
                    .map(|change| (time, matches!(change, Change::GivesWay(_)))),
            );
        }
        changes
    }

    #[test]
    fn unreached_holder_gives_way_only_to_a_reached_one() {
        let mut reception = Reception::default();
        assert_eq!(run(&mut reception, 0..20_000, None, |time| time), [], "it is alone");
        (1..4).for_each(|packets| reception.count(ms(20_000), packets));
        assert!(!reception.is_reached(), "there is no other one to compare with");
        assert_eq!(
            run(&mut reception, 20_000..40_000, rival(false).as_ref(), |_| 7),
            [],
            "nobody is reached"
        );
        assert!(!reception.is_reached());
        // A client has reached the other node.
        assert_eq!(run(&mut reception, 40_000..60_000, rival(true).as_ref(), |_| 7), [(40_000, true)]);
        assert!(reception.why().is_some_and(|why| why.contains("lb2")), "{:?}", reception.why());
        assert_eq!(run(&mut reception, 60_000..61_000, None, |_| 7), [(60_000, false)], "it has died");
    }

    #[test]
    fn reached_holder_keeps_the_address_and_earlier_packets_do_not_count() {
        let mut reception = Reception::default();
        assert_eq!(run(&mut reception, 0..20_000, rival(true).as_ref(), |time| time / 2500), []);
        assert!(reception.is_reached());
        // A neighbour sent one packet, and no more.
        assert_eq!(run(&mut reception, 20_000..60_000, rival(true).as_ref(), |_| 8), [(50_000, true)]);
        let mut reception = Reception::default();
        reception.count(ms(0), 3);
        assert_eq!(run(&mut reception, 100..8000, rival(true).as_ref(), |_| 9), [(3500, true)]);
    }

    #[test]
    fn unreached_node_rejoins_after_packets_with_a_delay_and_after_adverts_at_once() {
        let mut reception = Reception::default();
        let came = |time: u64| time.saturating_sub(5000);
        let changes = run(&mut reception, 0..14_000, rival(true).as_ref(), came);
        let &[(gone, true), (back, false)] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!(back - gone, 10_000);
        let mut reception = Reception::default();
        assert_eq!(run(&mut reception, 0..4000, rival(true).as_ref(), |_| 0).len(), 1);
        assert!(reception.on_advert() && !reception.on_advert());
        assert_eq!(reception.why(), None);
    }
}
