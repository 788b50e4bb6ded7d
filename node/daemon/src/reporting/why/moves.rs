//! Explains the last move of a virtual address from the events that this node and the others remember. Pure.
//!
//! As a rule, no clocks are compared: a node reports the age of its events by its own clock, and the age of
//! the report is known here. Events from the shared history (of a node that is gone, or from before a
//! restart) only have a timestamp of that node's clock. Its difference from ours is known if the node has
//! reported anything since, and taken as 0 otherwise.

use std::collections::HashSet;
use std::net::IpAddr;

use cygnet_base::events::{Event, Severity};
use cygnet_ha::spread::SpreadView;
use cygnet_ha::vip::Role;
use cygnet_ha::vip::ranking::MOVE_EVENT;
use serde::{Deserialize, Serialize};

use crate::base::age::age;
use crate::types::facts::{Facts, MemberFacts};

/// Events this long before a move belong to it, ms.
const BEFORE_MS: u64 = 30_000;
/// Events this long after a move belong to it, ms.
const AFTER_MS: u64 = 10_000;
/// Maximum distance between two events of the same move.
const ONE_MOVE_MS: u64 = 15_000;

/// The kinds of event that record that a node takes or releases an address.
const TAKE_KIND: &str = "active";
const RELEASE_KINDS: [&str; 2] = ["standby", "down"];
/// The kind of events about broken connections of a former holder.
pub const COST: &str = "cost";

/// The last move of a virtual address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Story {
    /// The name of the virtual address.
    pub vip: String,
    /// The first address of the virtual router.
    pub address: IpAddr,
    /// All addresses of the virtual router, in the order of the configuration.
    pub addresses: Vec<IpAddr>,
    /// The current holder, according to its advertisements.
    pub holder: Option<IpAddr>,
    /// The last move that any node remembers.
    pub last_move: Option<Move>,
    /// The events around the move, oldest first.
    pub course: Vec<ReportedEvent>,
    /// Nodes whose events are missing or old.
    pub silent: Vec<String>,
    /// The nodes that serve a spread or routed address, and why the others do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<SpreadView>,
}

/// A change of the holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The new holder.
    pub to: String,
    /// The previous holder, if any node remembers it.
    pub from: Option<String>,
    /// How long ago, ms.
    pub age_ms: u64,
    /// The reason, from the new holder.
    pub why: String,
    /// Time between the previous holder's release and the take-over, according to its local event; `None`: there is no
    /// such event.
    pub gap_ms: Option<u64>,
    /// The effect on connections, as far as it is known.
    pub cost: Option<String>,
}

/// An event with the node that reported it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedEvent {
    pub node: String,
    /// How long ago, ms.
    pub age_ms: u64,
    pub severity: Severity,
    /// The kind of the event, if it has one.
    pub kind: String,
    /// The text of the event.
    pub what: String,
    /// The reason.
    pub why: String,
}

/// Explains the last move of all virtual addresses, or of one.
#[must_use]
pub fn stories(facts: &Facts, vip: Option<&str>) -> Vec<Story> {
    let events = events(facts);
    let silent = silent_nodes(facts);
    let vips = facts.vips.iter().filter(|view| vip.is_none_or(|name| view.name == name));
    let story = |view: &cygnet_ha::vip::VipView| {
        let subject = format!("vip {}", view.name);
        let of_vip = events.iter().filter(|(about, _)| *about == subject).map(|(_, events)| events.clone());
        let (last_move, course) = last_move_of(of_vip.collect(), holder_of(facts, &view.name));
        let (vip, address, holder) = (view.name.clone(), view.address, view.holder);
        let addresses = view.addresses.clone();
        Story {
            vip,
            address,
            addresses,
            holder,
            last_move,
            course,
            silent: silent.clone(),
            spread: view.spread.clone(),
        }
    };
    vips.map(story).collect()
}

