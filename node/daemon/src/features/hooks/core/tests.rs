//! A cluster of cores under random faults: nodes die, restart and are parted, commands are slow and fail.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_config::model::Trigger;
use cygnet_ha::state::chronicle::BATCH_EVENTS_MAX;
use cygnet_ha::state::{Command, EventBatch, Kind, Origin, State, WireEvent};

use super::*;

mod following;
mod own_node;

const TICK: Duration = Duration::from_millis(50);
/// Messages of another node arrive after this many ticks.
const LATE: usize = 2;

/// SplitMix64: the seed determines the run.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }
}

/// A node, with its disk.
struct Node {
    id: u64,
    life: u64,
    core: Option<Core>,
    disk: Stored,
    /// The events of this process.
    own: Vec<Event>,
    /// Number of the node's events that are in the log.
    reported: usize,
    /// The history in the last ticks: this node lags a little.
    histories: Vec<Arc<Chronicle>>,
    /// The node's reports in the last ticks.
    reports: Vec<HooksReport>,
    running: Option<(Run, Time)>,
}

/// An attempt, as the world saw it.
struct Attempt {
    id: u64,
    node: u64,
    began: Time,
    ended: Option<Time>,
    passed: bool,
}

struct World {
    now: Time,
    random: Random,
    nodes: Vec<Node>,
    log: State,
    hooks: Vec<Hook>,
    /// The nodes are partitioned.
    parted: bool,
    /// Since when all nodes have been up and connected.
    whole_since: Time,
    /// A third voter keeps the log going while one of the two is alone.
    witness: bool,
    attempts: Vec<Attempt>,
    /// The events about the hook, each with its node.
    reported: Vec<(u64, &'static str)>,
    events: u64,
    failures: u64,
}

fn hook(latest_only: bool) -> Hook {
    let command = vec!["/bin/true".to_owned()];
    Hook { events: vec![Trigger::Command], command, latest_only, ..Hook::new("cloud") }
}

fn config(hooks: &[Hook]) -> ClusterConfig {
    ClusterConfig { hooks: hooks.to_vec(), ..ClusterConfig::default() }
}

impl World {
    fn new(seed: u64, witness: bool, hook: Hook) -> Self {
        let node = |id| Node {
            id,
            life: id * 1000,
            core: None,
            disk: Stored::default(),
            own: Vec::new(),
            reported: 0,
            histories: Vec::new(),
            reports: Vec::new(),
            running: None,
        };
        let (now, random) = (Time::ZERO, Random(seed));
        let mut world = Self {
            now,
            random,
            nodes: vec![node(1), node(2)],
            log: State::default(),
            hooks: vec![hook],
            parted: false,
            whole_since: now,
            witness,
            attempts: Vec::new(),
            reported: Vec::new(),
            events: 0,
            failures: 0,
        };
        (0..2).for_each(|at| world.start(at));
        world.run(60);
        world
    }

    fn start(&mut self, at: usize) {
        let (now, history) = (self.now, Arc::clone(self.log.chronicle()));
        let node = &mut self.nodes[at];
        node.life += 1;
        (node.own, node.reported, node.histories, node.reports) = (Vec::new(), 0, vec![history], Vec::new());
        node.core = Some(Core::new((node.id, node.life), node.disk.clone(), now));
        self.whole_since = now;
        let hooks = self.hooks.clone();
        self.with_view(at, |core, view| core.configure(&config(&hooks), &[], view, now));
    }

    fn kill(&mut self, at: usize) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        (node.core, node.running) = (None, None);
        for attempt in
            self.attempts.iter_mut().filter(|attempt| attempt.node == node.id && attempt.ended.is_none())
        {
            attempt.ended = Some(now);
        }
        self.whole_since = now;
    }

    fn part(&mut self, parted: bool) {
        (self.parted, self.whole_since) = (parted, self.now);
    }

    fn lives(&self, at: usize) -> bool {
        self.nodes[at].core.is_some()
    }

    fn is_whole(&self) -> bool {
        !self.parted && self.lives(0) && self.lives(1)
    }

    /// In a partition, the witness is on the side of the second node.
    fn has_quorum(&self, at: usize) -> bool {
        self.is_whole() || self.witness && self.lives(at) && (at == 1 || !self.lives(1))
    }

    /// This node records an event.
    fn happen(&mut self, at: usize) {
        self.events += 1;
        let node = &mut self.nodes[at];
        let (sequence, what) = (node.own.len() as u64 + 1, self.events.to_string());
        let (subject, kind, why) = ("vip www".to_owned(), "command".to_owned(), String::new());
        let unix_ms = self.now.ms();
        node.own.push(Event { sequence, unix_ms, severity: Severity::Info, subject, kind, what, why });
        self.update(at);
    }

