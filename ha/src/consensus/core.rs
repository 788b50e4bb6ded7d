//! Raft as a pure step machine: ticks, messages and proposals in; messages and applied entries out.
//!
//! ```text
//!   tick, step, propose ──> RawNode ──> advance: write to the store (durable) ──> messages out
//!                                          └──> committed entries ──> State::apply ──> outcomes out
//! ```
//! No message is sent before the state that it depends on is durable. After an error the core must not be used again:
//! the node continues with its last state.

pub(super) mod lineage;
mod members;
pub(super) mod reads;
mod recover;
mod rest;
#[cfg(test)]
mod tests;
mod types;

use cygnet_base::coverage;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

pub use self::lineage::Contradiction;
use self::lineage::{Lineage, last_covered_index};
pub use self::types::{
    AppliedEntry, Begin, CoreError, CoreSettings, Discarded, NotProposed, Output, RaftRole, ReadPoint,
};

use super::check::{Receiver, Rejected, check};
use super::limits::{
    APPEND_BYTES, APPENDS_IN_FLIGHT, APPLY_BYTES, COMMIT_SAVE_TICKS, ELECTION_TICKS, HEARTBEAT_TICKS,
    LEADER_TRANSFER_TICKS, UNCOMMITTED_BYTES,
};
use super::logger::logger;
use super::store::mirror::Mirror;
use super::store::{Batch, Epoch, LogStore, Position, Stored};
use crate::state::State;

/// Marks an entry as soft in its context: its commit need not be durable at once.
const SOFT: &[u8] = b"s";

/// The election priority of a witness. A witness avoids leading, but still wins if no other node has the last entry
/// ([`Core::step`]).
const WITNESS_PRIORITY: i64 = -1;

/// The first voters start from a snapshot at this position. So no node ever has term 0 (raft 0.7 panics when it
/// refuses a pre-vote at term 0), and a late joiner learns the voters from a snapshot.
const BOOTSTRAP: Position = Position { index: 1, term: 1 };

/// The Raft state machine of one node.
pub struct Core<S> {
    settings: CoreSettings,
    node: RawNode<Mirror>,
    store: S,
    state: State,
    log_bytes: u64,
    snapshot_bytes: u64,
    commit_unsaved: bool,
    ticks: u64,
    epoch: Epoch,
    /// The log was lost; until it is complete again this node does not vote.
    lost: bool,
    /// The log is complete again, which the next turn writes to disk.
    found: bool,
    lineage: Lineage,
    /// Messages to send in the next turn.
    telling: Vec<Message>,
}

impl<S: LogStore> Core<S> {
    /// Opens the log, or creates it.
    ///
    /// # Errors
    /// The store fails, or the configured members differ from those of the log.
    pub fn open(settings: CoreSettings, mut store: S) -> Result<Self, CoreError> {
        let stored = match store.load()? {
            Some(stored) => stored,
            None => begin(&settings, &mut store)?,
        };
        let snapshot = stored.snapshot.get_metadata();
        let state =
            if snapshot.index == 0 { State::default() } else { State::restore(&stored.snapshot.data)? };
        if state.members().is_empty() && snapshot.index != 0 {
            check_same_members(&settings, snapshot.get_conf_state())?;
        }
        Self::start(settings, store, stored, state)
    }

    fn start(settings: CoreSettings, store: S, stored: Stored, mut state: State) -> Result<Self, CoreError> {
        let applied = stored.snapshot.get_metadata().index;
        state.skip_to(applied);
        let config = raft_config(&settings, applied);
        let snapshot_bytes = stored.snapshot.data.len() as u64;
        let log_bytes = stored.entries.iter().map(|entry| entry.data.len() as u64).sum();
        let (epoch, lost) = (stored.epoch, stored.lost);
        let node = RawNode::new(&config, Mirror::new(stored), &logger())?;
        let mut core = Self {
            settings,
            node,
            store,
            state,
            log_bytes,
            snapshot_bytes,
            commit_unsaved: false,
            ticks: 0,
            epoch,
            lost,
            found: false,
            lineage: Lineage::default(),
            telling: Vec::new(),
        };
        core.follow_members();
        Ok(core)
    }

