//! Times as the formats write them. Most lines of a turn have the same second, so the last one is remembered.

use std::io::Write;

use cygnet_netlink::process::daemon::{WallTime, wall_time};

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

const EPOCH: WallTime = WallTime { year: 1970, month: 1, day: 1, hour: 0, minute: 0, second: 0, offset: 0 };

/// Writes times.
#[derive(Debug, Default)]
pub(super) struct Dates {
    /// The last second that was converted, and its local time.
    last: Option<(i64, WallTime)>,
}

impl Dates {
    /// The local time, and its milliseconds.
    fn local(&mut self, ms: u64) -> (WallTime, u64) {
        let unix = i64::try_from(ms / 1000).unwrap_or(0);
        let known = self.last.filter(|(last, _)| *last == unix);
        let (_, time) = *self.last.insert(known.unwrap_or_else(|| (unix, wall_time(unix).unwrap_or(EPOCH))));
        (time, ms % 1000)
    }

    /// `Dec 22 21:28:21`, as syslog has it (RFC 3164).
    pub(super) fn syslog(&mut self, ms: u64, out: &mut Vec<u8>) {
        let (WallTime { month, day, hour, minute, second, .. }, _) = self.local(ms);
        // Writing to memory cannot fail, here and below.
        let _ = write!(out, "{} {day:2} {hour:02}:{minute:02}:{second:02}", month_name(month));
    }

    /// `22/Dec/2026:21:28:21.123`, as HAProxy has it.
    pub(super) fn haproxy(&mut self, ms: u64, out: &mut Vec<u8>) {
        let (WallTime { year, month, day, hour, minute, second, .. }, ms) = self.local(ms);
        let _ =
            write!(out, "{day:02}/{}/{year:04}:{hour:02}:{minute:02}:{second:02}.{ms:03}", month_name(month));
    }

    /// `22/Dec/2026:21:28:21 +0100`, as web servers have it.
    pub(super) fn combined(&mut self, ms: u64, out: &mut Vec<u8>) {
        let (WallTime { year, month, day, hour, minute, second, offset }, _) = self.local(ms);
        let (sign, offset) = (if offset < 0 { '-' } else { '+' }, offset.abs());
        let _ = write!(out, "{day:02}/{}/{year:04}:{hour:02}:{minute:02}:{second:02} ", month_name(month));
        let _ = write!(out, "{sign}{:02}{:02}", offset / 60, offset % 60);
    }

    /// `2026-12-22T21:28:21.123+01:00` (RFC 3339).
    pub(super) fn rfc3339(&mut self, ms: u64, out: &mut Vec<u8>) {
        let (WallTime { year, month, day, hour, minute, second, offset }, ms) = self.local(ms);
        let (sign, offset) = (if offset < 0 { '-' } else { '+' }, offset.abs());
        let _ = write!(out, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}");
        let _ = write!(out, "{sign}{:02}:{:02}", offset / 60, offset % 60);
    }
}

fn month_name(month: u8) -> &'static str {
    MONTHS.get(usize::from(month).wrapping_sub(1)).unwrap_or(&MONTHS[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_formats_show_the_same_moment() {
        let mut dates = Dates::default();
        let mut texts = [const { Vec::new() }; 4];
        let [syslog, haproxy, combined, rfc] = &mut texts;
        const MOMENT: u64 = 1_797_974_901_123;
        dates.syslog(MOMENT, syslog);
        dates.haproxy(MOMENT, haproxy);
        dates.combined(MOMENT, combined);
        dates.rfc3339(MOMENT, rfc);
        let [syslog, haproxy, combined, rfc] = texts.map(|text| String::from_utf8(text).unwrap());
        // The machine of the test may be anywhere, and its clock differs from UTC by whole minutes.
        assert!(syslog.starts_with("Dec 2") && syslog.ends_with(":21") && syslog.len() == 15, "{syslog}");
        assert!(haproxy.ends_with(":21.123") && haproxy.contains("/Dec/2026:"), "{haproxy}");
        assert_eq!(combined.split(' ').next().unwrap(), haproxy.trim_end_matches(".123"));
        let (_, offset) = rfc.split_at(23);
        assert!(combined.ends_with(&offset.replace(':', "")), "{combined} {offset}");
        let said =
            std::process::Command::new("date").args(["--iso-8601=seconds", "-d", "@1797974901"]).output();
        assert_eq!(rfc.replace(".123", ""), String::from_utf8(said.unwrap().stdout).unwrap().trim_end());
    }
}
