//! The planned moves in progress, which an operator has requested or the node has begun itself.
//!
//! ```text
//!              connections survive: `moves` prepares both kernels
//!            +----------------------------------------------------------------+
//!            |                                                                v
//!   begun ---+--> counting --> resetting, if no packet can reach them --> offered --> taken
//!                                                                             |
//!                                                                             +--> refused, or unknown
//! ```

use std::time::Duration;

use cygnet_base::time::{Time, milliseconds};
use cygnet_netlink::sockets::flows::Flow;
use serde::{Deserialize, Serialize};

use crate::vip::holder::NOT_HELD;
use crate::vip::peers::Peers;

/// The time that is planned for a peer to take an address over; it needs some milliseconds, more on a busy machine.
pub(crate) const TAKEOVER_TIME: Duration = Duration::from_secs(1);

/// Maximum open requests. The node's own are not refused.
const REQUESTS_MAX: usize = 8;

/// A request to move addresses to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRequest {
    /// Names in the configuration; empty: all that this node holds.
    pub vips: Vec<String>,
    /// The node; `None`: for each address the best one that stands by.
    pub to: Option<String>,
    /// Only report what would happen.
    pub dry_run: bool,
    /// Refuse a node that has a pending check. A move that rescues clients cannot wait for that.
    pub needs_checks: bool,
}

impl MoveRequest {
    /// A move that this node has decided on itself.
    #[must_use]
    pub fn own(vips: Vec<String>, to: String) -> Self {
        Self { vips, to: Some(to), ..Self::default() }
    }
}

/// The result of a planned move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReply {
    /// The addresses that have moved (dry run: could move).
    pub moved: Vec<Moved>,
    /// The addresses that stay here, or are not known to have moved.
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
    /// Proxied UDP flows of the address at that moment.
    pub flows: usize,
    /// Why those flows start again, from another source; `None`: they continue until they end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flows_break: Option<String>,
}

/// The length of a list of flows, by their kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowCounts {
    /// Of TCP and QUIC.
    pub connections: usize,
    /// Proxied UDP flows.
    pub udp: usize,
}

impl FlowCounts {
    pub(crate) fn of(flows: &[Flow]) -> Self {
        let udp = flows.iter().filter(|flow| flow.is_udp()).count();
        Self { connections: flows.len() - udp, udp }
    }
}

/// An address that has not moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotMoved {
    /// The name in the configuration.
    pub vip: String,
    /// Why the address has not moved.
    pub why: String,
    /// The kind of that reason.
    #[serde(default)]
    pub cause: NotMovedCause,
}

/// Why an address has not moved, for those who act on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotMovedCause {
    /// The address stays where it is.
    #[default]
    Refused,
    /// The new holder has a pending check, so the request may succeed when that has ended.
    PendingCheck,
    /// The address had left the node before its move could begin.
    NotHeld,
    /// The address has left the node in another way while its move was prepared.
    LeftMeanwhile,
    /// The address may have left the node all the same.
    Unknown,
}

impl NotMoved {
    /// An address that stays where it is.
    #[must_use]
    pub fn stays(vip: impl Into<String>, why: impl Into<String>) -> Self {
        Self { vip: vip.into(), why: why.into(), cause: NotMovedCause::Refused }
    }

    /// An address whose move has no known result.
    #[must_use]
    pub fn unknown(vip: impl Into<String>, why: impl Into<String>) -> Self {
        Self { cause: NotMovedCause::Unknown, ..Self::stays(vip, why) }
    }

    /// An address that stays, because the node `to` has a pending check.
    #[must_use]
    pub fn early(vip: impl Into<String>, to: &str) -> Self {
        let why = format!("{to} has not passed all its checks yet; `cygnet why` names the check");
        Self { cause: NotMovedCause::PendingCheck, ..Self::stays(vip, why) }
    }

    /// An address that had left the node before its move could begin.
    #[must_use]
    pub fn not_held(vip: impl Into<String>) -> Self {
        Self { cause: NotMovedCause::NotHeld, ..Self::stays(vip, NOT_HELD) }
    }

    /// An address that has left the node in another way while its move was prepared.
    pub(crate) fn left_meanwhile(vip: impl Into<String>) -> Self {
        Self { cause: NotMovedCause::LeftMeanwhile, ..Self::stays(vip, NOT_HELD) }
    }

    /// Whether the request has left it open where the address is now.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        matches!(self.cause, NotMovedCause::LeftMeanwhile | NotMovedCause::Unknown)
    }

    /// Whether the address is not on this node any more, so that nothing is left to move.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        matches!(self.cause, NotMovedCause::NotHeld | NotMovedCause::LeftMeanwhile)
    }
}

/// The effect of a move on the connections of its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionFate {
    Survive,
    /// They break when their clients send next, for this reason.
    Break(String),
    /// They are reset before the move, because no packet of theirs would arrive afterwards.
    Reset(String),
}

