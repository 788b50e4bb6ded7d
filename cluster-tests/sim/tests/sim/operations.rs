//! Restarts, upgrades and failing disks, each in a cluster without other faults.

use std::io::ErrorKind;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_daemon::shared::view::{Peer, Presence};
use cygnet_sim::Options;
use cygnet_sim::disk::Health;
use cygnet_sim::operation::{Upgrade, UpgradeFailure};
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

/// Two nodes and a witness that have settled, with the address on node 1.
fn settled(seed: u64) -> World {
    let mut world =
        World::new(Plan::calm(seed, 3, true), Options { only: Some("view"), ..Options::default() });
    world.run_for(Duration::from_secs(20)).unwrap();
    assert_eq!(world.holders(), [1]);
    world
}

/// Node 1 as node 2 sees it.
fn first(world: &World) -> Peer {
    world.in_charge(2).unwrap().view.peer(1).unwrap().clone()
}

/// Runs for some seconds, and returns the changes of node 1's presence. `check` is called every 10 ms.
fn watch(world: &mut World, check: impl Fn(&World)) -> Vec<Presence> {
    let mut seen = Vec::new();
    for _ in 0..1000 {
        world.run_for(Duration::from_millis(10)).unwrap();
        check(world);
        seen.push(first(world).presence);
    }
    seen.dedup();
    seen
}

#[test]
fn an_upgrade_keeps_the_address_and_is_no_loss_whether_it_succeeds_or_fails() {
    for (seed, failure) in (0..).zip([None, Some(UpgradeFailure::Withdraws), Some(UpgradeFailure::Crashes)]) {
        let mut world = settled(seed);
        let before = world.in_charge(1).unwrap().id;
        world.upgrade(1, Upgrade { opens: Duration::from_secs(6), failure, ..Upgrade::USUAL });
        let seen = watch(&mut world, |world| assert_eq!(world.holders(), [1], "{failure:?}"));
        assert_eq!(seen[..3], [Presence::Connected, Presence::Upgrading, Presence::Connected], "{failure:?}");
        assert!(!seen.contains(&Presence::Lost), "{failure:?}: {seen:?}");
        assert_eq!(world.in_charge(1).unwrap().id == before, failure.is_some());
        world.finish().unwrap();
    }
}

#[test]
fn a_quick_restart_hands_the_address_over_without_a_gap_and_is_no_loss() {
    let mut world = settled(1);
    world.restart(1, Duration::from_secs(1));
    let seen = watch(&mut world, |world| assert!(!world.holders().is_empty()));
    assert_eq!(seen, [Presence::Connected, Presence::Restarting, Presence::Connected]);
    world.finish().unwrap();
}

#[test]
fn a_node_that_boots_with_a_read_only_disk_keeps_its_files_and_is_unfit() {
    let mut world = settled(2);
    world.node(1).directory.write("saved", b"before").unwrap();
    world.fail_disk(1, Health::ReadOnly, Duration::from_secs(60));
    world.stop(1, true);
    world.run_for(Duration::from_secs(5)).unwrap();
    world.machine(1).powered = true;
    world.start(1).unwrap();
    world.run_for(Duration::from_secs(10)).unwrap();
    let directory = &world.node(1).directory;
    assert_eq!(directory.read("saved").unwrap(), b"before");
    assert_eq!(directory.write("saved", b"after").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(directory.read("saved").unwrap(), b"after", "a refused write stays in memory");
    assert!(first(&world).unfit.is_some(), "{:?}", first(&world));
    world.finish().unwrap();
}

#[test]
fn a_node_whose_recovery_fails_on_its_disk_keeps_its_state() {
    let mut world = settled(3);
    let version = world.in_charge(1).unwrap().status.version;
    world.stop(2, true);
    world.stop(3, true);
    world.run_for(Duration::from_secs(3)).unwrap();
    world.fail_disk(1, Health::ReadOnly, Duration::from_secs(60));
    world.recover(1);
    world.run_for(Duration::from_secs(1)).unwrap();
    let status = &world.in_charge(1).unwrap().status;
    assert!(world.recovered && status.stopped.is_some() && status.version >= version, "{status:?}");
}

#[test]
fn the_old_process_of_an_upgrade_leaves_the_address_that_the_new_one_takes() {
    let options = Options { only: Some("view"), trace: true, ..Options::default() };
    let mut world = World::new(Plan::calm(4, 2, false), options);
    world.run_for(Duration::from_secs(10)).unwrap();
    world.upgrade(2, Upgrade { takes: Duration::from_secs(3), ..Upgrade::USUAL });
    world.run_for(Duration::from_secs(1)).unwrap();
    world.stop(1, true);
    world.run_for(Duration::from_secs(4)).unwrap();
    assert_eq!(world.holders(), [2]);
    assert!(!world.trace.text().contains("this node removes"), "{}", world.trace.text());
}

#[test]
fn a_node_without_a_log_loses_a_silent_peer_during_its_upgrade() {
    let mut world = settled(5);
    world.fail_disk(2, Health::ReadOnly, Duration::from_secs(60));
    world.run_for(Duration::from_secs(10)).unwrap();
    world.stop(1, false);
    world.run_for(Duration::from_secs(3)).unwrap();
    world.upgrade(2, Upgrade { prepares: Duration::from_secs(4), ..Upgrade::USUAL });
    let (result, marks) = coverage::record(|| world.run_for(Duration::from_secs(3)));
    result.unwrap();
    assert!(marks.contains("view: a peer is silent while a node without a log upgrades"));
    assert_eq!(first(&world).presence, Presence::Lost);
}
