//! Decides whose turn it is to run a hook for an event.
//!
//! Of the nodes that have the event, the one with the lowest ticket runs it. Among equals that is the node of the event,
//! and then the one with the lowest id. All tickets begin at 0, and a node whose attempt has failed draws one above all
//! others. Tickets only grow, so a late report can make a node wait, but cannot give two nodes the turn.

use cygnet_base::coverage;
use cygnet_base::time::Time;

use super::Inputs;
use super::queue::{Queue, Waiting};
use crate::shared::view::{CHANGE_TIME, Peer, Presence};
use crate::types::hooks::{HooksReport, Progress};
use crate::types::report::Phase;

/// The node that is to run the hook for an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Runner {
    Local,
    Peer,
    /// Not decided yet.
    Undecided,
}

/// A node that can run an event. The least one has the turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    ticket: u32,
    /// The event is not of this node's process.
    is_substitute: bool,
    id: u64,
}

enum Standing {
    Candidate(Candidate),
    /// The node will say in a moment whether it has the event, or has run it.
    Unknown,
    Absent,
}

/// The other nodes, for one hook.
pub(super) struct Turns<'t> {
    inputs: &'t Inputs<'t>,
    /// This node's id, and the incarnation of its process.
    own: (u64, u64),
    peers: Vec<(&'t Peer, Option<(&'t HooksReport, &'t Progress)>)>,
    now: Time,
}

