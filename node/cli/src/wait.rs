//! The option `--wait`, whose time is optional.

use std::ffi::OsString;
use std::time::Duration;

/// The time for draining a server or a node, and for a server's return.
pub(super) const DRAIN_DEFAULT: &str = "10m";

/// Parses the time. A number alone means seconds.
pub(super) fn parse_timeout(text: &str) -> Result<Duration, humantime::DurationError> {
    text.parse().map(Duration::from_secs).or_else(|_| humantime::parse_duration(text))
}

/// Rewrites `--wait 30s` as `--wait=30s`; the parser would take the time for an operand. A number without a unit stays
/// one: `config rollback --wait 30` names a version.
pub(super) fn join_values(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let has_unit =
        |word: &str| word.ends_with(char::is_alphabetic) && humantime::parse_duration(word).is_ok();
    let mut joined: Vec<OsString> = Vec::new();
    for argument in arguments {
        match joined.last_mut() {
            Some(last) if *last == "--wait" && argument.to_str().is_some_and(has_unit) => {
                last.push("=");
                last.push(argument);
            }
            _ => joined.push(argument),
        }
    }
    joined
}
