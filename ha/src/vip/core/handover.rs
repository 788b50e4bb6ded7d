//! Planned moves of addresses, requested by an operator or started by the node itself.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::{Time, milliseconds};
use serde::{Deserialize, Serialize};

use super::types::{Listed, Order};
use super::{Node, Router, VipCore};
use crate::vip::Role;
use crate::vip::moves::PREPARE_MAX;
use crate::vip::peers::message::PeerMessage;

/// Timeout for a peer to take an address over; it needs some milliseconds, more on a busy machine.
pub(super) const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum concurrent planned moves by operators.
const ORDERS_MAX: usize = 8;

/// A request to hand addresses over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRequest {
    /// Names in the configuration; empty: all that this node holds.
    pub vips: Vec<String>,
    /// The node; `None`: for each address the best one that stands by.
    pub to: Option<String>,
    /// Only report what would happen.
    pub dry_run: bool,
}

/// The result of a planned move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReply {
    /// The addresses that have moved (dry run: could move).
    pub moved: Vec<Moved>,
    /// The addresses that stay here.
    pub refused: Vec<NotMoved>,
}

/// An address that has moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    /// The name in the configuration.
    pub vip: String,
    /// The new holder.
    pub to: String,
    /// Time from the request to the new holder's first advert, ms; 0 in a dry run.
    pub took_ms: u64,
    /// Connections of the address at that moment.
    #[serde(default)]
    pub connections: usize,
    /// Why the connections could not be counted; `connections` is meaningless then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncounted: Option<String>,
    /// Why the connections break when their clients send next; `None`: they continue until they end.
    #[serde(default)]
    pub breaks: Option<String>,
    /// The connections that break are reset at the move already.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset: bool,
}

/// An address that has not moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotMoved {
    /// The name in the configuration.
    pub vip: String,
    /// Why the address has not moved.
    pub why: String,
}

/// A planned move in progress.
struct ActiveHandOver {
    /// The ID of the operator's request; `None` if the node started it.
    ticket: Option<u64>,
    dry_run: bool,
    /// An operator has chosen the new holder, so it need not be the best standby.
    has_named_successor: bool,
    result: MoveReply,
    moves: Vec<Move>,
}

/// One address that is to move.
pub(super) struct Move {
    vip: String,
    to: u64,
    since: Time,
    /// When the peer was requested to take the address.
    asked: Option<Time>,
    /// The peer's reason for refusing.
    refused: Option<String>,
    /// Why connections break; `None`: they go on.
    breaks: Option<String>,
    /// They are reset before the move, because no packet of theirs would arrive afterwards.
    resets: bool,
    /// The connections are being counted.
    counts: bool,
    connections: usize,
    uncounted: Option<String>,
}

impl Move {
    pub(super) fn is_asked(&mut self, now: Time) {
        self.asked = Some(now);
    }

    /// Records that the peer has refused the move, or that it cannot be prepared.
    pub(super) fn set_refused(&mut self, why: &str) {
        self.refused = Some(why.to_owned());
    }

    fn moved(&self, to: String, took: Duration, kept: Option<usize>) -> Moved {
        Moved {
            vip: self.vip.clone(),
            to,
            took_ms: milliseconds(took),
            connections: kept.unwrap_or(self.connections),
            uncounted: self.uncounted.clone().filter(|_| kept.is_none()),
            breaks: self.breaks.clone(),
            reset: self.resets,
        }
    }
}

/// The planned moves in progress: at most [`ORDERS_MAX`], and the node's own.
#[derive(Default)]
pub(super) struct HandOvers(Vec<ActiveHandOver>);

impl HandOvers {
    fn moves(&self) -> impl Iterator<Item = &Move> {
        self.0.iter().filter(|order| !order.dry_run).flat_map(|order| &order.moves)
    }

    /// Whether nothing is to move.
    pub(super) fn is_empty(&self) -> bool {
        self.moves().next().is_none()
    }

    /// Whether a move of this virtual router is in progress.
    pub(super) fn has_move(&self, vip: &str) -> bool {
        self.moves().any(|one| one.vip == vip)
    }

    /// The planned move and the position of a move that the node has started itself.
    fn own_move(&mut self, vip: &str) -> Option<(&mut ActiveHandOver, usize)> {
        self.0.iter_mut().filter(|order| order.ticket.is_none()).find_map(|order| {
            let position = order.moves.iter().position(|one| one.vip == vip)?;
            Some((order, position))
        })
    }

