//! Translates `retry-on`, by which a request is repeated after a server has received it.

use super::server::Server;
use crate::draft::Table;
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::Translation;

/// The statuses of `all-retryable-errors`.
const RETRYABLE: [u16; 4] = [500, 502, 503, 504];
/// The usual methods that Cygnet never repeats, in alphabetical order.
const NOT_IDEMPOTENT: [&str; 2] = ["PATCH", "POST"];

pub(super) fn add(
    cx: &mut Translation<'_>,
    [frontend, backend]: [&Section; 2],
    servers: &[Server<'_>],
    http: &mut Table,
) {
    let line = backend.last("retry-on");
    let mut events: Vec<_> = line.iter().flat_map(|line| line.words_from(1)).map(String::as_str).collect();
    // Cygnet sends no early data.
    events.retain(|event| !["none", "conn-failure", "0rtt-rejected"].contains(event));
    let has_retries = backend.last("retries").is_none_or(|line| line.word(1) != "0");
    let Some(line) = line.filter(|_| has_retries && !events.is_empty()) else {
        http.set("retry", "unsent", line.map(|line| line.id));
        return;
    };
    let mut statuses: Vec<u16> = events.iter().filter_map(|event| event.parse().ok()).collect();
    if events.contains(&"all-retryable-errors") {
        statuses.extend(RETRYABLE);
    }
    statuses.sort_unstable();
    statuses.dedup();
    if !statuses.is_empty() {
        http.set("retry_statuses", statuses, [line.id]);
    }
    cx.notes.different(
        line.id,
        "Cygnet repeats a request once if its server closes without a response, and up to four times after a status",
    );
    if events.iter().any(|event| *event != "empty-response" && event.parse::<u16>().is_err()) {
        cx.notes.lost(line.id, "a request is not repeated after a timeout or a malformed response");
    }
    if ![frontend, backend].iter().flat_map(|proxy| proxy.all("http-request")).any(exempts_non_idempotent) {
        cx.notes.lost(
            line.id,
            "POST and PATCH are not repeated, as with `http-request disable-l7-retry if { method POST PATCH }`",
        );
    }
    let redispatches = backend.option("redispatch").is_some_and(|line| line.word(2) != "0");
    if !redispatches || servers.iter().filter(|server| !server.options.has("backup")).count() < 2 {
        cx.notes.lost(line.id, "a request is repeated only on another server, not on the same one");
    }
}

/// Whether a rule turns retries off for exactly the methods that Cygnet does not repeat.
pub(crate) fn exempts_non_idempotent(line: &Line) -> bool {
    let words: Vec<_> = line.peek().iter().map(String::as_str).collect();
    let [_, "disable-l7-retry", "if", "{", "method", methods @ .., "}"] = &words[..] else { return false };
    let mut methods = methods.to_vec();
    methods.sort_unstable();
    methods == NOT_IDEMPOTENT
}
