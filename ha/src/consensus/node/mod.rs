//! A node of the agreement without a thread, a clock or a socket: what it decides around [`Core`].
//!
//! ```text
//!   look, take: surroundings, inputs ──> Node ──> turn: effects (frames, events, answers, what was applied)
//!                                         │ └──> core ──> store
//!                                         └──> changes and reads that wait, client facts, events, members, keys, doubts
//! ```
//! [`super::driver`] runs it on a thread with a real disk, and the simulator in a simulated cluster. After an error the node has no
//! core any more: it takes no part in the agreement, says so to whoever asks, and keeps the last state.

mod changes;
mod chronicle;
mod doubts;
mod facts;
mod members;
mod news;
mod reads;
mod recovery;
#[cfg(test)]
pub(super) mod tests;
mod tickets;
mod types;

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::eraftpb::{Message, MessageType};

use self::changes::Change;
use self::chronicle::Reporter;
use self::doubts::Doubts;
use self::facts::Facts;
use self::reads::Reader;
use self::tickets::Tickets;
pub(crate) use self::types::{
    Effects, GivenUp, Input, NodeSettings, Notification, Outgoing, Peer, Response, Surroundings,
};
use super::core::{Core, CoreError, NotProposed, Output};
use super::countdown::Countdown;
use super::frame::Frame;
use super::handle::{Committed, ProposeError};
use super::limits::{TEND_EVERY, TICK};
use super::reads::Reads;
use super::status::CoreView;
use super::store::LogStore;
use crate::events::Severity;
use crate::state::snapshot::is_too_new;
use crate::state::{Command, Kind, Members, Origin, Outcome, State, Version};
use crate::time::Time;

/// After a pause (a stopped process, a machine asleep) at most so many ticks are made up for. More would look to
/// raft like a dead leader.
const TICKS_PER_TURN: u32 = 2;

/// What was applied may free the way for the next batch, which is written in the same turn: so often at most.
const ROUNDS: u32 = 4;

const SUBJECT: &str = "cluster";

/// One life of a node. `R` is whoever waits for an answer.
pub(crate) struct Node<S, R> {
    pub(super) settings: NodeSettings,
    /// `None` after an error.
    pub(crate) core: Option<Core<S>>,
    /// The state when there was a core last.
    last_state: Option<State>,
    around: Surroundings,
    next_sequence: u64,
    next_tick: Time,
    /// Rounds of this turn so far.
    rounds: u32,
    changes: BTreeMap<u64, Change<R>>,
    reads: Reads<Reader<R>>,
    facts: Facts,
    reporter: Reporter,
    doubts: Doubts,
    tickets: Tickets,
    /// Of a configuration that waits for its confirmation.
    countdown: Countdown,
    leader: Option<u64>,
    /// Since when nobody leads, until that is told.
    leaderless: Option<Time>,
    /// This node holds a virtual address.
    active: bool,
    members: Members,
    /// The configuration that runs here.
    runs: Option<Version>,
    tend_not_before: Time,
    /// When a slow turn was told of last.
    slow_told: Option<Time>,
    /// The last configuration that was given up for another epoch.
    discarded: Option<String>,
    /// Why there is no core.
    pub(crate) stopped: Option<String>,
    view: Arc<CoreView>,
    out: Effects<R>,
}

impl<S: LogStore, R> Node<S, R> {
    /// A node with this log; [`Node::begin`] comes next.
    pub(crate) fn new(settings: NodeSettings, core: Core<S>, now: Time) -> Self {
        let first = settings.first_sequence;
        Self {
            core: Some(core),
            last_state: None,
            around: Surroundings::default(),
            next_sequence: first,
            next_tick: now + TICK,
            rounds: 0,
            changes: BTreeMap::new(),
            reads: Reads::new(first),
            facts: Facts::new(settings.facts_max, now),
            reporter: Reporter::new(now),
            doubts: Doubts::default(),
            tickets: Tickets::new(settings.ticket_times),
            countdown: Countdown::default(),
            leader: None,
            leaderless: None,
            active: false,
            members: Members::default(),
            runs: None,
            tend_not_before: now,
            slow_told: None,
            discarded: None,
            stopped: None,
            view: Arc::default(),
            out: Effects::default(),
            settings,
        }
    }

