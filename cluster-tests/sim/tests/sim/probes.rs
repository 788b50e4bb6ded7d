//! Firewalls that stay for long enough to be judged, which random runs seldom have.

use std::time::Duration;

use cygnet_sim::Options;
use cygnet_sim::features::probes::Firewall::{ClientsOnly, Closed, NodesOnly, Open};
use cygnet_sim::features::probes::{Firewall, Probes};
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

/// Longer than the invariants wait for a result.
const JUDGED: Duration = Duration::from_secs(30);

/// Node 1 holds the address, and has served the client.
fn cluster(nodes: u64) -> World {
    let options = Options { only: Some("probes"), ..Options::default() };
    let mut world = World::new(Plan::calm(7, nodes, false), options);
    world.run_for(Duration::from_secs(10)).unwrap();
    world
}

fn set(world: &mut World, firewalls: &[Firewall]) {
    let now = world.now;
    world.feature::<Probes>().unwrap().feature.set_firewalls(now, firewalls);
    world.run_for(JUDGED).unwrap();
}

fn worse(world: &mut World) -> Vec<u64> {
    let processes = &world.feature::<Probes>().unwrap().processes;
    processes.iter().filter(|(_, process)| process.is_worse()).map(|(id, _)| id.node).collect()
}

#[test]
fn only_a_node_that_drops_the_clients_beside_one_that_admits_them_is_worse() {
    let mut world = cluster(3);
    let cases: [([Firewall; 3], &[u64]); 6] = [
        ([Open, Closed, NodesOnly], &[2, 3]),
        ([ClientsOnly, ClientsOnly, Open], &[]),
        ([Closed, Closed, ClientsOnly], &[1, 2]),
        ([Closed; 3], &[]),
        ([NodesOnly, Open, Closed], &[1, 3]),
        ([Open; 3], &[]),
    ];
    for (firewalls, expected) in cases {
        set(&mut world, &firewalls);
        assert_eq!(worse(&mut world), expected, "{firewalls:?}");
    }
}

#[test]
fn a_closed_standby_stays_worse_through_an_upgrade_and_a_split() {
    let mut world = cluster(2);
    set(&mut world, &[Open, Closed]);
    world.upgrade(2, Upgrade::USUAL);
    for step in 0..200 {
        if step == 100 {
            world.part(&[(1, 2), (2, 1)]);
        }
        world.run_for(Duration::from_millis(100)).unwrap();
        assert!(worse(&mut world).contains(&2), "at {:?}", world.now);
    }
}
