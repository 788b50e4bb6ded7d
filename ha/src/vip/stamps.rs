//! The timestamps of this node's signed adverts ([`cygnet_base::vip::auth`]), and the steps of its clock. Pure: the time of
//! day is an input, as the time since 1970 (UTC).

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::auth::Freshness;
use cygnet_netlink::wire::trailer::Stamp;

/// A smaller change of the clock is no step: NTP slews, and stamps are compared in whole seconds.
const STEP_MS_MIN: i128 = 100;

/// The timestamps of this node's adverts for one virtual router: the clock's, but strictly increasing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stamps {
    last: Option<Stamp>,
}

impl Stamps {
    /// The stamp of the next advert. After the clock was set back by more than the window, the stamps restart: no
    /// receiver would accept or remember the old series ([`crate::vip::watch`]).
    pub fn next(&mut self, utc: Duration, freshness: Freshness) -> Stamp {
        let clock = Stamp::at(utc);
        let next = match self.last {
            Some(last) if !clock.is_after(last) => {
                let ahead = last.ahead_s(utc);
                let strands = freshness.window_s().is_some_and(|window| ahead > i32::from(window));
                if strands { clock } else { last.next() }
            }
            _ => clock,
        };
        self.last = Some(next);
        next
    }

    /// The next stamp if the clock stood still.
    #[must_use]
    pub fn after_last(&self) -> Option<Stamp> {
        self.last.map(Stamp::next)
    }
}

/// The time of day, on the clock of the cores.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// The time of day less `now`: since 1970 (UTC), at the origin.
    origin: Option<Duration>,
}

impl Clock {
    /// Sets the time of day, since 1970 (UTC). Returns the step in milliseconds if the clock has jumped since the
    /// last call.
    pub fn set(&mut self, now: Time, utc: Duration) -> Option<i128> {
        let origin = utc.saturating_sub(now.since(Time::ZERO));
        let millis = |origin: Duration| i128::try_from(origin.as_millis()).unwrap_or(i128::MAX);
        let step_ms = self.origin.map(|before| millis(origin) - millis(before));
        match step_ms {
            // Normal drift. It accumulates until it counts as a step.
            Some(step_ms) if step_ms.abs() <= STEP_MS_MIN => None,
            _ => {
                self.origin = Some(origin);
                step_ms
            }
        }
    }

    /// The time of day now, since 1970 (UTC); 1970 if it was never set.
    #[must_use]
    pub fn utc(&self, now: Time) -> Duration {
        self.origin.unwrap_or_default() + now.since(Time::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use cygnet_base::vip::auth::{AuthMode, AuthSettings};
    use cygnet_netlink::wire::trailer::Key;

    use super::*;

    const NOON: Duration = Duration::from_secs(1_764_331_200);
    const TIME: Freshness = Freshness::Time { window_s: 5 };

    #[test]
    fn stamps_follow_the_clock_and_increase_while_it_stands_still() {
        let mut stamps = Stamps::default();
        let first = stamps.next(NOON, TIME);
        assert_eq!(first, Stamp::at(NOON));
        assert_eq!(stamps.after_last(), Some(first.next()));
        assert_eq!(stamps.next(NOON, TIME), first.next());
        let second = Duration::from_secs(1);
        assert_eq!(stamps.next(NOON + second, TIME), Stamp::at(NOON + second));
    }

    #[test]
    fn stamps_increase_after_a_small_clock_step_back_and_restart_after_a_large_one() {
        let back = |s| NOON - Duration::from_secs(s);
        let mut stamps = Stamps::default();
        let first = stamps.next(NOON, TIME);
        assert_eq!(stamps.next(back(5), TIME), first.next());
        assert_eq!(stamps.next(back(6), TIME), Stamp::at(back(6)));
        let mut stamps = Stamps::default();
        let first = stamps.next(NOON, Freshness::Monotonic);
        assert_eq!(stamps.next(back(3600), Freshness::Monotonic), first.next());
    }

    #[test]
    fn clock_reports_steps_but_not_drift() {
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let mut clock = Clock::default();
        assert_eq!(clock.utc(at(7)), Duration::from_millis(7));
        assert_eq!(clock.set(at(1000), NOON), None);
        assert_eq!(clock.utc(at(3000)), NOON + Duration::from_secs(2));
        assert_eq!(clock.set(at(3000), NOON + Duration::from_millis(2100)), None);
        assert_eq!(clock.set(at(3000), NOON + Duration::from_millis(2101)), Some(101));
        assert_eq!(clock.set(at(4000), NOON - Duration::from_secs(60)), Some(-63_101));
        assert_eq!(clock.utc(at(4000)), NOON - Duration::from_secs(60));
    }

    #[test]
    fn the_usual_window_is_that_of_keepalived() {
        let window = |ms| Freshness::usual(Duration::from_millis(ms)).window_s().unwrap();
        assert_eq!([10, 1_000, 1_999, 2_000].map(window), [5, 5, 5, 6]);
        assert_eq!([40_950, 100_000, 255_000].map(window), [120, 300, 300]);
    }

    #[test]
    fn receive_only_mode_does_not_sign() {
        let keys = vec![Key::new(1, &[1; 32]).unwrap(), Key::new(2, &[2; 32]).unwrap()];
        let signs = |mode| {
            let settings = AuthSettings { mode, freshness: TIME, keys: keys.clone(), send: 2 };
            settings.signs_with().map(Key::id)
        };
        assert_eq!(signs(AuthMode::Enforce), Some(2));
        assert_eq!(signs(AuthMode::Permissive), Some(2));
        assert_eq!(signs(AuthMode::ReceiveOnly), None);
    }
}
