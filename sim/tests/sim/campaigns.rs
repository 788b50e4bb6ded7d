//! Random runs.

use std::time::Duration;

use cygnet_ha::time::Time;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;
use cygnet_sim::{Campaign, Options, Violation, run, spread};

/// The number of seeds in `make test` and CI, unless `CYGNET_SEEDS` sets another.
const SEEDS: u64 = 30;

/// In this run five nodes begin to spread an address at once, with walks that do not cover each other.
const JOIN_AT_ONCE: u64 = 500_100;

/// In this run `spread` is switched on again while a node removes its rules, and that node becomes the holder.
const RETURN_WHILE_LEAVING: u64 = 93;

/// In this run a paused holder reports again while its successor still takes it for a second one.
const PAUSED_HOLDER: u64 = 1_800_483;

/// In this run the owners change while a routed node stops.
const CHANGE_WHILE_LEAVING: u64 = 1_802_070;

/// Runs that have found faults in the program, or in a rule.
#[rustfmt::skip]
const FOUND_FAULTS: &[u64] = &[
    // Timers that stay due, a transfer that the source has aborted unnoticed, an alert that both nodes leave to the other,
    // hooks that wait for each other, a certificate that waits for a retry, a reset while a node is back on only some
    // walks, and a leader that commits its own removal.
    800_012, 901_665, 800_035, 800_105, 800_279, 901_068, 901_123, 902_155, 902_500, 903_451, 903_694,
    // A hook runs twice, or out of order, after a restart; the last run for an address is not on its holder.
    1_203_025, 1_206_557, 1_207_599,
    // An all-clear from before an alert arrives after it.
    1_104_588, 1_207_561,
    // `spread` is switched off while a node joins, or while its rules change slowly.
    1_204_670, 1_209_020,
    // A node yields to one whose firewall has closed too.
    1_206_898,
    // The old process of a slow upgrade repeats a hook.
    1_407_217,
    // A paused leader gets a quorum from a node that has lost its disk.
    1_408_075,
    // At the end of a split, a node begins its upgrade before the other has read its choice of the primary.
    1_501_906,
    // `spread` returns while the holder removes its rules.
    1_600_670, 1_617_030,
    // A node that has restarted runs a hook beside the one that has taken its turn.
    1_600_916,
    // A take-over of an earlier alert suppresses the all-clear of a later one.
    1_614_529,
    // A node that stops preempts an unfit holder.
    1_616_277,
    // Writers wait too long at an unfit node whose peers run another configuration.
    1_617_088,
    // A new process that was the holder for a moment begins a term as a standby.
    1_604_114,
    // A node whose log has stopped is late to lose another one during its upgrade.
    2_002_505,
    // A node yields its alert to the owner of an earlier occurrence, and no node sends the all-clear.
    2_103_457,
    // A stop puts `down` before the roles from before an upgrade.
    2_103_506,
    // Two nodes announce a condition just after a short interruption.
    2_107_109,
    // With CARP, the address returns from an unfit node without its connections.
    2_205_635,
    // A role is committed before its hook begins, and all nodes wait for each other.
    2_401_520,
    // The node of a pair that fetches its log does not vote, because its snapshot is from before the second voter.
    2_503_162,
    // The servers exchange their names during an upgrade, and the new process closes the primary.
    2_707_684,
    // Events of a killed process are committed late, and the nodes' hook queues get different orders.
    2_709_704,
    // Rule: the nodes run in turn, and the record of the returning one replaces an order that is under way.
    3_100_911, 3_107_612,
    // Rule: a node whose clock is ahead downloads the certificate, and another one renews it.
    3_101_872,
    // An alert's first owner returns just before its successor ends it, and a third node repeats the all-clear.
    3_104_730,
    // Rule: a paused node returns, and orders beside the other one before they have a quorum.
    3_201_319,
    // The node that has ended an alert loses its disk, and the returning owner takes the condition for announced.
    3_208_949,
];

