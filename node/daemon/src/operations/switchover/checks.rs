//! Decides whether a command may move an address, and to which node. Pure.

use cygnet_base::vip::Mode;
use cygnet_ha::connections::{Figures, NodeFigures};
use cygnet_ha::vip::driver::Moved;
use cygnet_ha::vip::ranking::Comparison;
use cygnet_ha::vip::ranking::fitness::CheckState;
use cygnet_ha::vip::{Role, Shortfall, VipView};

use crate::base::api::types::{ApiError, ErrorCode};
use crate::features::http3;
use crate::features::local_files::status::move_warning;
use crate::features::probes::status::dropped_probes;
use crate::shared::sync_groups::SyncGroups;
use crate::types::facts::{Facts, MemberFacts, ServiceFacts, failed_rehearsal, services_lost_by_move};
use crate::types::switchover::SwitchOver;

/// Leaves out the addresses that do not move, with their services. Without `names`, all move that this node serves.
pub(crate) fn narrow(mut facts: Facts, names: &[String]) -> Facts {
    let is_named =
        |vip: &&VipView| if names.is_empty() { vip.gets_clients() } else { names.contains(&vip.name) };
    let named: Vec<VipView> = facts.vips.iter().filter(is_named).cloned().collect();
    if named.len() < names.len().max(1) {
        return facts;
    }
    let mut groups = SyncGroups::new(facts.vips.iter().map(|vip| (&*vip.name, vip.sync_group.as_deref())));
    for ServiceFacts { name, vips, listen, .. } in &facts.services {
        groups.add_service(name, vips, !listen.is_empty());
    }
    facts.vips.retain(|vip| named.iter().any(|it| groups.move_together(&it.name, &vip.name)));
    facts.services.retain(|service| named.iter().any(|vip| groups.counts_for(&service.name, &vip.name)));
    facts
}

/// Refuses a move to a node that would serve worse than this one. The elections decide whether that node is a
/// standby at all.
///
/// # Errors
/// [`ErrorCode::NotFound`]: there is no such node or virtual address. [`ErrorCode::Refused`]: the target is
/// this node, or would serve worse.
pub(crate) fn allow(facts: &Facts, request: &SwitchOver) -> Result<(), ApiError> {
    let known = |name: &&String| facts.vips.iter().any(|vip| vip.name == **name);
    if let Some(unknown) = request.vips.iter().find(|name| !known(name)) {
        let names: Vec<&str> = facts.vips.iter().map(|vip| vip.name.as_str()).collect();
        let error = format!("no virtual address {unknown}");
        return Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {}", names.join(", "))));
    }
    let others = || facts.members.iter().filter(|member| !member.here && !member.witness);
    let Some(to) = &request.to else {
        let all_worse = others().all(|member| why_worse(facts, member).is_some());
        let why =
            others().find_map(|member| why_worse(facts, member)).filter(|_| all_worse && !request.force);
        return why.map_or(Ok(()), |why| Err(refusal(why)));
    };
    if *to == facts.node {
        let error = format!("{to} cannot move an address to itself");
        return Err(ApiError::new(
            ErrorCode::Refused,
            error,
            "name the node that holds the address in `from`",
        ));
    }
    let Some(member) = others().find(|member| member.name == *to) else {
        let names: Vec<&str> = others().map(|member| member.name.as_str()).collect();
        let error = format!("no node {to} that could hold an address");
        return Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {}", names.join(", "))));
    };
    why_worse(facts, member).filter(|_| !request.force).map_or(Ok(()), |why| Err(refusal(why)))
}

fn refusal(why: String) -> ApiError {
    ApiError::new(ErrorCode::Refused, why, "--force moves nevertheless")
}

/// Chooses the target if some nodes would serve worse: without `force`, the addresses must not move to these.
pub(crate) fn with_target(facts: &Facts, request: SwitchOver) -> SwitchOver {
    let others =
        || facts.members.iter().filter(|member| !member.here && !member.witness && member.is_present());
    if request.to.is_some() || request.force || !others().any(|member| why_worse(facts, member).is_some()) {
        return request;
    }
    let stands_by = |member: &&MemberFacts| {
        let report = member.report.as_ref().filter(|report| report.ready);
        report.is_some_and(|report| report.roles.values().any(|role| *role == Role::Standby))
    };
    let good = others().filter(stands_by).filter(|member| why_worse(facts, member).is_none());
    let good = good.min_by_key(|member| {
        let mut ranked = facts.vips.iter().flat_map(|vip| &vip.ranking.peers);
        ranked.position(|peer| peer.node == member.name).unwrap_or(usize::MAX)
    });
    SwitchOver { to: good.map(|member| member.name.clone()), ..request }
}

