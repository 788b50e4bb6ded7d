//! The consensus logic around [`Core`], without a thread, a clock or a socket.
//!
//! ```text
//!   look, take: surroundings, inputs ──> Node ──> turn: effects (frames, events, answers, what was applied)
//!                                         │ └──> core ──> store
//!                                         └──> changes and reads that wait, client facts, events, members, keys, doubts
//! ```
//! `driver` runs it on a thread with a real disk, and the simulator in a simulated cluster. After an error
//! the node drops its core: it leaves consensus, refuses requests with the reason, and keeps the last state.

mod changes;
mod chronicle;
mod members;
mod problems;
mod profiles;
mod reads;
mod records;
mod recovery;
mod reports;
#[cfg(test)]
pub(super) mod tests;
mod tickets;
mod types;

use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use raft::eraftpb::{Message, MessageType};

use self::changes::Change;
use self::chronicle::EventReplicator;
use self::problems::PeerProblems;
use self::reads::Reader;
use self::records::PendingClients;
use self::tickets::Tickets;
pub use self::types::{
    DiscardedConfig, Effects, Input, NodeContext, NodeSettings, Notification, Outgoing, Peer, Response,
};

use super::core::{Core, CoreError, NotProposed, Output};
use super::countdown::Countdown;
use super::frame::Frame;
use super::handle::{Committed, ProposeError};
use super::limits::{AWAKE_FOR, ELECTION_TIME_MAX, MAINTENANCE_INTERVAL, TICK};
use super::reads::Reads;
use super::status::{CoreView, UPGRADE_REASON};
use super::store::LogStore;
use crate::state::snapshot::is_too_new;
use crate::state::{Command, EntryEffect, Kind, Members, Origin, State, Version};

/// Maximum ticks made up for after a pause (a stopped process, a suspended machine). More would look to Raft like a
/// dead leader.
const TICKS_PER_TURN: u32 = 2;

/// Maximum rounds in one turn. An applied batch may unblock the next, which is written in the same turn.
const ROUNDS: u32 = 4;

const SUBJECT: &str = "cluster";

/// The consensus state of one process. `R` is the reply channel of a request.
pub struct Node<S, R> {
    pub(super) settings: NodeSettings,
    /// `None` after an error.
    pub core: Option<Core<S>>,
    /// The state when the core was dropped.
    last_state: Option<State>,
    context: NodeContext,
    next_sequence: u64,
    next_tick: Time,
    /// See [`AWAKE_FOR`].
    awake_until: Time,
    /// Rounds of this turn so far.
    rounds: u32,
    changes: BTreeMap<u64, Change<R>>,
    reads: Reads<Reader<R>>,
    records: PendingClients,
    reporter: EventReplicator,
    problems: PeerProblems,
    tickets: Tickets,
    /// The deadline of a configuration that awaits confirmation.
    countdown: Countdown,
    leader: Option<u64>,
    /// Since when there is no leader, until that is reported.
    leaderless: Option<Time>,
    /// This node holds a virtual address.
    active: bool,
    members: Members,
    are_members_stored: bool,
    /// See [`Effects::is_partial`]. It outlasts the core.
    is_partial: bool,
    /// The configuration that runs here.
    runs: Option<Version>,
    maintain_not_before: Time,
    /// When a slow turn was last reported.
    slow_reported: Option<Time>,
    /// The last configuration that was given up for another epoch.
    discarded: Option<String>,
    /// Why there is no core.
    pub stopped: Option<String>,
    view: Arc<CoreView>,
    out: Effects<R>,
}