/// The connected member that reports that it holds an address.
fn holder_of<'f>(facts: &'f Facts, vip: &str) -> Option<&'f str> {
    let holds = |member: &&MemberFacts| {
        member.report_of_roles().and_then(|report| report.roles.get(vip)) == Some(&Role::Active)
    };
    facts.members.iter().find(holds).map(|member| member.name.as_str())
}

/// The current time by the clock of a member, as far as it is known.
fn member_clock(member: &MemberFacts) -> Option<u64> {
    Some(member.report.as_ref()?.unix_ms + member.report_age_ms.unwrap_or(0))
}

/// The current time by the clock of `node`, or by ours if it has reported nothing.
pub(crate) fn now_by(facts: &Facts, node: &str) -> u64 {
    let own = facts.members.iter().find(|member| member.name == node).and_then(member_clock);
    own.or_else(|| facts.members.iter().find(|member| member.here).and_then(member_clock)).unwrap_or(0)
}

/// All reported and remembered events, oldest first, with their subjects.
fn events(facts: &Facts) -> Vec<(String, ReportedEvent)> {
    let mut all = Vec::new();
    let mut seen = HashSet::new();
    let mut last_move_of = |node: &str, now_ms: u64, event: &Event| {
        if !seen.insert((node.to_owned(), event.unix_ms, event.sequence, event.kind.clone())) {
            return;
        }
        let age_ms = now_ms.saturating_sub(event.unix_ms);
        let Event { subject, severity, kind, what, why, .. } = event.clone();
        all.push((subject, ReportedEvent { node: node.to_owned(), age_ms, severity, kind, what, why }));
    };
    for member in &facts.members {
        let (Some(report), Some(now_ms)) = (&member.report, member_clock(member)) else { continue };
        report.moves.iter().for_each(|event| last_move_of(&member.name, now_ms, event));
    }
    for (node, event) in &facts.remembered {
        last_move_of(node, now_by(facts, node), event);
    }
    all.sort_by_key(|(_, events)| std::cmp::Reverse(events.age_ms));
    all
}

fn silent_nodes(facts: &Facts) -> Vec<String> {
    let balancers = facts.members.iter().filter(|member| !member.witness && !member.here);
    let silent = balancers.filter_map(|member| match (&member.report, member.report_age_ms) {
        (None, _) => {
            let remembered = facts.remembered.iter().any(|(node, _)| *node == member.name);
            let rest = if remembered { "; its part is what all remember, by its own clock" } else { "" };
            Some(format!("{} has sent no report{rest}", member.name))
        }
        (Some(_), Some(ms)) if !member.is_present() => {
            let state = if member.is_upgrading() { "upgrading" } else { "not connected" };
            Some(format!("{} is {state}; its part is as of {} ago", member.name, age(ms)))
        }
        _ => None,
    });
    silent.collect()
}

/// The previous holder before `new_holder`, and the event of its release, if there is one: a node that joins an
/// election as a standby releases nothing.
fn previous_holder<'t>(
    events: &'t [ReportedEvent],
    new_holder: &str,
) -> (Option<&'t ReportedEvent>, Option<&'t ReportedEvent>) {
    let (mut had, mut gave) = (None::<&ReportedEvent>, None);
    for other in events.iter().filter(|other| other.node != new_holder) {
        if other.kind == TAKE_KIND {
            (had, gave) = (Some(other), None);
        } else if RELEASE_KINDS.contains(&other.kind.as_str())
            && had.is_some_and(|had| had.node == other.node)
        {
            gave = gave.or(Some(other));
        }
    }
    (had, gave)
}

/// Describes the end of a split, in which the node that took the address last has yielded to `holder`, which never
/// released it.
fn split_heal(since_taken: &[ReportedEvent], holder: Option<&str>) -> Option<Move> {
    let new_holder = &since_taken.first()?.node;
    let holder = holder.filter(|holder| holder != new_holder)?;
    let gave = since_taken
        .iter()
        .find(|events| events.node == *new_holder && RELEASE_KINDS.contains(&events.kind.as_str()))?;
    Some(Move {
        to: holder.to_owned(),
        from: Some(new_holder.clone()),
        age_ms: gave.age_ms,
        why: format!("both held the address, and {new_holder} gave way: {}", gave.why),
        gap_ms: None,
        cost: None,
    })
}

