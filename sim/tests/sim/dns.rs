//! Host names after failures at chosen moments.

use std::time::Duration;

use cygnet_sim::Options;
use cygnet_sim::faults::Ending;
use cygnet_sim::feature::Feature;
use cygnet_sim::features::dns::{Dns, Fault, Process};
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

fn run(world: &mut World, seconds: u64) {
    world.run_for(Duration::from_secs(seconds)).unwrap();
}

fn dns(world: &mut World) -> &mut Dns {
    &mut world.feature::<Dns>().unwrap().feature
}

fn generations(world: &mut World) -> Vec<Option<u8>> {
    world.feature::<Dns>().unwrap().processes.values().map(Process::generation).collect()
}

/// Node 1 of a pair has found generation 2 without a quorum, and no node reaches a name server any more.
fn survivor() -> World {
    let mut world =
        World::new(Plan::calm(1, 2, false), Options { only: Some(Dns::NAME), ..Options::default() });
    run(&mut world, 8);
    world.stop(2, true);
    run(&mut world, 5);
    let now = world.now;
    dns(&mut world).change(now);
    run(&mut world, 8);
    dns(&mut world).faults = [(1, Fault::Silent), (2, Fault::Silent)].into();
    world
}

#[test]
fn addresses_found_without_a_quorum_outlast_a_restart_and_an_upgrade_and_reach_the_other_node() {
    let mut world = survivor();
    world.restart(1, Duration::from_secs(1));
    run(&mut world, 10);
    world.upgrade(1, Upgrade::USUAL);
    run(&mut world, 10);
    world.end_fault(Ending::Power { node: 2 }).unwrap();
    run(&mut world, 5);
    assert_eq!(generations(&mut world), [Some(2); 2]);
}
