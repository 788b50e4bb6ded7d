//! Conditions: the problems that exist now. The verdict, the metrics and the alerts derive from them.
//!
//! To add a condition, give it a [`ConditionKind`]. Its feature then raises a `Fault` of that kind, or, if the condition
//! follows from the `Facts` of several nodes, adds it to the `Findings` in its `status.rs`.

use std::fmt;

use cygnet_base::events::ConditionKind;
use cygnet_base::names::FirstNames;
use cygnet_config::model::Page;
use cygnet_ha::vip::ranking::fitness;
use serde::{Deserialize, Serialize};

/// A problem that exists now. Its kind and subject identify it over time, and between the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The name of a [`ConditionKind`]. A newer node may report kinds that this version does not know.
    pub kind: String,
    /// The subject, as in events: `service web`, `vip www`, `node lb2` or `cluster`.
    pub subject: String,
    /// The verdict, the description and the remedy.
    #[serde(flatten)]
    pub reason: Reason,
}

/// Maximum number of lines. The conditions are always complete.
const LINES_MAX: usize = 2000;

/// Collects the conditions, and the lines that describe them to people.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    conditions: Vec<Condition>,
    reasons: Vec<Reason>,
}

impl Findings {
    /// Adds a condition with a line of its own.
    pub(crate) fn add(&mut self, kind: ConditionKind, subject: &str, reason: Reason) {
        self.add_grouped(kind, subject, reason.clone());
        self.add_line(reason);
    }

    /// Adds a condition that shares its line with others.
    pub(crate) fn add_grouped(&mut self, kind: ConditionKind, subject: &str, reason: Reason) {
        self.conditions.push(Condition { kind: kind.word().to_owned(), subject: subject.to_owned(), reason });
    }

    /// Adds the line for a group of conditions.
    pub(crate) fn add_line(&mut self, reason: Reason) {
        self.reasons.push(reason);
    }

    /// Whether a condition with this kind and subject has been added.
    pub(crate) fn has(&self, kind: ConditionKind, subject: &str) -> bool {
        self.conditions.iter().any(|it| it.kind == kind.word() && it.subject == subject)
    }

    /// Whether a condition with this kind and subject makes the verdict `DOWN`.
    pub(crate) fn is_down(&self, kind: ConditionKind, subject: &str) -> bool {
        self.conditions
            .iter()
            .any(|it| it.kind == kind.word() && it.subject == subject && it.reason.verdict == Verdict::Down)
    }

    /// The conditions and the lines, the worst first. Of conditions with the same kind and subject, the worst remains.
    pub(crate) fn finish(mut self) -> (Vec<Condition>, Vec<Reason>) {
        self.reasons.sort_by_key(|reason| std::cmp::Reverse(reason.verdict));
        if let Some(first) = self.reasons.get(LINES_MAX) {
            let what = format!("and {} more", self.reasons.len() - LINES_MAX);
            let rest = Reason { verdict: first.verdict, what, remedy: "cygnet status -o json".to_owned() };
            self.reasons.splice(LINES_MAX.., [rest]);
        }
        self.conditions.sort_by_key(|condition| std::cmp::Reverse(condition.reason.verdict));
        let mut seen = std::collections::BTreeSet::new();
        self.conditions.retain(|condition| seen.insert((condition.kind.clone(), condition.subject.clone())));
        (self.conditions, self.reasons)
    }
}

/// A reason that leaves the verdict OK.
pub(crate) fn note(what: impl Into<String>, remedy: impl Into<String>) -> Reason {
    Reason { verdict: Verdict::Ok, what: what.into(), remedy: remedy.into() }
}

pub(crate) fn degraded(what: impl Into<String>, remedy: impl Into<String>) -> Reason {
    Reason { verdict: Verdict::Degraded, ..note(what, remedy) }
}

pub(crate) fn down(what: impl Into<String>, remedy: impl Into<String>) -> Reason {
    Reason { verdict: Verdict::Down, ..note(what, remedy) }
}

/// Whether all services are available, and would survive one more failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Verdict {
    /// Everything works.
    Ok,
    /// All services are available, but something else is missing: redundancy, a server, the ability to make
    /// changes.
    Degraded,
    /// A service is not available.
    Down,
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Ok => "OK",
            Self::Degraded => "DEGRADED",
            Self::Down => "DOWN",
        })
    }
}

/// A problem that contributes to the verdict.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reason {
    /// The verdict that this reason alone would cause.
    pub verdict: Verdict,
    /// The problem.
    pub what: String,
    /// The remedy; may be empty.
    pub remedy: String,
}

/// The subject of a condition or an event. The API and the log have it as `service web`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'s> {
    Service(&'s str),
    Vip(&'s str),
    Node(&'s str),
    /// The machine of servers.
    Machine(&'s str),
    /// Any other one, as a whole.
    Other(&'s str),
}

impl<'s> Subject<'s> {
    #[must_use]
    pub fn of(text: &'s str) -> Self {
        match text.split_once(' ') {
            Some(("service", name)) => Self::Service(name),
            Some(("vip", name)) => Self::Vip(name),
            Some(("node", name)) => Self::Node(name),
            Some(("machine", name)) => Self::Machine(name),
            _ => Self::Other(text),
        }
    }

    #[must_use]
    pub fn service(self) -> Option<&'s str> {
        if let Self::Service(name) = self { Some(name) } else { None }
    }

    #[must_use]
    pub fn vip(self) -> Option<&'s str> {
        if let Self::Vip(name) = self { Some(name) } else { None }
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => write!(out, "service {name}"),
            Self::Vip(name) => write!(out, "{VIP}{name}"),
            Self::Node(name) => write!(out, "node {name}"),
            Self::Machine(name) => write!(out, "machine {name}"),
            Self::Other(text) => out.write_str(text),
        }
    }
}

impl Condition {
    #[must_use]
    pub fn about(&self) -> Subject<'_> {
        Subject::of(&self.subject)
    }
}

/// The subject of conditions about a node.
pub(crate) fn node(name: &str) -> String {
    Subject::Node(name).to_string()
}

/// The prefix that marks a virtual address in a list of services. No service has a space in its name.
pub(crate) const VIP: &str = fitness::Subject::ADDRESS_PREFIX;

/// The subject of conditions about a service, the page, or the program of a virtual address.
pub(crate) fn subject(name: &str) -> String {
    match name {
        Page::NAME => PAGE_SUBJECT.to_owned(),
        _ if name.starts_with(VIP) => name.to_owned(),
        _ => Subject::Service(name).to_string(),
    }
}

/// `service web`, or `services web, shop and blog and 9 more`.
pub(crate) fn named<T: AsRef<str>>(names: &[T]) -> String {
    let word = if names.len() == 1 { "service" } else { "services" };
    format!("{word} {}", FirstNames(names))
}

/// The subject of events and conditions about the page.
pub(crate) const PAGE_SUBJECT: &str = "page";
