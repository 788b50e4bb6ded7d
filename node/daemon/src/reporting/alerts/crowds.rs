//! Turns a condition of many services into one of their common server, or of the cluster, so that one cause does not run a
//! hook hundreds of times. Pure.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};

use cygnet_config::size::SMALL_SERVICES_MAX;
use cygnet_ha::events::ConditionKind as Kind;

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
    let stays = |it: &Condition| {
        let mark = known.by_key.get(&Key::of(&it.kind, &it.subject));
        mark.is_some_and(|it| it.seen || it.count % 2 == 1) || has_own_hook(&it.subject)
    };
    merge(&mut conditions, SMALL_SERVICES_MAX, stays, |it| {
        it.about().service().map(|_| "cluster".to_owned())
    });

    let addresses: HashMap<&str, &str> =
        services.iter().filter_map(|it| Some((&*it.name, &*it.troubles.first()?.address))).collect();
    merge(&mut conditions, SERVICES_OF_SERVER_MAX, stays, |it| match Kind::from_word(&it.kind)? {
        Kind::NoServer | Kind::ServerFailed | Kind::CannotServe => {
            Some(Subject::Machine(addresses.get(it.about().service()?)?).to_string())
        }
        _ => None,
    });
    conditions
}

/// Replaces more than `max` conditions that have the same kind and common subject by one about that subject.
fn merge(
    conditions: &mut Vec<Condition>,
    max: usize,
    stays: impl Fn(&Condition) -> bool,
    common_subject: impl Fn(&Condition) -> Option<String>,
) {
    let key = |it: &Condition| Some((common_subject(it)?, it.kind.clone()));
    let mut crowds: BTreeMap<_, (Reason, usize)> = BTreeMap::new();
    for condition in conditions.iter() {
        if let Some(key) = key(condition) {
            crowds.entry(key).or_insert_with(|| (condition.reason.clone(), 0)).1 += 1;
        }
    }
    crowds.retain(|_, (_, count)| *count > max);
    conditions.retain(|it| key(it).is_none_or(|key| !crowds.contains_key(&key)) || stays(it));
    for ((subject, kind), (worst, count)) in crowds {
        let what = format!("{count} services are affected, such as: {}", worst.what);
        conditions.push(Condition { kind, subject, reason: Reason { what, ..worst } });
    }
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
