//! The accounting of untidiness.

use std::time::Duration;

use cygnet_sim::Options;
use cygnet_sim::budget::REPEATED_HOOK;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

const SPLIT: [(u64, u64); 2] = [(1, 2), (2, 1)];

fn pair() -> World {
    let mut world = World::new(Plan::calm(1, 2, false), Options { only: Some("view"), ..Options::default() });
    run(&mut world, 5);
    world
}

fn run(world: &mut World, seconds: u64) {
    world.run_for(Duration::from_secs(seconds)).unwrap();
}

fn may_repeat(world: &World, event: &str) -> bool {
    REPEATED_HOOK.spend(world, event, world.now, String::new).is_ok()
}

#[test]
fn each_fault_pays_once_for_each_subject_until_its_effects_have_ended() {
    let mut world = pair();
    for _ in 0..2 {
        world.part(&SPLIT);
        run(&mut world, 1);
        assert!(may_repeat(&world, "first"));
        assert!(!may_repeat(&world, "first"));
        world.join(&SPLIT);
        run(&mut world, 1);
        assert!(may_repeat(&world, "second"));
    }
    run(&mut world, 10);
    assert!(!may_repeat(&world, "third"));
}

#[test]
fn a_crash_has_a_budget_but_a_start_and_an_orderly_restart_have_none() {
    let mut world = pair();
    assert!(!may_repeat(&world, "event"));
    world.restart(2, Duration::from_millis(500));
    run(&mut world, 5);
    assert!(!may_repeat(&world, "event"));
    world.stop(2, false);
    assert!(may_repeat(&world, "event"));
}