    /// The earliest timeout of a peer.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.moves().filter_map(|one| one.asked).map(|asked| asked + TAKEOVER_TIMEOUT).min()
    }

    /// The moves of a virtual router.
    pub(super) fn of<'o>(&'o mut self, vip: &'o str) -> impl Iterator<Item = &'o mut Move> {
        self.0.iter_mut().flat_map(|order| &mut order.moves).filter(move |one| one.vip == vip)
    }

    /// Handles a peer's refusal.
    pub(super) fn refused(&mut self, from: u64, vip: &str, why: &str) {
        self.of(vip).filter(|one| one.to == from).for_each(|one| one.set_refused(why));
    }
}

impl VipCore {
    /// Starts the planned move, or replies with the reason why it cannot.
    pub(super) fn on_hand_over_request(&mut self, now: Time, ticket: u64, what: &MoveRequest) {
        if self.node.handovers.0.len() < ORDERS_MAX {
            return self.hand_over(now, what, Some(ticket));
        }
        let kept = |vip: &String| NotMoved { vip: vip.clone(), why: "other orders are under way".to_owned() };
        let refused = what.vips.iter().map(kept).collect();
        self.node.order(Order::Reply { ticket, reply: MoveReply { refused, ..MoveReply::default() } });
    }

    /// Starts a planned move. Without a ticket it is the node's own.
    pub(super) fn hand_over(&mut self, now: Time, what: &MoveRequest, ticket: Option<u64>) {
        let names = if what.vips.is_empty() {
            let held = self.staying().filter(|router| router.holder.role() == Role::Active);
            held.map(|router| router.name().to_owned()).collect()
        } else {
            what.vips.clone()
        };
        let (result, dry_run) = (MoveReply::default(), what.dry_run);
        let has_named_successor = ticket.is_some() && what.to.is_some();
        let mut order = ActiveHandOver { ticket, dry_run, has_named_successor, result, moves: Vec::new() };
        for vip in self.with_their_groups(names) {
            if ticket.is_some() && self.join_own_move(&vip, what, &mut order) {
                continue;
            }
            match self.begin_move(now, &vip, what, ticket.is_some()) {
                Ok(one) => order.moves.push(one),
                Err(why) => order.result.refused.push(NotMoved { vip, why }),
            }
        }
        self.node.handovers.0.push(order);
        self.follow_handovers(now);
    }

    /// Gives an operator's request the move that the node has started itself, if that fulfils the request.
    fn join_own_move(&mut self, vip: &str, what: &MoveRequest, request: &mut ActiveHandOver) -> bool {
        let Node { handovers, peers, .. } = &mut self.node;
        let Some((own, position)) = handovers.own_move(vip) else { return false };
        let to = peers.name(own.moves[position].to);
        if what.to.as_ref().is_some_and(|named| *named != to) {
            return false;
        }
        if what.dry_run {
            request.result.moved.push(own.moves[position].moved(to, Duration::ZERO, None));
        } else {
            request.moves.push(own.moves.remove(position));
        }
        true
    }

    /// `is_optional`: an operator has requested the move, and the node could also keep the address.
    fn begin_move(
        &mut self,
        now: Time,
        name: &str,
        what: &MoveRequest,
        is_optional: bool,
    ) -> Result<Move, String> {
        let is_moving = self.node.handovers.has_move(name);
        let (router, _) = self.named_mut(name).ok_or("there is no such address in the configuration")?;
        if is_moving {
            return Err("it is being moved already".to_owned());
        }
        // Fails with the reason if this node does not hold the address.
        router.holder.set_new_holder(None)?;
        let to = self.best_standby(now, name, what.to.as_deref())?;
        let spread = self.spreads.machine(name);
        if spread.is_some_and(|machine| machine.is_too_early_for(now, to)) {
            return Err("the nodes have only just begun to share it; try again in a moment".to_owned());
        }
        if let Some(other) = spread.filter(|_| is_optional).and_then(|machine| machine.unknown_to(to)) {
            let to = self.node.peers.name(to);
            return Err(format!("{to} does not reach {other}, whose connections would be reset"));
        }
        // The connections of a spread address stay where they are, whichever node holds it.
        let is_spread = spread.is_some();
        let no_path = if is_spread { None } else { self.node.why_no_path(name, to) };
        let resets = no_path.is_some();
        let breaks = if is_spread { None } else { self.node.cannot_keep(to).or(no_path) };
        let counts = what.dry_run || breaks.is_some() || is_spread;
        let (router, node) = self.named_mut(name).ok_or("it is gone")?;
        if counts {
            node.order(Order::List { router: router.id, transfer: 0, close: None });
        } else {
            router.begin_transfer(now, to, false, node);
        }
        let (vip, uncounted) = (name.to_owned(), None);
        Ok(Move {
            vip,
            to,
            since: now,
            asked: None,
            refused: None,
            breaks,
            resets,
            counts,
            connections: 0,
            uncounted,
        })
    }

