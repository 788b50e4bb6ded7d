//! The consequences of draining this node. Pure.

use cygnet_base::vip::Mode;
use cygnet_ha::vip::driver::NotMoved;
use cygnet_ha::vip::{Role, Shortfall, VipView};

use crate::base::api::types::{Admin, ApiError, ErrorCode};
use crate::features::probes::status::blocked_walk;
use crate::operations::switchover::checks;
use crate::types::drain::{NodeSet, SetNode};
use crate::types::facts::{Facts, MemberFacts, failed_rehearsal, has_standby};
use crate::types::obstacle::Obstacle;
use crate::types::switchover::{SwitchOver, SwitchedOver};

/// The remedy if no other node reports that it is ready. A node that is only unreachable over the nodes' own
/// link may be well, and receive the advertisements.
fn no_standby_remedy(facts: &Facts) -> String {
    let mut others = facts.members.iter().filter(|member| !member.here && !member.witness);
    match others.find(|member| !member.is_present()) {
        Some(other) if other.is_upgrading() => format!("{} is upgrading; try again in a moment", other.name),
        Some(silent) => format!(
            "{0} is not heard over the nodes' link; if it is up, --force leaves the address to it; if not, clients are turned away",
            silent.name
        ),
        None => "see `cygnet status`; --force drains nevertheless, and clients are turned away meanwhile"
            .to_owned(),
    }
}

/// Predicts the result of a change.
///
/// # Errors
/// [`ErrorCode::Refused`]: an address would be on no node, or clients would be turned away.
/// [`ErrorCode::NotFound`]: this is a witness, which holds no address.
pub(crate) fn consequences(facts: &Facts, change: &SetNode) -> Result<NodeSet, ApiError> {
    if facts.members.iter().any(|member| member.here && member.witness) {
        let error = format!("{} is a witness and holds no address", facts.node);
        return Err(ApiError::new(ErrorCode::NotFound, error, "run the command on a node with traffic"));
    }

    let drains = change.admin == Admin::Drain;
    if change.watch && !drains {
        return Err(ApiError::new(
            ErrorCode::Usage,
            "a node that is set to coexist is drained",
            "write \"admin\": \"drain\"",
        ));
    }
    let names = |wanted: &dyn Fn(&&VipView) -> bool| {
        facts.vips.iter().filter(wanted).map(|vip| vip.name.clone()).collect::<Vec<_>>()
    };
    let held = |vip: &&VipView| drains && vip.mode == Mode::Hold && vip.role == Role::Active;
    let without_standby = names(&|vip| held(vip) && !others_stand_by(facts, vip));
    // A backup of another daemon is silent, so only a resignation shows whether there is one.
    if !without_standby.is_empty() && !change.force && !change.watch {
        let error = format!("no other node is ready to hold {}", without_standby.join(", "));
        return Err(ApiError::new(ErrorCode::Refused, error, no_standby_remedy(facts)));
    }
    let gives_up = names(&held);
    let stays_in_cluster = gives_up.len() > if change.watch { without_standby.len() } else { 0 };
    let lost = if stays_in_cluster { checks::lost(facts, None) } else { Vec::new() };
    let others = facts.members.iter().filter(|member| !member.here && !member.witness && member.is_present());
    let is_loss_certain = !lost.is_empty() && lost.len() >= others.clone().count();
    if is_loss_certain && !change.force && !others.clone().any(|other| lacks_only_common_files(facts, other))
    {
        let remedy = "see `cygnet status`; --force drains nevertheless, and those clients are turned away";
        return Err(ApiError::new(ErrorCode::Refused, lost.join("; "), remedy));
    }
    let pending: Option<Vec<String>> = others
        .filter(|other| other.current_report().is_some_and(|it| it.ready))
        .map(|other| checks::pending_check(facts, other))
        .collect();
    if let Some(pending) = pending.filter(|all| !all.is_empty() && stays_in_cluster && !change.force) {
        let remedy = "see `cygnet status`; --force drains nevertheless";
        return Err(ApiError::new(ErrorCode::Refused, pending.join("; "), remedy));
    }
    let shares =
        names(&|vip| drains && vip.spread.as_ref().is_some_and(|it| it.hash.is_some() && it.serves_here()));
    let has_connections = facts.services.iter().any(|service| service.connections > 0);
    if let Some(blocked) = blocked_walk(facts, &shares).filter(|_| has_connections && !change.force) {
        let remedy = "see `cygnet status`; --force drains nevertheless, and the connections break";
        return Err(ApiError::new(ErrorCode::Refused, blocked, remedy));
    }
    Ok(NodeSet {
        node: facts.node.clone(),
        admin: change.admin,
        watch: change.watch,
        changed: facts.drained != drains,
        gives_up,
        shares,
        share_flows: None,
        without_standby,
        watched: names(&|vip| drains && !change.watch && vip.mode == Mode::Watch && vip.role == Role::Active),
        moved: Vec::new(),
        refused: Vec::new(),
        // Without force, the addresses move to a node that can serve everything, if there is one.
        lost: if change.force || is_loss_certain { lost } else { Vec::new() },
        warnings: if change.watch { remaining_flows(facts) } else { Vec::new() },
    })
}

