//! Parses times as people write them: a time of day, a date, or a duration before now.

use std::time::{Duration, UNIX_EPOCH};

/// The current time, ms since 1970.
use cygnet_base::time::milliseconds;

pub(super) use cygnet_base::clock::unix_ms as now;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// A moment in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum When {
    /// A duration before now.
    Ago(Duration),
    /// The latest occurrence of this time of day (UTC), ms since midnight.
    Daytime(u64),
    /// A point in time, ms since 1970.
    At(u64),
}

impl When {
    /// Parses `30m`, `02:13`, `2026-12-22`, `2026-12-22 02:13` or `2026-12-22T02:13:07Z`.
    ///
    /// # Errors
    /// The accepted formats.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (date, time) = match text.split_once([' ', 'T']) {
            Some((date, time)) => (Some(date), Some(time)),
            None if text.contains(':') => (None, Some(text)),
            None if text.matches('-').count() == 2 => (Some(text), None),
            None => (None, None),
        };
        let time = time.map(|time| time.trim_end_matches('Z'));
        // Seconds are optional.
        let time = time
            .map(|time| if time.matches(':').count() == 1 { format!("{time}:00") } else { time.to_owned() });
        let since_1970 = |date: &str, time: &str| {
            let moment = humantime::parse_rfc3339_weak(&format!("{date} {time}")).ok()?;
            Some(milliseconds(moment.duration_since(UNIX_EPOCH).ok()?))
        };
        let when = match (date, time) {
            (Some(date), time) => since_1970(date, time.as_deref().unwrap_or("00:00:00")).map(Self::At),
            (None, Some(time)) => since_1970("1970-01-01", &time).map(Self::Daytime),
            (None, None) => humantime::parse_duration(text).ok().map(Self::Ago),
        };
        when.ok_or_else(|| "write 02:13, '2026-12-22 02:13', or how long ago, such as 30m or 2h".to_owned())
    }

    /// Converts to ms since 1970, given the current time.
    pub(super) fn at(self, now: u64) -> u64 {
        match self {
            Self::Ago(ago) => now.saturating_sub(milliseconds(ago)),
            Self::At(at) => at,
            Self::Daytime(time) => {
                let today = now - now % DAY_MS + time;
                if today > now { today.saturating_sub(DAY_MS) } else { today }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-22 07:30:00 UTC.
    const NOW: u64 = 1_797_924_600_000;

    fn at(text: &str) -> u64 {
        When::read(text).unwrap().at(NOW)
    }

    #[test]
    fn common_time_formats_are_parsed() {
        let minute = 60_000;
        assert_eq!(at("30m"), NOW - 30 * minute);
        assert_eq!(at("07:00"), NOW - 30 * minute);
        assert_eq!(at("23:30"), NOW - 8 * 60 * minute, "yesterday, for it is not yet that late");
        assert_eq!(at("2026-12-22 07:29"), NOW - minute);
        assert_eq!(at("2026-12-22T07:29:30Z"), NOW - minute / 2);
        assert_eq!(at("2026-12-22"), NOW - 450 * minute);
        for wrong in ["", "yesterday", "25:00", "7", "2026-13-01", "12.22.2026"] {
            assert!(When::read(wrong).is_err(), "{wrong}");
        }
    }
}
