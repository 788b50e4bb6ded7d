//! Runs several machines against each other: once they are quiet, every node has exactly the holder's live
//! connections. Each test scripts one situation; the simulator draws random faults.

mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::time::Time;

use world::{World, connection};

use super::{CONNECTIONS_MAX, Connections, Output};

const SOON: Duration = Duration::from_millis(20);
/// The time for a session to begin, and for the bulk of a list.
const JOINED: Duration = Duration::from_millis(500);
/// The time for a new holder to send the connections that it has taken over to all other nodes.
const SETTLED: Duration = Duration::from_secs(3);
/// Every part of the list was compared.
const COMPARED: Duration = Duration::from_secs(70);

/// A world of which the first node holds the address.
fn pair(seed: u64, nodes: u64) -> World {
    let mut world = World::new(seed, nodes);
    world.hold(1, true);
    world.run(JOINED);
    world
}

fn same(world: &World, holder: u64) {
    for id in world.nodes.keys() {
        let (has, needs) = (world.kernel(*id), world.kernel(holder));
        let (more, less) = (has.len(), needs.len());
        let lacking = needs.iter().filter(|(flow, connection)| has.get(flow) != Some(connection)).count();
        assert!(has == needs, "node {id} has {more} connections, the holder {less}; {lacking} are missing");
    }
}

#[test]
fn start_and_end_of_a_connection_are_synced_at_once() {
    let mut world = pair(1, 2);
    world.begin(1, 7);
    world.run(SOON);
    assert_eq!(world.kernel(2).len(), 1);
    same(&world, 1);
    world.end(1, 7);
    world.run(SOON);
    assert_eq!(world.kernel(2).len(), 0);
}

#[test]
fn joining_node_receives_all_connections() {
    let mut world = World::new(2, 1);
    world.hold(1, true);
    world.begin_many(1, 20_000);
    world.start(2);
    world.run(JOINED);
    same(&world, 1);
    let figures = world.figures(1);
    assert!(figures.nodes[0].knows_all && figures.nodes[0].knows == 20_000, "{figures:?}");
    assert!(world.figures(2).nodes[0].told_all);
}

/// 1 Gbit/s are 125,000 bytes a ms.
#[test]
fn a_hundred_thousand_connections_reach_a_node_that_joins_within_two_seconds() {
    let mut world = World::new(10, 1);
    world.hold(1, true);
    world.begin_many(1, 100_000);
    world.start(2);
    let began = world.now;
    while world.kernel(2).len() < 100_000 {
        world.run(Duration::from_millis(5));
        assert!(world.now.since(began) < Duration::from_millis(500), "{}", world.kernel(2).len());
    }
    assert!(world.bytes < 1_700_000, "{} bytes take 13 ms more", world.bytes);
}

#[test]
fn overflow_is_counted_and_synced_once_there_is_space() {
    let mut world = pair(11, 2);
    world.nodes.get_mut(&1).unwrap().machine.limit = 2000;
    world.nodes.get_mut(&2).unwrap().machine.limit = 1000;
    world.begin_many(1, 3000);
    world.run(SETTLED);
    let figures = world.figures(1);
    assert_eq!((figures.own, figures.refused, figures.nodes[0].knows), (2000, 1000, 1000));
    assert_eq!((world.kernel(2).len(), world.figures(2).refused > 0), (1000, true));
    (0..2000).for_each(|number| world.end(1, number));
    world.list(1);
    world.run(COMPARED);
    same(&world, 1);
    assert_eq!(world.kernel(2).len(), 1000);
}

#[test]
fn standby_is_out_of_sync_while_its_kernel_refuses_copies() {
    let mut world = pair(12, 2);
    let is_in_sync = |world: &World| world.nodes[&2].machine.is_in_sync(&world::VIPS.into(), 1);
    world.nodes.get_mut(&2).unwrap().capacity = 200;
    world.begin_many(1, 300);
    world.run(Duration::from_secs(3));
    let standby = &world.figures(1).nodes[0];
    assert_eq!((standby.knows, standby.knows_all, standby.kernel_refuses), (200, false, true));
    assert_eq!((world.figures(2).missing, world.figures(2).refused, is_in_sync(&world)), (100, 100, false));
    world.nodes.get_mut(&2).unwrap().capacity = 300;
    world.run(Duration::from_secs(3));
    same(&world, 1);
    assert!(world.figures(1).nodes[0].knows_all && is_in_sync(&world));
}

#[test]
fn a_node_is_not_in_sync_while_it_cannot_reach_the_holder() {
    let mut world = pair(13, 3);
    let is_in_sync = |world: &World| world.nodes[&2].machine.is_in_sync(&world::VIPS.into(), 2);
    for (other, expected) in [(3, true), (1, false)] {
        world.cut = [(2, other), (other, 2)].into();
        world.run(Duration::from_secs(3));
        assert_eq!(is_in_sync(&world), expected, "cut off from {other}");
    }
}

