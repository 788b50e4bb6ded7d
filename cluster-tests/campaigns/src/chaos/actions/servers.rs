//! Failures of a server's process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};

use anyhow::{Result, anyhow};
use cygnet_lab::command::Signal;

use super::{Action, Lasts, Turn};
use crate::chaos::history::Fact;
use crate::chaos::topology::{API, CHECK_INTERVAL, Name};

const SERVER: &[Name] = &["primary", "replica", "web1", "web2", "web3"];

pub(super) const ACTIONS: &[Action] = &[
    Action::new("kill-server", 6, SERVER, Lasts::Freely, kill),
    Action::new("kill-web-pair", 1, &[], Lasts::Freely, kill_web_pair),
    Action::new("freeze-server", 3, SERVER, Lasts::Freely, freeze),
    Action::new("slow-server", 2, SERVER, Lasts::Freely, slow),
];

fn kill(turn: &Turn<'_>) -> Result<()> {
    kill_all(turn, &[turn.target()?])
}

/// Leaves one service without a server, and another one with its backup alone.
fn kill_web_pair(turn: &Turn<'_>) -> Result<()> {
    kill_all(turn, API.machines)
}

fn kill_all(turn: &Turn<'_>, machines: &[Name]) -> Result<()> {
    let servers = &turn.world.servers;
    let _claims =
        machines.iter().map(|machine| turn.claim("process", machine)).collect::<Result<Vec<_>>>()?;
    let _dead: Vec<_> = machines.iter().map(|machine| turn.during(Fact::Dead(machine))).collect();
    machines.iter().try_for_each(|machine| servers.kill(machine))?;
    turn.hold();
    machines.iter().try_for_each(|machine| servers.start(machine, turn.primary()))
}

/// The server's kernel accepts connections, but the server does not respond.
fn freeze(turn: &Turn<'_>) -> Result<()> {
    let (machine, servers) = (turn.target()?, &turn.world.servers);
    let _process = turn.claim("process", machine)?;
    let _frozen = turn.during(Fact::Frozen(machine));
    servers.signal(machine, Signal::Stop)?;
    turn.hold();
    servers.signal(machine, Signal::Continue)
}

/// The server pauses again and again, for half the timeout of a check.
fn slow(turn: &Turn<'_>) -> Result<()> {
    let (machine, servers) = (turn.target()?, &turn.world.servers);
    let _process = turn.claim("process", machine)?;
    let _slow = turn.during(Fact::Slow(machine));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let pauses = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                servers.signal(machine, Signal::Stop)?;
                sleep(CHECK_INTERVAL / 2);
                servers.signal(machine, Signal::Continue)?;
                sleep(CHECK_INTERVAL / 5);
            }
            Ok(())
        });
        turn.hold();
        is_over.store(true, Ordering::Relaxed);
        pauses.join().map_err(|_| anyhow!("the pauses panicked"))?
    })
}
