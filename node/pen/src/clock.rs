//! The time of day for messages and statistics. Durations use the workers' own clock.

use cygnet_netlink::process::daemon::wall_time;

pub(super) use cygnet_base::clock::unix_s as unix;

/// `YYYY-MM-DD HH:MM:SS` in local time.
pub(super) fn local_time(unix: i64) -> String {
    wall_time(unix).map_or_else(|| unix.to_string(), |time| time.to_string())
}
