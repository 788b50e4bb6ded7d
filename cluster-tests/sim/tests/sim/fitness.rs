//! Disks that fail one after the other, which random runs seldom leave alone for long enough.

use std::time::Duration;

use cygnet_base::vip::Protocol;
use cygnet_sim::Options;
use cygnet_sim::disk::Health;
use cygnet_sim::features::fitness::{Fitness, Flaw, YIELDS_WITHIN};
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

const LONG: Duration = Duration::from_secs(600);

/// Two balancers and a witness, or three balancers. Node 1 is preferred, and holds the address.
fn clusters() -> impl Iterator<Item = World> {
    [(Protocol::Vrrp3, true), (Protocol::Carp, true), (Protocol::Vrrp2, false)].into_iter().map(
        |(protocol, witness)| {
            let mut plan = Plan::calm(7, 3, witness);
            (plan.preempt, plan.protocol, plan.priorities) = (true, protocol, vec![150, 100, 90]);
            plan.interval = Duration::from_millis(if protocol == Protocol::Vrrp3 { 100 } else { 1000 });
            let mut world = World::new(plan, Options { only: Some("fitness"), ..Options::default() });
            world.run_for(Duration::from_secs(20)).unwrap();
            assert_eq!(world.holders(), [1]);
            world
        },
    )
}

/// Fails a disk, and makes changes until the node has stopped its log.
fn stop_log(world: &mut World, node: u64) {
    world.fail_disk(node, Health::Full, LONG);
    for _ in 0..100 {
        world.burst(node);
        world.run_for(Duration::from_millis(100)).unwrap();
        if world.node(node).core().is_none() {
            return;
        }
    }
    panic!("the log of node {node} has not stopped");
}

#[track_caller]
fn assert_stays_on(world: &mut World, holder: u64) {
    for _ in 0..300 {
        world.run_for(Duration::from_millis(100)).unwrap();
        assert_eq!(world.holders(), [holder], "{:?} at {:?}", world.plan.protocol, world.now);
    }
}

#[test]
fn the_address_leaves_a_full_disk_and_stays_when_the_next_one_fills() {
    for mut world in clusters().filter(|world| world.plan.witness.is_some()) {
        stop_log(&mut world, 1);
        world.run_for(YIELDS_WITHIN).unwrap();
        assert_stays_on(&mut world, 2);
        stop_log(&mut world, 2);
        assert_stays_on(&mut world, 2);
    }
}

#[test]
fn an_unfit_node_preempts_neither_after_a_restart_nor_after_an_upgrade_nor_without_its_links() {
    for mut world in clusters() {
        stop_log(&mut world, 1);
        world.run_for(YIELDS_WITHIN).unwrap();
        world.burst(2);
        assert_stays_on(&mut world, 2);
        world.restart(1, Duration::from_secs(1));
        assert_stays_on(&mut world, 2);
        world.upgrade(1, Upgrade::USUAL);
        assert_stays_on(&mut world, 2);
        world.part(&[(1, 2), (2, 1), (1, 3), (3, 1)]);
        assert_stays_on(&mut world, 2);
    }
}

#[test]
fn an_unfit_node_that_takes_the_address_at_a_jump_of_its_clock_gives_it_back() {
    let mut was_taken = false;
    for mut world in clusters() {
        stop_log(&mut world, 1);
        world.run_for(YIELDS_WITHIN).unwrap();
        assert_stays_on(&mut world, 2);
        world.jump_clock(1, Duration::from_secs(5));
        world.run_for(Duration::from_millis(500)).unwrap();
        was_taken |= world.holders() == [1];
        world.run_for(2 * YIELDS_WITHIN).unwrap();
        assert_eq!(world.holders(), [2], "{:?}", world.plan.protocol);
    }
    assert!(was_taken);
}

/// Node 1 has missed a change, and has returned with links that work in one direction, or in the other.
fn one_way_clusters() -> impl Iterator<Item = World> {
    [&[1][..], &[2, 3]].into_iter().flat_map(|blocked| {
        clusters().map(move |mut world| {
            world.stop(1, false);
            world.run_for(Duration::from_secs(10)).unwrap();
            world.burst(2);
            world.run_for(Duration::from_secs(2)).unwrap();
            for node in blocked {
                world.block_port(*node);
            }
            world.start(1).unwrap();
            world
        })
    })
}

#[test]
fn an_outdated_node_with_one_way_links_preempts_no_holder_but_replaces_a_dead_one() {
    for mut world in one_way_clusters() {
        assert_stays_on(&mut world, 2);
        world.upgrade(1, Upgrade::USUAL);
        assert_stays_on(&mut world, 2);
        world.stop(3, true);
        world.stop(2, true);
        world.run_for(world.plan.interval * 5).unwrap();
        assert_stays_on(&mut world, 1);
    }
}

#[test]
fn an_outdated_node_with_one_way_links_replaces_a_holder_that_cannot_serve() {
    for mut world in one_way_clusters().filter(|world| world.plan.witness.is_some()) {
        assert_stays_on(&mut world, 2);
        world.machine(2).lost = 1;
        world.notice_later(2, false);
        world.change_views();
        world.run_for(2 * YIELDS_WITHIN).unwrap();
        assert_stays_on(&mut world, 1);
    }
}

#[test]
fn an_unfit_node_is_the_last_resort() {
    for mut world in clusters() {
        stop_log(&mut world, 1);
        world.run_for(YIELDS_WITHIN).unwrap();
        for (dead, next) in [(2, if world.plan.witness.is_some() { 1 } else { 3 }), (3, 1)] {
            world.stop(dead, true);
            world.run_for(world.plan.interval * 5).unwrap();
            assert_stays_on(&mut world, next);
        }
    }
}

fn plant(world: &mut World, flaw: Flaw) {
    world.feature::<Fitness>().unwrap().feature.flaw = Some(flaw);
}

#[test]
fn a_holder_that_ignores_its_full_disk_is_found() {
    let mut world = clusters().next().unwrap();
    plant(&mut world, Flaw::NoHandicap);
    stop_log(&mut world, 1);
    let found = world.run_for(2 * YIELDS_WITHIN).unwrap_err().0;
    assert!(found.contains("has kept the address from a fit one"), "{found}");
}

#[test]
fn an_address_that_moves_between_two_unfit_nodes_is_found() {
    let mut world = clusters().next().unwrap();
    plant(&mut world, Flaw::YieldToAll);
    stop_log(&mut world, 1);
    world.run_for(2 * YIELDS_WITHIN).unwrap();
    stop_log(&mut world, 2);
    let found = world.run_for(2 * YIELDS_WITHIN).unwrap_err().0;
    assert!(found.contains("without need"), "{found}");
}
