//! Promises about the address in the island's network, its routes, and the tracked interface.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, bail, ensure};
use cygnet_lab::inside;
use cygnet_lab::pair::BALANCERS;
use socket2::{Domain, Socket, Type};

use super::{Class, Promise, Scene};
use crate::chaos::history::Fact;
use crate::chaos::topology::{ISLAND, ISLAND_FAR, ISLAND_GATEWAY, ISLAND_VIP, PUBLIC, SLACK, TRACKED};

/// No service listens here: a reset proves the path in both directions, and leaves no connection to account for.
const CLOSED_PORT: u16 = 9;

pub(super) const TRACKED_LINK: Promise = Promise {
    name: "tracked-link",
    text: "A node whose tracked interface is unplugged holds no address.",
    class: Class::Liveness,
    check: |scene| {
        let mut unplugged = BALANCERS.into_iter().filter(|node| scene.timeline.is(Fact::Cut(node, TRACKED)));
        let holder = unplugged.find(|node| scene.world.network.has(node, PUBLIC.address));
        holder.map_or(Ok(()), |node| bail!("{node} holds {} without {TRACKED}", PUBLIC.address))
    },
};

pub(super) const FOLLOW: Promise = Promise {
    name: "routes-follow",
    text: "The unadvertised address is on the holder, and the routes are on the nodes that have this address.",
    class: Class::Liveness,
    check: routes_follow,
};

pub(super) const REACHABLE: Promise = Promise {
    name: "island-reachable",
    text: "Clients in the network of a prefix length, and behind a route, reach the address.",
    class: Class::Liveness,
    check: reachable,
};

fn routes_follow(scene: &Scene<'_>) -> Result<()> {
    let network = &scene.world.network;
    for node in BALANCERS.into_iter().filter(|_| scene.world.mode.has_routes()) {
        let holds = network.has(node, PUBLIC.address);
        ensure!(network.has(node, ISLAND_VIP.into()) == holds, "{node} has only one of the two addresses");
        // A node without power has no kernel to query.
        let show = |what| network.lab().ip(node, what).unwrap_or_default();
        // A former holder keeps the address on its loopback for the connections that remain there.
        let has_address = show("-4 address").contains(&format!("{ISLAND_VIP}/"));
        let mut routes = show("-4 route show proto 199");
        // A former holder has them in a table of their own.
        if routes.is_empty() && !holds {
            routes = show("-4 route show proto 199 table 1989999");
        }
        let expected = if has_address { 2 } else { 0 };
        ensure!(
            routes.lines().count() == expected,
            "{node} should have {expected} routes, and has: {routes}"
        );
    }
    Ok(())
}

fn reachable(scene: &Scene<'_>) -> Result<()> {
    for source in [ISLAND_GATEWAY, ISLAND_FAR].into_iter().filter(|_| scene.world.mode.has_routes()) {
        inside::call(ISLAND, || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.bind(&SocketAddr::new(IpAddr::V4(source), 0).into())?;
            match socket.connect_timeout(&SocketAddr::new(ISLAND_VIP.into(), CLOSED_PORT).into(), SLACK) {
                Err(error) if error.kind() != ErrorKind::ConnectionRefused => {
                    bail!("{source} does not reach {ISLAND_VIP}: {error}")
                }
                _ => Ok(()),
            }
        })?;
    }
    Ok(())
}
