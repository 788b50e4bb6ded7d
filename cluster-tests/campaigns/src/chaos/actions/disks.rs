//! Failures of a node's state directory. The repair includes the restart that the node's own remedy names.

use anyhow::Result;
use cygnet_lab::pair::WITNESS;
use cygnet_lab::wait;

use super::nodes::{MEMBER, restart};
use super::operator::commit_with_comment;
use super::{Action, Lasts, Turn, require};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::Fact;
use crate::chaos::topology::{Name, SLACK, other_balancer};
use crate::chaos::world::disks;

/// The size of the comment with which a configuration uses up the free pages of a log. A file may have 256 KiB.
const PADDING: usize = 224 << 10;
const PADDED_APPLIES_MAX: usize = 4;

pub(super) const ACTIONS: &[Action] = &[
    Action::new("fill-disk", 2, MEMBER, Lasts::Exclusively, |turn| fill(turn, false)),
    Action::new("fill-disk-restart", 1, MEMBER, Lasts::Exclusively, |turn| fill(turn, true)),
    Action::new("read-only-disk", 2, MEMBER, Lasts::Exclusively, read_only),
];

fn fill(turn: &Turn<'_>, restarts: bool) -> Result<()> {
    let node = turn.target()?;
    let _process = turn.claim("process", node)?;
    let configuration = turn.claim("configuration", "the cluster")?;
    let _fault = turn.during(Fact::DiskFault(node));
    let allocated = disks::fill(node)?;
    let mut is_unwritable = outgrow(turn, node, allocated)?;
    if restarts {
        restart(turn, node, || Ok(()))?;
        // The entry that did not fit is gone if it was never committed.
        is_unwritable = outgrow(turn, node, allocated)?;
    }
    drop(configuration);
    hold_and_repair(turn, node, is_unwritable, disks::make_room)?;
    require(is_unwritable, "the log had room all along")
}

/// Applies large configurations, and returns whether the log of `node` has certainly run out of room.
fn outgrow(turn: &Turn<'_>, node: Name, allocated: u64) -> Result<bool> {
    let has_stopped = || {
        let is_stopped = || turn.world.nodes.status(node).is_ok_and(|it| !it["quorum"]["stopped"].is_null());
        wait::until(SLACK / 2, "", || Ok(is_stopped().then_some(()))).is_ok()
    };
    let mut committed = 0;
    for _ in 0..PADDED_APPLIES_MAX {
        if committed > allocated || has_stopped() {
            return Ok(true);
        }
        // Each text differs from the running one.
        let comment =
            format!("# {:?}\n", turn.world.history.now()) + &format!("#{:62}\n", "").repeat(PADDING / 64);
        let sender = if node == WITNESS { turn.holder() } else { other_balancer(node) };
        if commit_with_comment(turn, sender, "plain", &comment)? {
            committed += PADDING as u64;
        }
    }
    Ok(committed > allocated || has_stopped())
}

/// The node returns with a read-only file system, as after disk errors. With a witness it has also missed a change.
fn read_only(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let _process = turn.claim("process", node)?;
    let _fault = turn.during(Fact::DiskFault(node));
    restart(turn, node, || {
        if turn.world.nodes.members.contains(&WITNESS)
            && let Ok(_configuration) = turn.claim("configuration", "the cluster")
        {
            commit_with_comment(turn, other_balancer(node), "order", "")?;
        }
        disks::make_read_only(node)
    })?;
    hold_and_repair(turn, node, true, disks::make_writable)
}

/// Repairs the disk as an operator would: a balancer is drained first.
fn hold_and_repair(
    turn: &Turn<'_>,
    node: Name,
    is_unwritable: bool,
    repair: fn(Name) -> Result<()>,
) -> Result<()> {
    let unwritable = is_unwritable.then(|| turn.during(Fact::Unwritable(node)));
    turn.hold();
    let claim = (node != WITNESS).then(|| turn.claim("drain", "a node").ok()).flatten();
    let drained = claim.as_ref().map(|_| turn.during(Fact::NodeDrained(node)));
    if drained.is_some() {
        drain(turn, node)?;
    }
    drop(unwritable);
    restart(turn, node, || repair(node))?;
    if drained.is_some() {
        turn.repair_until_done(|| turn.command(node, &["node", "ready"]))?;
    }
    Ok(())
}

fn drain(turn: &Turn<'_>, node: Name) -> Result<()> {
    let start = turn.world.history.now();
    if !turn.command(node, &["node", "drain", "--yes"])? {
        let timeline = turn.world.history.timeline();
        let is_needed = timeline
            .around(start, timeline.now, SLACK)
            .any(|span| span.fact.hinders_takeover(other_balancer(node)));
        turn.wrong_result_unless(Excuse::LastResort.when(is_needed), "the node could not be drained");
    }
    Ok(())
}