const TRACED: Options = Options { mutation: None, only: None, trace: true };

/// Without the features, which these runs do not need.
const PLAIN: Options = Options { mutation: None, only: Some("view"), trace: false };

#[test]
fn a_seed_gives_the_same_run_twice_byte_for_byte() {
    for seed in 4..10 {
        let (one, two) = (run(seed, TRACED), run(seed, TRACED));
        assert!(one.trace.len() > 1000, "something happens");
        assert_eq!(one, two, "seed {seed}");
    }
    assert_eq!(run(1, Options::default()).hash, run(1, TRACED).hash, "the text changes nothing");
}

#[test]
fn no_invariant_is_broken_and_all_runs_converge() {
    let seeds = std::env::var("CYGNET_SEEDS").map_or(SEEDS, |seeds| seeds.parse().expect("a number"));
    let report = Campaign { seeds, ..Campaign::default() }.run();
    assert_eq!(report.seeds, seeds);
    assert!(report.answers > 20 * seeds, "work is done in them: {report:?}");
    let Some((seed, violation)) = report.failed.first() else { return };
    let trace = run(*seed, TRACED).trace;
    let last: Vec<&str> = trace.lines().rev().take(60).collect();
    let last: Vec<&str> = last.into_iter().rev().collect();
    let failed = report.failed.len();
    panic!(
        "{failed} seeds failed; seed {seed}: {}\n{}\n(make sim SEED={seed})",
        violation.0,
        last.join("\n")
    );
}

#[test]
fn runs_that_have_found_faults_pass() {
    for &seed in FOUND_FAULTS {
        assert_eq!(run(seed, Options::default()).violation, None, "seed {seed}");
    }
}

