//! Drains of machines, of single servers and of nodes.

use std::thread::{self, sleep};

use anyhow::{Result, anyhow};

use super::{Action, BALANCER, Lasts, Skipped, Turn, require};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{Fact, Time};
use crate::chaos::topology::{
    DEPARTURE, DNS_REACTION, KEEP_ALIVE, Name, PROBED_WITHIN, REACTION, SLACK, WIKI, address, other_balancer,
};
use crate::chaos::world::World;
use crate::chaos::world::clients::Session;

/// The exit code of a command whose wait timed out.
const TIMED_OUT: i32 = 7;
const WEB: &[Name] = &["web1", "web2", "web3"];

pub(super) const ACTIONS: &[Action] = &[
    Action::new("drain", 3, WEB, Lasts::Freely, drain),
    Action::new("drain-move", 2, WEB, Lasts::Freely, drain_move),
    Action::new("drain-wait", 2, WEB, Lasts::No, drain_wait),
    Action::new("drain-in-pool", 2, WEB, Lasts::Freely, drain_in_pool),
    Action::new("drain-node", 1, BALANCER, Lasts::Exclusively, drain_node),
    Action::new("watch-node", 1, BALANCER, Lasts::Briefly, watch_node),
];

fn drain(turn: &Turn<'_>) -> Result<()> {
    let machine = turn.target()?;
    let _drain = turn.claim("drain", machine)?;
    drain_and_ready(turn, machine, None, &[&address(machine).to_string()], &[])
}

fn drain_move(turn: &Turn<'_>) -> Result<()> {
    let machine = turn.target()?;
    let _drain = turn.claim("drain", machine)?;
    let _evicting = turn.during(Fact::Evicting(machine));
    drain_and_ready(turn, machine, None, &[&address(machine).to_string()], &["--move"])
}

/// Waits for a drain, while the machine's clients stay for a time and then leave.
fn drain_wait(turn: &Turn<'_>) -> Result<()> {
    let World { browsers, clients, history, nodes, .. } = turn.world;
    let (machine, node) = (turn.target()?, other_balancer(turn.holder()));
    let _drain = turn.claim("drain", machine)?;
    let _draining = turn.during(Fact::Draining(machine));
    let address = address(machine).to_string();
    // The clients of a cookie count until they have been silent for `keep_alive`.
    let wait = format!("--wait={}s", (2 * REACTION + KEEP_ALIVE).as_secs());
    let start = history.now();
    let (output, returned) = thread::scope(|scope| {
        let command = scope
            .spawn(|| (nodes.command(node, &["server", "drain", &address, "--yes", &wait]), history.now()));
        sleep(REACTION);
        clients.close(|session| session.machine == machine);
        browsers.leave(machine);
        command.join().map_err(|_| anyhow!("the command panicked"))
    })?;
    sleep(SLACK / 2);
    let timeline = history.timeline();
    let traffic = clients.traffic();
    let survivor =
        traffic.sessions_and_flows().find(|session| session.machine == machine && session.worked > returned);
    let was = |grace, which: &dyn Fn(Fact) -> bool| {
        timeline.around(start, returned, grace).any(|span| which(span.fact))
    };
    // A node that missed the end of a connection counts it until it has probed the client, or as long as the server has it.
    let is_forwarded_loss = |session: &Session| {
        let mut spans = timeline.around(session.worked, session.worked + REACTION, REACTION);
        session.machine == machine
            && session.service.kernel
            && spans.any(|span| span.fact.drops_packets_of(machine))
    };
    let was_missed = was(PROBED_WITHIN, &|fact| fact.drops_packets_of(machine))
        || traffic.sessions.iter().any(is_forwarded_loss);
    let mut recent = timeline.around(returned, returned, KEEP_ALIVE + DEPARTURE);
    let excuse = Excuse::first([
        (Excuse::YoungProcess, recent.any(|span| matches!(span.fact, Fact::Upgrading(_)))),
        (Excuse::MissedEnd, was_missed),
        (Excuse::ServerFailed, was(REACTION, &|fact| fact.fails_checks_of(machine))),
        (Excuse::NotReplicated, was(REACTION, &|fact| matches!(fact, Fact::DiskFault(_)))),
    ]);
    match (output?.status.code(), survivor) {
        (Some(0), Some(session)) => turn.wrong_result(&format!("it succeeded while {session} worked")),
        (Some(0), None) => check_cookie_clients(turn, machine, start, returned),
        (Some(TIMED_OUT), None) => {
            turn.wrong_result_unless(excuse, "it timed out after all clients had left");
        }
        _ => {}
    }
    turn.repair_until_done(|| turn.command(turn.holder(), &["server", "ready", &address]))
}

