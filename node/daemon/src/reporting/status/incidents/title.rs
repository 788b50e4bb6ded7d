//! The title of an incident, from its kind and its subjects.

use cygnet_base::events::{ConditionKind as Kind, Predicate};
use cygnet_base::names::FirstNames;

use crate::types::findings::PAGE_SUBJECT;

/// `service db has several primaries`. The subjects start with the same noun, such as `service`.
pub(super) fn compose(kind: &str, subjects: &[String]) -> String {
    let noun = subjects.first().and_then(|subject| subject.split(' ').next()).unwrap_or_default();
    let names = names(subjects);
    let is_plural = names.len() > 1;
    let subject = match (noun, is_plural) {
        ("config", _) => "the configuration".to_owned(),
        _ if names.is_empty() => format!("the {noun}"),
        ("vip", false) => format!("address {}", FirstNames(&names)),
        ("vip", true) => format!("addresses {}", FirstNames(&names)),
        (_, false) => format!("{noun} {}", FirstNames(&names)),
        (_, true) => format!("{noun}s {}", FirstNames(&names)),
    };
    let kind = Kind::from_word(kind).filter(|kind| *kind != Kind::CannotServe || noun != PAGE_SUBJECT);
    match (kind.map_or(Predicate::Has("a problem"), Kind::predicate), is_plural) {
        (Predicate::Is(state), false) => format!("{subject} is {state}"),
        (Predicate::Is(state), true) => format!("{subject} are {state}"),
        (Predicate::Has(problem), false) => format!("{subject} has {problem}"),
        (Predicate::Has(problem), true) => format!("{subject} have {problem}"),
    }
}

fn names(subjects: &[String]) -> Vec<&str> {
    subjects.iter().filter_map(|subject| Some(subject.split_once(' ')?.1)).collect()
}
