//! Ranks this node for each address or sync group ([`crate::vip::ranking`]), and sets the priorities of its routers.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_base::coverage;
use cygnet_base::events::Severity;
use cygnet_base::names::FirstNames;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, PRIORITY_OWNER, Protocol};

use super::handover::MoveRequest;
use super::{Node, Router};
use crate::vip::peers::message::{LOST_MAX, PeerStatus, RouterStatus};
use crate::vip::ranking::{
    Cause, Comparison, Damper, Faults, LostServices, MOVE_EVENT, RankedPeer, Ranking, RankingView, Standing,
    rank,
};
use crate::vip::{Blocker, Role, Shortfall};

/// The inputs of the ranking that no other part of the core needs.
#[derive(Default)]
pub(super) struct Ranker {
    pub(super) lost: LostServices,
    /// The interfaces of all cluster links are down.
    pub(super) is_cut_off: bool,
}

/// The result for one router, which is the same in its whole sync group.
#[derive(Clone, Default)]
pub(super) struct Rank {
    pub(super) ranking: Ranking,
    pub(super) damper: Damper,
    /// The fault that has last counted against this node.
    pub(super) why: String,
}

/// The routers whose faults count together.
struct Unit<'u> {
    members: Vec<&'u Router>,
    lost: &'u BTreeSet<String>,
    blocker: Option<(&'u str, Blocker)>,
    /// The faults are those of the whole node. A released version compares only those, and the nodes would otherwise hand an
    /// address back and forth.
    is_whole_node: bool,
}

impl Ranker {
    /// Ranks all routers anew, and returns the planned moves that are due.
    pub(super) fn update(&self, now: Time, routers: &mut [Router], node: &mut Node) -> Vec<MoveRequest> {
        let contact = node.peers.contact(now, lowest_priority(routers), self.is_cut_off);
        let is_whole_node = node.peers.ready(now).any(|(_, it)| it.vips.iter().any(|vip| vip.lost.is_none()));
        let node_blocker = worst_blocker(routers.iter());
        let mut due: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        let mut results = Vec::new();
        for positions in units(routers) {
            let members: Vec<&Router> = positions.iter().map(|position| &routers[*position]).collect();
            let leader = members[0];
            let holds = members.iter().any(|member| member.holder.role() == Role::Active);
            let unit = if is_whole_node {
                Unit { lost: &self.lost.all, blocker: node_blocker.clone(), members, is_whole_node }
            } else {
                let blocker = worst_blocker(members.iter().copied());
                Unit { lost: self.lost.of(leader.name()), blocker, members, is_whole_node }
            };
            let ranking = unit.rank(node, node.peers.ready(now).filter(|_| !self.is_cut_off));
            let mut damper = leader.rank.damper;
            damper.is_confirmed = ranking.better().next().is_some_and(|(id, _)| {
                let mut passed = unit.lost.iter().filter_map(|service| self.lost.passed_by.get(service));
                passed.any(|peers| peers.contains(&node.peers.name(*id)))
            });
            damper.update(now, &ranking, holds, contact);
            let is_movable = holds && leader.settings().mode == Mode::Hold && node.handovers.is_empty();
            if is_movable && let Some(to) = damper.due_move(now, &ranking) {
                due.entry(to).or_default().push(leader.name().to_owned());
            }
            let why =
                unit.describe(&ranking, damper.cause(), node).unwrap_or_else(|| leader.rank.why.clone());
            let rank = Rank { ranking, damper, why };
            report_change(leader, &rank, holds, node);
            results.push((positions, rank));
        }
        for (positions, rank) in results {
            positions.into_iter().for_each(|position| routers[position].rank.clone_from(&rank));
        }
        due.into_iter()
            .map(|(to, vips)| MoveRequest { vips, to: Some(node.peers.name(to)), dry_run: false })
            .collect()
    }

