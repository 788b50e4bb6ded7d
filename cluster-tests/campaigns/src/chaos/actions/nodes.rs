//! Failures of a node's program and of its machine.

use std::io::ErrorKind;
use std::net::TcpStream;

use anyhow::Result;
use cygnet_lab::command::Signal;
use cygnet_lab::pair::CLIENT;
use cygnet_lab::wait;

use super::{Action, BALANCER, Lasts, Turn};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{Fact, Time};
use crate::chaos::topology::{Name, SLACK};
use crate::chaos::world::nodes::Nodes;
use crate::chaos::world::{World, lock};

pub(super) const MEMBER: &[Name] = &["holder", "holder", "standby", "witness"];

pub(super) const ACTIONS: &[Action] = &[
    Action::new("kill-node", 2, MEMBER, Lasts::Exclusively, |turn| kill(turn, Nodes::kill)),
    Action::new("crash-node", 2, BALANCER, Lasts::Exclusively, |turn| kill(turn, Nodes::crash)),
    Action::new("stop-node", 2, MEMBER, Lasts::Exclusively, stop),
    Action::new("stop-with-readers", 1, BALANCER, Lasts::Exclusively, stop_with_readers),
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
    restart(turn, node, || {
        turn.hold();
        Ok(())
    })
}

/// Stops a node whose process the step has claimed, and starts it again after `meanwhile`.
pub(super) fn restart(turn: &Turn<'_>, node: Name, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let _down = turn.during(Fact::NodeDown(node));
    turn.world.nodes.stop(node)?;
    let _stopped = turn.during(Fact::Stopped(node));
    meanwhile()?;
    turn.world.nodes.start(node)
}

/// Stops a node under clients that only read. They send no packet to which the next holder could respond with a reset.
fn stop_with_readers(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let _process = turn.claim("process", node)?;
    let opened = turn.world.history.now();
    let mut readers = turn.world.clients.open_waiting(node);
    restart(turn, node, || {
        let _ = wait::until(SLACK, "", || {
            readers.retain(is_open);
            Ok(readers.is_empty().then_some(()))
        });
        if let Some(reader) = readers.first() {
            record_abandoned(turn.world, node, opened, reader)?;
        }
        turn.hold();
        Ok(())
    })
}

fn is_open(reader: &TcpStream) -> bool {
    reader.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn record_abandoned(world: &World, node: Name, opened: Time, reader: &TcpStream) -> Result<()> {
    let timeline = world.history.timeline();
    let mut facts = timeline.around(opened, timeline.now, SLACK).map(|span| span.fact);
    let excuse = facts.find_map(|fact| match fact {
        Fact::Cut(name, _) | Fact::Unreachable(name, CLIENT) => Excuse::LinkDown.when(name == node),
        // The holder that forwarded the connection's packets may be gone.
        Fact::NodeDown(name) if name == node => None,
        _ => Excuse::UnplannedMove.when(fact.separates_nodes()),
    });
    match excuse {
        Some(excuse) => lock(&world.excuses).count("stop-ends", &[excuse]),
        None => lock(&world.abandoned)
            .push(format!("{node} has stopped, and {} still waits", reader.local_addr()?)),
    }
    Ok(())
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
