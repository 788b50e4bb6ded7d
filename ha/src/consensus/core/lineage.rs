//! Logs that contradict each other.
//!
//! Raft assumes that disks forget nothing, and compares nothing below its commit index. A disk restored from a backup
//! has forgotten: its node may commit new entries at indices that another node has already filled, and the two logs
//! diverge. So this module compares each message of a leader with the entries committed on this node.
//!
//! ```text
//!   a leader's entry contradicts a committed one ──> it is not taken, nothing is acknowledged, all members are told
//!      the leader is asked for its whole state  ──> it has all that operators have changed here: this node begins anew from it
//!                                                ──> it lacks something: an operator has to decide which log is right
//! ```

use std::collections::BTreeMap;

use prost::Message as _;
use raft::eraftpb::{Entry, HardState, Message, MessageType};
use raft::{RawNode, StateRole};

use super::recover::command_of;
use super::{Core, CoreError, Rejected, mix, raft_config};
use crate::consensus::logger::logger;
use crate::consensus::store::mirror::Mirror;
use crate::consensus::store::{LogStore, Stored};
use crate::state::{Command, Kind, Origin, State};

/// Ticks between two reports of a node whose log contradicts the leader's: one second.
const REPORT_INTERVAL: u64 = 20;

/// Ticks for which such a report is valid: 5 s.
const REPORT_LIFETIME: u64 = 100;

/// Ticks before a refused snapshot is requested or sent again: 10 s. It may be several MiB.
const SNAPSHOT_RETRY_TICKS: u64 = 200;

/// Ticks for which a leader does not campaign after a quorum has contradicted its log: 10 s.
const PASSIVE_TICKS: u64 = 200;

/// The largest random step between two terms. Raft takes two entries with the same index and term to be equal, which
/// holds only while no term has two leaders. But after a restore the next term might be one that was used before.
pub(super) const TERM_STEPS: u64 = 1 << 12;

/// Two logs have different entries at a committed index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// The node whose log contradicts the leader's.
    pub node: u64,
    /// The leader.
    pub leader: u64,
    /// The first index that is known to differ.
    pub index: u64,
}

/// The report that such a node sends to all members.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct ConflictReport {
    #[prost(uint64, tag = "1")]
    leader: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    /// The sender requests a snapshot of the leader's state.
    #[prost(bool, tag = "3")]
    wants_state: bool,
}

/// The known contradictions, and the progress of resolving them.
#[derive(Default)]
pub(super) struct Lineage {
    /// The contradiction between this node's log and the leader's.
    own: Option<Contradiction>,
    /// The contradictions that other nodes have reported, with the tick of the last report.
    others: BTreeMap<u64, (Contradiction, u64)>,
    /// The earliest tick at which this node may request the leader's snapshot.
    request_at: u64,
    /// Until which tick messages that would trigger another snapshot are ignored, and why.
    refused: Option<(u64, Rejected)>,
    /// The node that has requested a snapshot, and when each node last got one.
    asked: Option<u64>,
    served: BTreeMap<u64, u64>,
    /// This node does not campaign before this tick.
    passive_until: u64,
    /// The number of entries discarded when this node adopted the leader's state.
    given_up: Option<u64>,
}

impl<S: LogStore> Core<S> {
    /// The contradictions that this node knows of, its own first.
    pub fn contradictions(&self) -> Vec<Contradiction> {
        let others = self.lineage.others.values().filter(|(_, at)| self.ticks < at + REPORT_LIFETIME);
        self.lineage.own.into_iter().chain(others.map(|(found, _)| *found)).collect()
    }

    /// Whether this node's log contradicts the leader's, so that it receives no committed entries.
    pub fn is_contradicted(&self) -> bool {
        self.lineage.own.is_some()
    }

    /// The number of entries discarded, if this node has adopted the leader's state since the last call. None of them
    /// was an operator's change.
    pub fn take_given_up(&mut self) -> Option<u64> {
        self.lineage.given_up.take()
    }

