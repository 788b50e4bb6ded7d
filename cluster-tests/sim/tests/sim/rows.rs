//! Network failures, and the expected holder after each: the rows of `docs/pair/failures.md`.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::Protocol;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;
use cygnet_sim::{Mutation, Options, Violation};

/// How a cluster is made up.
#[derive(Clone, Copy, Debug)]
struct Kind {
    nodes: u64,
    witness: bool,
    preempt: bool,
    protocol: Protocol,
}

/// Two nodes, with a witness and without, and three; preempting or not; over each protocol.
fn kinds() -> Vec<Kind> {
    let kind = |nodes, witness, preempt, protocol| Kind { nodes, witness, preempt, protocol };
    vec![
        kind(2, false, true, Protocol::Vrrp3),
        kind(2, false, false, Protocol::Vrrp2),
        kind(2, false, false, Protocol::Carp),
        kind(3, true, false, Protocol::Vrrp3),
        kind(3, false, true, Protocol::Vrrp2),
        kind(3, false, false, Protocol::Vrrp3),
    ]
}

/// A cluster without faults that has settled, and its holder.
struct Stage {
    kind: Kind,
    world: World,
    holder: u64,
}

impl Stage {
    fn new(kind: Kind) -> Self {
        Self::with(kind, None)
    }

    fn with(kind: Kind, mutation: Option<Mutation>) -> Self {
        Self::planned(kind, mutation, |_| ())
    }

    fn planned(kind: Kind, mutation: Option<Mutation>, change: fn(&mut Plan)) -> Self {
        let seed = kind.nodes + u64::from(kind.preempt);
        let mut plan = Plan::calm(seed, kind.nodes, kind.witness);
        (plan.preempt, plan.protocol, plan.priorities) = (kind.preempt, kind.protocol, vec![150, 100, 90]);
        plan.interval = Duration::from_millis(if kind.protocol == Protocol::Vrrp3 { 100 } else { 1000 });
        change(&mut plan);
        let mut world =
            World::new(plan, Options { mutation, trace: true, only: Some("view"), digest: false });
        world.run_until(Time(20_000_000_000)).unwrap();
        let &[holder] = &world.holders()[..] else { panic!("{kind:?}: {:?}", world.holders()) };
        Self { kind, world, holder }
    }

    fn balancers(&self) -> Vec<u64> {
        (1..=self.kind.nodes).filter(|node| self.world.plan.witness != Some(*node)).collect()
    }

    fn others(&self) -> Vec<u64> {
        self.balancers().into_iter().filter(|node| *node != self.holder).collect()
    }

    /// Makes these nodes lose `lost` services, which they notice one after the other.
    fn lose(&mut self, nodes: &[u64], lost: usize) {
        for node in nodes {
            self.world.machine(*node).lost = lost;
            self.world.notice_later(*node, false);
        }
        self.world.change_views();
    }

    fn part_all(&mut self) {
        let pairs = self.world.network.pairs();
        self.world.part(&pairs);
    }

    /// Runs for `time` ms.
    fn run(&mut self, time: u64) {
        self.world.run_until(self.world.now + Duration::from_millis(time)).unwrap();
    }

    /// Asserts that only this node has the address.
    fn is_on(&mut self, node: u64, what: &str) {
        let holders = self.world.holders();
        if holders != [node] {
            let trace = self.world.trace.text();
            let lines: Vec<&str> = trace.lines().filter(|line| line.contains("address")).collect();
            let last = lines[lines.len().saturating_sub(12)..].join("\n");
            panic!("{what}: {:?}: it is on {holders:?}, not on {node}\n{last}", self.kind);
        }
    }

    fn stays(mut self, what: &str) {
        for _ in 0..100 {
            self.run(100);
            self.is_on(self.holder, what);
        }
    }

    /// Asserts that the address moves to another balancer within this time and some intervals, and stays there.
    fn moves(&mut self, what: &str, within: u64) {
        let (kind, before) = (self.kind, self.holder);
        let limit = Duration::from_millis(within) + self.world.plan.interval * 5;
        let since = self.world.now;
        while self.world.holders() == [before] || self.world.holders().len() != 1 {
            let waited = self.world.now.since(since);
            assert!(waited <= limit, "{what}: after {waited:?} on {:?}: {kind:?}", self.world.holders());
            self.run(10);
        }
        self.holder = self.world.holders()[0];
        for _ in 0..60 {
            self.run(100);
            self.is_on(self.holder, &format!("{what}, moved"));
        }
    }

    /// Repairs everything, and checks that the preferred node has the address if it preempts; otherwise it stays.
    fn heals(&mut self, what: &str) {
        self.run(26_000);
        let holder = if self.kind.preempt { 1 } else { self.holder };
        self.is_on(holder, &format!("{what}, healed"));
    }
}

#[test]
fn isolated_holder_loses_the_address_to_a_connected_node() {
    for kind in kinds() {
        for (seen, within) in [(true, 1500), (false, 6500)] {
            let mut stage = Stage::new(kind);
            let cut_off = stage.holder;
            let pairs = stage.world.cut_back(cut_off, seen);
            stage.moves("the holder is unplugged", within);
            stage.world.plug_in(cut_off, &pairs);
            stage.heals("the holder is unplugged");
        }
    }
}