    pub(super) fn view(&self, router: &Router, node: &Node) -> RankingView {
        let Rank { ranking, damper, why } = &router.rank;
        let own = ranking.own.faults;
        let peers = ranking.peers.iter().map(|(id, peer)| RankedPeer {
            node: node.peers.name(*id),
            comparison: ranking.compare(peer),
            why: own.beyond(&peer.faults).or(peer.faults.beyond(&own)).map(str::to_owned),
            no_path: node.why_no_path(router.name(), *id),
            has_tunnel: node.tunnel_peers.contains(id),
        });
        let peers: Vec<RankedPeer> = peers.collect();
        let is_outranked = match damper.cause() {
            None => false,
            // The silent peer may be dead, and some services are better than none.
            Some(Cause::Isolation) if peers.is_empty() => self.lost.unserved_vips.contains(router.name()),
            Some(_) => peers.iter().any(|peer| peer.comparison != Comparison::Worse),
        };
        let objection = node.why_unready().or(is_outranked.then_some(why)).map(str::to_owned);
        RankingView { peers, objection }
    }
}

impl Unit<'_> {
    fn rank<'p>(&self, node: &Node, peers: impl Iterator<Item = (u64, &'p PeerStatus)>) -> Ranking {
        let leader = self.members[0];
        let faults = Faults {
            lost: if self.is_whole_node { self.lost.len().min(LOST_MAX) } else { self.lost.len() },
            backlog: node.readiness.backlogs.own,
            shortfall: self.blocker.as_ref().map_or(Shortfall::Nothing, |(_, blocker)| blocker.shortfall()),
        };
        // A peer that has just started does not know yet that it has lost the same services.
        let priority = match leader.rank.damper.cause() {
            Some(Cause::Isolation) => leader.base_priority,
            _ => leader.rank.damper.priority(leader.base_priority),
        };
        let peers = peers.filter_map(|(id, status)| Some((id, self.standing_of(id, status, &faults, node)?)));
        rank(Standing { faults, priority }, peers.collect())
    }

    /// `None` if the peer could not hold all members.
    fn standing_of(&self, id: u64, status: &PeerStatus, own: &Faults, node: &Node) -> Option<Standing> {
        let leader = self.members[0];
        let takes_part = |it: &RouterStatus| {
            (it.standby || it.active) && (!it.watches || leader.settings().mode == Mode::Watch)
        };
        if !self.members.iter().all(|member| status.router(member.name()).is_some_and(takes_part)) {
            return None;
        }
        let router = status.router(leader.name())?;
        let backlog = node.readiness.backlogs.peers.get(&id).copied().unwrap_or_default();
        let faults = match router.lost {
            Some(lost) => {
                Faults { lost: lost as usize, backlog, shortfall: Shortfall::from_number(router.shortfall) }
            }
            None => {
                // The oldest versions rehearse nothing. They hold either all addresses or none, and may lack the same routes.
                let assumed = own.shortfall.min(Shortfall::Routes);
                Faults {
                    lost: status.lost.len(),
                    backlog,
                    shortfall: status.shortfall.map_or(assumed, Shortfall::from_number),
                }
            }
        };
        Some(Standing { faults, priority: u8::try_from(router.priority).unwrap_or(u8::MAX) })
    }

    /// The fault that counts against this node now.
    fn describe(&self, ranking: &Ranking, cause: Option<Cause>, node: &Node) -> Option<String> {
        let own = ranking.own.faults;
        let Some((id, best)) = ranking.better().next() else {
            return (cause == Some(Cause::Isolation) && own.lost > 0).then(|| {
                let lost = Vec::from_iter(self.lost);
                format!(
                    "{} cannot be served from here, and not every other node says whether it can",
                    FirstNames(&lost)
                )
            });
        };
        if own.lost > best.faults.lost {
            let shared = &node.peers.status(*id)?.lost;
            let only_here: Vec<&String> =
                self.lost.iter().filter(|name| shared.binary_search(name).is_err()).collect();
            return Some(format!(
                "{} cannot be served from here, but from {}",
                FirstNames(&only_here),
                node.peers.name(*id)
            ));
        }
        match &self.blocker {
            Some((vip, blocker)) if own.backlog == best.faults.backlog => {
                Some(format!("vip {vip} cannot be set up here: {}", blocker.what))
            }
            _ => own.beyond(&best.faults).map(str::to_owned),
        }
    }
}

