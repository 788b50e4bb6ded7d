//! Parses times as people write them: a time of day, a date, or a duration before now.

use std::time::Duration;

use cygnet_base::time::milliseconds;
use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::Offset;

/// The current time, ms since 1970.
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
        let when = humantime::parse_duration(text).ok().map(Self::Ago);
        let when = when.or_else(|| moment(text).map(Self::At)).or_else(|| daytime(text).map(Self::Daytime));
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

/// A date with an optional time, which is UTC unless it has an offset, in ms since 1970.
fn moment(text: &str) -> Option<u64> {
    let moment = text.parse::<Timestamp>().or_else(|_| Offset::UTC.to_timestamp(text.parse::<DateTime>()?));
    moment.ok()?.as_millisecond().try_into().ok()
}

/// A time of day, in ms since midnight.
fn daytime(text: &str) -> Option<u64> {
    let text = text.trim_end_matches('Z');
    let time = Time::strptime("%T%.f", text).or_else(|_| Time::strptime("%R", text)).ok()?;
    time.duration_since(Time::MIN).as_millis().try_into().ok()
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
        assert_eq!(at("2026-12-22 07:29Z"), NOW - minute);
        assert_eq!(at("2026-12-22T08:29:00+01:00"), NOW - minute);
        assert_eq!(at("07:29:30"), NOW - minute / 2);
        assert_eq!(at("07:29:59.5Z"), NOW - 500);
        assert_eq!(at("2026-12-22"), NOW - 450 * minute);
        for wrong in ["", "yesterday", "25:00", "7", "2026-13-01", "12.22.2026", "07:00+01:00", "1969-01-01"]
        {
            assert!(When::read(wrong).is_err(), "{wrong}");
        }
    }
}
