//! Recognizes the lines that can keep a request from the servers.

use crate::haproxy::read::{Line, Section};

/// The beginnings of the actions that end no request. Any other action may, also one that the importer does not know.
const PASSIVE_ACTIONS: [&str; 20] = [
    "accept",
    "add-",
    "allow",
    "cache-use",
    "capture",
    "del-",
    "disable-l7-retry",
    "do-",
    "early-hint",
    "expect-",
    "normalize-uri",
    "pause",
    "replace-",
    "sc-",
    "send-spoe-group",
    "set-",
    "strict-mode",
    "track-",
    "unset-",
    "wait-for-",
];

pub(crate) fn is_gate(line: &Line) -> bool {
    let may_end = |action: &str| !PASSIVE_ACTIONS.iter().any(|start| action.starts_with(start));
    let words: Vec<&str> = line.peek().iter().map(String::as_str).collect();
    match words[..] {
        ["http-request", action, ..] | ["tcp-request", "connection" | "session" | "content", action, ..] => {
            may_end(action)
        }
        ["filter", name, ..] => name.starts_with("lua."),
        ["redirect" | "block" | "monitor-uri" | "monitor-net", ..]
        | ["reqdeny" | "reqideny" | "reqtarpit" | "reqitarpit", ..]
        | ["option", "http-restrict-req-hdr-names", "reject"] => true,
        _ => false,
    }
}

/// Whether a backend passes some of its requests to no server.
pub(crate) fn keeps_out(backend: &Section) -> bool {
    let is_disabled = |server: &Line| server.peek().iter().any(|word| word == "disabled");
    backend.is_disabled() || backend.servers().all(is_disabled) || backend.iter().any(is_gate)
}
