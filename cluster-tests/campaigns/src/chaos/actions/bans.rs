//! The ban of a network that has clients of its own.

use anyhow::Result;

use super::{Action, BALANCER, Lasts, Turn};
use crate::chaos::history::Fact;
use crate::chaos::topology::{BANNABLE, BANNABLE_PREFIX};

pub(super) const ACTIONS: &[Action] = &[Action::new("ban", 4, BALANCER, Lasts::Freely, ban)];

fn ban(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let network = format!("{BANNABLE}/{BANNABLE_PREFIX}");
    let _bans = turn.claim("bans", "the cluster")?;
    let _banning = turn.during(Fact::Banning);
    let banned = turn.command(node, &["ban", "add", &network])?.then(|| turn.during(Fact::Banned));
    turn.hold();
    drop(banned);
    // Also after a failure, which may have stored the ban. Without a quorum, no other node may know of it yet.
    turn.repair_until_done(|| turn.command(node, &["ban", "remove", &network]))
}
