//! Decides how much of a draft must go with a piece that the parser refuses.
//!
//! In a service, only the keys that are listed here can go alone. Any other key may keep clients out, and takes the service
//! with it. So a key that a translator writes in future is safe without an entry.

use crate::output::render::Path;

const SERVICE_TUNING: &str = "algorithm blacklist check connect_retry connect_timeout emergency fail_statuses fail_timeout \
    fast_close idle_timeout keepalive listen log log_format max max_fails min_usable queue queue_timeout server servers \
    slow_start sticky sticky_by stubborn transparent when_none";
const HTTP_TUNING: &str = "body_timeout buffer_responses compress cookie cookie_domain cookie_scope hash_header head_timeout http3 keep_alive log_request_headers log_response_headers \
    pages pool_timeout response_timeout retry retry_statuses";
const TLS_TUNING: &str = "alpn ciphers ciphersuites names ocsp prefer_own_order";
const SERVER_TUNING: &str = "check_port max priority resolve weight";
/// Tables that would mean something else without one of their keys.
const INDIVISIBLE: &str = "acl auth hook page steps";
/// Keys without which the enclosing table would be none, or would speak another protocol.
const ESSENTIAL: &str = "address authorities tls transport";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    Remove,
    /// The rule refuses its requests instead. The key is the one that the parser refuses, if it names one.
    Refuse(Option<String>),
    /// The policy denies its requests instead, unless it only edits responses. The key is as for `Refuse`.
    Deny(Option<String>),
    /// The route leads to a service that refuses all clients.
    Reroute,
    /// Of a table of header edits, only the invalid entries go.
    Headers,
}

fn lists(keys: &str, key: &str) -> bool {
    keys.split(' ').any(|listed| listed == key)
}

/// The piece around `path` that must change, and the change.
pub(super) fn around(path: &Path) -> (Path, Cut) {
    let keys: Vec<&str> = path.iter().map(|(key, _)| key.as_str()).collect();
    let (length, cut) = match keys[..] {
        ["service" | "site", "rule" | "http", "request_headers" | "response_headers"] => (3, Cut::Headers),
        ["service" | "site", "rule", ..] => (2, Cut::Refuse(keys.get(2).map(|key| (*key).to_owned()))),
        ["service" | "site", "policy", "request_headers"] => (3, Cut::Headers),
        ["service" | "site", "policy", ..] => (2, Cut::Deny(keys.get(2).map(|key| (*key).to_owned()))),
        ["service", "route", "service"] => (2, Cut::Reroute),
        ["service" | "site", "http", key, ..] if lists(HTTP_TUNING, key) => (3, Cut::Remove),
        ["service" | "site", "tls", key, ..] if lists(TLS_TUNING, key) => (3, Cut::Remove),
        ["service" | "site", "server" | "emergency", key, ..] if !lists(SERVER_TUNING, key) => {
            (2, Cut::Remove)
        }
        ["service" | "site", key, ..] if !lists(SERVICE_TUNING, key) => (1, Cut::Remove),
        _ => {
            let whole = keys.iter().position(|key| lists(INDIVISIBLE, key));
            let mut length = whole.map_or(keys.len(), |depth| depth + 1);
            while length > 1 && lists(ESSENTIAL, keys[length - 1]) {
                length -= 1;
            }
            (length, Cut::Remove)
        }
    };
    (path[..length].to_vec(), cut)
}
