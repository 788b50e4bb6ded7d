//! A node by hand: no thread, no connections, no disk.

mod rest;

use std::time::Duration;

use cygnet_base::events::Event;
use cygnet_base::release::RELEASE;
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

use super::*;
use crate::consensus::core::{Begin, CoreSettings, ReadPoint};
use crate::consensus::limits::EVENTS_EVERY;
use crate::consensus::store::Epoch;
use crate::consensus::store::tests::memory::MemoryStore;
use crate::state::{EventBatch, MemberRecord, PutConfig, Standing, WireEvent};

const START: Time = Time(1_000_000_000);

const LIFE: u64 = 77;

/// The leader's snapshot with this state, for node 1 of two.
pub(in crate::consensus) fn snapshot_of(state: &State) -> Message {
    let mut snapshot = Snapshot { data: state.snapshot(), ..Snapshot::default() };
    snapshot.mut_metadata().index = state.index();
    snapshot.mut_metadata().term = 2;
    snapshot.mut_metadata().set_conf_state(ConfState::from((vec![1, 2], Vec::new())));
    let msg_type = MessageType::MsgSnapshot as i32;
    Message { msg_type, from: 2, to: 1, term: 2, snapshot: Some(snapshot), ..Message::default() }
}

/// Node 1 of two; each pending request has a name.
struct Bench {
    node: Node<MemoryStore, &'static str>,
    now: Time,
}

impl Bench {
    fn new() -> Self {
        let core = Core::open(CoreSettings::new(1, vec![1, 2], Vec::new()), MemoryStore::default()).unwrap();
        let mut bench =
            Self { node: Node::new(NodeSettings::new(1, Vec::new(), 0, LIFE), core, START), now: START };
        bench.see(true);
        bench.node.begin(START);
        bench
    }

    /// The other node can be reached, or not.
    fn see(&mut self, takes_part: bool) {
        let peer = Peer { name: "lb2".to_owned(), takes_part, listens_on: Vec::new() };
        let peers = [(2, peer)].into();
        self.node.update(NodeContext { release: RELEASE, peers, ..NodeContext::default() });
    }

    fn take(&mut self, input: Input<&'static str>) {
        self.node.take(input, self.now);
    }

    fn raft(&mut self, message: Message, epoch: u64) {
        self.take(Input::Raft { from: 2, message: Box::new(message), epoch });
    }

    /// Node 2 leads.
    fn heartbeat(&mut self) {
        let msg_type = MessageType::MsgHeartbeat as i32;
        self.raft(Message { msg_type, from: 2, to: 1, term: 2, ..Message::default() }, 0);
    }

    fn put(&mut self, text: &str, reply: &'static str) -> u64 {
        let put = PutConfig { text: text.to_owned(), ..PutConfig::default() };
        self.take(Input::Propose { kind: Box::new(Kind::PutConfig(put)), reply });
        self.node.next_sequence
    }

    /// Runs a turn `later` after the last one, and returns its frames and responses.
    fn turn(&mut self, later: Duration) -> (Vec<Frame>, Vec<Response<&'static str>>) {
        self.now = self.now + later;
        let (mut frames, mut answers) = (Vec::new(), Vec::new());
        loop {
            let effects = self.node.turn(self.now);
            frames.extend(effects.frames.into_iter().map(|outgoing| outgoing.frame));
            answers.extend(effects.answers);
            if !effects.again {
                return (frames, answers);
            }
        }
    }

    fn proposals(&mut self, later: Duration) -> usize {
        self.turn(later).0.iter().filter(|frame| matches!(frame, Frame::Propose(_))).count()
    }
}

#[test]
fn state_of_a_discarded_epoch_does_not_complete_a_read() {
    let mut bench = Bench::new();
    let fetch = |bench: &mut Bench, index: u64, epoch: u64| {
        let mut state = State::default();
        state.skip_to(index);
        bench.raft(snapshot_of(&state), epoch);
        bench.turn(Duration::ZERO).1
    };
    fetch(&mut bench, 9, 0);
    bench.take(Input::Adopt { from: 2, epoch: Epoch { number: 1, index: 5, term: 2, node: 2 } });
    bench.take(Input::Read { reply: "anna" });
    let number = bench.node.reads.next_request(0).unwrap();
    let ReadPoint { number, index } = ReadPoint { number, index: 6 };
    bench.node.reads.on_response(number, index);
    assert!(bench.turn(Duration::ZERO).1.is_empty(), "the state here is that of the other life");
    let answers = fetch(&mut bench, 7, 1);
    assert_eq!((answers[0].to, answers[0].result.clone().unwrap().index), ("anna", 7));
}

#[test]
fn a_fetched_log_runs_and_its_members_are_stored_only_when_it_is_complete() {
    let settings = CoreSettings { begin: Begin::Fetch, ..CoreSettings::new(1, vec![1, 2], Vec::new()) };
    let core = Core::open(settings, MemoryStore::default()).unwrap();
    let mut bench =
        Bench { node: Node::new(NodeSettings::new(1, Vec::new(), 0, LIFE), core, START), now: START };
    let member = |id: u8| MemberRecord {
        id: id.into(),
        name: format!("lb{id}"),
        address: ([10, 0, 0, id], 7300).into(),
        more: Vec::new(),
        witness: false,
        standing: Standing::Voter,
        key: Vec::new(),
    };
    let mut state = State::begin([1, 2].map(member), &[]).unwrap();
    state.skip_to(5);
    bench.raft(snapshot_of(&state), 0);
    let effects = bench.node.turn(START);
    assert!(effects.members.is_some() && !effects.stores_members && effects.is_partial);

    let msg_type = MessageType::MsgAppend as i32;
    bench.raft(
        Message { msg_type, from: 2, to: 1, term: 2, index: 5, log_term: 2, commit: 5, ..Message::default() },
        0,
    );
    let effects = bench.node.turn(START);
    assert!(effects.stores_members && effects.restored && !effects.is_partial);
    let effects = bench.node.turn(START);
    assert!(!effects.stores_members && !effects.restored);
}