/// Warns of the UDP flows that an earlier move has left on this node. They use the ports that it is to release.
fn remaining_flows(facts: &Facts) -> Vec<String> {
    let warning = |vip: &VipView| {
        let left = vip.moved.left.as_ref().filter(|left| left.flows > 0)?;
        Some(format!(
            "{}: the UDP flows that go on here ({}) start again on {}, because this node releases its ports",
            vip.name, left.flows, left.through
        ))
    };
    facts.vips.iter().filter_map(warning).collect()
}

/// Whether `other` serves less only for files or certificates that this node cannot read any more either. This node would lose those
/// services at its next start, so they must not block its maintenance.
fn lacks_only_common_files(facts: &Facts, other: &MemberFacts) -> bool {
    let Some(unable) = other.current_report().and_then(|report| report.unable.as_ref()) else { return false };
    let is_common = |(name, why): (&String, &Obstacle)| {
        let Some(service) = facts.services.iter().find(|service| service.name == *name) else { return false };
        service.unable.is_some() || service.reload_check == Some(why.check)
    };
    unable.more == 0
        && unable.services.iter().all(is_common)
        && failed_rehearsal(facts, other, Shortfall::Addresses).is_none()
}

/// The addresses to hand over before the node gives them up, if any: a planned move breaks no connection.
pub(crate) fn planned_move(set: &NodeSet, change: &SetNode) -> Option<SwitchOver> {
    let SetNode { force, dry_run, ref author, .. } = *change;
    let (mut vips, author) = (set.gives_up.clone(), author.clone());
    vips.retain(|vip| !(change.watch && set.without_standby.contains(vip)));
    // Without names, all addresses of the node would move.
    (!vips.is_empty()).then_some(SwitchOver { from: None, to: None, vips, force, dry_run, author })
}

/// Stores the result of the planned move in `set`.
///
/// # Errors
/// Connections would break, and `force` is not set. [`ErrorCode::TimedOut`] if an address may have moved all the same.
pub(crate) fn record_move(set: &mut NodeSet, mut done: SwitchedOver, force: bool) -> Result<(), ApiError> {
    // An address can leave while the drain is prepared. The drain then has nothing to hand over.
    done.refused.retain(|kept| !kept.is_gone());
    if !done.refused.is_empty() && !force {
        let stays = done.refused.iter().map(|kept| format!("{}: {}", kept.vip, kept.why));
        let stays: Vec<String> = stays.collect();
        let error = format!("{} cannot hand over {}", set.node, stays.join(", "));
        let remedy = "try again; --force drains nevertheless, and the connections break";
        let is_unknown = done.refused.iter().any(NotMoved::is_unknown);
        return Err(ApiError::new(
            if is_unknown { ErrorCode::TimedOut } else { ErrorCode::Refused },
            error,
            remedy,
        ));
    }
    set.moved = done.moved;
    set.refused = done.refused;
    set.warnings.extend(done.warnings);
    // The move has kept these UDP flows, but the rest of the drain does not.
    for moved in set.moved.iter_mut().filter(|moved| moved.flows > 0 && moved.flows_break.is_none()) {
        if set.watch {
            moved.flows_break = Some("this node releases its ports".to_owned());
        } else if set.shares.contains(&moved.vip) {
            moved.flows_break = Some("their share goes to the other nodes".to_owned());
        }
    }
    Ok(())
}