#[test]
fn a_holder_that_reboots_before_the_standby_takes_over_loses_no_connection() {
    for next_holder in [1, 2] {
        let mut world = pair(14, 2);
        world.begin_many(1, 300);
        world.run(SETTLED);
        world.kill(1);
        world.start(1);
        world.run(SETTLED);
        world.hold(next_holder, true);
        world.run(COMPARED);
        assert_eq!(world.kernel(next_holder).len(), 300);
        same(&world, next_holder);
    }
}

/// The peer never responds, because it is stuck.
#[test]
fn unresponsive_peer_is_sent_no_connections() {
    let mut world = World::new(12, 1);
    world.hold(1, true);
    let now = world.now;
    let machine = &mut world.nodes.get_mut(&1).unwrap().machine;
    machine.connected(now, &BTreeSet::from([2]));
    let (mut bytes, mut now) = (0, now);
    for number in 0..10_000 {
        now = now + Duration::from_millis(1);
        machine.begun(now, &connection(number, 1));
        bytes += machine.poll(now).frames.iter().map(|(_, frame)| frame.len()).sum::<usize>();
    }
    assert!(bytes < 1000, "{bytes} bytes in 10 s");
    let figures = machine.figures(now);
    assert!(!figures.nodes[0].answers && !figures.nodes[0].knows_all, "{figures:?}");
}

/// The peer has responded once, and is silent now.
#[test]
fn frames_in_flight_to_a_silent_peer_are_bounded() {
    let mut world = pair(13, 2);
    let (began, mut bytes) = (world.now, 0);
    let machine = &mut world.nodes.get_mut(&1).unwrap().machine;
    for number in 0..50_000 {
        let now = began + Duration::from_micros(u64::from(number) * 100);
        machine.begun(now, &connection(number, 1));
        let Output { frames, .. } = machine.poll(now);
        bytes += frames.iter().map(|(_, frame)| frame.len()).sum::<usize>();
    }
    assert!(bytes < 80_000, "{bytes} bytes");
    let behind = machine.figures(began + Duration::from_secs(5)).nodes[0].behind_ms;
    assert!((4900..=5000).contains(&behind), "{behind} ms");
    world.now = began + Duration::from_secs(5);
    world.begin_many(1, 50_000);
    world.run(SETTLED);
    same(&world, 1);
}

#[test]
fn garbled_frames_do_no_harm() {
    let mut world = pair(14, 2);
    let mut oldest = Connections::new(3);
    oldest.listed(world.now, &[]);
    for number in 0..1000 {
        let now = world.now;
        let machine = &mut world.nodes.get_mut(&1).unwrap().machine;
        (0..20).for_each(|more| _ = machine.begun(now, &connection(number * 20 + more, number as u8)));
        oldest.connected(now, &if number % 50 == 0 { BTreeSet::new() } else { BTreeSet::from([1]) });
        for (_, mut frame) in machine.poll(now).frames {
            for _ in 0..world.dice.roll(4) {
                let at = world.dice.roll(frame.len() as u64) as usize;
                frame[at] = world.dice.roll(256) as u8;
            }
            frame.truncate(frame.len() - world.dice.roll(3) as usize);
            oldest.received(now, 1, &frame);
            oldest.poll(now);
        }
        world.run(Duration::from_millis(5));
    }
    let told = oldest.figures(world.now).told as usize;
    assert!((1..=CONNECTIONS_MAX).contains(&told), "{told} were understood");
}

#[test]
fn comparison_repairs_lost_frames() {
    let mut world = pair(3, 3);
    (world.loss, world.deaf) = (100, 20);
    for number in 0..5000 {
        world.begin(1, number);
        let old = world.dice.roll(5000) as u32;
        world.end(1, old);
        if number % 100 == 0 {
            world.run(Duration::from_millis(10));
        }
    }
    (world.loss, world.deaf) = (0, 0);
    world.list(1);
    world.run(COMPARED);
    same(&world, 1);
    assert!(world.figures(1).nodes.iter().all(|node| node.lost > 0 && node.knows_all));
}

#[test]
fn connections_survive_two_crashes_with_changed_servers() {
    let mut world = pair(4, 2);
    (0..1000).for_each(|number| world.begin(1, number));
    world.run(SOON);
    let before = world.kernel(1).clone();
    world.kill(1);
    world.hold(2, true);
    world.servers = 33;
    (1000..2000).for_each(|number| world.begin(2, number));
    (0..100).for_each(|number| world.end(2, number));
    world.start(1);
    world.run(JOINED);
    same(&world, 2);
    world.kill(2);
    world.hold(1, true);
    world.run(JOINED);
    assert_eq!(world.kernel(1).len(), 1900);
    let kept = before.iter().filter(|(flow, connection)| world.kernel(1).get(flow) == Some(connection));
    assert_eq!(kept.count(), 900);
}