/// The services that become unavailable after the move, with the reasons.
pub(crate) fn lost(facts: &Facts, to: Option<&str>) -> Vec<String> {
    let others = facts.members.iter().filter(|member| !member.here && !member.witness);
    let takes = others.filter(|member| to.is_none_or(|to| to == member.name));
    takes.filter_map(|member| services_lost_by_move(facts, member)).collect()
}

/// A warning for each node that gets an address although it is unfit, lacks a route, drops probes, or has other files.
/// `stays_ready`: this node remains in the elections.
pub(crate) fn warnings(facts: &Facts, moved: &[Moved], stays_ready: bool) -> Vec<String> {
    let is_fit = facts.members.iter().all(|member| !member.here || member.unfit.is_none());
    let effect = match stays_ready && is_fit {
        true => "it is only the last resort, and hands its addresses back within seconds",
        false => "it does not follow changes of the configuration",
    };
    let targets = facts.members.iter().filter(|member| moved.iter().any(|one| one.to == member.name));
    let unfit = |it: &MemberFacts| Some(format!("{} {}: {effect}", it.name, it.unfit.as_ref()?.describe()));
    let lacks_route = |it: &MemberFacts| {
        let why = failed_rehearsal(facts, it, Shortfall::Routes)?;
        Some(format!("{why}; it hands its addresses to any ready node that can add all routes"))
    };
    let ranks_lower = |it: &MemberFacts| {
        let mut ranked = facts.vips.iter().flat_map(|vip| &vip.ranking.peers).filter(|_| stays_ready);
        let why =
            ranked.find(|peer| peer.node == it.name && peer.comparison == Comparison::Worse)?.why.as_ref()?;
        Some(format!("{} hands the addresses back within seconds: {why}", it.name))
    };
    targets
        .flat_map(|it| {
            // A failed hook lowers the rank of a standby only, so it causes no hand-over after the move.
            let has_hook_error = moved.iter().any(|one| hook_error(it, &one.vip).is_some());
            let yields = if has_hook_error { None } else { lacks_route(it).or_else(|| ranks_lower(it)) };
            [
                unfit(it).or(yields),
                dropped_probes(it),
                move_warning(facts, &it.name),
                http3::status::move_warning(it),
            ]
        })
        .flatten()
        .collect()
}

/// A warning for each planned move to a node on which the hook of the address has failed.
pub(super) fn hook_warnings(facts: &Facts, planned: &[Moved]) -> Vec<String> {
    let warning = |one: &Moved| {
        let error = hook_error(facts.members.iter().find(|member| member.name == one.to)?, &one.vip)?;
        Some(format!("{} may be unable to assign {} to itself: {error}", one.to, one.vip))
    };
    planned.iter().filter_map(warning).collect()
}

fn hook_error<'m>(member: &'m MemberFacts, vip: &str) -> Option<&'m String> {
    let state = member.current_report()?.hooks.as_ref()?.assignment(vip)?;
    state.error.as_ref().or(state.query_error.as_ref())
}

/// Whether the result of a check that is still to come decides on a move to `to`, or to any node.
pub(super) fn awaits_checks(facts: &Facts, to: Option<&str>) -> bool {
    let others = facts.members.iter().filter(|member| !member.here && to.is_none_or(|to| to == member.name));
    // The elections may know of a node before its report says that it is ready.
    let is_ready = |member: &&MemberFacts| {
        member.current_report().is_some_and(|report| report.ready) || pending_check(facts, member).is_some()
    };
    let candidates =
        others.filter(|it| !it.witness).filter(is_ready).filter(|it| why_serves_less(facts, it).is_none());
    candidates.map(|member| pending_check(facts, member).is_some()).min() == Some(true)
}

/// The check that a node has yet to pass before it gets an address of this one.
pub(crate) fn pending_check(facts: &Facts, member: &MemberFacts) -> Option<String> {
    let report = member.current_report().filter(|report| report.ready);
    facts.vips.iter().filter(|vip| vip.role == Role::Active && vip.mode == Mode::Hold).find_map(|vip| {
        let wait = report.and_then(|report| report.waits.get(&vip.name));
        // The elections know first, unless the node has yet to join them.
        let is_pending = match vip.ranking.peers.iter().find(|peer| peer.node == member.name) {
            Some(peer) => peer.has_pending_check,
            None => wait.is_some_and(|wait| wait.state == CheckState::Pending),
        };
        let check = wait.map_or_else(|| "a check has not passed yet".to_owned(), ToString::to_string);
        is_pending.then(|| format!("{} may not take vip {} yet: {check}", member.name, vip.name))
    })
}

