//! A hook that moves an address in a cloud. The cloud sends packets to the node whose run has succeeded last.

use super::own_node::{Rig, kinds};
use super::*;

const HOOK: &str = "events = ['active', 'command']\nlatest_only = true";

struct Pair {
    random: Random,
    nodes: Vec<Rig>,
    alive: [bool; 2],
    parted: bool,
    /// Runs in progress: the node, the run, and the ticks until its end.
    running: Vec<(usize, Run, u64)>,
    failures: u64,
    cloud: Option<usize>,
    runs: usize,
}

impl Pair {
    /// Both nodes are connected, and the first one holds the address.
    fn new(seed: u64) -> Self {
        let nodes = [1, 2].map(|id| Rig::new((id, id), HOOK, Stored::default(), Time::ZERO)).into();
        let (random, running) = (Random(seed), Vec::new());
        let mut pair = Self {
            random,
            nodes,
            alive: [true; 2],
            parted: false,
            running,
            failures: 0,
            cloud: None,
            runs: 0,
        };
        pair.run(1);
        pair.hold_alone(0);
        pair.run(20);
        assert_eq!((pair.cloud, std::mem::take(&mut pair.runs)), (Some(0), 1));
        pair
    }

    fn hold(&mut self, at: usize, holds: bool) {
        if self.alive[at] && self.nodes[at].held.contains_key("v1") != holds {
            self.nodes[at].enter("v1", if holds { Role::Active } else { Role::Standby });
        }
    }

    fn hold_alone(&mut self, holder: usize) {
        (0..2).for_each(|at| self.hold(at, at == holder));
    }

    /// Replaces the process. A run that is killed may have reached the cloud.
    fn end(&mut self, at: usize, end: Option<End>) {
        if self.running.iter().any(|(node, ..)| *node == at) && self.random.below(2) == 0 {
            self.cloud = Some(at);
        }
        self.running.retain(|(node, ..)| *node != at);
        let next = self.nodes.remove(at).succeed(HOOK, end);
        self.nodes.insert(at, next);
    }

    fn run(&mut self, seconds: u64) {
        (0..seconds * 20).for_each(|_| self.tick());
    }

    fn tick(&mut self) {
        let connected = !self.parted && self.alive == [true; 2];
        for at in 0..2 {
            let report = self.nodes[1 - at].core.report();
            let peer = self.nodes[at].peers.entry(2 - at as u64).or_default();
            (peer.connected, peer.in_sync) = (connected, true);
            // Reports come late, and skip states.
            if connected && self.random.below(4) == 0 {
                peer.report = report;
            }
            for run in if self.alive[at] { self.nodes[at].tick() } else { Vec::new() } {
                self.running.push((at, run, 1 + self.random.below(100)));
                self.runs += 1;
            }
        }
        self.running.iter_mut().for_each(|(.., left)| *left -= 1);
        for (at, run, _) in self.running.extract_if(.., |(.., left)| *left == 0) {
            // A run that fails may have reached the cloud too.
            let (passed, node) = (self.random.below(100) >= self.failures, &mut self.nodes[at]);
            if passed || self.random.below(2) == 0 {
                self.cloud = Some(at);
            }
            node.core.ended(&run, if passed { Ok(()) } else { Err("no".to_owned().into()) }, node.now);
        }
    }
}

#[test]
fn the_last_run_is_on_the_holder_after_any_splits_crashes_upgrades_and_late_runs() {
    for seed in 0..150 {
        let mut pair = Pair::new(seed);
        pair.failures = 30;
        for _ in 0..12 {
            let at = pair.random.below(2) as usize;
            match pair.random.below(7) {
                0 => pair.parted = !pair.parted,
                1 => {
                    pair.end(at, None);
                    pair.alive[at] = !pair.alive[at];
                }
                2 if pair.alive[at] => pair.end(at, Some(End::Upgrade)),
                3 | 4 => pair.hold(at, true),
                _ => pair.hold_alone(at),
            }
            (0..pair.random.below(60)).for_each(|_| pair.tick());
        }
        // The other node may stay dead, or unheard.
        let holder = pair.random.below(2) as usize;
        (pair.alive[holder], pair.failures) = (true, 0);
        pair.hold_alone(holder);
        pair.run(90);
        assert_eq!(pair.cloud, Some(holder), "seed {seed}");
        assert!(!pair.nodes.iter().any(Rig::is_failing), "seed {seed}");
        (pair.alive, pair.parted) = ([true; 2], false);
        pair.run(15);
        let runs = pair.runs;
        pair.run(30);
        assert_eq!(pair.runs, runs, "seed {seed}: the runs come to an end");
    }
}