    fn with_view<T>(&mut self, at: usize, work: impl FnOnce(&mut Core, &View<'_>) -> T) -> T {
        let (quorum, now) = (self.has_quorum(at), self.now);
        let other = &self.nodes[1 - at];
        let report = other.reports.get(other.reports.len().saturating_sub(LATE)).filter(|_| self.is_whole());
        let peers =
            [(other.id, Peer { connected: report.is_some(), in_sync: true, report: report.cloned() })].into();
        let node = &mut self.nodes[at];
        let chronicle = Arc::clone(&node.histories[node.histories.len().saturating_sub(LATE)]);
        let core = node.core.as_mut().unwrap();
        let own: Vec<Event> = node.own.iter().filter(|event| event.sequence > core.seen()).cloned().collect();
        let view = View {
            chronicle: &chronicle,
            own: &own,
            peers: &peers,
            held: &BTreeMap::new(),
            roles: &BTreeMap::new(),
            watches: false,
            quorum,
            epoch: 1,
            unix_ms: now.ms(),
        };
        let result = work(core, &view);
        node.disk = core.stored();
        result
    }

    fn update(&mut self, at: usize) {
        let now = self.now;
        self.with_view(at, |core, view| core.update(view, now));
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        for at in 0..2 {
            if !self.lives(at) {
                continue;
            }
            if self.has_quorum(at) {
                let node = &mut self.nodes[at];
                let events: Vec<_> =
                    node.own[node.reported..].iter().take(BATCH_EVENTS_MAX).map(WireEvent::of).collect();
                node.reported += events.len();
                let batch = Kind::Events(EventBatch { life: node.life, events });
                let origin = Some(Origin { node: node.id, sequence: self.now.0 });
                self.log.apply(self.log.index() + 1, &Command { origin, ..Command::new(batch) }).unwrap();
                node.histories.push(Arc::clone(self.log.chronicle()));
                let old = node.histories.len().saturating_sub(LATE + 1);
                node.histories.drain(..old);
            }
            self.update(at);
            self.end_attempt(at);
            let actions = self.nodes[at].core.as_mut().unwrap().step(self.now);
            for action in actions {
                match action {
                    Action::Run(run) => self.begin_attempt(at, run),
                    Action::Record { kind, .. } => self.reported.push((self.nodes[at].id, kind)),
                }
            }
            let node = &mut self.nodes[at];
            let core = node.core.as_ref().unwrap();
            node.reports.extend(core.report());
            node.disk = core.stored();
        }
    }

    fn begin_attempt(&mut self, at: usize, run: Run) {
        let (id, node) = (run.event.what.parse().unwrap(), self.nodes[at].id);
        for other in self.attempts.iter().filter(|other| other.id == id && other.node != node) {
            let overlaps = other.ended.is_none();
            let was_done =
                other.passed && other.ended.is_some_and(|ended| ended >= self.whole_since + SETTLE);
            let both = self.is_whole() && other.began >= self.whole_since + SETTLE;
            assert!(!(both && (overlaps || was_done)), "both nodes ran {id} while they heard each other");
        }
        let takes = TICK * (1 + self.random.below(30) as u32);
        self.attempts.push(Attempt { id, node, began: self.now, ended: None, passed: false });
        assert!(self.nodes[at].running.replace((run, self.now + takes)).is_none(), "two at once");
    }

    fn end_attempt(&mut self, at: usize) {
        let now = self.now;
        let Some((run, _)) = self.nodes[at].running.take_if(|(_, end)| *end <= now) else { return };
        let passed = self.random.below(100) >= self.failures;
        let node = &mut self.nodes[at];
        let attempt =
            self.attempts.iter_mut().find(|one| one.node == node.id && one.ended.is_none()).unwrap();
        (attempt.ended, attempt.passed) = (Some(now), passed);
        let result = if passed { Ok(()) } else { Err("exit status 1".to_owned().into()) };
        node.core.as_mut().unwrap().ended(&run, result, now);
    }

    fn run(&mut self, ticks: u32) {
        (0..ticks).for_each(|_| self.tick());
    }

    /// Runs with all nodes up and connected until no event is pending.
    fn calm_down(&mut self) {
        self.part(false);
        for at in 0..2 {
            if !self.lives(at) {
                self.start(at);
            }
        }
        self.failures = 0;
        for _ in 0..20_000 {
            self.tick();
            if self
                .nodes
                .iter()
                .all(|node| node.disk.hooks["cloud"].waiting.is_empty() && node.running.is_none())
            {
                return;
            }
        }
        panic!("something waits for ever");
    }

    /// The events whose hook has run, each at its first success.
    fn done(&self) -> Vec<u64> {
        let mut seen = BTreeSet::new();
        let mut passed: Vec<_> = self.attempts.iter().filter(|attempt| attempt.passed).collect();
        passed.sort_by_key(|attempt| attempt.ended);
        passed.into_iter().map(|attempt| attempt.id).filter(|id| seen.insert(*id)).collect()
    }

    /// The events in their committed order.
    fn agreed(&self) -> Vec<u64> {
        self.log.chronicle().after(0).map(|event| event.event.what.parse().unwrap()).collect()
    }
}

#[test]
fn each_of_100_moves_is_reported_once_and_in_order_while_the_nodes_are_connected() {
    for seed in 0..30 {
        let mut world = World::new(seed, seed % 2 == 0, hook(false));
        world.failures = seed % 3 * 10;
        for _ in 0..100 {
            let at = world.random.below(2) as usize;
            world.happen(at);
            let pause = world.random.below(20) as u32;
            world.run(pause);
        }
        world.calm_down();
        assert_eq!(world.done(), world.agreed(), "seed {seed}");
        assert_eq!(world.done().len(), 100, "seed {seed}");
        assert_eq!(world.attempts.iter().filter(|attempt| attempt.passed).count(), 100, "seed {seed}");
    }
}

#[test]
fn none_of_100_moves_is_lost_in_crashes_and_splits() {
    for seed in 0..100 {
        let mut world = World::new(seed, seed % 2 == 0, hook(false));
        world.failures = 10;
        let mut moves = 0;
        while moves < 100 {
            let at = world.random.below(2) as usize;
            match world.random.below(12) {
                0 if world.lives(at) => world.kill(at),
                1 | 2 if !world.lives(at) => world.start(at),
                3 => {
                    let parted = !world.parted;
                    world.part(parted);
                }
                4.. if world.lives(at) => {
                    world.happen(at);
                    moves += 1;
                }
                _ => {}
            }
            let pause = world.random.below(60) as u32;
            world.run(pause);
        }
        world.calm_down();
        let done = world.done();
        assert_eq!(done.iter().copied().collect::<BTreeSet<_>>(), (1..=100).collect(), "seed {seed}");
        // The events of one process run in their order.
        let mut last = BTreeMap::new();
        for event in world.log.chronicle().after(0) {
            let id: u64 = event.event.what.parse().unwrap();
            let at = done.iter().position(|done| *done == id);
            let before = last.insert((event.node, event.life), at);
            assert!(before.flatten() <= at, "seed {seed}: {id} was done before an older one");
        }
    }
}

#[test]
fn the_survivor_runs_its_own_hook_first_and_then_the_dead_nodes_pending_one() {
    let mut world = World::new(1, false, hook(false));
    world.happen(0);
    world.run(8);
    assert_eq!((world.attempts.len(), world.attempts[0].node), (1, 1));
    world.kill(0);
    world.run(1);
    let killed = world.now;
    world.run(60);
    assert_eq!((world.attempts[1].id, world.attempts[1].node), (1, 2), "it runs again");
    let late = world.attempts[1].began.since(killed);
    assert!(late <= SETTLE + TICK, "{late:?}");
    world.run(60);
    let (now, count) = (world.now, world.attempts.len());
    world.happen(1);
    world.run(1);
    assert_eq!(
        (world.attempts[count].id, world.attempts[count].began.since(now)),
        (2, TICK),
        "without a quorum"
    );
}

#[test]
fn a_node_that_was_away_for_long_skips_old_events() {
    for (hours, attempts) in [(0, 2), (2, 1)] {
        let mut world = World::new(1, true, hook(false));
        world.kill(1);
        world.happen(0);
        world.run(100);
        world.kill(0);
        world.now = world.now + Duration::from_secs(hours * 3600);
        world.start(1);
        world.run(100);
        assert_eq!(world.attempts.len(), attempts, "after {hours} hours, nobody says that it was done");
    }
}

#[test]
fn latest_only_skips_outdated_events() {
    let mut world = World::new(1, false, hook(true));
    world.happen(0);
    world.run(8);
    world.kill(0);
    world.happen(1);
    world.run(1);
    let ids: Vec<_> = world.attempts.iter().map(|attempt| (attempt.id, attempt.node)).collect();
    assert_eq!(ids, [(1, 1), (2, 2)]);
    world.calm_down();
    assert_eq!(world.attempts.len(), 2, "what is outdated is not done again");
}

#[test]
fn a_failing_hook_is_retried_with_backoff_until_the_event_is_too_old() {
    let settings = Hook { retry_for: Duration::from_secs(600), ..hook(false) };
    let mut world = World::new(3, false, settings);
    world.failures = 100;
    world.happen(0);
    world.run(20 * 700);
    let pauses: Vec<_> =
        world.attempts.windows(2).map(|two| two[1].began.since(two[0].ended.unwrap()).as_secs()).collect();
    assert_eq!(pauses[..8], [1, 2, 4, 8, 16, 32, 60, 60]);
    let last = world.attempts.last().unwrap().ended.unwrap();
    assert!((500..=600).contains(&last.since(world.attempts[0].began).as_secs()));
    assert!(
        world.nodes.iter().all(|node| node.disk.hooks["cloud"].waiting.is_empty()),
        "it is given up on both"
    );
}

#[test]
fn a_hook_is_not_reported_as_failing_after_another_node_completed_it() {
    let mut world = World::new(6, false, hook(true));
    let fails = |world: &World| {
        let of = |node: &Node| {
            node.core.as_ref().unwrap().states(world.now).any(|(_, hook)| hook.failing.is_some())
        };
        world.nodes.iter().map(of).collect::<Vec<_>>()
    };
    world.failures = 100;
    world.happen(0);
    world.run(60);
    assert_eq!(fails(&world), [true, false]);
    world.failures = 0;
    world.happen(1);
    world.run(60);
    assert_eq!(fails(&world), [false; 2]);
}

#[test]
fn the_queue_is_bounded_and_one_node_reports_the_loss() {
    let mut world = World::new(4, false, hook(false));
    world.failures = 100;
    for _ in 0..queue::WAITING_MAX + 44 {
        world.happen(0);
    }
    world.run(20);
    let waiting = world.nodes.iter().map(|node| node.disk.hooks["cloud"].waiting.len());
    assert_eq!(waiting.collect::<Vec<_>>(), [queue::WAITING_MAX; 2]);
    let lost: Vec<_> = world.reported.iter().filter(|(_, kind)| *kind == "hook-lost").collect();
    assert_eq!(lost, [&(1, "hook-lost")]);
}

#[test]
fn a_new_hook_or_a_changed_event_list_starts_with_new_events() {
    let mut world = World::new(5, false, hook(false));
    world.happen(0);
    world.calm_down();
    let mut second = Hook { name: "second".to_owned(), ..hook(false) };
    let now = world.now;
    for events in [vec![Trigger::Command], vec![Trigger::Command, Trigger::Standby]] {
        second.events = events;
        let hooks = [hook(false), second.clone()];
        for at in 0..2 {
            world.with_view(at, |core, view| core.configure(&config(&hooks), &[], view, now));
            let core = world.nodes[at].core.as_ref().unwrap();
            assert!(core.queues["second"].waiting().len() == 0);
            assert_eq!(core.report().unwrap().hooks["second"].from, world.log.chronicle().newest());
        }
    }
}

#[test]
fn a_server_that_both_nodes_find_down_is_reported_once() {
    let mut state = State::default();
    let mut put = |node: u64, sequence: u64, kind: &str, what: &str| {
        let (subject, kind, what, why) =
            ("service web".to_owned(), kind.to_owned(), what.to_owned(), String::new());
        let event =
            Event { sequence, unix_ms: 1000 * sequence, severity: Severity::Info, subject, kind, what, why };
        let batch = Kind::Events(EventBatch { life: 1, events: vec![WireEvent::of(&event)] });
        let origin = Some(Origin { node, sequence });
        state.apply(state.index() + 1, &Command { origin, ..Command::new(batch) }).unwrap();
        let chronicle = state.chronicle();
        let reported = chronicle.after(chronicle.newest() - 1).next().unwrap();
        duplicates::is_duplicate(chronicle, reported)
    };
    assert!(!put(1, 1, "server-down", "server s1 (10.0.0.1:80) is down from here"));
    assert!(!put(1, 2, "server-down", "server s2 (10.0.0.2:80) is down from here"));
    assert!(put(2, 1, "server-down", "server s1 (10.0.0.1:80) is down from here, and so are all others"));
    assert!(!put(1, 3, "server-up", "server s1 (10.0.0.1:80) is up again"));
    assert!(!put(1, 4, "server-down", "server s1 (10.0.0.1:80) is down from here"), "again");
    assert!(put(2, 5, "server-down", "server s1 (10.0.0.1:80) is down from here"), "again");
    assert!(!put(1, 6, "active", "server s1"));
    assert!(!put(2, 100, "server-up", "server s1 (10.0.0.1:80) is up again"), "much later");
}
