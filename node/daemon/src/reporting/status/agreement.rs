//! Gives connected nodes one verdict: each reports its worst condition, and shows that of another if it is worse. Pure.
//!
//! A node reports only what it has found itself, so a condition cannot circle. Alerts stay with that node.

use std::time::Duration;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::time::Time;

use crate::types::facts::Facts;
use crate::types::findings::{Condition, Verdict};

/// A shorter condition, as during a move or a start, would reach the other nodes only after its end.
const REPORTED_AFTER: Duration = Duration::from_secs(5);
/// These end when the link returns, so the first report over that link would be outdated.
const OF_LOST_LINKS: [Kind; 3] = [Kind::NoQuorum, Kind::NodeLost, Kind::NoStandby];
const TEXT_CHARS_MAX: usize = 300;

/// Since when this node has had each verdict, or a worse one.
#[derive(Debug, Default)]
pub(crate) struct Worst {
    degraded: Option<Time>,
    down: Option<Time>,
}

impl Worst {
    /// The condition to report. `conditions` are this node's own, the worst first.
    pub(crate) fn update(&mut self, conditions: &[Condition], now: Time) -> Option<Condition> {
        let shared = || {
            conditions
                .iter()
                .filter(|condition| OF_LOST_LINKS.iter().all(|kind| kind.word() != condition.kind))
        };
        let own = shared().next().map_or(Verdict::Ok, |worst| worst.reason.verdict);
        self.degraded = (own >= Verdict::Degraded).then(|| self.degraded.unwrap_or(now));
        self.down = (own == Verdict::Down).then(|| self.down.unwrap_or(now));
        let lasts = |condition: &&Condition| {
            let since = match condition.reason.verdict {
                Verdict::Ok => None,
                Verdict::Degraded => self.degraded,
                Verdict::Down => self.down,
            };
            since.is_some_and(|since| now.since(since) >= REPORTED_AFTER)
        };
        let mut worst = shared().find(lasts)?.clone();
        for text in [&mut worst.reason.what, &mut worst.reason.remedy] {
            *text = text.chars().take(TEXT_CHARS_MAX).collect();
        }
        Some(worst)
    }
}

/// The worst condition that a connected node reports about the same configuration, if it is worse than `own`.
pub(super) fn worse_elsewhere(facts: &Facts, own: Verdict) -> Option<Condition> {
    let reported = facts.members.iter().filter(|member| !member.here).filter_map(|member| {
        let report =
            member.current_report().filter(|report| report.config_version == facts.config.running)?;
        Some((&member.name, report.conditions.as_ref()?.worst.as_ref()?))
    });
    let (node, worst) =
        reported.filter(|(_, it)| it.reason.verdict > own).max_by_key(|(_, it)| it.reason.verdict)?;
    let mut condition = worst.clone();
    condition.reason.what = format!("{node} reports: {}", worst.reason.what);
    Some(condition)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reporting::status::Status;
    use crate::tests::fake::facts;
    use crate::types::report::ConditionsReport;

    #[test]
    fn a_lasting_condition_of_a_connected_node_is_shown_but_not_passed_on() {
        let mut holder = facts();
        holder.vips[0].address_present = false;
        let conditions = Status::first_hand(holder).conditions;
        let mut worst = Worst::default();
        assert_eq!(worst.update(&conditions, Time::ZERO), None);
        let worst = worst.update(&conditions, Time::ZERO + REPORTED_AFTER);

        let mut other = facts();
        other.members[1].report.as_mut().unwrap().conditions =
            Some(ConditionsReport { worst, ..ConditionsReport::default() });
        let status = Status::of(other.clone());
        assert_eq!(status.verdict, Verdict::Down);
        assert!(status.reasons[0].what.starts_with("lb2 reports: vip www"), "{:?}", status.reasons);
        assert_eq!(Status::first_hand(other.clone()).verdict, Verdict::Ok);
        other.members[1].connected = false;
        assert_eq!(Status::of(other).verdict, Verdict::Degraded);
    }
}