impl<S: LogStore, R> Node<S, R> {
    /// A node with this log; [`Node::begin`] comes next.
    pub fn new(settings: NodeSettings, core: Core<S>, now: Time) -> Self {
        let first = settings.first_sequence;
        Self {
            is_partial: core.is_incomplete(),
            core: Some(core),
            last_state: None,
            context: NodeContext::default(),
            next_sequence: first,
            next_tick: now + TICK,
            awake_until: now + AWAKE_FOR,
            rounds: 0,
            changes: BTreeMap::new(),
            reads: Reads::new(first),
            records: PendingClients::new(settings.records_max, now),
            reporter: EventReplicator::new(now),
            problems: PeerProblems::default(),
            tickets: Tickets::new(settings.ticket_times),
            countdown: Countdown::default(),
            leader: None,
            leaderless: None,
            active: false,
            members: Members::default(),
            are_members_stored: true,
            runs: None,
            maintain_not_before: now,
            slow_reported: None,
            discarded: None,
            stopped: None,
            view: Arc::new(CoreView { removed: settings.is_removed, ..CoreView::default() }),
            out: Effects::default(),
            settings,
        }
    }

    /// Applies the entries committed before the start, before any request is served.
    pub fn begin(&mut self, now: Time) {
        // Also when an entry stops us: the state up to it is good.
        self.out.restored = true;
        let begun = self.core.as_mut().map_or(Ok(Output::default()), Core::advance);
        self.follow_state(false, now);
        if self.is_removed() {
            return self.unless_failed(Err(CoreError::Removed));
        }
        let begun = begun.and_then(|output| {
            self.send(output.messages);
            self.follow_members()
        });
        self.unless_failed(begun);
    }

    /// Whether the cluster has removed this node. The driver must store that for [`NodeSettings::is_removed`].
    pub fn is_removed(&self) -> bool {
        self.view.removed
    }

    /// Updates the node's view of its surroundings.
    pub fn update(&mut self, context: NodeContext) {
        self.context = context;
    }

    /// When the next turn is due without an input.
    pub fn due(&self) -> Time {
        let is_alone = self.core.as_ref().is_some_and(|core| core.is_leader() && core.is_only_member());
        if is_alone && self.next_tick > self.awake_until {
            self.next_tick.max(self.maintain_not_before)
        } else {
            self.next_tick + TICK * self.idle_ticks() as u32
        }
    }

    /// The number of coming ticks that need no turn.
    fn idle_ticks(&self) -> usize {
        let is_at_rest = self.next_tick > self.awake_until
            && self.waiting() == (0, 0)
            && self.reads.len() == 0
            && self.countdown.at(self.next_tick.ms()).is_none();
        self.core.as_ref().filter(|_| is_at_rest).map_or(0, Core::idle_ticks)
    }

    /// Counts the ticks that the node has slept through.
    fn skip_idle_ticks(&mut self, now: Time) -> Result<(), CoreError> {
        while self.next_tick <= now && self.idle_ticks() > 0 {
            self.next_tick = self.next_tick + TICK;
            if let Some(core) = &mut self.core {
                core.skip_tick()?;
            }
        }
        Ok(())
    }

    /// Handles an input. Its results are in the effects of the next turn.
    pub fn take(&mut self, input: Input<R>, now: Time) {
        // Those ticks came before the input. After a heartbeat they would count as the leader's silence.
        let skipped = self.skip_idle_ticks(now);
        self.unless_failed(skipped);
        if input.is_work() {
            self.awake_until = now + AWAKE_FOR;
        }
        let taken = self.take_one(input, now);
        self.unless_failed(taken);
    }

