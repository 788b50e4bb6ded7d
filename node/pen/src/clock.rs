//! The time of day for messages and statistics. Durations use the workers' own clock.

use cygnet_traffic::log::date;

pub(super) use cygnet_base::clock::unix_s as unix;

/// `YYYY-MM-DD HH:MM:SS` in local time.
pub(super) fn local_time(unix: i64) -> String {
    in_format(unix, "%F %T")
}

/// Local time in a format of strftime(3).
pub(super) fn in_format(unix: i64, format: &str) -> String {
    date::local(unix.saturating_mul(1000).cast_unsigned()).strftime(format).to_string()
}
