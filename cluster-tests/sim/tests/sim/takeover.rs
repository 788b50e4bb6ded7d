//! Nodes whose rehearsal fails, another machine with the address, and a new MAC.

use std::time::Duration;

use cygnet_base::vip::Protocol;
use cygnet_netlink::wire::Mac;
use cygnet_sim::Options;
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

const OTHER: Mac = Mac([2, 0, 0, 0, 0, 99]);

/// Three balancers. Node 1 is preferred, and holds the address.
fn clusters() -> impl Iterator<Item = World> {
    [Protocol::Vrrp3, Protocol::Carp].into_iter().map(|protocol| {
        let mut plan = Plan::calm(7, 3, false);
        (plan.preempt, plan.protocol, plan.priorities) = (true, protocol, vec![150, 100, 90]);
        plan.interval = Duration::from_millis(if protocol == Protocol::Vrrp3 { 100 } else { 1000 });
        let mut world = World::new(plan, Options { only: Some("fitness"), ..Options::default() });
        assert_settles_on(&mut world, 1);
        world
    })
}

#[track_caller]
fn assert_settles_on(world: &mut World, holder: u64) {
    world.run_for(Duration::from_secs(20)).unwrap();
    for _ in 0..200 {
        world.run_for(Duration::from_millis(100)).unwrap();
        assert_eq!(world.holders(), [holder], "{:?} at {:?}", world.plan.protocol, world.now);
    }
}

#[test]
fn the_address_is_on_the_best_node_that_passes_its_rehearsal_or_else_on_any() {
    for mut world in clusters() {
        for (node, holder) in [(2, 1), (1, 3), (3, 3)] {
            world.machine(node).kernel.setup.refuses_route = true;
            assert_settles_on(&mut world, holder);
        }
        world.machine(2).kernel.setup.refuses_route = false;
        assert_settles_on(&mut world, 2);
        world.restart(1, Duration::from_secs(1));
        assert_settles_on(&mut world, 2);
        world.stop(2, true);
        world.stop(3, true);
        assert_settles_on(&mut world, 1);
    }
}

#[test]
fn a_conflict_moves_nothing_and_is_reported_through_an_upgrade_and_a_failover() {
    let conflicts = |world: &World, node| world.in_charge(node).unwrap().vips[0].takeover.conflicts.len();
    for mut world in clusters() {
        (1..=3).for_each(|node| world.machine(node).kernel.setup.responder = Some(OTHER));
        world.upgrade(1, Upgrade::USUAL);
        assert_settles_on(&mut world, 1);
        assert_eq!((conflicts(&world, 1), conflicts(&world, 2)), (1, 0));
        world.stop(1, true);
        assert_settles_on(&mut world, 2);
        assert_eq!(conflicts(&world, 2), 1);
        world.machine(2).kernel.setup.responder = None;
        world.run_for(Duration::from_secs(6)).unwrap();
        assert_eq!(conflicts(&world, 2), 0);
    }
}

#[test]
fn only_the_holder_announces_a_new_mac() {
    for mut world in clusters() {
        for (node, announcer) in [(2, None), (1, Some(1))] {
            world.watch.learnt = None;
            world.machine(node).kernel.setup.new_mac = Some(OTHER);
            // The simulated kernel sends no notification, so a node at rest notices this with its next status.
            world.run_for(Duration::from_millis(600)).unwrap();
            assert_eq!(world.watch.learnt, announcer);
        }
    }
}
