//! Host names after failures at chosen moments. Each scenario also finds a planted fault.

use std::time::Duration;

use cygnet_sim::Options;
use cygnet_sim::faults::Ending;
use cygnet_sim::feature::Feature;
use cygnet_sim::features::dns::{
    DOUBT_FILE, Dns, Fault, HIDE_UNRESOLVED, Process, READ_FILE_ONCE, TRUST_FILE,
};
use cygnet_sim::ledger::{Checked, ensure};
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

fn run(world: &mut World, seconds: u64) -> Checked {
    world.run_for(Duration::from_secs(seconds))
}

fn dns(world: &mut World) -> &mut Dns {
    &mut world.feature::<Dns>().unwrap().feature
}

fn change(world: &mut World) {
    let now = world.now;
    dns(world).change(now);
}

/// After `scenario`, all nodes of a pair have generation 2. With `mutation`, the violation contains `expected`.
fn check(scenario: fn(&mut World) -> Checked, mutation: &'static str, expected: &str) {
    for mutation in [None, Some(mutation)] {
        let mut world =
            World::new(Plan::calm(1, 2, false), Options { only: Some(Dns::NAME), ..Options::default() });
        dns(&mut world).mutation = mutation;
        run(&mut world, 8).unwrap();
        let result = scenario(&mut world);
        if mutation.is_some() {
            let violation = result.expect_err("the planted fault is found").0;
            assert!(violation.contains(expected), "{violation}");
        } else {
            result.unwrap();
            let processes = &world.feature::<Dns>().unwrap().processes;
            assert_eq!(processes.values().map(Process::generation).collect::<Vec<_>>(), [Some(2); 2]);
        }
    }
}

#[test]
fn addresses_found_without_a_quorum_outlast_a_restart_and_reach_the_other_node_without_dns() {
    let scenario = |world: &mut World| {
        world.stop(2, true);
        run(world, 5)?;
        change(world);
        run(world, 8)?;
        dns(world).faults = [(1, Fault::Silent), (2, Fault::Silent)].into();
        dns(world).delay = Duration::from_secs(10);
        world.restart(1, Duration::from_secs(1));
        run(world, 4)?;
        world.end_fault(Ending::Power { node: 2 })?;
        run(world, 15)
    };
    check(scenario, DOUBT_FILE, "has returned from generation");
}

#[test]
fn addresses_from_before_a_long_absence_do_not_reach_the_other_node() {
    let scenario = |world: &mut World| {
        change(world);
        run(world, 8)?;
        world.stop(2, false);
        run(world, 5)?;
        change(world);
        run(world, 8)?;
        world.stop(1, false);
        // Meanwhile the name returns to its addresses in the log.
        let names = dns(world);
        (names.generation, names.file_age, names.delay) =
            (2, Duration::from_secs(3600), Duration::from_secs(6));
        world.start(1)?;
        world.start(2)?;
        run(world, 5)?;
        let other = world.feature::<Dns>().unwrap().processes.values().last().and_then(Process::generation);
        ensure(other == Some(2), || "node 2 has got outdated addresses".to_owned())?;
        run(world, 5)
    };
    check(scenario, TRUST_FILE, "outdated addresses");
}

#[test]
fn addresses_that_the_old_process_finds_during_an_upgrade_reach_the_new_one() {
    let scenario = |world: &mut World| {
        world.stop(2, true);
        run(world, 5)?;
        world.upgrade(1, Upgrade { takes: Duration::from_secs(9), ..Upgrade::USUAL });
        run(world, 2)?;
        change(world);
        run(world, 10)?;
        world.end_fault(Ending::Power { node: 2 })?;
        run(world, 5)
    };
    check(scenario, READ_FILE_ONCE, "has returned from generation");
}

#[test]
fn another_node_resolves_a_name_for_which_the_leader_gets_no_response() {
    let scenario = |world: &mut World| {
        let leader = world.in_charge(1).unwrap().view.leader.unwrap();
        dns(world).faults.insert(leader, Fault::Silent);
        change(world);
        run(world, 20)
    };
    check(scenario, HIDE_UNRESOLVED, "instead of 2");
}
