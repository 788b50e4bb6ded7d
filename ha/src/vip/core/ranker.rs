//! Ranks this node for each address or sync group ([`crate::vip::ranking`]).

use std::collections::BTreeMap;

use cygnet_base::events::Severity;
use cygnet_base::names::FirstNames;
use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use crate::vip::peers::message::{PeerStatus, RouterStatus};
use crate::vip::ranking::fitness::{AddressFitness, Check, CheckResult, CheckState, Subject};
use crate::vip::ranking::{
    Cause, Comparison, Faults, MOVE_EVENT, RankedPeer, Ranking, RankingView, Standing, rank,
};
use crate::vip::router::{Rank, Routers, VirtualRouter, worst_blocker};
use crate::vip::shared::{MoveRequest, Node};
use crate::vip::takeover::{Blocker, Shortfall};

/// The inputs of the ranking that no other part of the core needs.
#[derive(Default)]
pub(super) struct Ranker {
    /// The interfaces of all cluster links are down.
    is_cut_off: bool,
}

/// The routers whose faults count together.
struct Unit<'u> {
    members: Vec<&'u VirtualRouter>,
    fitness: &'u AddressFitness,
    blocker: Option<(&'u str, Blocker)>,
}

/// The check for which this node waits before it takes an address from a working node; `None` if it may take it.
pub(super) fn wait(router: &VirtualRouter, node: &Node) -> Option<CheckResult> {
    let failed = |check| {
        let subject = Subject::Address(router.name().to_owned());
        Some(CheckResult { subject, check, state: CheckState::Fails })
    };
    if router.links_down().next().is_some() {
        return failed(Check::Link);
    }
    if router.holder().has_failed_rehearsal() {
        return failed(Check::Takeover);
    }
    // A holder that ranks lower has lost more, so this node's failures are the lesser evil.
    let ranking = &router.rank().ranking;
    let no_worse = ranking.peers.iter().filter(|(_, peer)| ranking.compare(peer) != Comparison::Worse);
    let holder = no_worse
        .filter_map(|(id, _)| node.peers.status(*id))
        .find(|status| status.router(router.name()).is_some_and(|it| it.active));
    node.fitness.of(router.name()).wait(holder.map(|status| &status.lost[..]))
}

impl Ranker {
    pub(super) fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_cut_off = is_cut_off;
    }

    /// Ranks all routers anew, and returns the planned moves that are due.
    pub(super) fn update(&self, now: Time, routers: &mut Routers, node: &mut Node) -> Vec<MoveRequest> {
        let contact = node.peers.contact(now, routers.lowest_priority(), self.is_cut_off);
        let mut due: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        let mut results = Vec::new();
        for positions in units(routers) {
            let members: Vec<&VirtualRouter> = positions.iter().map(|position| &routers[*position]).collect();
            let leader = members[0];
            let holds = members.iter().any(|member| member.vip().is_active());
            let blocker = worst_blocker(members.iter().copied());
            let unit = Unit { fitness: node.fitness.of(leader.name()), blocker, members };
            let ranking = unit.rank(node, node.peers.ready(now).filter(|_| !self.is_cut_off));
            let mut damper = leader.rank().damper;
            damper.is_confirmed = ranking.better().next().is_some_and(|(id, _)| {
                let mut passed =
                    node.fitness.passed_by.iter().filter(|(entry, _)| unit.fitness.has_lost(entry));
                passed.any(|(_, peers)| peers.contains(&node.peers.name(*id)))
            });
            damper.update(now, &ranking, holds, contact);
            let is_movable = holds && leader.settings().mode == Mode::Hold && node.planned_moves.is_empty();
            if is_movable && let Some(to) = damper.due_move(now, &ranking) {
                due.entry(to).or_default().push(leader.name().to_owned());
            }
            let why =
                unit.describe(&ranking, damper.cause(), node).unwrap_or_else(|| leader.rank().why.clone());
            let rank = Rank { ranking, damper, why };
            report_change(leader, &rank, holds, node);
            results.push((positions, rank));
        }
        for (positions, rank) in results {
            positions.into_iter().for_each(|position| routers[position].set_rank(&rank));
        }
        due.into_iter().map(|(to, vips)| MoveRequest::own(vips, node.peers.name(to))).collect()
    }

    pub(super) fn view(router: &VirtualRouter, node: &Node) -> RankingView {
        let Rank { ranking, damper, why } = router.rank();
        let own = ranking.own.faults;
        let peers = ranking.peers.iter().map(|(id, peer)| RankedPeer {
            node: node.peers.name(*id),
            comparison: ranking.compare(peer),
            why: own.beyond(&peer.faults).or(peer.faults.beyond(&own)).map(str::to_owned),
            no_path: node.why_no_path(router.name(), *id),
            has_tunnel: node.tunnel_peers.contains(id),
            has_pending_check: node.peers.has_pending_check(*id, router.name()),
        });
        let peers: Vec<RankedPeer> = peers.collect();
        let is_outranked = match damper.cause() {
            None => false,
            // The silent peer may be dead, and some services are better than none.
            Some(Cause::Isolation) if peers.is_empty() => node.fitness.of(router.name()).is_unserved,
            Some(_) => peers.iter().any(|peer| peer.comparison != Comparison::Worse),
        };
        let objection = node.why_unready().or(is_outranked.then_some(why)).map(str::to_owned);
        let is_candidate =
            node.why_unready().is_none() && !router.vip().is_active() && !router.vip().only_watches();
        let wait = wait(router, node).filter(|_| is_candidate);
        RankingView { peers, objection, wait }
    }
}

