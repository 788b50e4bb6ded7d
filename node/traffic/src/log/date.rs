//! Local times, as logs write them.

use std::sync::LazyLock;

use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// `Dec 22 21:28:21`, as syslog has it (RFC 3164).
pub const SYSLOG: &str = "%b %e %T";
/// `22/Dec/2026:21:28:21.123`, as HAProxy has it.
pub(super) const HAPROXY: &str = "%d/%b/%Y:%T%.3f";
/// `22/Dec/2026:21:28:21 +0100`, as web servers have it.
pub(super) const COMBINED: &str = "%d/%b/%Y:%T %z";
/// `2026-12-22T21:28:21.123+01:00`.
pub(super) const RFC_3339: &str = "%FT%T%.3f%:z";

static ZONE: LazyLock<TimeZone> = LazyLock::new(TimeZone::system);

/// Reads the time zone of the machine (`TZ`, `/etc/localtime`) now, because its files may be out of reach later.
pub fn load_time_zone() {
    LazyLock::force(&ZONE);
}

/// Converts ms since 1970 to local time. A time beyond the year 9999 becomes 1970.
#[must_use]
pub fn local(unix_ms: u64) -> ZonedDateTime {
    let time = Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or_default();
    time.to_zoned_datetime(ZONE.clone())
}

/// Appends a time in one of the formats above.
pub(super) fn write(format: &str, unix_ms: u64, out: &mut Vec<u8>) {
    let written = BrokenDownTime::from(&local(unix_ms)).format(format, out);
    debug_assert!(written.is_ok(), "{format} is malformed");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_formats_agree_with_the_c_library() {
        let formats = [
            (SYSLOG, "+%b %e %H:%M:%S"),
            (HAPROXY, "+%d/%b/%Y:%H:%M:%S.%3N"),
            (COMBINED, "+%d/%b/%Y:%H:%M:%S %z"),
            (RFC_3339, "+%Y-%m-%dT%H:%M:%S.%3N%:z"),
        ];
        for (unix_ms, seconds) in [(1_797_974_901_023, "@1797974901.023"), (1_783_000_000_000, "@1783000000")]
        {
            for (format, of_date) in formats {
                let mut text = Vec::new();
                write(format, unix_ms, &mut text);
                let said =
                    Command::new("date").env("LC_ALL", "C").args(["-d", seconds, of_date]).output().unwrap();
                assert_eq!(str::from_utf8(&text), str::from_utf8(said.stdout.trim_ascii_end()));
            }
        }
    }

    #[test]
    fn the_time_zone_of_the_environment_is_used() {
        for zone in ["CET-1CEST,M3.5.0,M10.5.0/3", "America/St_Johns", ":/etc/localtime"] {
            let mut test = Command::new(std::env::current_exe().unwrap());
            let output = test.env("TZ", zone).arg("date::tests::the_formats_agree").output().unwrap();
            let said = String::from_utf8_lossy(&output.stdout);
            assert!(said.contains("ok. 1 passed"), "{zone}: {said}");
        }
    }
}
