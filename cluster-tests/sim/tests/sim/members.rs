//! Members that are replaced, removed and restored.

use std::time::Duration;

use cygnet_base::release::RELEASE;
use cygnet_sim::plan::{Class, Plan};
use cygnet_sim::world::World;
use cygnet_sim::{Options, run};

/// A pair with the address on node 1, and a spare.
fn pair() -> World {
    let calm = Plan::calm(1, 3, false);
    // The script begins the turnover, so no random fault may come.
    let faults_begin = calm.faults_end + Duration::from_secs(3600);
    let plan = Plan { first: 2, classes: vec![Class::Replace], faults_begin, ..calm };
    let mut world = World::new(plan, Options { only: Some("fitness"), ..Options::default() });
    world.run_for(Duration::from_secs(20)).unwrap();
    assert_eq!(world.holders(), [1]);
    world
}

#[test]
fn a_node_that_is_removed_and_left_running_takes_no_address() {
    let run = run(4_601_755, Options { trace: true, ..Options::default() });
    assert_eq!(run.violation, None);
    assert!(run.trace.contains("learns that it was removed"));
}

#[test]
fn a_replaced_node_stays_out_when_it_boots_without_contact() {
    for keeps_marker in [true, false] {
        let mut world = pair();
        world.replace(1);
        world.run_for(Duration::from_secs(20)).unwrap();
        let state = world.core(3).unwrap().state();
        assert_eq!(state.members().voters(), [2, 3]);
        assert!(state.profiles().get(1).is_some(), "the replacement knows its predecessor");

        world.stop(1, false);
        world.part(&[(1, 2), (2, 1), (1, 3), (3, 1)]);
        world.machine(1).has_stored_removal &= keeps_marker;
        world.start(1).unwrap();
        let stays_out = world.run_for(Duration::from_secs(25)).is_ok() && world.holders() == [2];
        assert_eq!(stays_out, keeps_marker);
    }
}

#[test]
fn a_restore_at_a_new_address_gives_a_pair() {
    let mut world = pair();
    world.restore(2);
    world.run_for(Duration::from_secs(25)).unwrap();
    let state = world.core(3).unwrap().state();
    assert_eq!(state.members().voters(), [2, 3]);
    assert_eq!(state.members().get(2).unwrap().address, world.node(2).address);
    assert_eq!(state.profiles().get(2).map(|profile| profile.release), Some(RELEASE));
    assert_eq!(world.holders(), [2]);
    world.finish().unwrap();
}
