//! Changes in DNS, and the failure of the name server.

use anyhow::Result;

use super::{Action, Lasts, Turn};
use crate::chaos::history::Fact;
use crate::chaos::topology::{NAME_SERVER, Name, SPARE};
use crate::chaos::world::{World, lock, zone};

/// web1 always stays, because a response without an address is ignored.
const LEAVING: &[Name] = &["web2", "web3"];

pub(super) const ACTIONS: &[Action] = &[
    Action::new("unlist", 2, LEAVING, Lasts::Freely, unlist),
    Action::new("replace-in-dns", 2, LEAVING, Lasts::Freely, replace),
    Action::new("kill-name-server", 1, &[], Lasts::Freely, kill_name_server),
];

fn unlist(turn: &Turn<'_>) -> Result<()> {
    let machine = turn.target()?;
    let _record = turn.claim("record", machine)?;
    publish(turn.world, &[(machine, false)])?;
    turn.hold();
    publish(turn.world, &[(machine, true)])
}

fn replace(turn: &Turn<'_>) -> Result<()> {
    let machine = turn.target()?;
    let _records = (turn.claim("record", machine)?, turn.claim("record", SPARE)?);
    publish(turn.world, &[(machine, false), (SPARE, true)])?;
    turn.hold();
    publish(turn.world, &[(machine, true), (SPARE, false)])
}

fn kill_name_server(turn: &Turn<'_>) -> Result<()> {
    let World { name_server, history, .. } = turn.world;
    let _process = turn.claim("process", NAME_SERVER)?;
    history.set(Fact::NameServerDown, true);
    lock(name_server).kill()?;
    turn.hold();
    let mut name_server = lock(name_server);
    name_server.start_again(&zone(history))?;
    history.set(Fact::NameServerDown, false);
    Ok(())
}

/// Changes whether machines are listed. A name server that is down gets the change when it starts.
fn publish(world: &World, changes: &[(Name, bool)]) -> Result<()> {
    let mut name_server = lock(&world.name_server);
    for &(machine, is_listed) in changes {
        world.history.set(Fact::Unlisted(machine), !is_listed);
    }
    if world.history.timeline().is(Fact::NameServerDown) {
        return Ok(());
    }
    name_server.set_records(&zone(&world.history))
}
