//! A pair that sleeps through its idle ticks keeps Raft's times.

use super::*;
use crate::consensus::limits::ELECTION_TICKS;

const ELECTION_TIME_MIN: Duration = TICK.saturating_mul(ELECTION_TICKS as u32);

/// Two nodes that take a turn only when they are due, or get a frame.
struct Pair {
    nodes: [Bench; 2],
    now: Time,
    turns: u32,
    is_connected: bool,
    /// When each node got its last frame.
    heard: [Time; 2],
}

impl Pair {
    fn at_rest(seed: u64) -> Self {
        let nodes = [1, 2].map(|id| {
            let settings = CoreSettings { seed: Some(seed), ..CoreSettings::new(id, vec![1, 2], Vec::new()) };
            let core = Core::open(settings, MemoryStore::default()).unwrap();
            // The nodes tick at different moments.
            let now = START + Duration::from_millis(id * seed);
            let mut node = Node::new(NodeSettings::new(id, listed(), 0, LIFE), core, now);
            let peers = [(3 - id, Peer { takes_part: true, ..Peer::default() })].into();
            node.update(NodeContext { release: RELEASE, peers, ..NodeContext::default() });
            node.begin(now);
            Bench { node, now }
        });
        let mut pair = Self { nodes, now: START, turns: 0, is_connected: true, heard: [START; 2] };
        pair.run(Duration::from_secs(10) + TICK * seed as u32);
        pair
    }

    /// Gives the node that is due first its turn.
    fn step(&mut self) {
        let first = usize::from(self.nodes[1].node.due() < self.nodes[0].node.due());
        self.now = self.now.max(self.nodes[first].node.due());
        self.turn(first);
    }

    fn turn(&mut self, at: usize) {
        self.turns += 1;
        self.nodes[at].now = self.now;
        let (frames, _) = self.nodes[at].turn(Duration::ZERO);
        if frames.is_empty() || !self.is_connected {
            return;
        }
        let other = 1 - at;
        for frame in frames {
            self.nodes[other].node.take(Input::of(at as u64 + 1, 0, frame).unwrap(), self.now);
        }
        self.heard[other] = self.now;
        self.turn(other);
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step();
        }
    }

    fn leaders(&self) -> [Option<u64>; 2] {
        self.nodes.each_ref().map(|bench| bench.node.leader)
    }
}

fn listed() -> Vec<MemberRecord> {
    let record = |id: u64| MemberRecord {
        id,
        name: format!("lb{id}"),
        address: ([192, 0, 2, id as u8], 7300).into(),
        more: Vec::new(),
        witness: false,
        standing: Standing::Voter,
        key: Vec::new(),
    };
    [1, 2].map(record).into()
}

#[test]
fn a_pair_at_rest_wakes_only_for_five_heartbeats_a_second_and_keeps_its_leader() {
    for seed in 0..20 {
        let mut pair = Pair::at_rest(seed);
        let (leaders, end) = (pair.leaders(), pair.now + Duration::from_secs(10));
        assert!(leaders[0].is_some() && leaders[0] == leaders[1], "seed {seed}: {leaders:?}");
        pair.turns = 0;
        while pair.now < end {
            pair.step();
            assert_eq!(pair.leaders(), leaders, "seed {seed}");
        }
        // The heartbeat, its receipt, and that of the response.
        assert_eq!(pair.turns, 10 * 5 * 3, "seed {seed}");
    }
}

#[test]
fn both_nodes_at_rest_give_their_leader_up_within_the_election_timeout() {
    for seed in 0..20 {
        let mut pair = Pair::at_rest(seed);
        pair.is_connected = false;
        let mut silences = [None; 2];
        while silences.contains(&None) {
            pair.step();
            for (at, silence) in silences.iter_mut().enumerate() {
                if pair.leaders()[at].is_none() {
                    silence.get_or_insert(pair.now.since(pair.heard[at]));
                }
            }
        }
        let allowed = ELECTION_TIME_MIN - TICK..=ELECTION_TIME_MAX;
        assert!(silences.iter().flatten().all(|it| allowed.contains(it)), "seed {seed}: {silences:?}");
    }
}

#[test]
fn a_follower_at_rest_does_not_blame_the_leader_for_its_own_pause() {
    for seed in 0..20 {
        let mut pair = Pair::at_rest(seed);
        let leaders = pair.leaders();
        let follower = usize::from(leaders[0] == Some(1));
        let (frames, _) = pair.nodes[follower].turn(Duration::from_secs(60));
        assert_eq!((frames, pair.leaders()), (Vec::new(), leaders), "seed {seed}");
    }
}