/// The positions of the routers of each sync group, and of each router without one.
fn units(routers: &[Router]) -> impl Iterator<Item = Vec<usize>> + use<> {
    let mut groups: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    let mut all = Vec::new();
    for (position, router) in routers.iter().enumerate().filter(|(_, router)| !router.leaving) {
        match &router.settings().sync_group {
            Some(group) => groups.entry(group).or_default().push(position),
            None => all.push(vec![position]),
        }
    }
    all.extend(groups.into_values());
    all.into_iter()
}

/// The lowest priority that is configured here.
pub(super) fn lowest_priority(routers: &[Router]) -> u8 {
    routers
        .iter()
        .filter(|router| !router.leaving)
        .map(|router| router.base_priority)
        .min()
        .unwrap_or(u8::MAX)
}

/// The worst blocker of these routers, with the router's name.
pub(super) fn worst_blocker<'r>(routers: impl Iterator<Item = &'r Router>) -> Option<(&'r str, Blocker)> {
    let staying = routers.filter(|router| !router.leaving);
    let blockers = staying.filter_map(|router| Some((router.name(), router.blocker()?)));
    blockers.max_by_key(|(_, blocker)| blocker.shortfall())
}

/// Only a move deserves a warning. The fault itself has a condition.
fn report_change(leader: &Router, rank: &Rank, holds: bool, node: &mut Node) {
    let before = leader.rank.damper.cause();
    if before == rank.damper.cause() || leader.settings().mode == Mode::Watch {
        return;
    }
    let subject = &leader.subject;
    match (rank.damper.cause(), rank.ranking.better().next()) {
        (Some(Cause::BetterPeer), Some((id, best))) => {
            let to = node.peers.name(*id);
            let what = match best.faults.lost == rank.ranking.own.faults.lost {
                true => format!("this node is not fit, and yields to {to}"),
                false => format!("this node yields to {to}, which can serve more"),
            };
            let (severity, kind) = if holds { (Severity::Warning, MOVE_EVENT) } else { (Severity::Info, "") };
            node.emit_event_of_kind(severity, subject, kind, what, &rank.why);
        }
        (Some(_), _) => {
            let what = "this node advertises that it cannot serve, so that a node that can takes over";
            node.emit_event(Severity::Info, subject, what, &rank.why);
        }
        (None, _) => {
            let what = match before {
                Some(Cause::Isolation) => "this node no longer advertises that it cannot serve",
                _ => "this node can hold virtual addresses again",
            };
            node.emit_event(Severity::Info, subject, what, "no other node is known to serve better");
        }
    }
}

/// Updates the advertised priority, and with CARP the demotion. A peer might then take the address at once, and break its
/// connections. So the priority stays during a planned move, and a holder is demoted only after one has failed.
pub(super) fn advertise_rank(now: Time, router: &mut Router, node: &mut Node) {
    let cause = router.rank.damper.cause();
    let holds = router.holder.role() == Role::Active;
    let is_moving = holds && node.handovers.has_move(router.name());
    if holds {
        router.held_unfit = cause.is_some() || is_moving && router.held_unfit;
    } else if std::mem::take(&mut router.held_unfit) {
        router.holder.allow_preemption();
    }
    if router.settings().mode != Mode::Hold || router.base_priority == PRIORITY_OWNER {
        return;
    }
    let yields = cause == Some(Cause::BetterPeer) && !router.rank.ranking.peers.is_empty();
    router.has_failed_to_yield &= yields && holds;
    let may_hand_over = holds && !router.has_failed_to_yield;
    coverage::mark_if("vip: a CARP holder yields without a demotion", || {
        yields && may_hand_over && router.settings().protocol == Protocol::Carp
    });
    // Hosts outside the cluster may have preemption off, and then replace only a demoted Master.
    let is_unable_alone = cause == Some(Cause::Isolation) && node.peers.is_empty();
    let mut actions = router.holder.demote(now, yields && !may_hand_over || is_unable_alone);
    let before = router.settings().priority;
    let priority = if is_moving { before } else { router.rank.damper.priority(router.base_priority) };
    if priority != before {
        let why = if cause.is_some() { &router.rank.why } else { "as configured" };
        node.emit_event(
            Severity::Info,
            &router.subject,
            format!("this node has priority {priority} instead of {before}"),
            why,
        );
        actions.extend(router.holder.set_priority(now, priority));
    } else if actions.is_empty() {
        return;
    }
    router.act(now, actions, node);
}
