//! Holds back the segments of a connection that has no entry, because its copy may be on its way from another node.
//!
//! A translation that the kernel invents is a guess: with another server or source port, it gets the connection reset. So
//! each such flow is dropped for a while from its first segment on. After that the guess can only help: it continues the
//! connection, or shows the client that it is gone.

use std::time::Duration;

use crate::netfilter::nft::objects::new_rule;
use crate::netfilter::nft::set::{Type, new_dynamic};
use crate::netfilter::nft::{Batch, Family, Rule, Verdict};

/// The set of the flows that wait, and that of the flows that wait or have waited.
const WAITING: &str = "unknown_waiting";
const SEEN: &str = "unknown_seen";
/// Maximum flows in each set. The segments of further ones are dropped.
const FLOWS_MAX: u32 = 1 << 16;
/// Longer than the interval of retransmissions (120 s) and of TCP keepalives (75 s), so that a flow waits only once.
const SEEN_TIME: Duration = Duration::from_secs(180);

pub(super) fn new_sets(batch: &mut Batch, family: Family) {
    for name in [WAITING, SEEN] {
        new_dynamic(batch, family, name, Type::Flow, (FLOWS_MAX, Some(SEEN_TIME)));
    }
}

/// Writes the rules of a chain that returns with the segments of flows that have waited for `time`, and drops all others.
pub(super) fn write_rules(batch: &mut Batch, family: Family, chain: &str, time: Duration) {
    let mut rule = |fill: &dyn Fn(&mut Rule<'_, '_>)| new_rule(batch, family, chain, fill);
    rule(&|it| _ = it.in_set(WAITING).verdict(Verdict::Drop));
    rule(&|it| _ = it.in_set(SEEN).leave_chain());
    rule(&|it| _ = it.protocol(super::rules::TCP).add_for(WAITING, time).add_for(SEEN, SEEN_TIME));
    rule(&|it| _ = it.verdict(Verdict::Drop));
}
