//! Logs that contradict each other.
//!
//! Raft rests on disks that forget nothing, and compares nothing below its commit index. Disks that came back from a backup have
//! forgotten: their nodes may agree anew on places that another node has filled already, and both sides go on with other entries under the
//! same numbers. Here each message of a leader is compared with what is committed on this node.
//!
//! ```text
//!   a leader's entry contradicts a committed one ──> it is not taken, nothing is acknowledged, all members are told
//!      the leader is asked for its whole state  ──> it has all that operators have changed here: this node begins anew from it
//!                                                ──> it lacks something: an operator has to decide which log is right
//! ```

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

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

/// A state that was refused is not asked for again, nor sent again, for so long, ticks: 10 s. It may be some MiB.
const STATE_AGAIN: u64 = 200;

/// A leader whose log a quorum contradicts lets the others agree among themselves for so long, ticks: 10 s.
const ASIDE: u64 = 200;

/// A new term is up to so much higher than the one before. Raft's rule that two entries with the same index and term are the same holds only
/// while no term has two leaders: after a restore the next term might be one that was there before.
pub(super) const TERM_STEPS: u64 = 1 << 12;

/// Two logs have different entries at a place that was committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// Whose log contradicts the leader's.
    pub node: u64,
    /// The leader.
    pub leader: u64,
    /// The first place that is known to differ.
    pub index: u64,
}

/// The report that such a node sends to all members.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct ConflictReport {
    #[prost(uint64, tag = "1")]
    leader: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    /// It would look at the leader's whole state.
    #[prost(bool, tag = "3")]
    wants_state: bool,
}

/// What is known of contradictions.
#[derive(Default)]
pub(super) struct Lineage {
    /// This node's log and the leader's.
    own: Option<Contradiction>,
    /// Of other nodes, and when they said so last.
    others: BTreeMap<u64, (Contradiction, u64)>,
    /// When this node may ask for the leader's state.
    ask_at: u64,
    /// Until when what would bring the leader's state again is not answered, and why.
    refused: Option<(u64, Rejected)>,
    /// Who is to get the state, and when each got it last.
    asked: Option<u64>,
    served: BTreeMap<u64, u64>,
    /// This node does not want to lead before.
    aside_until: u64,
    /// Entries that this node gave up when it began anew.
    given_up: Option<u64>,
}

impl<S: LogStore> Core<S> {
    /// The contradictions that this node knows of, its own first.
    pub fn contradictions(&self) -> Vec<Contradiction> {
        let others = self.lineage.others.values().filter(|(_, at)| self.ticks < at + REPORT_LIFETIME);
        self.lineage.own.into_iter().chain(others.map(|(found, _)| *found)).collect()
    }

    /// This node's log contradicts the leader's: nothing that is agreed on arrives here.
    pub fn is_contradicted(&self) -> bool {
        self.lineage.own.is_some()
    }

    /// This node has begun anew from the leader's state: how many of its own entries it gave up. None of them was a change by an operator.
    pub fn take_given_up(&mut self) -> Option<u64> {
        self.lineage.given_up.take()
    }

