//! Makes a holder give way if no packets reach it, while they reach another node that has the address too. Its kernel
//! sees nothing wrong, because the cable to the first switch is intact, and the missing adverts look like the peer's
//! death. Pure.
//!
//! In a sync group the standby does not take the address while it receives the holder's adverts on another link. It
//! is compared all the same.
//!
//! Only the difference counts: where nothing comes to either node, both keep the address, and the first client decides.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::vip::peers::OtherHolder;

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

/// Two nodes that have the address for less than this time are moving it.
const MOVE_OVERLAP_MAX: Duration = Duration::from_millis(500);

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Participation {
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
    last_packet: Option<Time>,
    queried: Time,
    /// Why the router is out of the election.
    why_out: Option<String>,
}

impl Reception {
    /// Records the kernel's packet count.
    pub(super) fn count(&mut self, now: Time, packets: u64) {
        let grows = self.count.replace(packets).is_some_and(|before| before != packets);
        if grows && self.since.is_some() {
            self.last_packet = Some(now);
        }
        self.counted = now;
    }

    /// Whether the two nodes are being compared.
    pub(super) fn is_comparing(&self) -> bool {
        self.since.is_some()
    }

    /// Whether both nodes have had the address for longer than a move takes.
    pub(super) fn has_outlasted_move(&self, now: Time) -> bool {
        self.since.is_some_and(|since| now.since(since) >= MOVE_OVERLAP_MAX)
    }

    /// Why the router is out of the election, if so.
    pub(super) fn why(&self) -> Option<&str> {
        self.why_out.as_deref()
    }

    /// Whether packets arrive here while another node has the address as well.
    pub(super) fn is_reached(&self) -> bool {
        self.last_packet.is_some() && !self.is_silent()
    }

    fn is_silent(&self) -> bool {
        match (self.last_packet, self.since) {
            (Some(last_packet), _) => self.counted.since(last_packet) >= SILENCE_TIMEOUT_AFTER_TRAFFIC,
            (None, Some(since)) => self.counted.since(since) >= SILENCE_TIMEOUT,
            (None, None) => false,
        }
    }

    /// Handles an advert, which proves a path to the other node. Returns whether this node rejoins the election.
    pub(super) fn on_advert(&mut self) -> bool {
        let was_out = self.why_out.is_some();
        if was_out {
            *self = Self::default();
        }
        was_out
    }

    /// Whether a query to the kernel is due.
    pub(super) fn is_query_due(&mut self, now: Time) -> bool {
        let is_due = self.since.is_some() && now.since(self.queried) >= QUERY_INTERVAL;
        if is_due {
            self.queried = now;
        }
        is_due
    }

    /// Starts a new observation, and discards the earlier counts.
    fn begin(&mut self, now: Time, why_out: Option<String>) {
        *self = Self { since: Some(now), counted: now, queried: self.queried, why_out, ..Self::default() };
    }

    /// Compares the two nodes. `holds`: the address is here. `rival`: the other holder.
    pub(super) fn update(
        &mut self,
        now: Time,
        holds: bool,
        interface: &str,
        rival: Option<&OtherHolder>,
    ) -> Option<Participation> {
        let Some(rival) = rival.filter(|_| holds || self.why_out.is_some()) else {
            let why = std::mem::take(self).why_out?;
            return Some(Participation::TakesPart(format!("no other node has the address any more ({why})")));
        };
        let Some(since) = self.since else {
            self.begin(now, None);
            return None;
        };
        if self.why_out.is_some() {
            return (self.last_packet.is_some() && now.since(since) >= REJOIN_DELAY).then(|| {
                *self = Self::default();
                Participation::TakesPart(format!("packets come from the network of {interface} again"))
            });
        }
        (self.is_silent() && rival.reached).then(|| {
            let why = format!("no packets come from the network of {interface}; {} gets some", rival.name);
            self.begin(now, Some(why.clone()));
            Participation::GivesWay(why)
        })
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
                    .map(|change| (time, matches!(change, Participation::GivesWay(_)))),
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
        let last_packet = |time: u64| time.saturating_sub(5000);
        let changes = run(&mut reception, 0..14_000, rival(true).as_ref(), last_packet);
        let &[(gone, true), (back, false)] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!(back - gone, 10_000);
        let mut reception = Reception::default();
        assert_eq!(run(&mut reception, 0..4000, rival(true).as_ref(), |_| 0).len(), 1);
        assert!(reception.on_advert() && !reception.on_advert());
        assert_eq!(reception.why(), None);
    }
}