fn last_move_of(events: Vec<ReportedEvent>, holder: Option<&str>) -> (Option<Move>, Vec<ReportedEvent>) {
    let Some(at) = events.iter().rposition(|events| events.kind == TAKE_KIND) else { return (None, events) };
    let taken = events[at].clone();
    let near = |other: &&ReportedEvent| other.age_ms.abs_diff(taken.age_ms) <= ONE_MOVE_MS;
    let (had, gave) = previous_holder(&events, &taken.node);
    let gave = gave.filter(near);
    let cost = events.iter().filter(near).rfind(|events| events.node == taken.node && events.kind == COST);
    // Only the former holder knows why it has handed the address over.
    let is_cause = |it: &&ReportedEvent| {
        it.kind == MOVE_EVENT
            && gave.is_some_and(|gave| gave.node == it.node)
            && had.is_some_and(|had| it.age_ms < had.age_ms)
    };
    let cause = events.iter().filter(near).rfind(is_cause);
    let last_move = split_heal(&events[at..], holder).unwrap_or_else(|| Move {
        to: taken.node.clone(),
        from: gave.or(had).map(|other| other.node.clone()),
        age_ms: taken.age_ms,
        why: cause.map_or_else(|| taken.why.clone(), |it| format!("on {}, {}: {}", it.node, it.what, it.why)),
        // A holder that only notices afterwards that it was replaced did not leave a gap.
        gap_ms: gave.and_then(|gave| gave.age_ms.checked_sub(taken.age_ms)),
        cost: cost.map(|cost| cost.what.clone()),
    });
    let moved_ms = last_move.age_ms;
    let belongs = |events: &ReportedEvent| {
        events.age_ms <= taken.age_ms + BEFORE_MS && events.age_ms + AFTER_MS >= moved_ms
    };
    (Some(last_move), events.into_iter().filter(belongs).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(events: &[(&str, u64, &str)]) -> Vec<ReportedEvent> {
        let all = events.iter().map(|(node, age_ms, kind)| ReportedEvent {
            node: (*node).to_owned(),
            age_ms: *age_ms,
            severity: Severity::Info,
            kind: (*kind).to_owned(),
            what: String::new(),
            why: String::new(),
        });
        all.collect()
    }

    fn last_move(rows: &[(&str, u64, &str)]) -> Option<(Option<String>, Option<u64>)> {
        last_move_of(events(rows), None).0.map(|last| (last.from, last.gap_ms))
    }

    #[test]
    fn after_a_split_the_address_is_with_the_node_that_never_gave_it_up() {
        let split =
            events(&[("lb1", 900_000, "active"), ("lb2", 60_000, "active"), ("lb2", 2000, "standby")]);
        let (last, course) = last_move_of(split, Some("lb1"));
        let last = last.unwrap();
        assert_eq!((last.to.as_str(), last.from.as_deref(), last.age_ms), ("lb1", Some("lb2"), 2000));
        assert_eq!(course.len(), 2);
    }

    #[test]
    fn a_standby_that_joins_the_election_has_not_given_the_address_up() {
        assert_eq!(last_move(&[("lb2", 5000, "standby"), ("lb1", 4700, "active")]), Some((None, None)));
    }

    #[test]
    fn an_address_that_was_taken_back_has_no_gap_since_its_earlier_release() {
        let lb1 = [("lb1", 9000, "active"), ("lb1", 8000, "standby"), ("lb1", 6000, "active")];
        let lb2 = [("lb2", 8100, "active"), ("lb2", 5900, "standby"), ("lb2", 1000, "active")];
        let mut events: Vec<_> = lb1.into_iter().chain(lb2).collect();
        events.sort_by_key(|(_, age_ms, _)| std::cmp::Reverse(*age_ms));
        assert_eq!(last_move(&events), Some((Some("lb1".to_owned()), None)));
    }
}