impl<'t> Turns<'t> {
    pub(super) fn new(inputs: &'t Inputs<'t>, own: (u64, u64), queue: &Queue, now: Time) -> Self {
        let progress = |peer: &'t Peer| {
            let last = peer.last_report.as_deref()?;
            let report = last.hooks.as_ref().filter(|report| report.epoch == inputs.epoch)?;
            let progress = report.hooks.get(&queue.hook().name)?;
            // With another filter, a node counts other events as done.
            let is_same = progress.turn?.filter == queue.filter();
            is_same.then_some((report, progress))
        };
        let peers = inputs.view.balancers().filter(|_| !queue.hook().local);
        Self { inputs, own, peers: peers.map(|peer| (peer, progress(peer))).collect(), now }
    }

    /// The last progress of each node, with its id and incarnation. That of a node which has gone counts too.
    pub(super) fn progress(&self) -> impl Iterator<Item = ((u64, u64), &Progress)> {
        self.peers
            .iter()
            .filter_map(|(peer, last)| last.map(|(report, progress)| ((peer.id, report.life), progress)))
    }

    fn connected(&self) -> impl Iterator<Item = &Progress> {
        let connected = self.peers.iter().filter(|(peer, _)| peer.presence == Presence::Connected);
        connected.filter_map(|(_, last)| last.map(|(_, progress)| progress))
    }

    /// Whether no commit is to be expected, or no other node would get the event.
    fn is_alone(&self) -> bool {
        let view = self.inputs.view;
        let lacks_leader = view.leader.is_none_or(|id| view.peer(id).is_some_and(|leader| !leader.has_link));
        lacks_leader || self.connected().next().is_none()
    }

    /// A report can arrive over a new link before its node counts as connected. Its ticket holds then, and so must its run.
    pub(super) fn is_running_elsewhere(&self) -> bool {
        let returning = self.peers.iter().filter(|(peer, _)| peer.has_link && peer.is_expected());
        let runs_there = returning.filter_map(|(_, last)| *last).any(|(_, progress)| progress.running);
        coverage::mark_if("hooks: a node runs a hook as its link returns", || runs_there);
        runs_there || self.connected().any(|progress| progress.running)
    }

    /// The highest ticket of another node for the committed event of this number.
    pub(super) fn last_ticket(&self, number: Option<u64>) -> u32 {
        let turns = self.progress().filter_map(|(_, progress)| progress.turn);
        turns.filter(|turn| Some(turn.number) == number).map(|turn| turn.ticket).max().unwrap_or(0)
    }

    pub(super) fn runner(&self, queue: &Queue, waiting: &Waiting, is_stopping: bool) -> Runner {
        let (is_own, queued) = (waiting.is_of(self.own), self.now.since(waiting.since));
        let local_if = |is_due| if is_due { Runner::Local } else { Runner::Undecided };
        if queue.hook().local {
            return Runner::Local;
        }
        // A stopping node takes over no events.
        let may_run = is_own || !is_stopping;
        let Some(number) = waiting.number else {
            // No other node has the event yet. That of an earlier process may turn out to be committed, and done.
            return local_if(is_own && self.is_alone() || may_run && queued >= CHANGE_TIME);
        };
        if is_own && waiting.ticket == 0 {
            return Runner::Local;
        }
        let own = Candidate { ticket: waiting.ticket, is_substitute: !is_own, id: self.own.0 };
        let mut candidates = vec![own];
        for (peer, last) in &self.peers {
            match self.standing(peer, *last, queue, (waiting, number)) {
                Standing::Candidate(candidate) => candidates.push(candidate),
                Standing::Unknown => return Runner::Undecided,
                Standing::Absent => {}
            }
        }
        if candidates.iter().min() == Some(&own) { local_if(may_run) } else { Runner::Peer }
    }

    fn standing(
        &self,
        peer: &Peer,
        last: Option<(&HooksReport, &Progress)>,
        queue: &Queue,
        (waiting, number): (&Waiting, u64),
    ) -> Standing {
        // The event, or the configuration with its hook, may still be on its way to that node.
        let is_new = self.now.since(waiting.committed_at) < CHANGE_TIME;
        // A new process can commit an event before its first report has arrived.
        let is_of_successor = waiting.node == peer.id
            && last.is_none_or(|(report, _)| {
                report.life != waiting.life && (report.stopping || peer.presence != Presence::Connected)
            });
        // A process that is being upgraded has closed its links itself, and leaves the decision to the next one.
        let is_cut_off = self.inputs.view.phase == Phase::Upgrading && !peer.has_link;
        // The next process of a stopped node takes its turn as soon as it has this node's report.
        let is_returning = peer.has_stopped() && peer.is_expected();
        if is_cut_off || peer.has_link && (is_returning || is_new && is_of_successor) {
            coverage::mark_if("hooks: an upgrade cuts off the node that may have the turn", || is_cut_off);
            coverage::mark_if("hooks: a stopped node returns while an event waits", || {
                !is_cut_off && is_returning
            });
            coverage::mark_if("hooks: an event arrives before the first report of its process", || {
                !is_cut_off && is_new && is_of_successor
            });
            return Standing::Unknown;
        }
        if peer.presence == Presence::Lost || peer.has_stopped() {
            return Standing::Absent;
        }
        // After such a silence, as in a failed upgrade of this node, the other one may have taken the turn.
        if peer.presence == Presence::Restarting && peer.report_age >= CHANGE_TIME {
            return Standing::Unknown;
        }
        let Some((report, progress)) = last else {
            let will_report = is_new || peer.is_expected() || peer.is_starting(self.now);
            return if will_report { Standing::Unknown } else { Standing::Absent };
        };
        let is_substitute = !waiting.is_of((peer.id, report.life));
        let lags = !is_new && progress.turn.is_some_and(|turn| turn.seen < number);
        // The node fails on an event that this one does not have, so it may never get to this event.
        let is_stuck = progress.turn.is_some_and(|turn| turn.ticket > 0 && queue.began_after(turn.number));
        if is_stuck || is_substitute && (lags || report.stopping || progress.from >= number) {
            return Standing::Absent;
        }
        let ticket = progress.turn.filter(|turn| turn.number == number).map_or(0, |turn| turn.ticket);
        Standing::Candidate(Candidate { ticket, is_substitute, id: peer.id })
    }
}
