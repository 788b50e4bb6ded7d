//! Finds duplicate events: each node reports a server that goes down, but a hook should notify people once.

use cygnet_base::events::{Event, SERVER_DOWN, SERVER_UP};
use cygnet_config::model::CERTIFICATE_EVENT;
use cygnet_ha::state::{Chronicle, Remembered};

/// The time within which two nodes notice the same change, in ms: the longest usual series of checks, plus some clock
/// skew.
const DUPLICATE_WINDOW_MS: u64 = 60_000;

/// The kinds of events that every node records for the same server or certificate.
const PER_NODE_KINDS: [&str; 3] = [SERVER_DOWN, SERVER_UP, CERTIFICATE_EVENT];

/// Whether two events are the same one of those that every node records.
pub(super) fn are_alike(one: &Event, other: &Event) -> bool {
    PER_NODE_KINDS.contains(&one.kind.as_str())
        && (&one.subject, &one.kind, &one.what) == (&other.subject, &other.kind, &other.what)
}

/// Whether another node has recorded the same event before, at least as often as this one. All nodes get the same
/// result.
pub(super) fn is_duplicate(chronicle: &Chronicle, recorded: &Remembered) -> bool {
    if !PER_NODE_KINDS.contains(&recorded.event.kind.as_str()) || recorded.event.announces_server() {
        return false;
    }
    let is_same = |other: &&std::sync::Arc<Remembered>| {
        let is_near = recorded.event.unix_ms.abs_diff(other.event.unix_ms) <= DUPLICATE_WINDOW_MS;
        other.number <= recorded.number && is_near && are_alike(&recorded.event, &other.event)
    };
    let mut by_node = std::collections::BTreeMap::<u64, usize>::new();
    chronicle.after(0).filter(is_same).for_each(|other| *by_node.entry(other.node).or_default() += 1);
    let own = by_node.remove(&recorded.node).unwrap_or_default();
    by_node.into_values().any(|others| others >= own)
}
