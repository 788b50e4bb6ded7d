//! Failures of links and of the switch.

use anyhow::Result;
use cygnet_lab::pair::{BACK, BALANCERS, FRONT};
use cygnet_lab::peers::cygnet::PEER_PORT;

use super::{Action, BALANCER, Lasts, Turn, require};
use crate::chaos::history::Fact;
use crate::chaos::topology::{Name, TRACKED, other_balancer};
use crate::chaos::world::network::{block, unblock};

const SERVER: &[Name] = &["primary", "web1", "web2"];

pub(super) const ACTIONS: &[Action] = &[
    Action::new("cut-front", 1, BALANCER, Lasts::Exclusively, |turn| cut(turn, &[FRONT])),
    Action::new("cut-back", 1, BALANCER, Lasts::Exclusively, |turn| cut(turn, &[BACK])),
    Action::new("cut-node", 2, BALANCER, Lasts::Exclusively, |turn| cut(turn, &[FRONT, BACK])),
    Action::new("unplug-front", 1, BALANCER, Lasts::Exclusively, |turn| unplug(turn, FRONT)),
    Action::new("unplug-back", 1, BALANCER, Lasts::Exclusively, |turn| unplug(turn, BACK)),
    Action::new("unplug-tracked", 1, BALANCER, Lasts::Exclusively, |turn| {
        require(turn.world.mode.has_routes(), "a routed address tracks no interface")?;
        unplug(turn, TRACKED)
    }),
    Action::new("flush-routes", 1, &[], Lasts::No, flush_routes),
    Action::new("split", 3, &[], Lasts::Briefly, |turn| split(turn, &[String::new()])),
    Action::new("split-log", 1, &[], Lasts::Exclusively, |turn| {
        // The clients' packets that a node passes to the other are TCP too.
        split(turn, &["sport", "dport"].map(|port| format!("tcp {port} {PEER_PORT}")))
    }),
    Action::new("hide-from-holder", 2, SERVER, Lasts::Exclusively, |turn| hide(turn, turn.holder())),
    Action::new("hide-from-standby", 1, SERVER, Lasts::Exclusively, |turn| {
        hide(turn, other_balancer(turn.holder()))
    }),
];

/// The switch drops all frames of the interfaces, and the carrier stays.
fn cut(turn: &Turn<'_>, interfaces: &[Name]) -> Result<()> {
    let (node, network) = (turn.target()?, &turn.world.network);
    let _links = turn.claim("links", node)?;
    let _cuts: Vec<_> = interfaces.iter().map(|interface| turn.during(Fact::Cut(node, interface))).collect();
    interfaces.iter().try_for_each(|interface| network.lab().cut_port(node, interface))?;
    turn.hold();
    interfaces.iter().try_for_each(|interface| network.lab().heal_port(node, interface))
}

/// The node sees the carrier go.
fn unplug(turn: &Turn<'_>, interface: Name) -> Result<()> {
    let (node, network) = (turn.target()?, &turn.world.network);
    let _links = turn.claim("links", node)?;
    let _cut = turn.during(Fact::Cut(node, interface));
    network.lab().carrier_lost(node, interface)?;
    turn.hold();
    network.lab().carrier_back(node, interface)
}

/// Another program removes the holder's routes to the island.
fn flush_routes(turn: &Turn<'_>) -> Result<()> {
    let node = turn.holder();
    let _process = turn.claim("process", node)?;
    turn.world.network.lab().ip(node, "route flush proto 199").map(drop)
}

/// The balancers lose the frames between them that match a filter. Both still reach clients, servers and the witness.
fn split(turn: &Turn<'_>, filters: &[String]) -> Result<()> {
    let _path = turn.claim("path", "the pair")?;
    let _split = turn.during(Fact::Split);
    filters.iter().try_for_each(|filter| block(BALANCERS, &[FRONT, BACK], filter))?;
    turn.hold();
    unblock(BALANCERS)
}

/// One node cannot reach a healthy machine.
fn hide(turn: &Turn<'_>, node: Name) -> Result<()> {
    let machine = turn.target()?;
    let _path = turn.claim("path", machine)?;
    let _unreachable = turn.during(Fact::Unreachable(node, machine));
    block([node, machine], &[BACK], "")?;
    turn.hold();
    unblock([node, machine])
}