/// Why a node would serve worse than this one, or might.
fn why_worse(facts: &Facts, member: &MemberFacts) -> Option<String> {
    why_serves_less(facts, member).or_else(|| pending_check(facts, member))
}

fn why_serves_less(facts: &Facts, member: &MemberFacts) -> Option<String> {
    if let Some(lost) = services_lost_by_move(facts, member) {
        return Some(lost);
    }
    if let Some(forward) = &facts.forward {
        let Figures { own, nodes, .. } = &forward.connections;
        let knows_all = |node: &NodeFigures| node.node == member.id && node.knows_all;
        if *own > 0 && !nodes.iter().any(knows_all) {
            let name = &member.name;
            return Some(format!(
                "{name} does not know the {own} connections that the kernel forwards here yet"
            ));
        }
    }
    if facts.vips.iter().any(|vip| vip.ranking.comparison(&member.name) == Some(Comparison::Better)) {
        return None;
    }
    let here: u64 = facts.services.iter().map(|service| service.servers_usable as u64).sum();
    let report = member.current_report()?;
    let there = report.servers_usable;
    let name = &member.name;
    (there < here).then(|| format!("{name} would serve worse: {there} servers usable, {here} here"))
}

#[cfg(test)]
mod tests {
    use cygnet_ha::vip::ranking::RankedPeer;
    use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, Subject};

    use super::*;
    use crate::tests::fake::facts;
    use crate::types::forward::ForwardFacts;
    use crate::types::report::Unable;

    fn request(to: Option<&str>, force: bool) -> SwitchOver {
        let to = to.map(str::to_owned);
        SwitchOver { from: None, to, vips: Vec::new(), force, dry_run: false, author: "alice".into() }
    }

    fn with_servers(there: u64) -> Facts {
        let mut facts = facts();
        facts.members[1].report.as_mut().unwrap().servers_usable = there;
        facts
    }

    #[test]
    fn a_move_to_a_node_with_fewer_servers_needs_force() {
        for to in [None, Some("lb2")] {
            assert!(allow(&with_servers(2), &request(to, false)).is_ok());
            let refusal = allow(&with_servers(1), &request(to, false)).unwrap_err();
            assert_eq!(refusal.code, ErrorCode::Refused);
            assert!(refusal.error.contains("1 servers usable, 2 here"), "{}", refusal.error);
            assert!(allow(&with_servers(1), &request(to, true)).is_ok());
        }
        // A server that is down from both nodes neither causes nor prevents a move.
        let mut both = with_servers(1);
        both.services[0].servers_usable = 1;
        assert!(allow(&both, &request(None, false)).is_ok());
    }

    /// Facts in which the other node has no certificate for the service.
    fn without_certificate() -> Facts {
        let mut facts = facts();
        let services = [("web".to_owned(), "no certificate: web.key: Permission denied".into())].into();
        facts.members[1].report.as_mut().unwrap().unable = Some(Unable { services, more: 0 });
        facts
    }

    #[test]
    fn a_move_to_a_node_that_cannot_serve_something_needs_force_and_says_what_is_lost() {
        let reported = "lb2 cannot serve web: no certificate: web.key: Permission denied";
        for to in [None, Some("lb2")] {
            let refusal = allow(&without_certificate(), &request(to, false)).unwrap_err();
            assert_eq!((refusal.code, refusal.error.as_str()), (ErrorCode::Refused, reported));
            assert!(allow(&without_certificate(), &request(to, true)).is_ok());
            assert_eq!(lost(&without_certificate(), to), [reported]);
        }
        let mut neither = without_certificate();
        neither.services[0].unable = Some("no certificate".into());
        assert!(allow(&neither, &request(None, false)).is_ok(), "nothing is lost that is not lost already");
    }

    #[test]
    fn a_service_of_another_address_prevents_no_move() {
        let mut facts = without_certificate();
        facts.services[0].vips = vec!["www".into()];
        facts.vips.push(VipView { name: "mail".into(), ..facts.vips[0].clone() });
        facts.services.push(ServiceFacts {
            name: "imap".into(),
            vips: vec!["mail".into()],
            ..facts.services[0].clone()
        });
        let is_allowed = |facts: &Facts, vip: &str| {
            allow(&narrow(facts.clone(), &[vip.into()]), &request(None, false)).is_ok()
        };
        assert!(is_allowed(&facts, "mail") && !is_allowed(&facts, "www"));
        facts.vips.iter_mut().for_each(|vip| vip.sync_group = Some("edge".into()));
        assert!(!is_allowed(&facts, "mail"));
    }

    #[test]
    fn a_node_that_does_not_know_the_connections_yet_gets_them_only_by_force() {
        let knows_all = |knows_all| {
            let node = NodeFigures { node: facts().members[1].id, knows_all, ..NodeFigures::default() };
            let connections = Figures { own: 3, nodes: vec![node], ..Figures::default() };
            Facts { forward: Some(ForwardFacts { connections, ..ForwardFacts::default() }), ..facts() }
        };
        assert!(allow(&knows_all(true), &request(None, false)).is_ok());
        let refusal = allow(&knows_all(false), &request(None, false)).unwrap_err();
        assert!(refusal.error.contains("does not know the 3 connections"), "{}", refusal.error);
        assert!(allow(&knows_all(false), &request(None, true)).is_ok());
    }

    #[test]
    fn of_several_nodes_one_that_serves_everything_gets_the_addresses() {
        let mut three = without_certificate();
        let third = MemberFacts { id: 3, name: "lb3".into(), ..facts().members[1].clone() };
        three.members.push(third);
        assert!(allow(&three, &request(None, false)).is_ok());
        assert_eq!(with_target(&three, request(None, false)).to.as_deref(), Some("lb3"));
        assert_eq!(with_target(&three, request(None, true)).to, None);
        assert_eq!(with_target(&facts(), request(None, false)).to, None, "any will do");
    }

    #[test]
    fn a_command_waits_for_a_pending_check_unless_another_node_has_passed_or_the_result_cannot_help() {
        let waiting = |mut facts: Facts, state| {
            let result =
                CheckResult { subject: Subject::Service("web".into()), check: Check::SiteTest, state };
            facts.members[1].report.as_mut().unwrap().waits.insert("www".into(), result);
            facts
        };
        let mut pending = waiting(facts(), CheckState::Pending);
        assert!(awaits_checks(&pending, None) && !awaits_checks(&facts(), None));
        let refusal = allow(&pending, &request(None, false)).unwrap_err().error;
        assert_eq!(refusal, "lb2 may not take vip www yet: the site test for web has not passed yet");
        assert!(allow(&pending, &request(None, true)).is_ok());
        assert!(!awaits_checks(&waiting(without_certificate(), CheckState::Pending), None));
        let dead_site = waiting(facts(), CheckState::Untestable);
        assert!(!awaits_checks(&dead_site, None) && allow(&dead_site, &request(None, false)).is_ok());

        pending.members.push(MemberFacts { id: 3, name: "lb3".into(), ..facts().members[1].clone() });
        assert!(awaits_checks(&pending, Some("lb2")) && !awaits_checks(&pending, None));
        assert_eq!(with_target(&pending, request(None, false)).to.as_deref(), Some("lb3"));
    }

    #[test]
    fn the_elections_say_whether_a_check_is_pending_while_the_report_lags() {
        let ranked = |has_pending_check| {
            let mut facts = facts();
            facts.vips[0].ranking.peers = vec![RankedPeer {
                node: "lb2".into(),
                comparison: Comparison::Equal,
                why: None,
                no_path: None,
                has_tunnel: false,
                has_pending_check,
            }];
            facts
        };
        let mut just_ready = ranked(true);
        just_ready.members[1].report.as_mut().unwrap().ready = false;
        assert!(awaits_checks(&just_ready, None));

        let mut just_passed = ranked(false);
        let pending = CheckResult::pending(Subject::Node, Check::Path);
        just_passed.members[1].report.as_mut().unwrap().waits.insert("www".into(), pending);
        assert!(!awaits_checks(&just_passed, None));
        assert!(allow(&just_passed, &request(None, false)).is_ok());
    }

    #[test]
    fn unknown_names_are_reported() {
        assert_eq!(allow(&facts(), &request(Some("lb1"), false)).unwrap_err().code, ErrorCode::Refused);
        assert_eq!(allow(&facts(), &request(Some("lb9"), false)).unwrap_err().code, ErrorCode::NotFound);
        let vip = SwitchOver { vips: vec!["mail".into()], ..request(None, false) };
        assert_eq!(allow(&facts(), &vip).unwrap_err().code, ErrorCode::NotFound);
    }
}
