//! Tests whether the network delivers one kind of packet to this node, beside ordinary ones as the control. Pure.
//!
//! A switch port with a smaller MTU silently drops large packets, and many hypervisors drop those for a virtual MAC. The
//! fault may be that of the sender's port, or of all ports, so the result moves nothing.

use std::time::Duration;

use cygnet_base::time::Time;

use super::target::{ProbeFate, Test};

const INTERVAL: Duration = Duration::from_secs(6);
/// The interval after a failed round.
const RETRY: Duration = Duration::from_secs(1);
/// The failed rounds in a row that count as a fault.
const ROUNDS: u32 = 3;

#[derive(Clone, Debug)]
pub(super) struct Delivery {
    test: Test,
    control: Test,
    due: Time,
    failed: u32,
}

impl Delivery {
    pub(super) fn of_full_size() -> Self {
        Self::new(Test::Size { is_full: true }, Test::Size { is_full: false })
    }

    pub(super) fn to_virtual_mac() -> Self {
        Self::new(Test::Mac { is_virtual: true }, Test::Mac { is_virtual: false })
    }

    fn new(test: Test, control: Test) -> Self {
        Self { test, control, due: Time::ZERO, failed: 0 }
    }

    /// Two of each, so that packet loss does not look like a filter.
    pub(super) fn due(&self, now: Time) -> impl Iterator<Item = Test> + use<> {
        (now >= self.due).then_some([self.control, self.test, self.control, self.test]).into_iter().flatten()
    }

    pub(super) fn record(&mut self, now: Time, results: &[(Test, ProbeFate)]) {
        let arrivals = |wanted: Test| {
            let of_kind = results.iter().filter(move |(test, _)| *test == wanted);
            of_kind.map(|(_, outcome)| *outcome == ProbeFate::Passed)
        };
        if arrivals(self.test).next().is_none() {
            return;
        }
        let is_dropped = arrivals(self.control).all(|it| it) && !arrivals(self.test).any(|it| it);
        self.failed = if is_dropped { self.failed.saturating_add(1) } else { 0 };
        self.due = now + if (1..ROUNDS).contains(&self.failed) { RETRY } else { INTERVAL };
    }

    /// A real client has come this way, which outranks the probes.
    pub(super) fn on_client(&mut self, now: Time) {
        self.failed = 0;
        self.due = now + INTERVAL;
    }

    pub(super) fn fails(&self) -> bool {
        self.failed >= ROUNDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_all_full_packets_beside_arriving_small_ones_is_a_fault() {
        let after_rounds = |arrive: [bool; 4]| {
            let mut mtu = Delivery::of_full_size();
            for _ in 0..ROUNDS {
                let (now, outcomes) =
                    (mtu.due, arrive.map(|it| if it { ProbeFate::Passed } else { ProbeFate::Lost }));
                mtu.record(now, &Vec::from_iter(mtu.due(now).zip(outcomes)));
            }
            mtu.fails()
        };
        assert!(after_rounds([true, false, true, false]));
        assert!(![[true; 4], [false; 4], [true, false, true, true]].into_iter().any(after_rounds));
    }
}
