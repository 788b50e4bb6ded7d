//! Each node checks the servers, and each tells when one goes down. A hook is to tell people once.

use cygnet_ha::events::Event;
use cygnet_ha::state::{Chronicle, Remembered};

/// Two nodes notice the same thing within this time, ms: the longest usual row of checks, and clocks that differ a little.
const SAME_WITHIN_MS: u64 = 60_000;

/// The kinds of events that are about the same server, whichever node tells them.
const SHARED: [&str; 2] = ["server-down", "server-up"];

/// Whether another node has told the same before, as often as this one by now. All nodes come to the same answer.
pub(super) fn is_known(chronicle: &Chronicle, told: &Remembered) -> bool {
    let Some(about) = server(&told.event) else { return false };
    let is_same = |other: &&std::sync::Arc<Remembered>| {
        let is_near = told.event.unix_ms.abs_diff(other.event.unix_ms) <= SAME_WITHIN_MS;
        other.number <= told.number
            && is_near
            && (&other.event.subject, &other.event.kind) == (&told.event.subject, &told.event.kind)
            && server(&other.event) == Some(about)
    };
    let mut by_node = std::collections::BTreeMap::<u64, usize>::new();
    chronicle.after(0).filter(is_same).for_each(|other| *by_node.entry(other.node).or_default() += 1);
    let own = by_node.remove(&told.node).unwrap_or_default();
    by_node.into_values().any(|others| others >= own)
}

/// The server that an event is about, if each node tells of it: the second word, after `server`.
fn server(event: &Event) -> Option<&str> {
    let is_shared = SHARED.contains(&event.kind.as_str());
    let mut words = event.what.split(' ').filter(|_| is_shared);
    (words.next() == Some("server")).then(|| words.next()).flatten()
}
