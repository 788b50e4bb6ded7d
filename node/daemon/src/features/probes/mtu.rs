//! Tests whether the network carries packets of the interface's MTU to this node. Pure.
//!
//! A switch port with a smaller MTU drops them silently: handshakes work, and transfers hang. The port may be the sender's,
//! so the result moves nothing.

use std::time::Duration;

use cygnet_ha::time::Time;

use super::target::{Outcome, Test};

const INTERVAL: Duration = Duration::from_secs(6);
/// The interval after a failed round.
const RETRY: Duration = Duration::from_secs(1);
/// The failed rounds in a row that count as a fault.
const ROUNDS: u32 = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Mtu {
    due: Time,
    failed: u32,
}

impl Mtu {
    /// Two of each, so that packet loss does not look like a limit.
    pub(super) fn due(&self, now: Time) -> impl Iterator<Item = Test> + use<> {
        let tests = [false, true, false, true].map(|is_full| Test::Size { is_full });
        (now >= self.due).then_some(tests).into_iter().flatten()
    }

    pub(super) fn record(&mut self, now: Time, results: &[(Test, Outcome)]) {
        let arrivals = |is_full| {
            let of_size = results.iter().filter(move |(test, _)| *test == Test::Size { is_full });
            of_size.map(|(_, outcome)| *outcome == Outcome::Passed)
        };
        if arrivals(true).next().is_none() {
            return;
        }
        let is_limited = arrivals(false).all(|it| it) && !arrivals(true).any(|it| it);
        self.failed = if is_limited { self.failed.saturating_add(1) } else { 0 };
        self.due = now + if (1..ROUNDS).contains(&self.failed) { RETRY } else { INTERVAL };
    }

    pub(super) fn is_limited(&self) -> bool {
        self.failed >= ROUNDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_all_full_packets_beside_arriving_small_ones_is_a_fault() {
        let after_rounds = |arrive: [bool; 4]| {
            let mut mtu = Mtu::default();
            for _ in 0..ROUNDS {
                let (now, outcomes) =
                    (mtu.due, arrive.map(|it| if it { Outcome::Passed } else { Outcome::Lost }));
                mtu.record(now, &Vec::from_iter(mtu.due(now).zip(outcomes)));
            }
            mtu.is_limited()
        };
        assert!(after_rounds([true, false, true, false]));
        assert!(![[true; 4], [false; 4], [true, false, true, true]].into_iter().any(after_rounds));
    }
}
