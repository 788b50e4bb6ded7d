//! The countdown of a configuration that awaits confirmation, by the clock of one node. Pure: the time is an input.
//!
//! The log stores a duration, not a deadline, because the nodes' clocks differ. A node that applied the version when
//! it was committed counts from that moment, by its monotonic clock. A node that found it on disk or in a snapshot
//! uses the proposer's wall clock, but never waits longer than the full duration. So a wrong clock shortens the
//! countdown only on a node that has restarted, and lengthens it by the duration at most.

use serde::{Deserialize, Serialize};

use crate::state::{Configuration, Kind, ReturnConfig};

/// A configuration that waits for its confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// The version that waits.
    pub version: u64,
    /// The version that is restored without a confirmation.
    pub back_to: u64,
    /// The time left, by this node's clock; 0: the leader is about to restore the old version.
    pub left_ms: u64,
}

/// The deadline by this node's clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Countdown {
    waiting: Option<Waiting>,
}

#[derive(Clone, Debug)]
struct Waiting {
    version: u64,
    back_to: u64,
    within_ms: u64,
    ends_ms: u64,
}

impl Countdown {
    /// Handles a new state. `fresh`: its version was committed just now, not read from the disk or a snapshot.
    /// `now_ms` is the monotonic clock, `unix_ms` the wall clock.
    pub(crate) fn follow(&mut self, configuration: &Configuration, fresh: bool, now_ms: u64, unix_ms: u64) {
        let Some(unconfirmed) = configuration.unconfirmed() else {
            self.waiting = None;
            return;
        };
        if self.waiting.as_ref().is_some_and(|waiting| waiting.version == unconfirmed.version) {
            return;
        }
        let made = configuration.current().map_or(0, |version| version.unix_ms);
        let passed = if fresh { 0 } else { unix_ms.saturating_sub(made) };
        self.waiting = Some(Waiting {
            version: unconfirmed.version,
            back_to: unconfirmed.back_to.version,
            within_ms: unconfirmed.within_ms,
            ends_ms: now_ms.saturating_add(unconfirmed.within_ms.saturating_sub(passed)),
        });
    }

    /// The pending confirmation, if any.
    pub(crate) fn at(&self, now_ms: u64) -> Option<Confirmation> {
        let Waiting { version, back_to, ends_ms, .. } = self.waiting.as_ref()?;
        let left_ms = ends_ms.saturating_sub(now_ms);
        Some(Confirmation { version: *version, back_to: *back_to, left_ms })
    }

    /// The command that restores the old version once the time is up. If two nodes propose it, the second has no
    /// effect.
    pub(crate) fn due(&self, now_ms: u64, unix_ms: u64) -> Option<Kind> {
        let Waiting { version, back_to, within_ms, ends_ms } = self.waiting.as_ref()?;
        let seconds = within_ms / 1000;
        let comment = format!("v{version} was not confirmed within {seconds} s; back to v{back_to}");
        let back = ReturnConfig { version: *version, author: String::new(), unix_ms, comment };
        (now_ms >= *ends_ms).then_some(Kind::ReturnConfig(back))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Command, PutConfig, State};

    /// v1, then v2 on trial for a minute, made when the wall clock showed 1,000,000.
    fn on_trial() -> State {
        let mut state = State::default();
        for (index, confirm_within_ms) in [(1, None), (2, Some(60_000))] {
            let put = PutConfig { unix_ms: 1_000_000, confirm_within_ms, ..PutConfig::default() };
            state.apply(index, &Command::new(Kind::PutConfig(put))).unwrap();
        }
        state
    }

    fn left(fresh: bool, unix_ms: u64) -> u64 {
        let mut countdown = Countdown::default();
        countdown.follow(on_trial().configuration(), fresh, 500, unix_ms);
        countdown.at(500).unwrap().left_ms
    }

    #[test]
    fn fresh_trial_ignores_wall_clocks() {
        assert_eq!((left(true, 0), left(true, 9_000_000)), (60_000, 60_000));
    }

    #[test]
    fn trial_loaded_from_disk_uses_the_wall_clock_up_to_its_full_duration() {
        assert_eq!(left(false, 1_020_000), 40_000);
        assert_eq!(left(false, 9_000_000), 0, "it is over");
        assert_eq!(left(false, 3), 60_000, "a clock that is behind");
    }

    #[test]
    fn rollback_is_due_after_the_timeout_unless_confirmed() {
        let mut state = on_trial();
        let mut countdown = Countdown::default();
        countdown.follow(state.configuration(), true, 500, 0);
        // A later update does not restart the countdown.
        countdown.follow(state.configuration(), true, 40_000, 0);
        assert_eq!(countdown.due(60_499, 7), None);
        let Some(Kind::ReturnConfig(back)) = countdown.due(60_500, 7) else { panic!("it is due") };
        assert_eq!((back.version, back.unix_ms), (2, 7));
        assert_eq!(back.comment, "v2 was not confirmed within 60 s; back to v1");
        state.apply(3, &Command::new(Kind::ReturnConfig(back))).unwrap();
        countdown.follow(state.configuration(), true, 60_600, 0);
        assert_eq!((countdown.at(60_600), countdown.due(90_000, 0)), (None, None));
    }
}
