//! Suggests the right table for a key that was written into the wrong one.

use super::keys::{ACME, CHECK, HOOK, HTTP, NODE, SERVER, SERVICE, TLS, VIP, names};

/// The table that has this key, if exactly one does. `known` has the keys of the table in which it was found.
pub(super) fn right_table(key: &str, known: &[&str]) -> Option<&'static str> {
    let tables = [
        ("[[service.server]]", names(SERVER)),
        ("[[service]]", names(SERVICE)),
        ("[service.check]", names(CHECK)),
        ("[service.http]", names(HTTP)),
        ("[service.tls]", names(TLS)),
        ("[[vip]]", names(VIP)),
        ("[[hook]]", names(HOOK)),
        ("[[acme]]", names(ACME)),
        ("the node file", names(NODE)),
    ];
    // The emergency server has a subset of the server keys; do not suggest `[[service.server]]` for the others.
    let is_part = |keys: &[&str]| known.iter().all(|known| keys.contains(known));
    let mut found = tables.iter().filter(|(_, keys)| keys.contains(&key));
    let place = found.next().filter(|(_, keys)| !is_part(keys)).map(|(place, _)| *place);
    place.filter(|_| found.next().is_none())
}