#[test]
fn planned_move_hands_all_connections_to_the_new_holder() {
    let mut world = pair(5, 3);
    (0..3000).for_each(|number| world.begin(1, number));
    world.run(SOON);
    world.hold(2, true);
    world.run(SOON);
    (3000..3500).for_each(|number| world.begin(1, number));
    world.hold(1, false);
    world.begin(1, 4000);
    world.run(SETTLED);
    same(&world, 2);
    assert_eq!((world.kernel(2).len(), world.figures(1).own, world.figures(2).own), (3501, 0, 3501));
    (0..3000).for_each(|number| world.end(2, number));
    world.run(JOINED);
    same(&world, 2);
    assert_eq!(world.kernel(3).len(), 501);
}

#[test]
fn live_connections_survive_a_split_and_its_heal() {
    let mut world = pair(6, 2);
    (0..100).for_each(|number| world.begin(1, number));
    world.run(SOON);
    world.cut.extend([(1, 2), (2, 1)]);
    world.run(SOON);
    world.hold(2, true);
    (100..200).for_each(|number| world.begin(1, number));
    (200..300).for_each(|number| world.begin(2, number));
    // Connections end on the side that sees them; on the other one they may be silent, or live.
    (0..10).for_each(|number| world.end(1, number));
    world.run(COMPARED);
    world.cut.clear();
    world.run(JOINED);
    assert_eq!((world.kernel(1).len(), world.kernel(2).len()), (300, 300), "the union");
    world.hold(1, false);
    world.run(JOINED);
    same(&world, 2);
    assert_eq!((world.kernel(2).len(), world.figures(1).own), (300, 0));
}

#[test]
fn a_dump_that_overtakes_the_news_of_a_takeover_deletes_nothing() {
    for takes_over in [true, false] {
        let mut world = pair(3, 2);
        world.deaf = 1000;
        world.begin(2, 7);
        world.list(2);
        assert_eq!(world.kernel(2).len(), 1);
        world.hold(2, takes_over);
        assert_eq!(world.kernel(2).len(), usize::from(takes_over), "on a standby it is left over");
    }
}

#[test]
fn late_end_event_keeps_a_newer_connection_with_the_same_ports() {
    let mut world = pair(7, 2);
    world.begin(1, 7);
    world.run(SOON);
    world.cut.extend([(1, 2), (2, 1)]);
    world.run(SOON);
    world.hold(2, true);
    // The client has switched off and comes again, to another server.
    world.end(2, 7);
    world.servers = 12;
    world.begin(2, 7);
    world.cut.clear();
    world.run(JOINED);
    world.end(1, 7);
    world.hold(1, false);
    world.run(JOINED);
    same(&world, 2);
    assert_eq!(world.kernel(2).len(), 1);
}

#[test]
fn restarted_process_recovers_its_connections_without_duplicates() {
    let mut world = pair(8, 2);
    world.begin_many(1, 10_000);
    world.run(JOINED);
    world.bytes = 0;
    world.restart(1);
    world.run(JOINED);
    same(&world, 1);
    assert!(world.bytes < 60_000, "{} bytes for two comparisons", world.bytes);
    world.restart(2);
    world.run(JOINED);
    same(&world, 1);
}

#[test]
fn nothing_is_sent_before_the_first_kernel_dump() {
    let (now, others) = (Time(1), BTreeSet::from([2]));
    let mut machine = Connections::new(1);
    machine.connected(now, &others);
    assert_eq!(machine.poll(now), Output::default());
    machine.list_begins();
    machine.listed(now, &[]);
    machine.connected(now, &others);
    assert_eq!(machine.poll(now).frames.len(), 1);
}

#[test]
fn copy_that_the_kernel_drops_is_reinserted() {
    let mut world = pair(9, 2);
    (0..10).for_each(|number| world.begin(1, number));
    world.run(SOON);
    world.end(2, 3);
    assert_eq!(world.kernel(2).len(), 9);
    world.run(Duration::from_secs(2));
    same(&world, 1);
}

#[test]
fn copy_that_the_kernel_drops_just_before_a_takeover_is_reinserted_at_once() {
    let mut world = pair(9, 2);
    (0..10).for_each(|number| world.begin(1, number));
    world.run(SOON);
    world.end(2, 3);
    world.kill(1);
    world.hold(2, true);
    world.list(2);
    assert_eq!((world.kernel(2).len(), world.figures(2).own), (10, 10));
}

#[test]
fn connection_is_reported_as_new_only_once_across_a_move() {
    let mut world = pair(21, 2);
    let now = world.now;
    let mut begun =
        |node, server| world.nodes.get_mut(&node).unwrap().machine.begun(now, &connection(7, server));
    assert_eq!(
        [begun(1, 1), begun(1, 1), begun(1, 2)],
        [true, false, true],
        "the third one is to another server"
    );
    world.run(SETTLED);
    let machine = &mut world.nodes.get_mut(&2).unwrap().machine;
    assert!(!machine.begun(world.now, &connection(7, 2)), "it was told");
}
