//! Failures of a node's program and of its machine.

use anyhow::Result;

use super::{Action, BALANCER, Lasts, Turn};
use crate::chaos::history::Fact;
use crate::chaos::topology::Name;
use crate::chaos::world::World;
use crate::chaos::world::nodes::Nodes;
use crate::command::Signal;

const MEMBER: &[Name] = &["holder", "holder", "standby", "witness"];

pub(super) const ACTIONS: &[Action] = &[
    Action::new("kill-node", 2, MEMBER, Lasts::Exclusively, |turn| kill(turn, Nodes::kill)),
    Action::new("crash-node", 2, BALANCER, Lasts::Exclusively, |turn| kill(turn, Nodes::crash)),
    Action::new("stop-node", 2, MEMBER, Lasts::Exclusively, stop),
    Action::new("reboot-node", 3, MEMBER, Lasts::Exclusively, reboot),
];

fn kill(turn: &Turn<'_>, how: fn(&Nodes, Name) -> Result<()>) -> Result<()> {
    let node = turn.target()?;
    let _process = turn.claim("process", node)?;
    let _down = turn.during(Fact::NodeDown(node));
    how(&turn.world.nodes, node)?;
    turn.hold();
    turn.world.nodes.start(node)
}

fn stop(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let _process = turn.claim("process", node)?;
    let _down = turn.during(Fact::NodeDown(node));
    turn.world.nodes.stop(node)?;
    let _stopped = turn.during(Fact::Stopped(node));
    turn.hold();
    turn.world.nodes.start(node)
}

/// A power failure: the node sends no further packet, and returns with its disk and a new kernel state.
fn reboot(turn: &Turn<'_>) -> Result<()> {
    let World { nodes, network, .. } = turn.world;
    let node = turn.target()?;
    let _claims = (turn.claim("process", node)?, turn.claim("links", node)?, turn.claim("firewall", node)?);
    let _down = turn.during(Fact::NodeDown(node));
    nodes.signal_all(node, Signal::Stop)?;
    network.disconnect(node)?;
    nodes.signal_all(node, Signal::Kill)?;
    nodes.wait_for_exit(node)?;
    network.lab().remove_node(node)?;
    turn.hold();
    network.boot(node)?;
    nodes.start(node)
}