    fn take_one(&mut self, input: Input<R>, now: Time) -> Result<(), CoreError> {
        match input {
            Input::Raft { from, message, epoch } => return self.step(from, *message, epoch, now),
            Input::Connected { peer, last } => self.with_core(|core| core.peer_connected(peer, last)),
            Input::SnapshotSent { peer, sent } => self.with_core(|core| core.report_snapshot(peer, sent)),
            Input::Unreachable { peer } => self.with_core(|core| core.report_unreachable(peer)),
            Input::Forwarded { from, command, soft } => self.forwarded(from, command, soft),
            Input::NotProposed { sequence } => self.not_proposed(sequence, now),
            Input::Propose { kind, reply } => self.propose(*kind, reply, now),
            Input::Read { reply } => self.read(reply, now),
            Input::Recover { reply } => return self.recover(reply, now),
            Input::Transfer { to } => self.transfer(to),
            Input::Active(active) => self.active = active,
            Input::LeadershipRequest { from } => self.on_leadership_request(from),
            Input::Adopt { from, epoch } => return self.adopt(from, epoch, now),
            Input::Removed if !self.is_removed() => return Err(CoreError::Removed),
            Input::Removed => {}
            Input::Clients { records, dropped } => self.records.offer(records, dropped),
            Input::ExpireClients(expiry) => self.propose_expiry(expiry),
            Input::NewEvents => {}
            Input::Events(events) => self.propose_events(&events, now),
            Input::TicketKey { after, encrypted } => self.announce_ticket_key(after, encrypted, now),
            Input::Busy(took) => self.report_slow_turn(took, now),
        }
        Ok(())
    }

    /// Runs one step of a turn; call it until [`Effects::again`] is false. Execute the effects in between: they
    /// depend only on state that is on disk.
    pub fn turn(&mut self, now: Time) -> Effects<R> {
        let done = self.round(now);
        self.unless_failed(done);
        let is_partial = self.core.as_ref().map_or(self.is_partial, Core::is_incomplete);
        self.out.restored |= std::mem::replace(&mut self.is_partial, is_partial) && !is_partial;
        Effects { is_partial, ..std::mem::take(&mut self.out) }
    }

    fn round(&mut self, now: Time) -> Result<(), CoreError> {
        if self.rounds == 0 {
            self.tick(now)?;
        }
        let Some(core) = &mut self.core else { return Ok(()) };
        let output = core.advance()?;
        self.follow(output, now)?;
        self.out.again = self.rounds < ROUNDS;
        if self.out.again {
            let more = self.decide(now);
            self.rounds = if more { self.rounds + 1 } else { ROUNDS };
        } else {
            self.rounds = 0;
            self.serve_reads(now);
        }
        Ok(())
    }

    fn tick(&mut self, now: Time) -> Result<(), CoreError> {
        self.skip_idle_ticks(now)?;
        if let Some(core) = self.core.as_mut().filter(|_| now.since(self.next_tick) >= ELECTION_TIME_MAX) {
            core.resign_after_pause();
        }
        for _ in 0..TICKS_PER_TURN {
            if now < self.next_tick {
                return Ok(());
            }
            self.next_tick = self.next_tick + TICK;
            if let Some(core) = &mut self.core {
                core.tick()?;
            }
        }
        if now >= self.next_tick {
            self.next_tick = now + TICK;
        }
        Ok(())
    }

    /// Sends due proposals. True if client records were handed to our own core, which may unblock more.
    fn decide(&mut self, now: Time) -> bool {
        self.watch_leader(now);
        self.watch_contradictions(now);
        self.maintain(now);
        self.rotate_tickets_if_due(now);
        self.serve_changes(now);
        self.serve_reads(now);
        self.request_events(now);
        self.propose_clients(now)
    }

    /// Handles the core's output.
    fn follow(&mut self, output: Output, now: Time) -> Result<(), CoreError> {
        let Output { messages, applied, restored, reads } = output;
        for point in reads {
            self.reads.on_response(point.number, point.index);
        }
        self.send(messages);
        if restored {
            self.out.restored = true;
            let ran = self.runs.take();
            self.follow_state(false, now);
            self.report_lost_configuration(ran);
        }
        if restored || applied.iter().any(|entry| matches!(entry.outcome, EntryEffect::Members { .. })) {
            self.follow_members()?;
        }
        self.store_members();
        // Only entries with clients can come thousands of times a second.
        if applied.iter().any(|entry| !matches!(entry.outcome, EntryEffect::Clients(_))) {
            self.follow_state(true, now);
        }
        for entry in &applied {
            self.report_outcome(&entry.outcome);
            let Some(origin) = entry.origin.filter(|origin| origin.node == self.settings.id) else {
                continue;
            };
            self.reporter.agreed(origin.sequence);
            self.records.agreed(origin.sequence);
            if let (Some(change), Some(result)) =
                (self.changes.remove(&origin.sequence), entry.outcome.result())
            {
                let committed = |version| Committed { version, index: entry.index };
                self.reply(change.reply, result.map(committed).map_err(ProposeError::Refused));
            }
        }
        self.out.applied.extend(applied);
        Ok(())
    }