    /// Compares a message with what is committed here.
    pub(super) fn compare(
        &mut self,
        from: u64,
        kind: MessageType,
        message: &Message,
        state: Option<&State>,
    ) -> Result<(), Rejected> {
        if kind == MessageType::MsgAppendResponse && !message.reject && message.index > self.last_in_raft() {
            return Err(self.acknowledges_too_much(from, message));
        }
        if message.term < self.term() {
            return Ok(());
        }
        match &self.lineage.refused {
            // Raft would say that it lacks what comes before, and get the same state again.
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

    /// Nodes that compare nothing answer with the end of what they have committed, also if a leader's log is shorter.
    fn acknowledges_too_much(&mut self, from: u64, message: &Message) -> Rejected {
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
                // Above what is committed a leader's entries replace ours; below the log's beginning nothing is known.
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

    /// A leader's whole state replaces what is here only if it has all that operators have changed here.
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
            self.state_refused(&reason);
            return Err(reason);
        }
        if proved {
            self.reset_log().map_err(|error| Rejected(error.to_string()))?;
        }
        Ok(())
    }

    /// Whether something that an operator has changed here is missing in another state; `None`: it cannot be told.
    fn lacks(&self, other: &State) -> Option<bool> {
        let applied = self.state.index();
        let log = self.node.store().log_after(0).rev().filter(|entry| entry.index <= applied);
        // With the newest one all before it are there.
        if let Some(origin) = log.filter_map(changed_by).next()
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

    /// The leader's state was refused: it is not to come again at once.
    pub(super) fn state_refused(&mut self, reason: &Rejected) {
        self.lineage.refused = Some((self.ticks + STATE_AGAIN, reason.clone()));
    }

    /// Handles a peer's report that its log contradicts a leader's.
    pub(super) fn on_contradiction(&mut self, from: u64, message: &Message) {
        let Some(ConflictReport { leader, index, wants_state }) = report(message) else { return };
        self.lineage.others.insert(from, (Contradiction { node: from, leader, index }, self.ticks));
        let lately = self.lineage.served.get(&from).is_some_and(|at| self.ticks < at + STATE_AGAIN / 2);
        if wants_state && leader == self.settings.id && self.is_leader() && !lately {
            self.lineage.served.insert(from, self.ticks);
            self.lineage.asked = Some(from);
        }
    }

    /// Sends the newest state to a node that asked for it.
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
        let wants_state = self.ticks >= self.lineage.ask_at;
        if wants_state {
            self.lineage.ask_at = self.ticks + STATE_AGAIN;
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

    /// A leader that a quorum contradicts can decide nothing, and the others could.
    pub(super) fn stand_aside(&mut self) {
        let own = self.settings.id;
        if self.is_leader() {
            self.lineage.own = None;
        }
        let against = |id: &&u64| {
            let said = self.lineage.others.get(id);
            said.is_some_and(|(found, at)| found.leader == own && self.ticks < at + REPORT_LIFETIME)
        };
        if self.is_leader() && self.voters().iter().filter(against).count() > self.voters().len() / 2 {
            self.lineage.aside_until = self.ticks + ASIDE;
            let term = self.term();
            self.node.raft.become_follower(term, 0);
        }
        if !self.is_leader() && self.ticks < self.lineage.aside_until {
            self.node.raft.election_elapsed = 0;
        }
    }

    /// Raft counts terms one by one. A node that has just begun to ask for votes takes a higher one: see [`TERM_STEPS`].
    pub(super) fn lengthen_term(&mut self, before: StateRole) {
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

    /// The only voter asks nobody, and leads within the tick in which it begins.
    pub(super) fn lengthen_term_alone(&mut self) {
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
            None => RandomState::new().hash_one(term),
        };
        drawn % self.settings.term_steps.max(1)
    }

    /// Raft acknowledges all that is committed here, whatever a leader has sent. That is right only as long as no log goes back in time.
    /// `answers`: how many messages there were before the leader's was taken.
    pub(super) fn acknowledge_at_most(&mut self, sent: u64, answers: usize) {
        for answer in self.node.raft.msgs.iter_mut().skip(answers) {
            if answer.get_msg_type() == MessageType::MsgAppendResponse && !answer.reject {
                answer.index = answer.index.min(sent);
            }
        }
    }
}

/// Up to where a leader's message says what the log is.
pub(super) fn covered(kind: MessageType, message: &Message) -> Option<u64> {
    match kind {
        MessageType::MsgAppend => Some(message.index + message.entries.len() as u64),
        MessageType::MsgSnapshot => Some(message.get_snapshot().get_metadata().index),
        _ => None,
    }
}

/// Whether a message tells of a contradiction. Versions that do not know of any drop it.
pub(in crate::consensus) fn tells_of_one(message: &Message) -> bool {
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

/// Whose change by an operator an entry is.
fn changed_by(entry: &Entry) -> Option<Origin> {
    let command = Command::decode(&command_of(entry)).ok()?;
    match command.kind? {
        // What the nodes learn and tend by themselves; they do so again.
        Kind::Clients(_)
        | Kind::Events(_)
        | Kind::AnnounceTicketKey(_)
        | Kind::UseTicketKey(_)
        | Kind::MoreClients(_)
        | Kind::AdoptMembers(_) => None,
        _ => command.origin,
    }
}