impl ConnectionFate {
    fn reason(&self) -> Option<&String> {
        match self {
            Self::Survive => None,
            Self::Break(why) | Self::Reset(why) => Some(why),
        }
    }
}

/// The count of the connections, where no list of them goes to the new holder.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Count {
    Pending,
    Known(FlowCounts),
    Failed(String),
}

/// How far a move has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MoveStage {
    /// With the time at which the peer last confirmed a step.
    Preparing(Time),
    /// Only the peer can end this stage, or its silence.
    Offered,
    /// The peer's advert has arrived.
    Taken,
    /// The peer will not take the address, for this reason.
    Refused(String),
    /// The peer may have taken the address, or may yet.
    Unknown(String),
}

/// One address that is to move.
pub(crate) struct PlannedMove {
    vip: String,
    to: u64,
    since: Time,
    stage: MoveStage,
    fate: ConnectionFate,
    /// Why the UDP flows start again, even if the connections survive.
    why_udp_restarts: Option<String>,
    count: Count,
}

impl PlannedMove {
    /// A move whose connections the new holder forwards.
    pub(crate) fn with_forwarding(now: Time, vip: &str, to: u64, why_udp_restarts: Option<String>) -> Self {
        let counting = Self::with_count(now, vip, to, ConnectionFate::Survive, why_udp_restarts);
        Self { count: Count::Known(FlowCounts::default()), ..counting }
    }

    /// A move that waits for [`PlannedMoves::on_counted`].
    pub(crate) fn with_count(
        now: Time,
        vip: &str,
        to: u64,
        fate: ConnectionFate,
        why_udp_restarts: Option<String>,
    ) -> Self {
        Self {
            vip: vip.to_owned(),
            to,
            since: now,
            stage: MoveStage::Preparing(now),
            fate,
            why_udp_restarts,
            count: Count::Pending,
        }
    }

    pub(crate) fn vip(&self) -> &str {
        &self.vip
    }

    /// The new holder.
    pub(crate) fn to(&self) -> u64 {
        self.to
    }

    pub(crate) fn age(&self, now: Time) -> Duration {
        now.since(self.since)
    }

    pub(crate) fn is_counting(&self) -> bool {
        self.count == Count::Pending
    }

    pub(crate) fn stage(&self) -> &MoveStage {
        &self.stage
    }