    /// Handles a possible change of configuration or keys. `fresh`: they were committed just now, not loaded at the
    /// start or from a snapshot.
    fn follow_state(&mut self, fresh: bool, now: Time) {
        let Some(state) = self.core.as_ref().map(Core::state) else { return };
        let (now_ms, unix_ms) = (now.ms(), self.context.unix_ms);
        self.countdown.follow(state.configuration(), fresh, now_ms, unix_ms);
        self.tickets.rotation.follow(state.tickets(), fresh, now_ms, unix_ms);
        self.runs = state.configuration().current().cloned();
    }

    fn step(&mut self, from: u64, message: Message, epoch: u64, now: Time) -> Result<(), CoreError> {
        let Some(core) = &mut self.core else { return Ok(()) };
        // The message was in flight when this node changed its epoch.
        if epoch != core.epoch().number {
            return Ok(());
        }
        let too_new = is_too_new(&message.get_snapshot().data);
        if let Err(rejected) = core.step(from, message) {
            // Stop, as for an unknown entry: the snapshot would be sent again and again.
            if let Some(too_new) = too_new {
                return Err(CoreError::Snapshot(too_new));
            }
            self.count_dropped_message(from, &rejected.0, now);
        }
        Ok(())
    }

    fn with_core(&mut self, tell: impl FnOnce(&mut Core<S>)) {
        if let Some(core) = &mut self.core {
            tell(core);
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let peer = message.to;
            let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let message = Box::new(message);
            let (frame, lost) = match snapshot {
                true => (Frame::Snapshot(message), Input::SnapshotSent { peer, sent: false }),
                false => (Frame::Raft(message), Input::Unreachable { peer }),
            };
            self.out.frames.push(Outgoing { to: peer, frame, if_lost: Some(lost) });
        }
    }

    /// Sends a frame whose loss does no harm.
    fn send_best_effort(&mut self, to: u64, frame: Frame) {
        self.out.frames.push(Outgoing { to, frame, if_lost: None });
    }

    fn sequence(&mut self) -> u64 {
        self.next_sequence += 1;
        self.next_sequence
    }

    /// Builds a command of this node, with the next sequence number.
    fn command(&mut self, kind: Kind) -> (u64, Command) {
        let sequence = self.sequence();
        let origin = Some(Origin { node: self.settings.id, sequence });
        (sequence, Command { origin, ..Command::new(kind) })
    }

    /// Submits a command to the leader; it may be lost on the way to another node. False if no leader accepts it now.
    fn submit(&mut self, sequence: u64, command: Vec<u8>, soft: bool) -> bool {
        let Some(core) = &mut self.core else { return false };
        if core.is_leader() {
            return core.propose(command, soft).is_ok();
        }
        let Some(to) = core.leader().filter(|leader| *leader != self.settings.id) else { return false };
        let frame = if soft { Frame::Soft(command) } else { Frame::Propose(command) };
        self.out.frames.push(Outgoing { to, frame, if_lost: Some(Input::NotProposed { sequence }) });
        true
    }

    /// Handles a proposal that a peer has forwarded, if this version knows the command and a peer may propose it.
    fn forwarded(&mut self, from: u64, bytes: Vec<u8>, soft: bool) {
        let Ok(command) = Command::decode(&bytes) else { return };
        let Some(origin) = command.origin.filter(|origin| origin.node == from) else { return };
        if command.check().is_err() || command.is_soft() != soft {
            return;
        }
        let taken = match &mut self.core {
            Some(core) => core.propose(bytes, soft),
            None => Err(NotProposed::NotLeader),
        };
        if taken.is_err() {
            self.send_best_effort(from, Frame::NotProposed { sequence: origin.sequence });
        }
    }