/// In a cluster of one node, there is never a standby.
fn others_stand_by(facts: &Facts, vip: &VipView) -> bool {
    facts.members.iter().filter(|member| !member.witness).count() > 1 && has_standby(facts, vip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::facts;
    use crate::types::report::Unable;
    use cygnet_base::vip::{AtDeadline, LeftView};
    use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, Subject};

    fn request(admin: Admin, force: bool) -> SetNode {
        SetNode { admin, watch: false, author: "alice".into(), comment: String::new(), force, dry_run: false }
    }

    #[test]
    fn a_drain_hands_over_the_addresses_that_have_a_standby() {
        let set = consequences(&facts(), &request(Admin::Drain, false)).unwrap();
        assert_eq!((set.changed, set.gives_up, set.without_standby.len()), (true, vec!["www".to_owned()], 0));
        let set = consequences(&facts(), &request(Admin::Ready, false)).unwrap();
        assert_eq!((set.changed, set.gives_up.len()), (false, 0));
    }

    #[test]
    fn coexisting_names_the_udp_flows_that_an_earlier_move_has_left() {
        let mut facts = facts();
        facts.vips[0].role = Role::Standby;
        facts.vips[0].moved.left = Some(LeftView {
            through: "lb2".into(),
            since_ms: 1000,
            of: 5,
            left: 5,
            flows: 3,
            deadline_ms: None,
            at_deadline: AtDeadline::Close,
            closed: 0,
        });
        let drain = request(Admin::Drain, false);
        assert!(consequences(&facts, &drain).unwrap().warnings.is_empty());
        let warnings = consequences(&facts, &SetNode { watch: true, ..drain }).unwrap().warnings;
        assert!(
            warnings[0].starts_with("www: the UDP flows that go on here (3) start again on lb2"),
            "{warnings:?}"
        );
    }

    #[test]
    fn a_drain_without_a_standby_is_refused_and_can_be_forced() {
        let mut alone = facts();
        alone.members[1].connected = false;
        let refusal = consequences(&alone, &request(Admin::Drain, false)).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::Refused);
        let forced = consequences(&alone, &request(Admin::Drain, true)).unwrap();
        assert_eq!(forced.without_standby, ["www"]);
        alone.members.truncate(1);
        assert!(consequences(&alone, &request(Admin::Drain, false)).is_err(), "a cluster of one");
    }

    #[test]
    fn a_drain_towards_a_node_that_cannot_serve_something_needs_force_and_names_it() {
        let mut poor = facts();
        let services = [("web".to_owned(), "no usable server".into())].into();
        poor.members[1].report.as_mut().unwrap().unable = Some(Unable { services, more: 0 });
        let refusal = consequences(&poor, &request(Admin::Drain, false)).unwrap_err();
        let reported = "lb2 cannot serve web: no usable server";
        assert_eq!((refusal.code, refusal.error.as_str()), (ErrorCode::Refused, reported));
        assert_eq!(consequences(&poor, &request(Admin::Drain, true)).unwrap().lost, [reported]);
        poor.vips[0].role = Role::Standby;
        assert!(consequences(&poor, &request(Admin::Drain, false)).is_ok(), "it holds nothing");
    }

    #[test]
    fn a_drain_towards_a_node_with_a_pending_check_needs_force() {
        let mut early = facts();
        let pending = CheckResult::pending(Subject::Address("www".into()), Check::Path);
        early.members[1].report.as_mut().unwrap().waits.insert("www".into(), pending);
        let refusal = consequences(&early, &request(Admin::Drain, false)).unwrap_err().error;
        assert_eq!(refusal, "lb2 may not take vip www yet: the path test for vip www has not passed yet");
        assert!(consequences(&early, &request(Admin::Drain, true)).is_ok());
    }

    #[test]
    fn a_file_that_both_nodes_lack_blocks_no_drain_and_is_named() {
        let mut poor = facts();
        let services = [("web".to_owned(), Obstacle::new(Check::Certificate, "web.pem: not found"))].into();
        poor.members[1].report.as_mut().unwrap().unable = Some(Unable { services, more: 0 });
        let mut drain = |check| {
            poor.services[0].reload_check = check;
            consequences(&poor, &request(Admin::Drain, false)).ok().map(|set| set.lost.len())
        };
        assert_eq!(drain(Some(Check::Certificate)), Some(1));
        assert_eq!(drain(Some(Check::Files)), None);
        assert_eq!(drain(None), None);
    }

    #[test]
    fn a_node_that_begins_to_watch_hands_over_only_if_there_is_a_standby() {
        let watch = SetNode { watch: true, ..request(Admin::Drain, false) };
        assert!(planned_move(&consequences(&facts(), &watch).unwrap(), &watch).is_some());
        let mut alone = facts();
        alone.members[1].report.as_mut().unwrap().ready = false;
        let set = consequences(&alone, &watch).unwrap();
        assert_eq!((planned_move(&set, &watch), set.without_standby), (None, vec!["www".to_owned()]));
    }

    #[test]
    fn addresses_of_another_daemon_are_listed_and_left_alone() {
        let mut watched = facts();
        watched.vips[0].mode = Mode::Watch;
        let set = consequences(&watched, &request(Admin::Drain, false)).unwrap();
        assert_eq!((set.gives_up.len(), set.watched), (0, vec!["www".to_owned()]));
    }
}
