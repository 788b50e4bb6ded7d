//! Random runs.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;
use cygnet_sim::{Campaign, Mutation, Options, Violation, run, spread};

/// The number of seeds in `make test` and CI, unless `CYGNET_SEEDS` sets another.
const SEEDS: u64 = 30;

const TRACED: Options = Options { mutation: None, only: None, trace: true, digest: false };

/// Without the features, which these runs do not need.
const PLAIN: Options = Options { mutation: None, only: Some("view"), trace: false, digest: false };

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
fn a_digest_is_repeatable_and_shows_a_change_of_behaviour() {
    let digest = |seed, mutation| run(seed, Options { digest: true, mutation, ..Options::default() }).digest;
    assert_eq!(digest(10, None), digest(10, None));
    assert_ne!(digest(10, Some(Mutation::KeepRank)), digest(10, Some(Mutation::TakeOverEarly)));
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
fn a_spread_address_loses_no_connection_of_a_living_node() {
    let seeds = std::env::var("CYGNET_SEEDS").map_or(10, |seeds| seeds.parse().expect("a number"));
    let options = Options { only: Some(spread::NAME), ..Options::default() };
    assert_eq!(Campaign { from: 1, seeds, options, jobs: 1, ..Campaign::default() }.run().failed, []);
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

/// Whether a run has failed with a violation that has all these words.
fn fails_with(outcome: Result<(), Violation>, symptom: &[&str]) -> bool {
    let Err(Violation(report)) = outcome else { return false };
    let (violation, _history) = report.split_once("; after ").unwrap();
    println!("{violation}");
    symptom.iter().all(|words| violation.contains(words))
}

/// A packet of an open connection reaches a node that has no socket for it.
const RESET: &[&str] = &["a connection of node", ": Reaches("];
/// A living node has been taken off the walk, so a packet of its connection finds no socket.
const DROPPED: &[&str] = &["a connection of node", ": Dropped"];

#[test]
fn each_sign_of_life_of_a_silent_node_is_needed() {
    use spread::{Flaw, Outage};
    let run = |outage, flaw| spread::run_outage(3, true, outage, flaw);
    let planted = [
        (Outage::AllLinks(1), Flaw::NoHeartbeats, DROPPED),
        (Outage::Process(2), Flaw::NoEcho, DROPPED),
        (Outage::Machine(2), Flaw::ResetsUnknown, RESET),
    ];
    for (outage, flaw, symptom) in planted {
        assert_eq!(run(outage, None), Ok(()), "{outage:?} without a flaw");
        assert!(fails_with(run(outage, Some(flaw)), symptom), "{flaw:?}");
    }
    assert_eq!(run(Outage::Link(2, 3), Some(Flaw::NoHeartbeats)), Ok(()), "the holder hears both");
    for (count, routed, node) in [(3, false, 2), (3, true, 3), (4, false, 4)] {
        let outcome = spread::run_outage(count, routed, Outage::Link(1, node), Some(Flaw::NoHeartbeats));
        assert_eq!(outcome.err(), None, "a third node hears the holder and node {node}");
    }
}

#[test]
fn flaws_of_the_walk_are_found() {
    let planted =
        [(spread::Flaw::ShortWalk, RESET), (spread::Flaw::NoSynWalk, &["a handshake of node", ": Reaches("])];
    for (flaw, symptom) in planted {
        let seed = (1..=20).find(|seed| fails_with(spread::run(*seed, Some(flaw)), symptom));
        let seed = seed.unwrap_or_else(|| panic!("{flaw:?} is not found"));
        assert_eq!(spread::run(seed, None), Ok(()), "seed {seed} without {flaw:?}");
    }
}

/// Whether a run has ended with a table whose only fault is that nodes with a stopped log own buckets.
fn keeps_a_stopped_owner(outcome: Result<(), Violation>) -> bool {
    let Err(Violation(report)) = outcome else { return false };
    let (violation, history) = report.split_once("; after ").unwrap();
    let Some((_, tables)) = violation.split_once("has the table Some(({") else { return false };
    let Some((found, wanted)) = tables.split_once(", not Some(({") else { return false };
    let (owners, walk) = found.split_once('}').unwrap();
    let has_stopped = |owner: &str| {
        owner.split_once(':').is_some_and(|(node, _weight)| history.contains(&format!("StopLog {node}")))
    };
    let others: Vec<&str> = owners.split(", ").filter(|owner| !has_stopped(owner)).collect();
    wanted.split_once('}') == Some((&others.join(", "), walk))
}

#[test]
fn a_node_that_keeps_its_buckets_with_a_stopped_log_is_found() {
    let seed =
        (1..=20).find(|seed| keeps_a_stopped_owner(spread::run(*seed, Some(spread::Flaw::NoHandicap))));
    let seed = seed.expect("NoHandicap is not found");
    assert_eq!(spread::run(seed, None), Ok(()), "seed {seed} without the flaw");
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