    /// Compares a message with the entries committed here.
    pub(super) fn compare(
        &mut self,
        from: u64,
        kind: MessageType,
        message: &Message,
        state: Option<&State>,
    ) -> Result<(), Rejected> {
        if kind == MessageType::MsgAppendResponse && !message.reject && message.index > self.last_in_raft() {
            return Err(self.reject_excess_ack(from, message));
        }
        if message.term < self.term() {
            return Ok(());
        }
        match &self.lineage.refused {
            // Raft would report the missing entries, and get the same snapshot again.
            Some((until, reason))
                if kind == MessageType::MsgAppend
                    && self.ticks < *until
                    && message.index > self.last_in_raft() =>
            {
                return Err(reason.clone());
            }
            _ if self.is_waiting() => return Ok(()),
            _ => {}
        }
        match (kind, state) {
            (MessageType::MsgAppend, _) => self.compare_entries(from, message),
            (MessageType::MsgSnapshot, Some(state)) => self.compare_state(from, message, state),
            _ => Ok(()),
        }
    }

    fn last_in_raft(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Handles an acknowledgement beyond the end of our log. Nodes that do not compare logs acknowledge their commit
    /// index, even if the leader's log is shorter.
    fn reject_excess_ack(&mut self, from: u64, message: &Message) -> Rejected {
        if self.is_leader() && message.term == self.term() {
            let found =
                Contradiction { node: from, leader: self.settings.id, index: self.last_in_raft() + 1 };
            self.lineage.others.insert(from, (found, self.ticks));
        }
        Rejected("acknowledges entries that were never sent".to_owned())
    }

    fn compare_entries(&mut self, from: u64, message: &Message) -> Result<(), Rejected> {
        let log = &self.node.raft.raft_log;
        let (committed, last) = (log.committed, log.last_index());
        let before = std::iter::once((message.index, message.log_term, None));
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term, Some(entry)));
        let mut agrees = false;
        for (index, term, entry) in before.chain(entries).take_while(|(index, ..)| *index <= last) {
            let known = log.term(index).unwrap_or(0);
            let own = self.node.store().entry(index);
            let altered =
                entry.zip(own).is_some_and(|(new, own)| known == term && !same(new, own) && own.term == term);
            if altered || (known != 0 && known != term && index <= committed) {
                return Err(self.contradicted(from, index));
            }
            if known != term {
                // Above the commit index a leader's entries replace ours; below the start of the log nothing is
                // known.
                continue;
            }
            agrees |= index >= committed;
        }
        if agrees {
            self.lineage.own = None;
        }
        Ok(())
    }

    fn contradicted(&mut self, leader: u64, index: u64) -> Rejected {
        let known = self.lineage.own.filter(|own| own.leader == leader);
        let index = known.map_or(index, |own| own.index.min(index));
        self.lineage.own = Some(Contradiction { node: self.settings.id, leader, index });
        Rejected(format!("entry {index} is another one here, where it is committed"))
    }

    /// Accepts a leader's snapshot only if it contains all changes by operators that this node has.
    fn compare_state(&mut self, from: u64, message: &Message, state: &State) -> Result<(), Rejected> {
        let position = message.get_snapshot().get_metadata();
        let log = &self.node.raft.raft_log;
        let known = log.term(position.index).unwrap_or(0);
        let contradicts = known != 0 && known != position.term && position.index <= log.committed;
        if known == position.term
            || (position.index <= log.committed && !contradicts && self.lineage.own.is_none())
        {
            return Ok(());
        }
        let proved = contradicts || self.lineage.own.is_some();
        let lacks = self.lacks(state);
        if lacks.unwrap_or(proved) {
            let index = position.index.min(log.committed);
            let reason = self.contradicted(from, index);
            self.on_snapshot_refused(&reason);
            return Err(reason);
        }
        if proved {
            self.reset_log().map_err(|error| Rejected(error.to_string()))?;
        }
        Ok(())
    }

    /// Whether another state lacks an operator's change that this node has; `None` if that cannot be determined.
    fn lacks(&self, other: &State) -> Option<bool> {
        let applied = self.state.index();
        let log = self.node.store().log_after(0).rev().filter(|entry| entry.index <= applied);
        // A state with the newest change also has all earlier ones.
        if let Some(origin) = log.filter_map(operator_origin).next()
            && let Some(knows) = other.knows(origin)
        {
            return Some(!knows);
        }
        let Some(ours) = self.state.configuration().current() else { return Some(false) };
        match other.configuration().get(ours.version) {
            Some(theirs) => Some(theirs != ours),
            None => (other.version() < ours.version).then_some(true),
        }
    }

    /// Discards the log, as if the disk were lost, to adopt the leader's state. The disk keeps the old log until that
    /// is written.
    fn reset_log(&mut self) -> Result<(), CoreError> {
        let (term, vote) = (self.term(), self.node.raft.vote);
        let hard_state = HardState { term, vote, commit: 0 };
        let stored = Stored { hard_state, epoch: self.epoch, lost: true, ..Stored::default() };
        let given_up = self.lineage.own.map(|own| (self.last() + 1).saturating_sub(own.index));
        self.node = RawNode::new(&raft_config(&self.settings, 0), Mirror::new(stored), &logger())?;
        (self.lost, self.commit_unsaved, self.log_bytes) = (true, false, 0);
        self.lineage = Lineage { given_up: Some(given_up.unwrap_or(0)), ..Lineage::default() };
        self.follow_members();
        Ok(())
    }

    /// Records that the leader's snapshot was refused, so that it is not sent again at once.
    pub(super) fn on_snapshot_refused(&mut self, reason: &Rejected) {
        self.lineage.refused = Some((self.ticks + SNAPSHOT_RETRY_TICKS, reason.clone()));
    }

    /// Handles a peer's report that its log contradicts a leader's.
    pub(super) fn on_contradiction(&mut self, from: u64, message: &Message) {
        let Some(ConflictReport { leader, index, wants_state }) = report(message) else { return };
        self.lineage.others.insert(from, (Contradiction { node: from, leader, index }, self.ticks));
        let lately =
            self.lineage.served.get(&from).is_some_and(|at| self.ticks < at + SNAPSHOT_RETRY_TICKS / 2);
        if wants_state && leader == self.settings.id && self.is_leader() && !lately {
            self.lineage.served.insert(from, self.ticks);
            self.lineage.asked = Some(from);
        }
    }

    /// Sends the newest snapshot to a node that has requested it.
    pub(super) fn serve_state(&mut self) -> Result<(), CoreError> {
        let Some(peer) = self.lineage.asked.take() else { return Ok(()) };
        self.compact()?;
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer) {
            progress.matched = 0;
            progress.become_probe();
            progress.next_idx = 1;
        }
        Ok(())
    }

    /// The reports that are due at this tick.
    pub(super) fn report_contradiction(&mut self) -> Vec<Message> {
        let Some(own) = self.lineage.own.filter(|_| self.ticks.is_multiple_of(REPORT_INTERVAL)) else {
            return Vec::new();
        };
        let wants_state = self.ticks >= self.lineage.request_at;
        if wants_state {
            self.lineage.request_at = self.ticks + SNAPSHOT_RETRY_TICKS;
        }
        let report = ConflictReport { leader: own.leader, index: own.index, wants_state };
        let others = self.voters().iter().chain(self.learners()).filter(|id| **id != self.settings.id);
        let message = |to: &u64| Message {
            msg_type: MessageType::MsgUnreachable as i32,
            from: self.settings.id,
            to: *to,
            term: self.term(),
            context: report.encode_to_vec(),
            ..Message::default()
        };
        others.map(message).collect()
    }

    /// Steps down if a quorum contradicts this leader: it can commit nothing, and the others could.
    pub(super) fn step_down_if_contradicted(&mut self) {
        let own = self.settings.id;
        if self.is_leader() {
            self.lineage.own = None;
        }
        let against = |id: &&u64| {
            let said = self.lineage.others.get(id);
            said.is_some_and(|(found, at)| found.leader == own && self.ticks < at + REPORT_LIFETIME)
        };
        if self.is_leader() && self.voters().iter().filter(against).count() > self.voters().len() / 2 {
            self.lineage.passive_until = self.ticks + PASSIVE_TICKS;
            let term = self.term();
            self.node.raft.become_follower(term, 0);
        }
        if !self.is_leader() && self.ticks < self.lineage.passive_until {
            self.node.raft.election_elapsed = 0;
        }
    }

    /// Raises the term by a random step when this node has just begun to campaign: see [`TERM_STEPS`].
    pub(super) fn randomize_term(&mut self, before: StateRole) {
        let asked = self.node.raft.term;
        if before != StateRole::PreCandidate || self.node.raft.state != StateRole::Candidate {
            return;
        }
        let term = asked + self.draw_steps();
        let raft = &mut self.node.raft;
        raft.term = term;
        let votes = |message: &&mut Message| {
            message.get_msg_type() == MessageType::MsgRequestVote && message.term == asked
        };
        raft.msgs.iter_mut().filter(votes).for_each(|message| message.term = term);
    }

    /// Raises the term of a sole voter, which needs no votes and leads within one tick.
    pub(super) fn randomize_sole_voter_term(&mut self) {
        let raft = &self.node.raft;
        let begins = raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        if begins && raft.state == StateRole::Follower && self.voters() == [self.settings.id] {
            self.node.raft.term += self.draw_steps();
        }
    }

    fn draw_steps(&self) -> u64 {
        let term = self.node.raft.term;
        let drawn = match self.settings.seed {
            Some(seed) => mix(mix(seed ^ self.settings.id) ^ term),
            None => rand::random(),
        };
        drawn % self.settings.term_steps.max(1)
    }

    /// Limits acknowledgements to the index that the leader has sent. Raft acknowledges the whole commit index, which
    /// is wrong after a restore. `answers`: the number of outgoing messages before the leader's was handled.
    pub(super) fn acknowledge_at_most(&mut self, sent: u64, answers: usize) {
        for answer in self.node.raft.msgs.iter_mut().skip(answers) {
            if answer.get_msg_type() == MessageType::MsgAppendResponse && !answer.reject {
                answer.index = answer.index.min(sent);
            }
        }
    }
}

