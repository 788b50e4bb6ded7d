//! Decides which addresses a switchover means, and finds their holders.

use std::collections::BTreeSet;

use cygnet_config::shortened;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::facts::{Facts, MemberFacts};
use cygnet_ha::vip::Role;

/// Why an address in [`Plan::unheld`] does not move.
pub(super) const UNHELD: &str = "no node of the cluster holds it";

/// The addresses of a switchover. Each is in one place only.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The holders, each with the addresses that it is to move.
    pub(super) moves: Vec<(String, Vec<String>)>,
    /// The addresses that the target holds already.
    pub(super) already: Vec<String>,
    /// The addresses without a holder.
    pub(super) unheld: Vec<String>,
}

/// The names of all virtual addresses. A witness knows them only from the reports of the others.
fn known_addresses(facts: &Facts) -> Vec<String> {
    if !facts.members.iter().any(|member| member.here && member.witness) {
        return facts.vips.iter().map(|vip| vip.name.clone()).collect();
    }
    let reports = facts.members.iter().filter_map(|member| member.report.as_ref());
    let names: BTreeSet<&String> = reports.flat_map(|report| report.roles.keys()).collect();
    names.into_iter().cloned().collect()
}

/// Plans a switchover of the `named` addresses. Without names it means those of this node; if that has none or is the
/// target, all. `held_by` queries a node for the addresses that it holds.
///
/// # Errors
/// An address is unknown, its holder is in doubt, or the command does not say which of several holders it means.
pub(super) fn plan(
    facts: &Facts,
    to: Option<&str>,
    named: &[String],
    held_by: impl Fn(&str) -> Result<Vec<String>, ApiError>,
) -> Result<Plan, ApiError> {
    let known = known_addresses(facts);
    let nodes = || facts.members.iter().filter(|member| !member.witness);
    let own = if nodes().any(|member| member.here) { held_by(&facts.node)? } else { Vec::new() };
    // The addresses of this node need no other node, which may be the reason for the command.
    if to != Some(facts.node.as_str()) && !own.is_empty() && named.iter().all(|vip| own.contains(vip)) {
        let vips = if named.is_empty() { own } else { named.to_vec() };
        return Ok(Plan { moves: vec![(facts.node.clone(), vips)], ..Plan::default() });
    }
    let query = |member: &MemberFacts| if member.here { Ok(own.clone()) } else { held_by(&member.name) };
    let held: Vec<_> = nodes().map(|member| (member, query(member))).collect();
    // A witness without reports does not even know the addresses.
    if known.is_empty()
        && nodes().all(|member| !member.here)
        && let Some(error) = held.iter().find_map(|(_, held)| held.as_ref().err())
    {
        return Err(error.clone());
    }
    if let Some(unknown) = named.iter().find(|vip| !known.contains(vip)) {
        let error = format!("no virtual address {}", shortened(unknown));
        return Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {}", known.join(", "))));
    }
    let mut plan = Plan::default();
    for vip in known.into_iter().filter(|vip| named.is_empty() || named.contains(vip)) {
        match holder_of(&vip, &held)? {
            None => plan.unheld.push(vip),
            Some(holder) if Some(holder) == to => plan.already.push(vip),
            Some(holder) => match plan.moves.iter_mut().find(|(node, _)| node == holder) {
                Some((_, vips)) => vips.push(vip),
                None => plan.moves.push((holder.to_owned(), vec![vip])),
            },
        }
    }
    if named.is_empty() && to.is_none() && plan.moves.len() > 1 {
        let each: Vec<String> =
            plan.moves.iter().map(|(node, vips)| format!("{node} holds {}", vips.join(", "))).collect();
        let error = format!("the addresses have several holders: {}", each.join("; "));
        return Err(ApiError::new(
            ErrorCode::Refused,
            error,
            "name the target with --to, or the addresses with --vip",
        ));
    }
    Ok(plan)
}

/// The result of a node's query for its addresses.
type Held<'h> = (&'h MemberFacts, Result<Vec<String>, ApiError>);

