//! The takeovers and configuration changes that the graphs mark. Pure.

use std::collections::BTreeSet;

use cygnet_base::events::Event;
use cygnet_ha::state::Configuration;
use cygnet_ha::vip::Role;

use crate::types::stats::{Mark, MarkKind};

/// The number of marks in a response. The newest are kept.
const MARKS_MAX: usize = 200;

/// The marks from `since_ms` on. Each event comes with the name of its node, and may come twice.
pub(super) fn since(since_ms: u64, events: &[(String, Event)], configuration: &Configuration) -> Vec<Mark> {
    let taken = events.iter().filter(|(_, event)| event.kind == Role::Active.word());
    let takeovers = taken.map(|(node, event)| Mark {
        unix_ms: event.unix_ms,
        kind: MarkKind::Takeover,
        what: format!("{node} took over {}", event.subject),
    });
    let changes = configuration.history().map(|version| Mark {
        unix_ms: version.unix_ms,
        kind: MarkKind::Config,
        what: format!("configuration v{} was applied", version.version),
    });
    let all: BTreeSet<Mark> = takeovers.chain(changes).filter(|mark| mark.unix_ms >= since_ms).collect();
    let surplus = all.len().saturating_sub(MARKS_MAX);
    all.into_iter().skip(surplus).collect()
}