/// The last index that a leader's message describes.
pub(super) fn last_covered_index(kind: MessageType, message: &Message) -> Option<u64> {
    match kind {
        MessageType::MsgAppend => Some(message.index + message.entries.len() as u64),
        MessageType::MsgSnapshot => Some(message.get_snapshot().get_metadata().index),
        _ => None,
    }
}

/// Whether a message reports a contradiction.
pub(in crate::consensus) fn is_conflict_report(message: &Message) -> bool {
    report(message).is_some()
}

fn report(message: &Message) -> Option<ConflictReport> {
    ConflictReport::decode(message.context.as_slice())
        .ok()
        .filter(|report| report.leader != 0 && report.index != 0)
}

fn same(one: &Entry, other: &Entry) -> bool {
    one.data == other.data && one.entry_type == other.entry_type
}

/// The origin of an entry, if it is an operator's change.
fn operator_origin(entry: &Entry) -> Option<Origin> {
    let command = Command::decode(&command_of(entry)).ok()?;
    match command.kind? {
        // The nodes generate these entries themselves, and will generate them again.
        Kind::Clients(_)
        | Kind::Events(_)
        | Kind::AnnounceTicketKey(_)
        | Kind::UseTicketKey(_)
        | Kind::MoreClients(_)
        | Kind::SetAddresses(_)
        | Kind::AdoptMembers(_) => None,
        _ => command.origin,
    }
}