    /// Advances the timers by one [`super::limits::TICK`].
    ///
    /// # Errors
    /// The store fails.
    pub fn tick(&mut self) -> Result<(), CoreError> {
        self.ticks += 1;
        if let Some(seed) = self.settings.seed {
            let epoch = self.ticks / (2 * ELECTION_TICKS as u64);
            let drawn = mix(mix(seed ^ self.settings.id) ^ epoch) % ELECTION_TICKS as u64;
            self.node.raft.set_randomized_election_timeout(ELECTION_TICKS + drawn as usize);
        }
        if self.ticks == 1 && self.is_only_member() {
            // The timeout waits for another leader, and there can be none.
            self.node.raft.election_elapsed = self.node.raft.randomized_election_timeout();
        }
        if !self.is_leader() && !self.may_campaign() {
            self.skip_campaign();
        }
        self.step_down_if_contradicted();
        self.randomize_sole_voter_term();
        self.node.tick();
        let telling = self.report_contradiction();
        self.telling.extend(telling);
        if self.ticks.is_multiple_of(LEADER_TRANSFER_TICKS) {
            self.transfer_leadership_away();
        }
        if self.ticks.is_multiple_of(COMMIT_SAVE_TICKS) {
            self.save_commit()?;
        }
        Ok(())
    }

    /// Whether neither the log nor the settings know another node. The log alone may be older than the second member.
    pub(crate) fn is_only_member(&self) -> bool {
        let own = [self.settings.id];
        self.voters() == own && self.learners().is_empty() && self.settings.voters == own
    }

