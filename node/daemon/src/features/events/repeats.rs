//! Recognises repeated events, so that a flood takes one line of a short list. Pure.

use std::collections::HashSet;

use cygnet_base::events::{CLIENT_REFUSED, Event};

/// The events that were seen so far.
#[derive(Default)]
pub(super) struct Seen(HashSet<(u64, String, String)>);

impl Seen {
    /// Records an event of a node. Returns false if it repeats an earlier call's.
    pub(super) fn insert(&mut self, node: u64, event: &Event) -> bool {
        // Refusals differ in their client, and rate-limited events in the count at their end.
        let gist = match event.kind.as_str() {
            CLIENT_REFUSED => CLIENT_REFUSED,
            _ => without_count(&event.what),
        };
        self.0.insert((node, event.subject.clone(), gist.to_owned()))
    }
}

/// A text without a count such as ` (and 3 more)` or ` (12 packets)` at its end. Shared events have no field for it.
fn without_count(text: &str) -> &str {
    let is_count =
        |rest: &str| rest.ends_with(')') && rest.split(' ').any(|word| word.parse::<u64>().is_ok());
    text.rsplit_once(" (").filter(|(_, rest)| is_count(rest)).map_or(text, |(start, _)| start)
}

#[cfg(test)]
mod tests {
    use cygnet_base::events::{EventLog, Severity};

    use super::*;

    #[test]
    fn a_flood_leaves_its_newest_event_for_each_subject_and_hides_no_other() {
        let log = EventLog::default();
        let record =
            |subject, kind, what: String| log.record_kind(Severity::Warning, subject, kind, what, "");
        for server in ["s1 (10.0.0.1:80)", "s1 (10.0.0.2:80)"] {
            record("service web", "server-down", format!("down: {server}"));
        }
        for n in 0..500 {
            record("service web", CLIENT_REFUSED, format!("client 10.0.{n}.1 was refused"));
            record("service db", CLIENT_REFUSED, format!("client 10.0.{n}.1 was refused"));
            record("service web", "", format!("a request to server s2 failed (and {n} more)"));
        }
        let mut seen = Seen::default();
        let kept: Vec<String> =
            log.newest(9, |event| seen.insert(0, event)).into_iter().map(|it| it.what).collect();
        let refused = "client 10.0.499.1 was refused";
        let failed = "a request to server s2 failed (and 499 more)";
        assert_eq!(kept, ["down: s1 (10.0.0.1:80)", "down: s1 (10.0.0.2:80)", refused, refused, failed]);
    }
}
