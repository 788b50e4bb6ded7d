//! Raises the limit on open files, which bounds the number of connections.

use std::io;

use cygnet_base::events::{EventLog, Severity};
use cygnet_netlink::process::limits::{self, OpenFiles};
use cygnet_traffic::proxy::connections_that_fit;

/// Warn if fewer connections than this fit: the limit is then probably an overlooked default.
const CONNECTIONS_EXPECTED: usize = 10_000;

/// Raises the limit and reports the result. The node starts in any case: few connections are better than
/// none.
pub(crate) fn raise(events: &EventLog) {
    let before = limits::raise_open_files();
    let (severity, what, why) = describe(&before, limits::open_files().map_or(0, |now| now.soft));
    match severity {
        Severity::Info => events.record(severity, "node", what, why),
        // The condition `connection-limit` follows if it matters.
        _ => events.record_detail("node", what, why),
    }
}

/// The event about the limit. `now` is the limit after the raise.
fn describe(before: &io::Result<OpenFiles>, now: u64) -> (Severity, String, String) {
    let fit = connections_that_fit(now);
    let limit = match before {
        Ok(before) if before.soft == now => format!("the limit on open files is {now}"),
        Ok(before) => format!("the limit on open files was raised from {} to {now}", before.soft),
        Err(error) => format!("the limit on open files stays at {now}: {error}"),
    };
    if fit >= CONNECTIONS_EXPECTED {
        return (Severity::Info, format!("this node can hold {fit} connections"), limit);
    }
    let remedy = "set LimitNOFILE= in the service unit, or `ulimit -Hn` where there is none; \
                  two files a connection";
    (Severity::Warning, format!("this node can hold only {fit} connections"), format!("{limit}; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_descriptor_limit_is_a_warning_with_a_remedy() {
        let before = Ok(OpenFiles { soft: 1024, hard: 1_048_576 });
        let (severity, what, why) = describe(&before, 1_048_576);
        assert_eq!((severity, &*what), (Severity::Info, "this node can hold 524160 connections"));
        assert_eq!(why, "the limit on open files was raised from 1024 to 1048576");
        let (severity, what, why) = describe(&Ok(OpenFiles { soft: 4096, hard: 4096 }), 4096);
        assert_eq!((severity, &*what), (Severity::Warning, "this node can hold only 1920 connections"));
        assert!(why.starts_with("the limit on open files is 4096; set LimitNOFILE= "), "{why}");
        let (severity, _, why) = describe(&Err(io::ErrorKind::PermissionDenied.into()), 1024);
        assert_eq!(severity, Severity::Warning);
        assert!(why.starts_with("the limit on open files stays at 1024: permission denied"), "{why}");
    }
}
