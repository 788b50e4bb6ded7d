//! Begins the planned moves, and follows them to their result. `shared::planned_moves` has their states.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::PRIORITY_OWNER;

use super::spread::Spreads;
use crate::vip::moves::PREPARE_MAX;
use crate::vip::peers::message::PeerMessage;
use crate::vip::ranking::MOVE_EVENT;
use crate::vip::router::{Routers, VirtualRouter};
use crate::vip::shared::{
    ConnectionFate, MoveReply, MoveRequest, MoveStage, Moved, Node, NotMoved, OpenRequest, Order,
    PlannedMove, RequestKind, TAKEOVER_TIME,
};

/// The parts of the core that a planned move needs.
pub(super) struct Planner<'c> {
    pub(super) routers: &'c mut Routers,
    pub(super) spreads: &'c Spreads,
    pub(super) node: &'c mut Node,
}

impl Planner<'_> {
    /// Begins the moves that an operator has requested, or replies with the reason why it cannot.
    pub(super) fn on_request(&mut self, now: Time, ticket: u64, request: &MoveRequest) {
        if !self.node.planned_moves.is_full() {
            return self.begin(now, request, Some(ticket));
        }
        let refuse = |vip: &String| NotMoved::stays(vip, "other orders are under way");
        let reply = MoveReply { refused: request.vips.iter().map(refuse).collect(), ..MoveReply::default() };
        self.node.order(Order::Reply { ticket, reply });
    }

    /// Begins the moves of a request. Without a ticket it is the node's own.
    pub(super) fn begin(&mut self, now: Time, request: &MoveRequest, ticket: Option<u64>) {
        let names = if request.vips.is_empty() {
            let held = self.routers.staying().filter(|router| router.vip().is_active());
            held.map(|router| router.name().to_owned()).collect()
        } else {
            request.vips.clone()
        };
        let mut open = OpenRequest::new(ticket, request);
        for vip in self.routers.with_their_groups(names) {
            let Node { planned_moves, peers, .. } = self.node;
            if ticket.is_some() && planned_moves.adopt_own_move(&vip, request.to.as_deref(), peers, &mut open)
            {
                continue;
            }
            open.add(if planned_moves.has_move(&vip) {
                Err(NotMoved::unknown(vip, "it is being moved already"))
            } else if self
                .routers
                .named(&vip)
                .is_some_and(|it| !it.vip().is_active() && !it.vip().only_watches())
            {
                Err(NotMoved::not_held(vip))
            } else if request.needs_checks
                && let Ok(to) = self.routers.new_holder(now, &vip, request.to.as_deref(), peers)
                && peers.has_pending_check(to, &vip)
            {
                Err(NotMoved::early(vip, &peers.name(to)))
            } else {
                self.begin_move(now, &vip, request, ticket.is_some()).map_err(|why| NotMoved::stays(vip, why))
            });
        }
        self.node.planned_moves.push(open);
        self.poll(now);
    }

    /// `is_optional`: an operator has requested the move, and the node could also keep the address.
    fn begin_move(
        &mut self,
        now: Time,
        name: &str,
        request: &MoveRequest,
        is_optional: bool,
    ) -> Result<PlannedMove, String> {
        let new_holder = self.routers.new_holder(now, name, request.to.as_deref(), &self.node.peers);
        let router = self.routers.named_mut(name).ok_or("there is no such address in the configuration")?;
        if self.node.upgrade.is_under_way() && !self.node.is_stopping {
            return Err("this node is being upgraded".to_owned());
        }
        // Fails with the reason if this node does not hold the address.
        router.holder_mut().set_new_holder(None)?;
        let to = new_holder?;
        let spread = self.spreads.machine(name);
        if spread.is_some_and(|machine| machine.is_too_early_for(now, to)) {
            return Err("the nodes have only just begun to share it; try again in a moment".to_owned());
        }
        if let Some(other) = spread.filter(|_| is_optional).and_then(|machine| machine.unknown_to(to)) {
            let to = self.node.peers.name(to);
            return Err(format!("{to} does not reach {other}, whose connections would be reset"));
        }
        let fate = match (self.node.why_not_kept_with(to), self.node.why_no_path(name, to)) {
            // The connections of a spread address stay where they are, whichever node holds it.
            _ if spread.is_some() => ConnectionFate::Survive,
            (not_kept, Some(no_path)) => ConnectionFate::Reset(not_kept.unwrap_or(no_path)),
            (Some(not_kept), None) => ConnectionFate::Break(not_kept),
            (None, None) => ConnectionFate::Survive,
        };
        let why_udp_restarts = router.why_udp_restarts(now, to, self.node).filter(|_| spread.is_none());
        if fate == ConnectionFate::Survive && spread.is_none() && !request.dry_run {
            router.begin_planned_move(now, to, self.node);
            return Ok(PlannedMove::with_forwarding(now, name, to, why_udp_restarts));
        }
        self.node.order(Order::List { router: router.id(), move_id: None, close: None });
        Ok(PlannedMove::with_count(now, name, to, fate, why_udp_restarts))
    }

    /// Checks the progress of the moves, and replies to the requests that are complete.
    pub(super) fn poll(&mut self, now: Time) {
        let mut still_open = Vec::new();
        for mut request in self.node.planned_moves.take_all() {
            request.collect_results(|planned, kind| self.result_of(now, planned, kind));
            if !request.is_complete() {
                still_open.push(request);
            } else if let Some((ticket, reply)) = request.into_reply() {
                self.node.order(Order::Reply { ticket, reply });
            }
        }
        still_open.into_iter().for_each(|request| self.node.planned_moves.push(request));
    }

    /// The result of a move; `None` while it is in progress.
    fn result_of(
        &mut self,
        now: Time,
        planned: &PlannedMove,
        kind: RequestKind,
    ) -> Option<Result<Moved, NotMoved>> {
        let to = self.node.peers.name(planned.to());
        let Some(router) = self.routers.named_mut(planned.vip()) else {
            return Some(Err(NotMoved::stays(planned.vip(), "it is not configured any more")));
        };
        if kind == RequestKind::DryRun {
            return (!planned.is_counting()).then(|| Ok(planned.moved(to, Duration::ZERO, None)));
        }
        let vip = planned.vip();
        let is_here = router.vip().is_active();
        let timeout = PREPARE_MAX + TAKEOVER_TIME + self.node.extra_time;
        let not_moved = match planned.stage() {
            MoveStage::Offered => return None,
            MoveStage::Preparing(progress) if is_here && self.node.waited(now, *progress) < timeout => {
                return None;
            }
            // The kernel is still busy, and the remaining connections are counted afterwards.
            MoveStage::Taken if !is_here && !router.has_given_up() => return None,
            MoveStage::Taken if !is_here => {
                let moved = planned.moved(to, planned.age(now), router.connections().counts_at_move());
                if kind == RequestKind::ToNamedNode {
                    self.notify_other_standbys(planned);
                }
                return Some(Ok(moved));
            }
            MoveStage::Taken => NotMoved::stays(vip, format!("it has come back from {to} at once")),
            MoveStage::Unknown(why) => NotMoved::unknown(vip, why),
            MoveStage::Preparing(_) | MoveStage::Refused(_) if !is_here => NotMoved::left_meanwhile(vip),
            MoveStage::Preparing(_) => {
                NotMoved::stays(vip, format!("{to} did not take it within {} ms", timeout.as_millis()))
            }
            MoveStage::Refused(why) => NotMoved::stays(vip, format!("{to} does not take it: {why}")),
        };
        if is_here {
            router.abort_move(now, &not_moved.why, self.node);
        }
        Some(Err(not_moved))
    }

    /// Keeps the other standbys from preempting the new holder.
    fn notify_other_standbys(&mut self, planned: &PlannedMove) {
        for other in self.node.peers.nodes().into_iter().filter(|node| node.id != planned.to()) {
            let message =
                PeerMessage { stand_back: Some(planned.vip().to_owned()), ..PeerMessage::default() };
            self.node.send_message(Some(other.id), message);
        }
    }

    /// Moves addresses to a peer with a higher priority, before that peer preempts this node and breaks their connections.
    pub(super) fn move_to_preferred(&mut self, now: Time) {
        if self.node.is_stopping || self.node.upgrade.is_under_way() || !self.node.planned_moves.is_empty() {
            return;
        }
        let preferred: Vec<Option<u64>> =
            self.routers.iter().map(|router| self.preferred_peer(now, router)).collect();
        let mut due: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (router, peer) in self.routers.iter_mut().zip(preferred) {
            let Some(peer) = router.due_move_to(now, peer, self.node) else { continue };
            let to = self.node.peers.name(peer);
            let why = "it is preferred (its priority is higher), stands by, and would take it";
            router.vip().emit_kind(
                self.node,
                Severity::Info,
                MOVE_EVENT,
                format!("the address moves to {to}"),
                why,
            );
            due.entry(to).or_default().push(router.name().to_owned());
        }
        for (to, vips) in due {
            self.begin(now, &MoveRequest::own(vips, to), None);
        }
    }

    /// The peer that would preempt this router, if a planned move to it would keep the connections.
    fn preferred_peer(&self, now: Time, router: &VirtualRouter) -> Option<u64> {
        let settings = router.settings();
        let can_be_preempted = settings.preempt && settings.priority != PRIORITY_OWNER;
        if !router.vip().holds() || router.is_leaving() || !can_be_preempted || !self.routers.leads(router) {
            return None;
        }
        let peer = router
            .rank()
            .ranking
            .preferred()
            .find(|id| self.node.peers.would_preempt(now, *id, &settings.name))?;
        self.node.why_not_kept_with(peer).is_none().then_some(peer)
    }
}
