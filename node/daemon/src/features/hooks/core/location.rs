//! Tracks the node to which the network delivers an address.
//!
//! A hook's result does not settle that: a call that has timed out may complete later, and others can use the same API. So
//! the results of `verify` and the arrivals of real clients count too.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::Mode;
use cygnet_ha::vip::{Role, VipView};

use super::followers::Runs;
use crate::types::hooks::{AssignmentReport, Doubt, HookOutcome};

/// A standby reports clients for this long after the last one. Also the most that a sample may be late.
const RECENT: Duration = Duration::from_secs(3);
/// A series of arrivals ends after this gap. It exceeds [`RECENT`] by the delay of a report, so clients that a standby passes
/// on never seem to miss the holder.
const SILENCE: Duration = Duration::from_secs(6);
/// A single sample on a standby may be from before the move.
const STRAY_SAMPLES: u32 = 2;
/// The end of a series of this length is suspicious.
const STEADY_SAMPLES: u32 = 5;

/// The facts about one address at one moment.
pub(super) struct Evidence<'e> {
    /// The name of this node.
    pub(super) node: &'e str,
    pub(super) vip: &'e VipView,
    pub(super) runs: &'e Runs,
    /// The only holder, and the outcome of its hooks.
    pub(super) holder: Option<(&'e str, &'e HookOutcome)>,
    /// The reports of the connected nodes, with their names.
    pub(super) peers: Vec<(&'e str, &'e AssignmentReport)>,
    /// When a new client has last arrived at this node.
    pub(super) last_arrival: Option<Time>,
}

#[derive(Default)]
pub(super) struct Location {
    /// The node to which the latest evidence points.
    pub(super) assignee: Option<String>,
    /// [`AssignmentReport::gets_clients`].
    pub(super) gets_clients: bool,
    /// [`AssignmentReport::is_assignee`].
    pub(super) is_assignee: bool,
    pub(super) doubt: Option<Doubt>,
    holds: bool,
    last_arrival: Option<Time>,
    /// The length of the current series of arrivals in this role.
    samples: u32,
    /// Arrivals up to this time may have come through the former holder.
    forwarded_until: Time,
}

impl Location {
    /// Returns whether the clients suggest a new assignment: they begin to arrive at a standby, or cease at the holder.
    pub(super) fn update(&mut self, evidence: &Evidence<'_>, now: Time) -> bool {
        let is_suspicious = self.count_arrivals(evidence, now);
        if let Some(assignee) = self.find_assignee(evidence) {
            self.assignee = Some(assignee.to_owned());
        }
        let has_failed = matches!(evidence.holder, Some((_, HookOutcome::Failed(_))));
        self.is_assignee = has_failed && self.assignee.as_deref() == Some(evidence.node);
        self.doubt = self.find_doubt(evidence);
        is_suspicious
    }

    /// Whether clients arrive at this node.
    pub(super) fn has_clients(&self) -> bool {
        self.samples > 0
    }

    pub(super) fn are_clients_stranded(&self) -> bool {
        matches!(self.doubt, Some(Doubt::ClientsAt(_)))
    }

    fn count_arrivals(&mut self, evidence: &Evidence<'_>, now: Time) -> bool {
        let Evidence { vip, last_arrival, .. } = *evidence;
        if std::mem::replace(&mut self.last_arrival, last_arrival) != last_arrival {
            self.samples = self.samples.saturating_add(1);
        }
        let holds = vip.role == Role::Active;
        if std::mem::replace(&mut self.holds, holds) != holds {
            self.samples = 0;
        }
        if vip.moved.sends_on.is_some() {
            self.forwarded_until = now + RECENT;
        }
        let gap = last_arrival.map_or(Duration::MAX, |last| now.since(last));
        let has_ceased = gap >= SILENCE && std::mem::take(&mut self.samples) >= STEADY_SAMPLES;
        let had_clients = self.gets_clients;
        self.gets_clients = !holds && self.samples >= STRAY_SAMPLES && gap < RECENT;
        if holds { has_ceased } else { self.gets_clients && !had_clients && vip.moved.left.is_none() }
    }

    /// `None` if there is no new evidence.
    fn find_assignee<'e>(&self, evidence: &Evidence<'e>) -> Option<&'e str> {
        if let Some((holder, HookOutcome::Succeeded | HookOutcome::Unknown)) = evidence.holder {
            return Some(holder);
        }
        let is_reached = self.holds && self.has_clients() && self.last_arrival > Some(self.forwarded_until);
        if is_reached || self.gets_clients {
            return Some(evidence.node);
        }
        evidence.find_peer(|it| it.gets_clients || it.is_assignee && self.assignee.is_none())
    }

    fn find_doubt(&self, evidence: &Evidence<'_>) -> Option<Doubt> {
        let Evidence { node, vip, runs, .. } = *evidence;
        // During a planned move the clients are served wherever they arrive.
        let is_forwarded = runs.is_takeover_open && vip.moved.sends_on.is_some();
        if !self.holds || self.has_clients() || is_forwarded || vip.mode != Mode::Hold || vip.spread.is_some()
        {
            return None;
        }
        if let Some(standby) = evidence.find_peer(|it| it.gets_clients) {
            return Some(Doubt::ClientsAt(standby.to_owned()));
        }
        // Without `verify`, the hook may only send a notification.
        let other = self.assignee.as_ref().filter(|assignee| *assignee != node && runs.is_verified());
        runs.is_takeover_open.then(|| other.cloned().map_or(Doubt::Unconfirmed, Doubt::StillAt))
    }
}

impl<'e> Evidence<'e> {
    fn find_peer(&self, matches: impl Fn(&AssignmentReport) -> bool) -> Option<&'e str> {
        self.peers.iter().find(|(_, report)| matches(report)).map(|(name, _)| *name)
    }
}