#[test]
fn declined_change_is_retried_at_the_next_tick() {
    let mut bench = Bench::new();
    bench.heartbeat();
    let sequence = bench.put("one", "anna");
    assert_eq!(bench.proposals(Duration::ZERO), 1);
    bench.take(Input::NotProposed { sequence });
    assert_eq!(bench.proposals(Duration::ZERO), 0);
    assert_eq!(bench.proposals(TICK), 1);
}

#[test]
fn change_without_quorum_fails_soon_and_reports_whether_it_is_undecided() {
    for handed_in in [false, true] {
        let mut bench = Bench::new();
        bench.heartbeat();
        bench.see(handed_in);
        bench.put("one", "anna");
        assert_eq!(bench.proposals(Duration::ZERO), usize::from(handed_in));
        bench.see(false);
        bench.turn(TICK);
        let (_, answers) = bench.turn(crate::consensus::limits::NO_QUORUM_WAIT);
        let Err(ProposeError::NoQuorum { missing, undecided, .. }) = &answers[0].result else {
            panic!("{answers:?}")
        };
        assert_eq!((missing, *undecided), (&vec!["lb2".to_owned()], handed_in));
    }
}

#[test]
fn holder_waits_before_requesting_leadership_from_a_new_leader() {
    let mut bench = Bench::new();
    bench.take(Input::Active(true));
    bench.heartbeat();
    let asks = |bench: &mut Bench, later: Duration| {
        bench.turn(later).0.iter().any(|frame| matches!(frame, Frame::Lead))
    };
    assert!(!asks(&mut bench, Duration::ZERO));
    assert!(!asks(&mut bench, MAINTENANCE_INTERVAL - TICK));
    assert!(asks(&mut bench, TICK));
}

#[test]
fn events_missing_from_a_new_epoch_are_proposed_again() {
    let mut bench = Bench::new();
    let event = |sequence| Event {
        sequence,
        unix_ms: 0,
        severity: Severity::Info,
        subject: "test".to_owned(),
        kind: String::new(),
        what: sequence.to_string(),
        why: String::new(),
    };
    // The state of a log with this many events of node 1's current process.
    let told = |index: u64, events: u64| {
        let events = (1..=events).map(|sequence| WireEvent::of(&event(sequence))).collect();
        let origin = Some(Origin { node: 1, sequence: 1 });
        let command = Command { origin, ..Command::new(Kind::Events(EventBatch { life: LIFE, events })) };
        let mut state = State::default();
        state.apply(index, &command).unwrap();
        state
    };
    let asked = |bench: &mut Bench| {
        bench.heartbeat();
        // A new leader does not get the events at once.
        bench.turn(EVENTS_EVERY);
        bench.now = bench.now + EVENTS_EVERY;
        let asked = bench.node.turn(bench.now).events_after;
        while bench.node.turn(bench.now).again {}
        asked
    };
    bench.raft(snapshot_of(&told(9, 5)), 0);
    assert_eq!(asked(&mut bench), Some(5));
    bench.take(Input::Events(vec![event(6)]));
    let sequence = bench.node.next_sequence;
    bench.node.reporter.agreed(sequence);
    assert_eq!(asked(&mut bench), Some(6));
    bench.take(Input::Adopt { from: 2, epoch: Epoch { number: 1, index: 7, term: 2, node: 2 } });
    assert_eq!(asked(&mut bench), None, "the state is still that of the other life");
    bench.raft(snapshot_of(&told(8, 3)), 1);
    assert_eq!(asked(&mut bench), Some(3));
}

#[test]
fn a_sole_member_without_work_skips_ticks_and_a_node_without_a_leader_none() {
    let turns_in_a_minute = |bench: &mut Bench| {
        let (end, mut turns) = (bench.now + Duration::from_secs(60), 0);
        while bench.now < end {
            bench.turn(bench.node.due().since(bench.now));
            // The driver responds to each request for events.
            bench.take(Input::Events(Vec::new()));
            turns += 1;
        }
        turns
    };
    assert_eq!(turns_in_a_minute(&mut Bench::new()), 1200);

    let core = Core::open(CoreSettings::new(1, vec![1], Vec::new()), MemoryStore::default()).unwrap();
    let mut sole =
        Bench { node: Node::new(NodeSettings::new(1, Vec::new(), 0, LIFE), core, START), now: START };
    sole.node.update(NodeContext { release: RELEASE, ..NodeContext::default() });
    sole.node.begin(START);
    assert!(turns_in_a_minute(&mut sole) < 150);
    sole.take(Input::NewEvents);
    assert!(sole.node.due() <= sole.now + TICK);
    sole.put("# a change", "anna");
    assert!(sole.turn(Duration::ZERO).1[0].result.is_ok());
}