/// The one node that holds an address; `None`: all nodes have responded, and none does.
fn holder_of<'h>(vip: &String, held: &[Held<'h>]) -> Result<Option<&'h str>, ApiError> {
    let holders = held.iter().filter(|(_, vips)| vips.as_ref().is_ok_and(|vips| vips.contains(vip)));
    let holders: Vec<&str> = holders.map(|(member, _)| member.name.as_str()).collect();
    match holders[..] {
        [holder] => Ok(Some(holder)),
        [] => {
            let was_holder = |member: &MemberFacts| {
                member.report.as_ref().is_some_and(|report| report.roles.get(vip) == Some(&Role::Active))
            };
            let silent =
                held.iter().filter_map(|(member, vips)| Some((was_holder(member), vips.as_ref().err()?)));
            silent.max_by_key(|(was_holder, _)| *was_holder).map_or(Ok(None), |(_, error)| Err(error.clone()))
        }
        _ => {
            let error = format!("{} each report that they hold {vip}", holders.join(" and "));
            Err(ApiError::new(ErrorCode::Refused, error, "it may be moving: see `cygnet status`"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::facts;

    /// Plans on lb1, of three nodes with the addresses a and b. A node that `held` lacks does not respond.
    fn planned(held: &[(&str, &str)], to: Option<&str>, named: &str) -> Result<String, String> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let mut facts = facts();
        facts.members.truncate(2);
        facts.members.push(MemberFacts { name: "lb3".into(), ..facts.members[1].clone() });
        facts.members[1].report.as_mut().unwrap().roles.insert("a".into(), Role::Active);
        facts.vips = vec![facts.vips[0].clone(); 2];
        (facts.vips[0].name, facts.vips[1].name) = ("a".into(), "b".into());
        let held_by = |node: &str| {
            let found = held.iter().find(|(name, _)| *name == node).map(|(_, vips)| words(vips));
            found.ok_or_else(|| ApiError::new(ErrorCode::Refused, format!("{node} is silent"), ""))
        };
        let Plan { moves, already, unheld } =
            plan(&facts, to, &words(named), held_by).map_err(|it| it.error)?;
        let parts = moves.into_iter().chain([("already".into(), already), ("unheld".into(), unheld)]);
        let parts = parts
            .filter(|(_, vips)| !vips.is_empty())
            .map(|(part, vips)| format!("{part}:{}", vips.concat()));
        Ok(parts.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_holder_means_its_own_addresses_unless_it_is_the_target() {
        let held = [("lb1", "a"), ("lb2", "b"), ("lb3", "")];
        assert_eq!(planned(&held, None, "").unwrap(), "lb1:a");
        assert_eq!(planned(&held[..1], Some("lb3"), "").unwrap(), "lb1:a");
        assert_eq!(planned(&held, Some("lb1"), "").unwrap(), "lb2:b already:a");
        assert_eq!(planned(&held, None, "b").unwrap(), "lb2:b");
        assert_eq!(planned(&held, None, "a b a").unwrap(), "lb1:a lb2:b");
    }

    #[test]
    fn another_node_means_all_addresses_and_does_not_guess_among_holders() {
        assert_eq!(planned(&[("lb1", ""), ("lb2", "a b")], None, "").unwrap(), "lb2:ab");
        let held = [("lb1", ""), ("lb2", "a"), ("lb3", "b")];
        assert!(planned(&held, None, "").unwrap_err().ends_with("lb2 holds a; lb3 holds b"));
        assert_eq!(planned(&held, Some("lb1"), "").unwrap(), "lb2:a lb3:b");
        assert_eq!(planned(&held, Some("lb3"), "").unwrap(), "lb2:a already:b");
        assert_eq!(planned(&held, None, "c").unwrap_err(), "no virtual address c");
    }

    #[test]
    fn an_address_without_one_certain_holder_is_not_moved() {
        assert_eq!(planned(&[("lb1", ""), ("lb2", "b"), ("lb3", "")], None, "").unwrap(), "lb2:b unheld:a");
        assert_eq!(planned(&[("lb1", "")], None, "a").unwrap_err(), "lb2 is silent", "it has held a");
        let twice = planned(&[("lb1", ""), ("lb2", "a"), ("lb3", "a")], None, "a");
        assert_eq!(twice.unwrap_err(), "lb2 and lb3 each report that they hold a");
    }
}
