//! Turns a condition of hundreds of services into one of the cluster, so that one cause does not run a hook 10,000 times.
//! Pure.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use super::marks::{self, Key};
use crate::types::findings::{Condition, Reason};
use crate::types::report::ConditionsReport;

/// Up to so many services are announced one by one, for each kind.
const SERVICES_MAX: usize = 256;

/// The conditions to announce, of these, which have the worst first. Those in this node's `marks` stay, because
/// leaving one out would announce its end.
pub(super) fn sum_up(
    mut conditions: Vec<Condition>,
    marks: impl FnOnce() -> ConditionsReport,
) -> Vec<Condition> {
    let is_of_service = |condition: &Condition| condition.about().service().is_some();
    let mut kinds: BTreeMap<&String, (&Reason, usize)> = BTreeMap::new();
    for condition in conditions.iter().filter(|it| is_of_service(it)) {
        kinds.entry(&condition.kind).or_insert((&condition.reason, 0)).1 += 1;
    }
    let summary = |(kind, (worst, count)): (&String, (&Reason, usize))| Condition {
        kind: kind.clone(),
        subject: "cluster".to_owned(),
        reason: Reason {
            what: format!("{count} services are affected, such as: {}", worst.what),
            ..worst.clone()
        },
    };
    let summaries: Vec<_> =
        kinds.into_iter().filter(|(_, (_, count))| *count > SERVICES_MAX).map(summary).collect();
    let known = LazyCell::new(|| marks::decode(&marks()).unwrap_or_default());
    conditions.retain(|it| {
        !is_of_service(it)
            || summaries.iter().all(|summary| summary.kind != it.kind)
            || known
                .by_key
                .get(&Key::of(&it.kind, &it.subject))
                .is_some_and(|it| it.seen || it.count % 2 == 1)
    });
    conditions.extend(summaries);
    conditions
}

#[cfg(test)]
mod tests {
    use super::marks::Mark;
    use super::*;
    use crate::types::findings::down;

    fn conditions(kind: &str, count: usize) -> Vec<Condition> {
        let one = |n| Condition {
            kind: kind.into(),
            subject: format!("service s{n}"),
            reason: down(format!("s{n}"), ""),
        };
        (0..count).map(one).collect()
    }

    #[test]
    fn a_crowd_is_one_condition_but_an_open_one_and_other_kinds_stay() {
        let open = || {
            marks::encode(
                [(Key::of("no-server", "service s700"), Mark { count: 1, ..Mark::default() })].into_iter(),
            )
        };
        let all = sum_up([conditions("no-server", 10_000), conditions("queue-full", 1)].concat(), open);
        let all: Vec<_> = all.iter().map(|it| (&*it.kind, &*it.subject, &*it.reason.what)).collect();
        let summary = ("no-server", "cluster", "10000 services are affected, such as: s0");
        assert_eq!(all, [("no-server", "service s700", "s700"), ("queue-full", "service s0", "s0"), summary]);
        assert_eq!(sum_up(conditions("no-server", 256), open), conditions("no-server", 256));
    }
}