#[test]
fn unfit_node_that_advertises_its_usual_priority_is_detected() {
    let mut stage = Stage::with(kinds()[0], Some(Mutation::KeepRank));
    stage.world.cut_back(stage.holder, true);
    let end = stage.world.now + Duration::from_secs(20);
    let found = stage.world.run_until(end);
    assert!(found.as_ref().is_err_and(|Violation(what)| what.contains("lost services")), "{found:?}");
}

/// The connections of the node before go on through the new holder, however long a kernel takes; addresses that move as one are on one node.
#[test]
fn switchover_keeps_all_connections_with_a_slow_kernel() {
    for kind in kinds() {
        for slow in [None, Some(true), Some(false)] {
            let mut stage = Stage::new(kind);
            let before = stage.holder;
            if let Some(at_the_holder) = slow {
                let node = if at_the_holder { before } else { stage.others()[0] };
                stage.world.machine(node).kernel.takes = Duration::from_millis(50);
            }
            stage.world.switch_over();
            let what = format!("a switchover, slow at the holder: {slow:?}, {kind:?}");
            let since = stage.world.now;
            while stage.world.watch.learnt == Some(before) {
                assert!(stage.world.now.since(since) < Duration::from_secs(4), "{what}: nobody takes it");
                stage.run(5);
            }
            let (now, holder) = (stage.world.now, stage.world.watch.learnt.unwrap());
            let old = stage.world.machine(before);
            let flows: Vec<_> = old.kernel.connections(0, old.clock.at(now)).copied().collect();
            let new = &stage.world.machine(holder).kernel;
            assert!(!flows.is_empty() && flows.iter().all(|flow| new.forwards(0, flow)), "{what}: {flows:?}");
            stage.run(12_000);
            stage.is_on(holder, &what);
            assert_eq!(stage.world.oldest_move(), Duration::ZERO, "{what}: it has not ended");
        }
    }
}

#[test]
fn fault_of_the_standby_or_of_all_nodes_moves_no_address() {
    for kind in kinds() {
        let mut stage = Stage::new(kind);
        for node in stage.others() {
            stage.world.cut_back(node, true);
        }
        stage.stays("the others are unplugged");

        let mut stage = Stage::new(kind);
        for node in stage.balancers() {
            stage.world.cut_back(node, true);
        }
        stage.stays("the network behind them fails, and their kernels see it");

        let mut stage = Stage::new(kind);
        for node in stage.balancers() {
            stage.world.cut_back(node, false);
        }
        stage.stays("the network behind them fails in silence");

        let mut stage = Stage::new(kind);
        stage.part_all();
        stage.stays("the nodes hear no words");

        let mut stage = Stage::new(kind);
        let all = stage.balancers();
        stage.lose(&all, 2);
        stage.stays("all servers fail");
    }
}

#[test]
fn address_moves_to_the_fitter_node_with_and_without_the_cluster_link() {
    for kind in kinds() {
        for parted in [false, true] {
            for (here, there, moves) in [(1, 0, true), (2, 1, true), (1, 2, false)] {
                let what = format!("lost {here} here and {there} there, parted: {parted}");
                let mut stage = Stage::new(kind);
                if parted {
                    stage.part_all();
                }
                let (holder, others) = (stage.holder, stage.others());
                stage.lose(&[holder], here);
                stage.lose(&others, there);
                if moves { stage.moves(&what, 9000) } else { stage.stays(&what) }
            }
        }
    }
}

/// The node's kernel sees no fault. While the cluster link works, one holder remains, on the clients' side; otherwise
/// both have the address until the network heals.
#[test]
fn unreachable_holder_yields_to_a_reachable_node() {
    for kind in kinds() {
        for (at_the_holder, also_behind) in [(true, false), (false, false), (true, true)] {
            let mut stage = Stage::new(kind);
            let node = if at_the_holder { stage.holder } else { stage.others()[0] };
            let what = format!("clients do not reach {node}, the holder: {at_the_holder}");
            let pairs = if also_behind { stage.world.cut_back(node, true) } else { Vec::new() };
            let involves_node = |(a, b): &(u64, u64)| *a == node || *b == node;
            let cut: Vec<(u64, u64)> =
                stage.world.network.pairs().into_iter().filter(involves_node).collect();
            stage.world.segment.cuts.extend(&cut);
            stage.world.segment.dead_ends.insert(node);
            stage.run(10_000);
            let holders = stage.world.holders();
            assert!(holders.iter().any(|holder| *holder != node), "{what}: {holders:?}");
            if !also_behind {
                let [holder] = holders[..] else { panic!("{what}: {holders:?}, {kind:?}") };
                (0..100).for_each(|_| {
                    stage.run(100);
                    stage.is_on(holder, &what);
                });
            }
            stage.world.segment.cuts.clear();
            stage.world.segment.dead_ends.clear();
            stage.world.plug_in(node, &pairs);
            stage.run(26_000);
            assert_eq!(stage.world.holders().len(), 1, "{what}, healed: {kind:?}");
        }
    }
}

#[test]
fn each_address_goes_to_a_node_that_can_serve_it() {
    for kind in kinds() {
        let mut stage =
            Stage::planned(kind, None, |plan| (plan.grouped, plan.is_independent) = (false, true));
        stage.lose(&stage.others(), 1);
        stage.world.machine(stage.holder).lost_mail = 2;
        stage.lose(&[stage.holder], 0);
        stage.run(12_000);
        let has_mail = |node: &u64| stage.world.node(*node).kernel.has(1);
        assert!(!has_mail(&stage.holder) && stage.others().iter().any(has_mail), "{kind:?}");
        stage.stays("www is healthy");
    }
}
