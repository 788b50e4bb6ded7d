//! A UDP server that restarts while the holder's clock jumps.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_sim::Options;
use cygnet_sim::features::server_failures::{LONG_FLOW_MOVES, ServerFailures};
use cygnet_sim::plan::{Class, Plan};
use cygnet_sim::world::World;

const NEVER: Time = Time(u64::MAX / 2);

/// Pairs that have the feature, and no fault other than those of the script.
fn pairs() -> impl Iterator<Item = World> {
    let pair = |seed| {
        // A plan without any class of faults never has the feature.
        let plan = Plan { classes: vec![Class::Jump], faults_begin: NEVER, ..Plan::calm(seed, 2, false) };
        let mut world = World::new(plan, Options { only: Some("server-failures"), ..Options::default() });
        world.feature::<ServerFailures>().is_some().then_some(world)
    };
    (0..).filter_map(pair).take(4)
}

/// Plays a quick restart. Between each two looks at the server, the holder's clock jumps by `jump`. Returns whether
/// a long flow has moved.
fn restart_moves_a_flow(mut world: World, jump: Duration) -> bool {
    let restarts = |world: &mut World| world.feature::<ServerFailures>().unwrap().feature.restarts();
    let moves = |world: &World| world.trace.counts().get(LONG_FLOW_MOVES).copied();
    while !restarts(&mut world) {
        world.run_for(Duration::from_millis(50)).unwrap();
    }
    let before = moves(&world);
    let holder = world.holders()[0];
    while restarts(&mut world) {
        if !jump.is_zero() {
            world.jump_clock(holder, jump);
        }
        world.run_for(Duration::from_millis(100)).unwrap();
    }
    moves(&world) > before
}

#[test]
fn a_quick_restart_moves_a_long_flow_only_if_the_holders_clock_makes_it_a_long_one() {
    assert!(!pairs().any(|world| restart_moves_a_flow(world, Duration::ZERO)));
    assert!(pairs().any(|world| restart_moves_a_flow(world, Duration::from_secs(3))));
}