#[test]
fn a_spread_address_loses_no_connection_of_a_living_node() {
    let seeds = std::env::var("CYGNET_SEEDS").map_or(10, |seeds| seeds.parse().expect("a number"));
    let failure = |seed| spread::run(seed, None).err().map(|Violation(what)| format!("seed {seed}: {what}"));
    let failures: Vec<String> = (1..=seeds)
        .chain([JOIN_AT_ONCE, RETURN_WHILE_LEAVING, PAUSED_HOLDER, CHANGE_WHILE_LEAVING])
        .filter_map(failure)
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn no_lost_link_and_no_pause_resets_a_spread_connection() {
    use spread::Outage::{AllLinks, Back, Link, Machine, MissedApply, Process};
    let mut failures = Vec::new();
    for (count, routed) in (3..=5).flat_map(|count| [(count, false), (count, true)]) {
        let of_node = |node| {
            (1..node)
                .map(move |other| Link(other, node))
                .chain([AllLinks, MissedApply, Back, Process, Machine].map(|it| it(node)))
        };
        let outcomes =
            (1..=count).flat_map(of_node).map(|outage| spread::run_outage(count, routed, outage, None));
        failures.extend(outcomes.filter_map(Result::err).map(|Violation(what)| what));
    }
    assert!(failures.is_empty(), "{} failed: {}", failures.len(), failures.join("\n"));
}

#[test]
fn each_sign_of_life_of_a_silent_node_is_needed() {
    use spread::{Flaw, Outage};
    let fails = |outage, flaw| spread::run_outage(3, true, outage, Some(flaw)).is_err();
    assert!(fails(Outage::AllLinks(1), Flaw::NoHeartbeats));
    assert!(fails(Outage::Process(2), Flaw::NoEcho));
    assert!(fails(Outage::Machine(2), Flaw::ResetsUnknown));
    assert!(!fails(Outage::Link(2, 3), Flaw::NoHeartbeats), "the holder hears both");
    for (count, routed, node) in [(3, false, 2), (3, true, 3), (4, false, 4)] {
        let outcome = spread::run_outage(count, routed, Outage::Link(1, node), Some(Flaw::NoHeartbeats));
        assert_eq!(outcome.err(), None, "a third node hears the holder and node {node}");
    }
}

#[test]
fn flaws_of_the_walk_are_found() {
    for flaw in [spread::Flaw::ShortWalk, spread::Flaw::NoSynWalk, spread::Flaw::NoHandicap] {
        assert!((1..=20).any(|seed| spread::run(seed, Some(flaw)).is_err()), "{flaw:?}");
    }
}

/// A run without faults in which, from 18 s to 50 s, each write takes 500 ms on the disks of these nodes. Until then a better node may
/// still take the address over, after its `preempt_delay`.
fn with_slow_disks(seed: u64, slow: impl Fn(u64) -> bool) -> World {
    let mut world = World::new(
        Plan { classes: Vec::new(), change_gap: Duration::from_millis(200), ..Plan::draw(seed) },
        PLAIN,
    );
    world.run_until(Time(18_000_000_000)).unwrap();
    let holders = world.holders();
    for machine in world.machines.iter().filter(|machine| slow(machine.id)) {
        machine.disk.set_latency(Duration::from_millis(500));
    }
    world.run_until(Time(50_000_000_000)).unwrap();
    assert_eq!(world.holders(), holders, "seed {seed}: the address does not wait for a disk");
    world
}

#[test]
fn with_one_disk_that_takes_500_ms_for_each_write_changes_are_made_and_the_address_stays() {
    for seed in 0..8 {
        let plan = Plan::draw(seed);
        let nodes = plan.nodes;
        if nodes < 3 || plan.first < nodes {
            continue;
        }
        let world = with_slow_disks(seed, |node| node == 1 + seed % nodes);
        let answers = world.ledgers.answers;
        assert!(answers > 50, "seed {seed}: {answers} changes");
    }
}

#[test]
fn slow_disks_on_all_nodes_keep_the_address_and_the_cluster_recovers() {
    for seed in 0..8 {
        let mut world = with_slow_disks(seed, |_| true);
        world.heal().unwrap();
        world.run_until(Time(56_500_000_000)).unwrap();
        let written = world.written();
        world.run_until(Time(57_000_000_000)).unwrap();
        assert_eq!(world.unsettled(written), None, "seed {seed}");
    }
}

/// A simulator in which nothing happens finds nothing.
#[test]
fn runs_cover_the_intended_situations() {
    let traces: Vec<String> = (0..60).map(|seed| run(seed, Options { trace: true, ..PLAIN }).trace).collect();
    let met = |what: &str| traces.iter().filter(|trace| trace.contains(what)).count();
    let wanted = [
        ("sends a snapshot", 10),
        ("its disk is lost", 3),
        ("loses power", 10),
        ("is to hand the address over", 10),
        (" connections on to ", 2),
        ("grouped: true", 10),
        ("the guard takes the address away", 5),
        ("takes no part any more: (simulated): Full", 3),
        ("takes no part any more: (simulated): KeepButFail", 3),
        ("has lost", 20),
        ("Repeated", 1),
        ("Returned", 20),
        ("Confirmed", 5),
        ("TicketKeyAnnounced", 40),
        ("TicketKeyUsed { number: 3", 20),
        ("Refused", 10),
        ("shows version", 50),
        ("witness: Some", 5),
        ("protocol: Carp", 3),
        ("protocol: Vrrp2", 3),
        ("is connected to 6", 1),
        ("learns that it was removed", 3),
        ("is told by", 1),
        ("is made the only voter", 3),
        ("lives in epoch 1", 3),
        ("NoQuorum", 10),
        ("undecided: true", 3),
        ("Members", 50),
        ("first: 2", 5),
        ("nodes: 5", 3),
        ("is_quiet: true", 10),
        ("has stopped", 10),
        ("is upgraded", 10),
        ("goes on with the old process", 5),
        ("takes no part any more: (simulated): ReadOnly", 3),
    ];
    for (what, at_least) in wanted {
        let found = met(what);
        assert!(found >= at_least, "{what:?} is in {found} of 60 runs, not in {at_least}");
    }
}