    /// What was committed before the start is applied before anybody is served.
    pub(crate) fn begin(&mut self, now: Time) {
        // Also when an entry stops us: the state up to it is good.
        self.out.restored = true;
        let begun = self.core.as_mut().map_or(Ok(Output::default()), Core::advance);
        self.follow_state(false, now);
        let begun = begun.and_then(|output| {
            self.send(output.messages);
            self.follow_members()
        });
        self.unless_failed(begun);
    }

    /// Updates the node's view of its surroundings.
    pub(crate) fn update(&mut self, around: Surroundings) {
        self.around = around;
    }

    /// When the next turn is due, whatever comes.
    pub(crate) fn due(&self) -> Time {
        self.next_tick
    }

    /// Takes an input; what comes of it is in the effects of the next turn.
    pub(crate) fn take(&mut self, input: Input<R>, now: Time) {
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
            Input::LeadWish { from } => self.on_leadership_request(from),
            Input::Adopt { from, epoch } => return self.adopt(from, epoch, now),
            Input::Removed if self.core.is_some() => return Err(CoreError::Removed),
            Input::Removed => {}
            Input::Clients { facts, dropped } => self.facts.offer(facts, dropped),
            Input::Events(events) => self.propose_events(&events, now),
            Input::TicketKey { after, sealed } => self.announce_ticket_key(after, sealed, now),
            Input::Busy(took) => self.notice_a_slow_turn(took, now),
        }
        Ok(())
    }

    /// One step of a turn, to be called until the effects say that it is over. What they want is to be done in between: nothing in them
    /// promises what is not on the disk.
    pub(crate) fn turn(&mut self, now: Time) -> Effects<R> {
        let done = self.round(now);
        self.unless_failed(done);
        std::mem::take(&mut self.out)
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

    /// True if client facts were handed to our own core, which may free the way for more.
    fn decide(&mut self, now: Time) -> bool {
        self.watch_leader(now);
        self.watch_contradictions(now);
        self.tend(now);
        self.tend_tickets(now);
        self.serve_changes(now);
        self.serve_reads(now);
        self.request_events(now);
        self.send_facts(now)
    }

    /// Follows what the core has done.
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
        if restored || applied.iter().any(|entry| matches!(entry.outcome, Outcome::Members { .. })) {
            self.follow_members()?;
        }
        // Clients are all that may come thousands of times a second.
        if applied.iter().any(|entry| !matches!(entry.outcome, Outcome::Clients(_))) {
            self.follow_state(true, now);
        }
        for entry in &applied {
            self.report_outcome(&entry.outcome);
            let Some(origin) = entry.origin.filter(|origin| origin.node == self.settings.id) else {
                continue;
            };
            self.reporter.agreed(origin.sequence);
            self.facts.agreed(origin.sequence);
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

    /// Configuration and keys may be others. `fresh`: they were agreed on just now; not so at the start, and after a snapshot.
    fn follow_state(&mut self, fresh: bool, now: Time) {
        let Some(state) = self.core.as_ref().map(Core::state) else { return };
        let (now_ms, unix_ms) = (now.ms(), self.around.unix_ms);
        self.countdown.follow(state.configuration(), fresh, now_ms, unix_ms);
        self.tickets.rotation.follow(state.tickets(), fresh, now_ms, unix_ms);
        self.runs = state.configuration().current().cloned();
    }

    fn step(&mut self, from: u64, message: Message, epoch: u64, now: Time) -> Result<(), CoreError> {
        let Some(core) = &mut self.core else { return Ok(()) };
        // It was on its way when this node began to follow another life of the log.
        if epoch != core.epoch().number {
            return Ok(());
        }
        let too_new = is_too_new(&message.get_snapshot().data);
        if let Err(rejected) = core.step(from, message) {
            // As with an entry that this version does not know: it would be sent again and again.
            if let Some(too_new) = too_new {
                return Err(CoreError::Snapshot(too_new));
            }
            self.doubt(from, &rejected.0, now);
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

    /// A command of this node, with its number.
    fn command(&mut self, kind: Kind) -> (u64, Command) {
        let sequence = self.sequence();
        let origin = Some(Origin { node: self.settings.id, sequence });
        (sequence, Command { origin, ..Command::new(kind) })
    }

    /// Hands a command to whoever leads; on the way to another node it may be lost. False if nobody takes it now.
    fn hand_in(&mut self, sequence: u64, command: Vec<u8>, soft: bool) -> bool {
        let Some(core) = &mut self.core else { return false };
        if core.is_leader() {
            return core.propose(command, soft).is_ok();
        }
        let Some(to) = core.leader().filter(|leader| *leader != self.settings.id) else { return false };
        let frame = if soft { Frame::Soft(command) } else { Frame::Propose(command) };
        self.out.frames.push(Outgoing { to, frame, if_lost: Some(Input::NotProposed { sequence }) });
        true
    }

    /// Another node's proposal. Only what it may propose, and only what this version understands.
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
        self.facts.land(now, |flight| flight == sequence);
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
            self.emit_event(Severity::Info, format!("{} leads", self.name_of(id)), format!("term {term}"));
        }
        if leader.is_some_and(|leader| leader != self.settings.id) {
            // It is not asked at once to let this node lead: whoever has moved leadership there looks whether it has come.
            self.tend_not_before = now + TEND_EVERY;
        }
        // What an old leader was asked may never come.
        self.changes.values_mut().for_each(Change::retry_pending);
        self.reads.retry_pending();
        self.facts.retry_pending(now);
        self.reporter.retry_pending(now);
    }

    /// Closes the log for another process of this node.
    pub(crate) fn suspend(&mut self, reason: &str, now: Time) {
        self.save();
        self.silence(reason);
        // What was on its way may be in the log; facts are facts, and may be there twice.
        self.facts.land(now, |_| true);
    }

    /// Writes down what can wait, before the end.
    pub(crate) fn save(&mut self) {
        if let Some(Err(error)) = self.core.as_mut().map(Core::save_commit) {
            tracing::debug!(%error, "the commit index was not saved");
        }
    }

    /// Goes on after [`Node::suspend`] as at a start.
    pub(crate) fn resume(&mut self, core: Core<S>, now: Time) {
        self.out.epoch = Some(core.epoch());
        (self.core, self.stopped) = (Some(core), None);
        self.begin(now);
    }

    fn unless_failed(&mut self, step: Result<(), CoreError>) {
        if let Err(error) = step {
            self.give_up(&error.to_string(), matches!(error, CoreError::Removed));
        }
    }

    /// This node takes no part in the agreement any more, and nothing else ends.
    fn give_up(&mut self, reason: &str, removed: bool) {
        let what = "this node takes no part in the cluster any more; traffic goes on with the last state";
        self.emit_event(Severity::Alert, what, reason);
        self.silence(reason);
        Arc::make_mut(&mut self.view).removed |= removed;
    }

    /// What the node wanted done was not done to its end. `left`: they were not answered.
    pub(crate) fn crashed(&mut self, reason: &str, left: Vec<Response<R>>) {
        self.give_up(reason, false);
        let refused = |Response { to, .. }| {
            let result = Err(ProposeError::Stopped(reason.to_owned()));
            Response { to, result }
        };
        self.out.answers.extend(left.into_iter().map(refused));
    }

    /// Lets go of the core. Whoever waits for it is refused.
    fn silence(&mut self, reason: &str) {
        if let Some(core) = self.core.take() {
            self.last_state = Some(core.into_state());
        }
        (self.leader, self.leaderless, self.rounds, self.out.again) = (None, None, 0, false);
        let view = Arc::make_mut(&mut self.view);
        (view.leader, view.stopped) = (None, Some(reason.to_owned()));
        self.stopped = Some(reason.to_owned());
        self.refuse_changes(reason);
        self.refuse_reads(reason);
    }
}