    /// Keeps the election timer from expiring. A voter forgets a silent leader instead, or it would ignore all candidates.
    fn skip_campaign(&mut self) {
        if !self.may_vote() {
            self.node.raft.election_elapsed = 0;
        } else if self.node.raft.election_elapsed + 1 >= ELECTION_TICKS {
            let term = self.term();
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Steps down if the others could have elected a leader while this one did not run. A voter that has lost its disk
    /// since then would not know the new term, and would complete this leader's quorum.
    pub fn resign_after_pause(&mut self) {
        if self.is_leader() && self.voters().len() > 2 {
            coverage::mark("log: a leader resigns after a pause");
            let term = self.term();
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Handles a message from node `from`.
    ///
    /// # Errors
    /// The message is invalid and was dropped.
    pub fn step(&mut self, from: u64, mut message: Message) -> Result<(), Rejected> {
        let log = &self.node.raft.raft_log;
        let receiver = Receiver { id: self.settings.id, term: self.node.raft.term, last: log.last_index() };
        let checked = check(receiver, from, &message);
        if let Err(reason) = &checked
            && message.msg_type == MessageType::MsgSnapshot as i32
        {
            self.on_snapshot_refused(reason);
        }
        let (kind, state) = checked?;
        self.check_sender(&message, kind)?;
        if kind == MessageType::MsgUnreachable {
            self.on_contradiction(from, &message);
            return Ok(());
        }
        if !self.may_serve_read(kind) {
            return Err(Rejected("a request for a node that is not the leader".to_owned()));
        }
        self.compare(from, kind, &message, state.as_ref())?;
        let log = &self.node.raft.raft_log;
        let commit = message.commit;
        if kind == MessageType::MsgHeartbeat && message.commit > receiver.last {
            // The leader believes that we have entries which our disk has lost. Our next hello corrects that; until
            // then its commit index must not be trusted.
            message.commit = log.committed;
        }
        if kind == MessageType::MsgHeartbeat && !self.may_complete_quorum(&message) {
            // Returning the context would confirm a read, although this node may have forgotten a later term.
            message.context.clear();
        }
        let last = (log.last_term(), receiver.last);
        if matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
            && (message.log_term, message.index) > last
        {
            // The priority may only decide between equal logs. Raft 0.7 compares lengths alone: a node with a longer,
            // older log and a witness with the newer one would refuse each other for ever.
            message.priority = i64::MAX;
        }
        let (role, answers, sent) =
            (self.node.raft.state, self.node.raft.msgs.len(), last_covered_index(kind, &message));
        self.node.step(message).map_err(|error| Rejected(error.to_string()))?;
        self.randomize_term(role);
        if let Some(sent) = sent {
            self.acknowledge_at_most(sent, answers);
        }
        if self.lost && kind == MessageType::MsgAppend {
            self.complete_if_caught_up(commit);
        }
        Ok(())
    }

    /// Proposes an entry; leader only. Whether it is committed shows in a later [`Output`].
    ///
    /// # Errors
    /// Not the leader, or busy; the entry was not taken.
    pub fn propose(&mut self, data: Vec<u8>, soft: bool) -> Result<(), NotProposed> {
        if !self.is_leader() {
            return Err(NotProposed::NotLeader);
        }
        if !soft && let Some(change) = members::change_of(&data) {
            return self.propose_members(change);
        }
        let context = if soft { SOFT.to_vec() } else { Vec::new() };
        self.node.propose(context, data).map_err(|_| NotProposed::Busy)
    }

    /// Hands leadership to `to`; leader only.
    pub fn transfer_leader(&mut self, to: u64) {
        if self.is_leader() {
            self.node.transfer_leader(to);
        }
    }

    /// Notifies Raft that messages to `peer` were lost.
    pub fn report_unreachable(&mut self, peer: u64) {
        self.node.report_unreachable(peer);
    }

    /// Notifies Raft that a snapshot for `peer` was sent or lost.
    pub fn report_snapshot(&mut self, peer: u64, sent: bool) {
        let status = if sent { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(peer, status);
    }

    /// Handles a peer's hello with the last index of its log. If that is below what it had acknowledged, its disk was
    /// lost, and replication starts over.
    pub fn peer_connected(&mut self, peer: u64, last: u64) {
        if !self.is_leader() {
            return;
        }
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer)
            && progress.matched > last
        {
            progress.matched = 0;
            progress.become_probe();
            progress.next_idx = last + 1;
        }
    }

    /// Writes and applies pending entries, and returns the messages to send.
    ///
    /// # Errors
    /// The store failed or an entry cannot be applied; the core must not be used any more.
    pub fn advance(&mut self) -> Result<Output, CoreError> {
        self.serve_state()?;
        self.complete_if_elected();
        let mut output = Output { messages: std::mem::take(&mut self.telling), ..Output::default() };
        while self.node.has_ready() {
            self.advance_once(&mut output)?;
        }
        self.state_voters(&mut output.messages);
        if self.node.store().take_snapshot_wanted() {
            self.compact()?;
        }
        self.compact_if_due()?;
        if std::mem::take(&mut self.found) {
            self.store.write(&Batch { lost: Some(false), ..Batch::default() })?;
        }
        debug_assert!(
            self.is_waiting() || self.is_vote_stored(),
            "term and vote are stored before any message"
        );
        debug_assert!(
            self.is_waiting() || self.last() == self.node.raft.raft_log.last_index(),
            "entries are stored before they are acknowledged"
        );
        Ok(output)
    }

    fn is_vote_stored(&self) -> bool {
        let stored = self.node.store().hard_state();
        stored.term == self.node.raft.term && stored.vote == self.node.raft.vote
    }

    fn advance_once(&mut self, output: &mut Output) -> Result<(), CoreError> {
        let mut ready = self.node.ready();
        output.messages.append(&mut ready.take_messages());
        output.reads.extend(self.read_points(ready.take_read_states()));
        if !ready.snapshot().is_empty() {
            self.state = State::restore(&ready.snapshot().data)?;
            self.follow_members();
            output.restored = true;
        }
        let committed = ready.take_committed_entries();
        let hard = committed.iter().any(is_hard);
        self.write_ready(&ready, hard)?;
        output.messages.append(&mut ready.take_persisted_messages());
        self.apply(committed, output)?;

        let mut light = self.node.advance_append(ready);
        if let Some(commit) = light.commit_index() {
            self.node.mut_store().set_commit(commit);
            self.commit_unsaved = true;
        }
        output.messages.append(&mut light.take_messages());
        let committed = light.take_committed_entries();
        if committed.iter().any(is_hard) {
            self.save_commit()?;
        }
        self.apply(committed, output)?;
        self.node.advance_apply();
        Ok(())
    }

    /// Writes everything that a `Ready` needs durable in one transaction. A commit index alone can wait, unless it
    /// commits an operator's change.
    fn write_ready(&mut self, ready: &raft::Ready, hard: bool) -> Result<(), CoreError> {
        if self.is_waiting() && ready.snapshot().is_empty() {
            // Nothing was acknowledged yet, and the old log stays on disk until it can be replaced as a whole.
            return Ok(());
        }
        if let Some(state) = ready.hs()
            && !ready.must_sync()
            && !hard
        {
            self.node.mut_store().set_commit(state.commit);
            self.commit_unsaved = true;
            return Ok(());
        }
        if ready.hs().is_none() && !ready.must_sync() {
            return Ok(());
        }
        // The commit index in the image may be newer than the one on disk, never older than this one.
        let current = self.node.store().hard_state().clone();
        let hard_state = ready.hs().cloned().unwrap_or(current);
        let mut batch = Batch { entries: ready.entries(), hard_state: Some(&hard_state), ..Batch::default() };
        if !ready.snapshot().is_empty() {
            let meta = ready.snapshot().get_metadata();
            batch.snapshot = Some(ready.snapshot());
            batch.truncate = Some(Position { index: meta.index, term: meta.term });
            batch.clear_log = true;
            batch.conf_state = Some(meta.get_conf_state());
            (batch.epoch, batch.lost) = (Some(self.epoch), Some(self.lost));
            self.log_bytes = 0;
            self.snapshot_bytes = ready.snapshot().data.len() as u64;
        }
        self.log_bytes += ready.entries().iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.store.write(&batch)?;
        self.node.mut_store().apply(&batch);
        self.commit_unsaved = false;
        Ok(())
    }

    /// Makes the commit index durable.
    ///
    /// # Errors
    /// The store fails.
    pub fn save_commit(&mut self) -> Result<(), CoreError> {
        if self.commit_unsaved && !self.is_waiting() {
            let hard_state = self.node.store().hard_state().clone();
            self.store.write(&Batch { hard_state: Some(&hard_state), ..Batch::default() })?;
            self.commit_unsaved = false;
        }
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>, output: &mut Output) -> Result<(), CoreError> {
        for entry in entries {
            let index = entry.index;
            debug_assert!(index <= self.commit(), "only committed entries are applied");
            match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => self.state.skip_to(index),
                EntryType::EntryNormal => {
                    let (origin, outcome) = self.state.apply_bytes(index, &entry.data)?;
                    output.applied.push(AppliedEntry { index, origin, outcome });
                }
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    self.apply_members(&entry, output)?;
                    self.state.skip_to(index);
                }
            }
        }
        Ok(())
    }

    fn compact_if_due(&mut self) -> Result<(), CoreError> {
        let entries = self.state.index().saturating_sub(self.node.store().snapshot_index());
        let bytes_due = self.log_bytes >= self.settings.limits.snapshot_bytes.max(self.snapshot_bytes);
        if entries > 0 && (entries >= self.settings.limits.snapshot_entries || bytes_due) {
            self.compact()
        } else {
            Ok(())
        }
    }

    /// Takes a snapshot of the state and truncates the log, except for a tail.
    fn compact(&mut self) -> Result<(), CoreError> {
        let mirror = self.node.store();
        let index = self.state.index();
        let Some(term) = mirror.term_of(index).filter(|_| index > mirror.snapshot_index()) else {
            return Ok(());
        };
        let mut snapshot = Snapshot { data: self.state.snapshot(), ..Snapshot::default() };
        snapshot.mut_metadata().index = index;
        snapshot.mut_metadata().term = term;
        snapshot.mut_metadata().set_conf_state(mirror.conf_state().clone());
        let (cut, tail_bytes) =
            mirror.tail(index, self.settings.limits.tail_entries, self.settings.limits.tail_bytes);
        debug_assert!(cut.index <= index, "the snapshot covers all truncated entries");
        let hard_state = mirror.hard_state().clone();
        let conf_state = mirror.conf_state().clone();
        let batch = Batch {
            snapshot: Some(&snapshot),
            truncate: Some(cut),
            hard_state: Some(&hard_state),
            conf_state: Some(&conf_state),
            ..Batch::default()
        };
        self.store.write(&batch)?;
        self.node.mut_store().apply(&batch);
        self.commit_unsaved = false;
        self.snapshot_bytes = snapshot.data.len() as u64;
        self.log_bytes = tail_bytes;
        Ok(())
    }

    /// The replicated state.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Closes the log; the state stays.
    pub fn into_state(self) -> State {
        self.state
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// The leader, as far as this node knows one.
    pub fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|&id| id != 0)
    }

    /// This node's Raft role.
    pub fn role(&self) -> RaftRole {
        match self.node.raft.state {
            StateRole::Leader => RaftRole::Leader,
            StateRole::Follower => RaftRole::Follower,
            StateRole::Candidate | StateRole::PreCandidate => RaftRole::Candidate,
        }
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The commit index.
    pub fn commit(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// Ticks since the start.
    pub fn ticks(&self) -> u64 {
        self.ticks
    }

    /// The last entry that is on our disk.
    pub fn last(&self) -> u64 {
        self.node.store().last()
    }

    /// The last entry removed by compaction.
    pub fn truncated(&self) -> Position {
        self.node.store().truncated()
    }

    /// The last entry that `peer` is known to have; leader only.
    pub fn matched(&self, peer: u64) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        self.node.raft.prs().get(peer).map(|progress| progress.matched)
    }

    /// The voters now.
    pub fn voters(&self) -> &[u64] {
        &self.node.store().conf_state().voters
    }

    /// The members that get the log and do not vote.
    pub fn learners(&self) -> &[u64] {
        &self.node.store().conf_state().learners
    }
}

/// Mixes all bits, alike in every run.
fn mix(number: u64) -> u64 {
    SplitMix64::seed_from_u64(number).next_u64()
}

fn is_hard(entry: &Entry) -> bool {
    !entry.data.is_empty() && entry.context != SOFT
}

fn raft_config(settings: &CoreSettings, applied: u64) -> Config {
    Config {
        id: settings.id,
        applied,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        max_size_per_msg: APPEND_BYTES,
        max_inflight_msgs: APPENDS_IN_FLIGHT,
        max_uncommitted_size: UNCOMMITTED_BYTES,
        max_committed_size_per_ready: APPLY_BYTES,
        check_quorum: true,
        pre_vote: true,
        priority: if settings.witnesses.contains(&settings.id) { WITNESS_PRIORITY } else { 0 },
        ..Config::default()
    }
}

/// Checks that the configured members are those of the log. A list in the nodes' files must not change.
fn check_same_members(settings: &CoreSettings, stored: &ConfState) -> Result<(), CoreError> {
    let (mut known, mut configured) = (stored.voters.clone(), settings.voters.clone());
    known.sort_unstable();
    configured.sort_unstable();
    if known == configured { Ok(()) } else { Err(CoreError::Members { stored: known, configured }) }
}

/// Creates the log. All initial voters of a member list write the same; a node that fetches its log writes nothing
/// until it arrives.
fn begin<S: LogStore>(settings: &CoreSettings, store: &mut S) -> Result<Stored, CoreError> {
    let (mut voters, mut state) = match &settings.begin {
        Begin::Voters => (settings.voters.clone(), State::default()),
        Begin::State(state) => (state.members().voters(), State::clone(state)),
        Begin::Fetch => {
            // Never term 0: see BOOTSTRAP.
            let hard_state = HardState { term: BOOTSTRAP.term, ..HardState::default() };
            return Ok(Stored { hard_state, lost: true, ..Stored::default() });
        }
    };
    voters.sort_unstable();
    let conf_state = ConfState::from((voters, Vec::new()));
    state.skip_to(BOOTSTRAP.index);
    let mut snapshot = Snapshot { data: state.snapshot(), ..Snapshot::default() };
    snapshot.mut_metadata().index = BOOTSTRAP.index;
    snapshot.mut_metadata().term = BOOTSTRAP.term;
    snapshot.mut_metadata().set_conf_state(conf_state.clone());
    let hard_state = HardState { term: BOOTSTRAP.term, vote: 0, commit: BOOTSTRAP.index };
    let batch = Batch {
        snapshot: Some(&snapshot),
        truncate: Some(BOOTSTRAP),
        hard_state: Some(&hard_state),
        conf_state: Some(&conf_state),
        ..Batch::default()
    };
    store.write(&batch)?;
    let mut stored = Stored::default();
    stored.apply(&batch);
    Ok(stored)
}