    /// Checks the progress of the moves, and replies to finished requests.
    pub(super) fn follow_handovers(&mut self, now: Time) {
        let mut left = Vec::new();
        for mut order in std::mem::take(&mut self.node.handovers.0) {
            for one in std::mem::take(&mut order.moves) {
                match self.move_result(now, &one, order.dry_run) {
                    None => order.moves.push(one),
                    Some(Ok(moved)) => {
                        if order.has_named_successor && !order.dry_run {
                            self.notify_other_standbys(&one);
                        }
                        order.result.moved.push(moved);
                    }
                    Some(Err(why)) => order.result.refused.push(NotMoved { vip: one.vip, why }),
                }
            }
            match (order.moves.is_empty(), order.ticket) {
                (false, _) => left.push(order),
                (true, Some(ticket)) => self.node.order(Order::Reply { ticket, reply: order.result }),
                (true, None) => {}
            }
        }
        self.node.handovers.0.append(&mut left);
    }

    /// Keeps the other standbys from preempting the new holder.
    fn notify_other_standbys(&mut self, one: &Move) {
        for other in self.node.peers.nodes().into_iter().filter(|node| node.id != one.to) {
            let message = PeerMessage { stand_back: Some(one.vip.clone()), ..PeerMessage::default() };
            self.node.send_message(Some(other.id), message);
        }
    }

    /// The result of a move; `None` while it is in progress.
    fn move_result(&mut self, now: Time, one: &Move, dry_run: bool) -> Option<Result<Moved, String>> {
        let to = self.node.peers.name(one.to);
        let Some((router, node)) = self.named_mut(&one.vip) else {
            return Some(Err("it is not configured any more".to_owned()));
        };
        if dry_run {
            return (!one.counts).then(|| Ok(one.moved(to, Duration::ZERO, None)));
        }
        if router.holder.role() != Role::Active {
            // The kernel may still be busy; the remaining connections are counted afterwards.
            let moved = || Ok(one.moved(to, now.since(one.since), router.transfers.kept()));
            return router.has_given_up().then(moved);
        }
        let over = match one.asked {
            Some(asked) => now.since(asked) >= TAKEOVER_TIMEOUT,
            None => now.since(one.since) >= PREPARE_MAX + TAKEOVER_TIMEOUT,
        };
        let why = match &one.refused {
            Some(why) => format!("{to} does not take it: {why}"),
            None if over => format!("{to} did not take it within {} ms", TAKEOVER_TIMEOUT.as_millis()),
            None => return None,
        };
        // Cannot fail: the node is Active, and no successor is set.
        let _ = router.holder.set_new_holder(None);
        let what = format!("{} was not handed over and stays here", one.vip);
        node.emit_event(Severity::Warning, &router.subject, what, why.as_str());
        router.has_failed_to_yield = router.rank.damper.yields(now, true);
        // Cancels the prepared move.
        router.abort_transfer(now, &why, node);
        Some(Err(why))
    }
}

impl Router {
    /// Handles the list of the connections that will break, and requests the takeover once they are reset, if they must be.
    pub(super) fn on_counted(&mut self, now: Time, Listed { list, closed }: Listed, node: &mut Node) {
        let mut to = None;
        let mut why_reset = None;
        for order in &mut node.handovers.0 {
            for one in order.moves.iter_mut().filter(|one| one.vip == self.name()) {
                if closed.is_some() && one.resets && !order.dry_run {
                    one.resets = matches!(closed, Some(Ok(_)));
                    to = Some(one.to);
                }
                if closed.is_some() || !std::mem::take(&mut one.counts) {
                    continue;
                }
                match &list {
                    Ok((flows, beyond)) => one.connections = flows.len() + beyond,
                    Err(why) => one.uncounted = Some(why.clone()),
                }
                if order.dry_run {
                    continue;
                }
                if one.resets && one.connections > 0 {
                    why_reset.clone_from(&one.breaks);
                } else {
                    to = Some(one.to);
                }
            }
        }
        if let (Some(why), Ok((flows, _))) = (why_reset, list) {
            let what = format!("this node resets {} connections, which cannot survive the move", flows.len());
            node.emit_event(Severity::Warning, &self.subject, what, why);
            node.order(Order::List { router: self.id, transfer: 0, close: Some(flows) });
        }
        if let Some(to) = to
            && let Err(why) = self.request_takeover(now, to, node)
        {
            node.handovers.refused(to, self.name(), &why);
        }
    }
}
