//! Where a key belongs, for those who wrote it into another table.

use super::keys::{CHECK, HOOK, HTTP, NODE, SERVER, SERVICE, TLS, VIP, names};

/// The table to which a key belongs, if there is only one. `known`: the keys of the table in which it stands.
pub(super) fn of(key: &str, known: &[&str]) -> Option<&'static str> {
    let tables = [
        ("[[service.server]]", names(SERVER)),
        ("[[service]]", names(SERVICE)),
        ("[service.check]", names(CHECK)),
        ("[service.http]", names(HTTP)),
        ("[service.tls]", names(TLS)),
        ("[[vip]]", names(VIP)),
        ("[[hook]]", names(HOOK)),
        ("the node file", names(NODE)),
    ];
    // An emergency server is no server of the list, and has no use for all that those have.
    let is_part = |keys: &[&str]| known.iter().all(|known| keys.contains(known));
    let mut found = tables.iter().filter(|(_, keys)| keys.contains(&key) && !is_part(keys));
    let place = found.next().map(|(place, _)| *place);
    place.filter(|_| found.next().is_none())
}