/// A wait from `start` may succeed at `returned` only if the clients of the machine's cookie were silent for `keep_alive`.
fn check_cookie_clients(turn: &Turn<'_>, machine: Name, start: Time, returned: Time) {
    let since = (returned + SLACK).saturating_sub(KEEP_ALIVE).max(start + SLACK);
    let exchanges = turn.world.browsers.browsing().exchanges;
    let recent = exchanges.iter().find(|exchange| {
        let origin = exchange.outcome.as_ref().ok().and_then(|response| response.origin);
        exchange.sent > since
            && exchange.finished + SLACK < returned
            && exchange.cookie.contains(&machine)
            && origin.is_some_and(|origin| origin.machine == machine)
    });
    if let Some(exchange) = recent {
        turn.wrong_result(&format!("it succeeded just after {exchange}"));
    }
}

/// Drains a server from DNS by its numbered name, while other machines may leave and join the pool.
fn drain_in_pool(turn: &Turn<'_>) -> Result<()> {
    let machine = turn.target()?;
    let _claims = (turn.claim("drain", machine)?, turn.claim("record", machine)?);
    let timeline = turn.world.history.timeline();
    let mut recent = timeline.around(timeline.now, timeline.now, DNS_REACTION);
    require(!recent.any(|span| span.fact == Fact::Unlisted(machine)), "the machine has just left DNS")?;
    let servers = turn.world.nodes.servers(turn.holder()).unwrap_or_default();
    let server =
        servers.iter().find(|server| server.service == WIKI.name && server.machine() == Some(machine));
    let server = server.ok_or_else(|| Skipped("the holder does not list the machine".to_owned()))?;
    drain_and_ready(turn, machine, Some(WIKI.name), &[WIKI.name, &server.name], &[])
}

/// `server` is the way in which both commands name the machine.
fn drain_and_ready(
    turn: &Turn<'_>,
    machine: Name,
    service: Option<Name>,
    server: &[&str],
    options: &[&str],
) -> Result<()> {
    let _draining = turn.during(Fact::Draining(machine));
    let drain = [&["server", "drain"], server, options, &["--yes"]].concat();
    let drained = turn.command(other_balancer(turn.holder()), &drain)?;
    let drained = drained.then(|| turn.during(Fact::Drained(machine, service)));
    turn.hold();
    drop(drained);
    // Also after a failure, because a command that timed out may still take effect.
    turn.repair_until_done(|| turn.command(turn.holder(), &[&["server", "ready"], server].concat()))
}

fn drain_node(turn: &Turn<'_>) -> Result<()> {
    take_node_out(turn, &["drain"])
}

/// The drain comes first because it is refused without a standby. `coexist` alone would resign and wait for another router.
fn watch_node(turn: &Turn<'_>) -> Result<()> {
    take_node_out(turn, &["drain", "coexist"])
}

fn take_node_out(turn: &Turn<'_>, verbs: &[&str]) -> Result<()> {
    let node = turn.target()?;
    let _drain = turn.claim("drain", "a node")?;
    let _drained = turn.during(Fact::NodeDrained(node));
    let _coexisting = verbs.contains(&"coexist").then(|| turn.during(Fact::Coexisting(node)));
    let mut is_out = true;
    for verb in verbs {
        is_out = is_out && turn.command(node, &["node", verb, "--yes"])?;
    }
    if is_out {
        turn.hold();
    }
    turn.repair_until_done(|| turn.command(node, &["node", "ready"]))
}
