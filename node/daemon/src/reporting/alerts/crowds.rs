//! Turns a condition of many services into one of their common server, or of the cluster, so that one cause does not run a
//! hook hundreds of times. Pure.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};

use cygnet_base::events::ConditionKind as Kind;
use cygnet_config::size::SMALL_SERVICES_MAX;

use super::marks::{self, Key};
use crate::types::facts::ServiceFacts;
use crate::types::findings::{Condition, Reason, Subject};
use crate::types::report::ConditionsReport;

/// Up to so many services that have lost the server at one address are announced one by one. Their summary hides no other
/// server, so it begins earlier than that of the cluster.
const SERVICES_OF_SERVER_MAX: usize = 10;

/// The conditions to announce, of these, which have the worst first. Those in this node's `marks` stay, because
/// leaving one out would announce its end. `has_own_hook`: whether a hook is limited to this subject.
pub(super) fn sum_up(
    mut conditions: Vec<Condition>,
    services: &[ServiceFacts],
    has_own_hook: impl Fn(&str) -> bool,
    marks: impl FnOnce() -> ConditionsReport,
) -> Vec<Condition> {
    let known = LazyCell::new(|| marks::decode(&marks()).unwrap_or_default());
    let mark = |kind: &str, subject: &str| known.get(&Key::of(kind, subject));
    let is_announced = |kind: &str, subject: &str| mark(kind, subject).is_some_and(|it| it.count % 2 == 1);
    let stays = |it: &Condition| {
        is_announced(&it.kind, &it.subject)
            || mark(&it.kind, &it.subject).is_some_and(|mark| mark.seen)
            || has_own_hook(&it.subject)
    };
    let addresses: HashMap<&str, &str> =
        services.iter().filter_map(|it| Some((&*it.name, &*it.troubles.first()?.address))).collect();

    let mut crowds: BTreeMap<(String, String), Crowd> = BTreeMap::new();
    for condition in &conditions {
        let mut has_alert = is_announced(&condition.kind, &condition.subject);
        for (subject, max) in common_subjects(condition, &addresses) {
            let is_open = is_announced(&condition.kind, &subject);
            let new = || Crowd { worst: condition.reason.clone(), count: 0, max, is_needed: false };
            let crowd = crowds.entry((subject, condition.kind.clone())).or_insert_with(new);
            crowd.count += 1;
            // A summary must not be cleared before each remaining member has a narrower alert.
            crowd.is_needed |= is_open && !has_alert;
            has_alert |= is_open;
        }
    }
    conditions.retain(|condition| {
        for (subject, _) in common_subjects(condition, &addresses).into_iter().rev() {
            if let Some(crowd) = crowds.get_mut(&(subject, condition.kind.clone()))
                && crowd.count > crowd.max
            {
                crowd.is_needed = true;
                return stays(condition);
            }
        }
        true
    });
    for ((subject, kind), Crowd { worst, count, max, is_needed }) in crowds {
        if is_needed || (count > max && is_announced(&kind, &subject)) {
            let what = format!("{count} services are affected, such as: {}", worst.what);
            conditions.push(Condition { kind, subject, reason: Reason { what, ..worst } });
        }
    }
    conditions
}

/// The conditions of one kind that have a subject in common.
struct Crowd {
    worst: Reason,
    count: usize,
    /// Up to so many are announced one by one.
    max: usize,
    /// Whether some member has no other alert than the summary.
    is_needed: bool,
}

/// The subjects under which a condition can be summed up, the narrowest first, each with its [`Crowd::max`].
fn common_subjects(condition: &Condition, addresses: &HashMap<&str, &str>) -> Vec<(String, usize)> {
    let Some(service) = condition.about().service() else { return Vec::new() };
    let mut subjects = Vec::new();
    if let Some(Kind::NoServer | Kind::ServerFailed | Kind::CannotServe) = Kind::from_word(&condition.kind)
        && let Some(address) = addresses.get(service)
    {
        subjects.push((Subject::Machine(address).to_string(), SERVICES_OF_SERVER_MAX));
    }
    subjects.push(("cluster".to_owned(), SMALL_SERVICES_MAX));
    subjects
}

#[cfg(test)]
mod tests {
    use super::marks::Mark;
    use super::*;
    use crate::tests::fake::facts;
    use crate::types::facts::Trouble;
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
    fn the_sites_of_one_server_are_one_condition_but_other_sites_and_those_with_a_hook_stay() {
        let service = |n| ServiceFacts {
            name: format!("s{n}"),
            troubles: vec![Trouble {
                address: if n == 200 { "a:81" } else { "a:80" }.into(),
                ..Trouble::default()
            }],
            ..facts().services.remove(0)
        };
        let services: Vec<_> = (0..=200).map(service).collect();
        let all = sum_up(conditions("no-server", 201), &services, |it| it == "service s7", Default::default);
        assert_eq!(
            Vec::from_iter(all.iter().map(|it| &*it.subject)),
            ["service s7", "service s200", "machine a:80"]
        );
    }

    #[test]
    fn a_summary_ends_only_when_its_remaining_services_have_narrower_alerts() {
        let service = |n: usize| ServiceFacts {
            name: format!("s{n}"),
            troubles: vec![Trouble { address: format!("a:{}", n / 200), ..Trouble::default() }],
            ..facts().services.remove(0)
        };
        let services: Vec<_> = (0..400).map(service).collect();
        let subjects = |count, open: &[&str]| {
            let open = open.iter().map(|it| (Key::of("no-server", it), Mark { count: 1, ..Mark::default() }));
            let all = sum_up(conditions("no-server", count), &services, |_| false, || marks::encode(open));
            Vec::from_iter(all.into_iter().map(|it| it.subject))
        };
        assert_eq!(subjects(400, &["machine a:0"]), ["cluster", "machine a:0"]);
        assert_eq!(subjects(200, &["cluster"]), ["cluster", "machine a:0"]);
        assert_eq!(subjects(200, &["cluster", "machine a:0"]), ["machine a:0"]);
        assert_eq!(subjects(1, &["machine a:0"]), ["service s0", "machine a:0"]);
        assert_eq!(subjects(1, &["machine a:0", "service s0"]), ["service s0"]);
    }

    #[test]
    fn a_crowd_is_one_condition_but_an_open_one_and_other_kinds_stay() {
        let open = || {
            marks::encode(
                [(Key::of("no-server", "service s700"), Mark { count: 1, ..Mark::default() })].into_iter(),
            )
        };
        let all = sum_up(
            [conditions("no-server", 10_000), conditions("queue-full", 1)].concat(),
            &[],
            |_| false,
            open,
        );
        let all: Vec<_> = all.iter().map(|it| (&*it.kind, &*it.subject, &*it.reason.what)).collect();
        let summary = ("no-server", "cluster", "10000 services are affected, such as: s0");
        assert_eq!(all, [("no-server", "service s700", "s700"), ("queue-full", "service s0", "s0"), summary]);
        assert_eq!(sum_up(conditions("no-server", 256), &[], |_| false, open), conditions("no-server", 256));
    }
}
