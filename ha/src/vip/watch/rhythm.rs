//! How regular the advertisements of a holder are.

use std::time::Duration;

/// The weight of each deviation in the running mean is 1/16, as for the jitter of RTP (RFC 3550 section 6.4.1): a
/// spike fades within some twenty packets.
const JITTER_DIVISOR: u32 = 16;

/// The timing of the current holder's advertisements, since it took the address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rhythm {
    /// The number of valid advertisements.
    pub adverts: u64,
    /// The advertised interval, or the fallback if that is 0. For CARP with the skew.
    pub interval: Duration,
    /// The running mean of the deviation from that interval.
    pub jitter: Duration,
    /// The longest time between two advertisements.
    pub longest: Duration,
    /// The number of missed advertisements, rounded; late ones count as missed.
    pub missed: u64,
}

impl Rhythm {
    /// Starts with the first advertisement.
    pub(super) fn begin(interval: Duration) -> Self {
        Self { adverts: 1, interval, ..Self::default() }
    }

    /// Records an advertisement that came `since_last` after the previous one, and announces `interval`.
    pub(super) fn record_advert(&mut self, since_last: Duration, interval: Duration) {
        self.adverts = self.adverts.saturating_add(1);
        let due = std::mem::replace(&mut self.interval, interval);
        let off = since_last.abs_diff(due);
        self.jitter = self.jitter - self.jitter / JITTER_DIVISOR + off / JITTER_DIVISOR;
        self.longest = self.longest.max(since_last);
        self.missed = self.missed.saturating_add(missing(since_last, due));
    }
}

/// How many intervals have passed without an advertisement, by the time the next one came.
fn missing(silent: Duration, interval: Duration) -> u64 {
    let whole = silent.saturating_add(interval / 2).as_nanos().checked_div(interval.as_nanos());
    u64::try_from(whole.unwrap_or(0)).unwrap_or(u64::MAX).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn after(gaps: &[u32]) -> Rhythm {
        let mut rhythm = Rhythm::begin(MS * 100);
        gaps.iter().for_each(|gap| rhythm.record_advert(MS * *gap, MS * 100));
        rhythm
    }

    #[test]
    fn regular_adverts_count_no_misses() {
        let rhythm = after(&[100; 50]);
        assert_eq!((rhythm.adverts, rhythm.missed, rhythm.jitter), (51, 0, Duration::ZERO));
        assert_eq!((rhythm.longest, rhythm.interval), (MS * 100, MS * 100));
    }

    #[test]
    fn missed_adverts_are_rounded_to_the_nearest_count() {
        assert_eq!(after(&[149]).missed, 0);
        assert_eq!(after(&[151]).missed, 1);
        assert_eq!(after(&[200, 100, 340]).missed, 3);
        assert_eq!(after(&[1, 1, 1]).missed, 0, "answers between the beats");
    }

    #[test]
    fn jitter_is_a_running_mean_of_the_deviation() {
        let rhythm = after(&[110, 90].repeat(200));
        assert!(rhythm.jitter > MS * 9 && rhythm.jitter <= MS * 10, "{:?}", rhythm.jitter);
        assert_eq!(rhythm.missed, 0);
    }

    #[test]
    fn an_interval_that_changes_counts_from_the_next_advertisement_on() {
        let mut rhythm = Rhythm::begin(MS * 100);
        rhythm.record_advert(MS * 100, MS * 1000);
        rhythm.record_advert(MS * 1000, MS * 1000);
        assert_eq!((rhythm.missed, rhythm.jitter), (0, Duration::ZERO));
        rhythm.record_advert(Duration::MAX, Duration::ZERO);
        rhythm.record_advert(MS, Duration::ZERO);
    }
}