    fn not_proposed(&mut self, sequence: u64, now: Time) {
        if let Some(change) = self.changes.get_mut(&sequence) {
            change.not_proposed(now);
        }
        self.records.requeue_if_lost(now, |flight| flight == sequence);
        self.reporter.refused(sequence, now);
    }

    fn watch_leader(&mut self, now: Time) {
        let Some(core) = &self.core else { return };
        let (leader, term) = (core.leader(), core.term());
        self.report_leaderless(now);
        if leader == self.leader {
            return;
        }
        self.leader = leader;
        self.leaderless = leader.is_none().then_some(now);
        if let Some(id) = leader {
            self.emit_event(
                Severity::Info,
                format!("{} leads the cluster", self.name_of(id)),
                format!("term {term}"),
            );
        }
        if leader.is_some_and(|leader| leader != self.settings.id) {
            // Do not request leadership back at once: the node that moved it checks whether the transfer succeeded.
            self.maintain_not_before = now + MAINTENANCE_INTERVAL;
        }
        // Requests to the old leader may be lost.
        self.changes.values_mut().for_each(Change::retry_pending);
        self.reads.retry_pending();
        self.records.retry_pending(now);
        self.reporter.retry_pending(now);
    }

    /// Closes the log for another process of this node.
    pub fn suspend(&mut self, now: Time) {
        self.save();
        self.drop_core(UPGRADE_REASON);
        Arc::make_mut(&mut self.view).is_suspended = true;
        // The batch in flight may be in the log already; applying it twice is harmless.
        self.records.requeue_if_lost(now, |_| true);
    }

    /// Writes deferred state to disk before the stop.
    pub fn save(&mut self) {
        if let Some(Err(error)) = self.core.as_mut().map(Core::save_commit) {
            tracing::debug!(%error, "the commit index was not saved");
        }
    }

    /// Goes on after [`Node::suspend`] as at a start.
    pub fn resume(&mut self, core: Core<S>, now: Time) {
        self.out.epoch = Some(core.epoch());
        (self.core, self.stopped) = (Some(core), None);
        self.begin(now);
    }

    fn unless_failed(&mut self, step: Result<(), CoreError>) {
        if let Err(error) = step {
            self.give_up(&error.to_string(), matches!(error, CoreError::Removed));
        }
    }

    /// Leaves consensus permanently; traffic goes on.
    fn give_up(&mut self, reason: &str, removed: bool) {
        let what = "this node takes no part in the cluster any more; it keeps its last state";
        self.emit_event(Severity::Alert, what, reason);
        self.drop_core(reason);
        Arc::make_mut(&mut self.view).removed |= removed;
    }

    /// Handles a panic while the effects were executed. `left`: the responses that were not delivered.
    pub(crate) fn crashed(&mut self, reason: &str, left: Vec<Response<R>>) {
        self.give_up(reason, false);
        let refused = |Response { to, .. }| {
            let result = Err(ProposeError::Stopped(reason.to_owned()));
            Response { to, result }
        };
        self.out.answers.extend(left.into_iter().map(refused));
    }

    /// Drops the core, and refuses all pending requests.
    fn drop_core(&mut self, reason: &str) {
        if let Some(core) = self.core.take() {
            self.last_state = Some(core.into_state());
        }
        (self.leader, self.leaderless, self.rounds, self.out.again) = (None, None, 0, false);
        let view = Arc::make_mut(&mut self.view);
        view.leader = None;
        view.stopped = Some(reason.to_owned());
        view.is_suspended = false;
        self.stopped = Some(reason.to_owned());
        self.refuse_changes(reason);
        self.refuse_reads(reason);
    }
}