impl Unit<'_> {
    fn rank<'p>(&self, node: &Node, peers: impl Iterator<Item = (u64, &'p PeerStatus)>) -> Ranking {
        let leader = self.members[0];
        let faults = Faults {
            lost: self.fitness.lost().len(),
            backlog: node.fitness.backlogs.own,
            shortfall: self.blocker.as_ref().map_or(Shortfall::Nothing, |(_, blocker)| blocker.shortfall()),
        };
        // A peer that has just started does not know yet that it has lost the same services.
        let priority = match leader.rank().damper.cause() {
            Some(Cause::Isolation) => leader.vip().configured_priority,
            _ => leader.rank().damper.priority(leader.vip().configured_priority),
        };
        let peers = peers.filter_map(|(id, status)| Some((id, self.standing_of(id, status, node)?)));
        rank(Standing { faults, priority }, peers.collect())
    }

    /// `None` if the peer could not hold all members.
    fn standing_of(&self, id: u64, status: &PeerStatus, node: &Node) -> Option<Standing> {
        let leader = self.members[0];
        let takes_part = |it: &RouterStatus| {
            (it.standby || it.active) && (!it.watches || leader.settings().mode == Mode::Watch)
        };
        if !self.members.iter().all(|member| status.router(member.name()).is_some_and(takes_part)) {
            return None;
        }
        let router = status.router(leader.name())?;
        let backlog = node.fitness.backlogs.peers.get(&id).copied().unwrap_or_default();
        let shortfall = Shortfall::from_number(router.shortfall);
        let faults = Faults { lost: router.lost as usize, backlog, shortfall };
        Some(Standing { faults, priority: u8::try_from(router.priority).unwrap_or(u8::MAX) })
    }

    /// The fault that counts against this node now.
    fn describe(&self, ranking: &Ranking, cause: Option<Cause>, node: &Node) -> Option<String> {
        let own = ranking.own.faults;
        let Some((id, best)) = ranking.better().next() else {
            return (cause == Some(Cause::Isolation) && own.lost > 0).then(|| {
                let lost = Vec::from_iter(self.fitness.lost());
                format!(
                    "this node cannot serve {}, and not every other node reports whether it can",
                    FirstNames(&lost)
                )
            });
        };
        if own.lost > best.faults.lost {
            let shared = &node.peers.status(*id)?.lost;
            let (only_here, checks): (Vec<&String>, Vec<&Check>) = self.fitness.lost_beyond(shared).unzip();
            return Some(format!(
                "this node cannot serve {}, but {} can: {} fails",
                FirstNames(&only_here),
                node.peers.name(*id),
                checks.first().map_or(Check::Unknown, |check| **check).label()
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
fn units(routers: &[VirtualRouter]) -> impl Iterator<Item = Vec<usize>> + use<> {
    let mut groups: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    let mut all = Vec::new();
    for (position, router) in routers.iter().enumerate().filter(|(_, router)| !router.is_leaving()) {
        match &router.settings().sync_group {
            Some(group) => groups.entry(group).or_default().push(position),
            None => all.push(vec![position]),
        }
    }
    all.extend(groups.into_values());
    all.into_iter()
}

/// Only a move deserves a warning. The fault itself has a condition.
fn report_change(leader: &VirtualRouter, rank: &Rank, holds: bool, node: &mut Node) {
    let before = leader.rank().damper.cause();
    if before == rank.damper.cause() || leader.settings().mode == Mode::Watch {
        return;
    }
    let vip = leader.vip();
    match (rank.damper.cause(), rank.ranking.better().next()) {
        (Some(Cause::BetterPeer), Some((id, best))) => {
            let to = node.peers.name(*id);
            let what = match best.faults.lost == rank.ranking.own.faults.lost {
                true => format!("this node is not fit, and yields to {to}"),
                false => format!("this node yields to {to}, which can serve more"),
            };
            let (severity, kind) = if holds { (Severity::Warning, MOVE_EVENT) } else { (Severity::Info, "") };
            vip.emit_kind(node, severity, kind, what, &rank.why);
        }
        (Some(_), _) => {
            let what = "this node advertises that it cannot serve, so that a node that can takes over";
            vip.emit(node, Severity::Info, what, &rank.why);
        }
        (None, _) => {
            let what = match before {
                Some(Cause::Isolation) => "this node no longer advertises that it cannot serve",
                _ => "this node can hold virtual addresses again",
            };
            vip.emit(node, Severity::Info, what, "no other node is known to serve better");
        }
    }
}