    /// The result for the operator. `listed`: the counts at the move, if its connections continue here.
    pub(crate) fn moved(&self, to: String, took: Duration, listed: Option<FlowCounts>) -> Moved {
        let (counts, uncounted) = match (listed, &self.count) {
            (Some(counts), _) | (None, &Count::Known(counts)) => (counts, None),
            (None, Count::Pending) => (FlowCounts::default(), None),
            (None, Count::Failed(why)) => (FlowCounts::default(), Some(why.clone())),
        };
        let flows_break = self.fate.reason().or(self.why_udp_restarts.as_ref()).filter(|_| counts.udp > 0);
        Moved {
            vip: self.vip.clone(),
            to,
            took_ms: milliseconds(took),
            connections: counts.connections,
            uncounted,
            breaks: self.fate.reason().cloned(),
            reset: matches!(self.fate, ConnectionFate::Reset(_)),
            flows: counts.udp,
            flows_break: flows_break.cloned(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    DryRun,
    ToBestStandby,
    /// An operator has chosen the new holder, so a better standby must not preempt it.
    ToNamedNode,
}

/// A request whose moves have not all ended.
pub(crate) struct OpenRequest {
    /// Identifies an operator's request; `None` if the node has started it.
    ticket: Option<u64>,
    kind: RequestKind,
    moves: Vec<PlannedMove>,
    /// The moves that have ended.
    reply: MoveReply,
}

impl OpenRequest {
    pub(crate) fn new(ticket: Option<u64>, request: &MoveRequest) -> Self {
        let kind = if request.dry_run {
            RequestKind::DryRun
        } else if ticket.is_some() && request.to.is_some() {
            RequestKind::ToNamedNode
        } else {
            RequestKind::ToBestStandby
        };
        Self { ticket, kind, moves: Vec::new(), reply: MoveReply::default() }
    }

    /// Adds the move of an address, or the reason why it cannot begin.
    pub(crate) fn add(&mut self, begun: Result<PlannedMove, NotMoved>) {
        match begun {
            Ok(planned) => self.moves.push(planned),
            Err(not_moved) => self.reply.refused.push(not_moved),
        }
    }

    /// Ends the moves for which `result_of` has a result.
    pub(crate) fn collect_results(
        &mut self,
        mut result_of: impl FnMut(&PlannedMove, RequestKind) -> Option<Result<Moved, NotMoved>>,
    ) {
        for planned in std::mem::take(&mut self.moves) {
            match result_of(&planned, self.kind) {
                None => self.moves.push(planned),
                Some(Ok(moved)) => self.reply.moved.push(moved),
                Some(Err(not_moved)) => self.reply.refused.push(not_moved),
            }
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.moves.is_empty()
    }

    /// The reply with its ticket, if an operator waits for it.
    pub(crate) fn into_reply(self) -> Option<(u64, MoveReply)> {
        debug_assert!(self.is_complete(), "a reply names every address of its request");
        Some((self.ticket?, self.reply))
    }
}

/// The next steps of a move whose connections were counted or reset.
#[derive(Default)]
pub(crate) struct AfterCount {
    /// The connections must be reset first, for this reason.
    pub(crate) reset: Option<String>,
    /// This peer can take the address now.
    pub(crate) takeover_by: Option<u64>,
}

/// The open requests.
#[derive(Default)]
pub(crate) struct PlannedMoves(Vec<OpenRequest>);

impl PlannedMoves {
    fn real_moves(&self) -> impl Iterator<Item = &PlannedMove> {
        self.0.iter().filter(|request| request.kind != RequestKind::DryRun).flat_map(|request| &request.moves)
    }

    fn move_of(&mut self, vip: &str) -> Option<&mut PlannedMove> {
        let real = self.0.iter_mut().filter(|request| request.kind != RequestKind::DryRun);
        real.flat_map(|request| &mut request.moves).find(|planned| planned.vip == vip)
    }

    /// Whether nothing is to move.
    pub(crate) fn is_empty(&self) -> bool {
        self.real_moves().next().is_none()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= REQUESTS_MAX
    }

    /// Whether a move of this virtual router is in progress.
    pub(crate) fn has_move(&self, vip: &str) -> bool {
        self.real_moves().any(|planned| planned.vip == vip)
    }

    pub(crate) fn push(&mut self, request: OpenRequest) {
        self.0.push(request);
    }

    pub(crate) fn take_all(&mut self) -> Vec<OpenRequest> {
        std::mem::take(&mut self.0)
    }

    /// Gives an operator's request the move that the node has begun itself, if that goes to the node `to`, or to any.
    /// Returns whether there is such a move.
    pub(crate) fn adopt_own_move(
        &mut self,
        vip: &str,
        to: Option<&str>,
        peers: &Peers,
        request: &mut OpenRequest,
    ) -> bool {
        let mut own_requests = self.0.iter_mut().filter(|own| own.ticket.is_none());
        let found = own_requests.find_map(|own| Some((own.moves.iter().position(|it| it.vip == vip)?, own)));
        let Some((position, own)) = found else { return false };
        let new_holder = peers.name(own.moves[position].to);
        if to.is_some_and(|named| named != new_holder) {
            return false;
        }
        if request.kind == RequestKind::DryRun {
            request.reply.moved.push(own.moves[position].moved(new_holder, Duration::ZERO, None));
        } else {
            request.moves.push(own.moves.remove(position));
        }
        true
    }

    pub(crate) fn on_progress(&mut self, now: Time, vip: &str) {
        if let Some(PlannedMove { stage: MoveStage::Preparing(progress), .. }) = self.move_of(vip) {
            *progress = now;
        }
    }

    /// Records that the connections cannot be kept. That ends a move which has not been offered yet.
    pub(crate) fn on_failed(&mut self, vip: &str, why: &str) {
        let Some(planned) = self.move_of(vip) else { return };
        if let MoveStage::Preparing(_) = planned.stage {
            planned.stage = MoveStage::Refused(why.to_owned());
        } else {
            planned.fate = ConnectionFate::Break(why.to_owned());
            planned.count = Count::Failed(why.to_owned());
        }
    }

    /// Records the offer of an address, or its end.
    pub(crate) fn set_stage(&mut self, vip: &str, stage: MoveStage) {
        if let Some(planned) = self.move_of(vip) {
            planned.stage = stage;
        }
    }

    /// Records the number of an address's connections.
    pub(crate) fn on_counted(&mut self, vip: &str, count: &Result<FlowCounts, String>) -> AfterCount {
        let mut next = AfterCount::default();
        for request in &mut self.0 {
            for planned in request.moves.iter_mut().filter(|it| it.vip == vip && it.is_counting()) {
                planned.count = count.clone().map_or_else(Count::Failed, Count::Known);
                match (&planned.fate, count) {
                    _ if request.kind == RequestKind::DryRun => {}
                    (ConnectionFate::Reset(why), Ok(FlowCounts { connections: 1.., .. })) => {
                        next.reset = Some(why.clone());
                    }
                    _ => next.takeover_by = Some(planned.to),
                }
            }
        }
        next
    }

    /// Records the attempt to reset an address's connections. The move goes on even if that has failed.
    pub(crate) fn on_reset(&mut self, vip: &str, has_succeeded: bool) -> AfterCount {
        let mut next = AfterCount::default();
        let real = self.0.iter_mut().filter(|request| request.kind != RequestKind::DryRun);
        for planned in real.flat_map(|request| &mut request.moves).filter(|planned| planned.vip == vip) {
            let ConnectionFate::Reset(why) = &planned.fate else { continue };
            if !has_succeeded {
                planned.fate = ConnectionFate::Break(why.clone());
            }
            next.takeover_by = Some(planned.to);
        }
        next
    }
}