#[test]
fn a_switchover_costs_one_run_and_an_upgrade_none() {
    let mut pair = Pair::new(1);
    pair.hold_alone(1);
    pair.run(20);
    for at in 0..2 {
        pair.end(at, Some(End::Upgrade));
        pair.run(20);
    }
    assert_eq!((pair.cloud, pair.runs), (Some(1), 1));
}

#[test]
fn the_holder_runs_again_after_a_late_run_of_a_hook_that_was_renamed() {
    for names in [&["cloud"][..], &["cloud", "h"]] {
        let mut pair = Pair::new(1);
        pair.hold_alone(1);
        pair.tick();
        pair.running[0].2 = 400;
        pair.hold_alone(0);
        for name in names {
            pair.nodes.iter_mut().for_each(|node| node.rename_hook(name));
        }
        pair.run(40);
        assert_eq!(pair.cloud, Some(0), "{names:?}");
    }
}

#[test]
fn two_connected_holders_do_not_alternate_runs() {
    let mut pair = Pair::new(1);
    pair.hold(1, true);
    pair.run(60);
    assert_eq!((pair.cloud, pair.runs), (Some(1), 1));
    pair.hold_alone(0);
    pair.run(6);
    assert_eq!((pair.cloud, pair.runs), (Some(0), 2));
}

#[test]
fn the_holder_runs_again_after_a_test_on_the_standby() {
    let mut pair = Pair::new(1);
    let now = pair.nodes[1].now;
    pair.nodes[1].core.tested("h", true, now);
    pair.run(6);
    assert_eq!(pair.runs, 1);
}

#[test]
fn a_silent_node_causes_repetitions_at_doubling_intervals_until_retry_for_is_over() {
    let mut rig = Rig::alone(&format!("{HOOK}\nretry_for = '60s'"));
    rig.peers.insert(2, Peer::default());
    rig.enter("v1", Role::Active);
    let runs = [4, 2, 6, 10, 20, 200].map(|seconds| rig.pass(seconds));
    assert_eq!(runs.each_ref().map(Vec::len), [1, 1, 1, 1, 1, 0]);
    let repetitions: BTreeSet<_> = runs.iter().flatten().map(|run| run.repetition).collect();
    assert_eq!(repetitions.len(), 5, "none is a duplicate of another");
}

#[test]
fn an_address_waits_neither_for_other_events_nor_for_another_address() {
    let mut rig = Rig::alone(HOOK);
    rig.record(Severity::Info, "command", "command");
    rig.enter("v2", Role::Active);
    assert_eq!(kinds(&rig.tick()), ["command", "active"]);
    rig.enter("v1", Role::Active);
    assert_eq!(rig.tick()[0].event.subject, "vip v1");
}

#[test]
fn a_new_hook_runs_for_an_address_that_is_held_already() {
    let mut rig = Rig::alone(HOOK);
    rig.held.insert("v1".to_owned(), false);
    assert_eq!(kinds(&rig.pass(10)), ["active"]);
}

#[test]
fn a_node_of_the_released_program_keeps_its_own_event_and_is_corrected_after_its_run() {
    let mut rig = Rig::alone(HOOK);
    rig.hear_idle_peer();
    rig.enter("v1", Role::Active);
    assert_eq!(rig.pass(5).len(), 1);
    rig.agree("vip v1", "active");
    assert_eq!(rig.pass(5), []);
    assert!(!rig.core.report().unwrap().hooks["h"].covers(1), "it would strike the event out");
    rig.agree("hook h", "hook-ran");
    assert_eq!(kinds(&rig.pass(5)), ["active"]);
}
