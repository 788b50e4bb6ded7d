//! Changes of the databases' roles, and a database at its limit of connections.

use std::time::Duration;

use anyhow::Result;
use cygnet_lab::command::Signal;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, FRONT};
use cygnet_lab::wait;
use serde_json::Value;

use super::{Action, BALANCER, Claim, Lasts, Turn, require};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{Fact, Span};
use crate::chaos::topology::{
    ADVERT_INTERVAL, DATABASES, Mode, Name, Protocol, REACTION, ROUTER, SERVICES, SLACK, other_balancer,
    other_database,
};
use crate::chaos::world::clients::{Request, Sender};
use crate::chaos::world::network::{block, unblock};
use crate::chaos::world::servers::Admin;
use crate::chaos::world::{World, lock};

/// The time in which a node's decision reaches its rules in nftables.
const RULES_UPDATE: Duration = Duration::from_millis(200);

pub(super) const ACTIONS: &[Action] = &[
    Action::new("promote", 5, &[], Lasts::No, promote),
    Action::new("second-primary", 3, &[], Lasts::Freely, second_primary),
    Action::new("fail-over", 2, &[], Lasts::Freely, |turn| {
        fail_over(turn, |_| {
            turn.hold();
            Ok(())
        })
    }),
    Action::new("lose-successor", 2, &[], Lasts::No, lose_successor),
    Action::new("split-sites", 2, BALANCER, Lasts::No, |turn| split_sites(turn, |_, _| Ok(()))),
    Action::new("split-sites-restart", 1, BALANCER, Lasts::No, |turn| split_sites(turn, restart)),
    Action::new("fill-database", 3, &["primary", "primary", "replica"], Lasts::Freely, fill),
];

/// A planned change of roles: the primary steps down first.
fn promote(turn: &Turn<'_>) -> Result<()> {
    let _databases = claim_both(turn)?;
    let old = turn.primary();
    let new = other_database(old);
    Admin::connect(old)?.follow(new)?;
    record_primary(turn, new);
    Admin::connect(new)?.promote()
}

/// The replica is promoted by mistake, while the primary serves.
fn second_primary(turn: &Turn<'_>) -> Result<()> {
    let _databases = claim_both(turn)?;
    let primary = turn.primary();
    require(serves_soon(turn, primary), "the primary does not serve")?;
    let second = other_database(primary);
    let _second = turn.during(Fact::SecondPrimary(second));
    Admin::connect(second)?.promote()?;
    turn.hold();
    Admin::connect(second)?.follow(primary)
}

/// The primary dies, the replica is promoted, and the old primary returns in its old role. `meanwhile` gets the new one.
fn fail_over(turn: &Turn<'_>, meanwhile: impl FnOnce(Name) -> Result<()>) -> Result<()> {
    let _databases = claim_both(turn)?;
    let (old, servers) = (turn.primary(), &turn.world.servers);
    let new = other_database(old);
    let dead = turn.during(Fact::Dead(old));
    servers.kill(old)?;
    record_primary(turn, new);
    Admin::connect(new)?.promote()?;
    // Until the new primary has served, a node cannot know which of two is the right one.
    if !serves_soon(turn, new) {
        return servers.start(old, new);
    }
    let _second = turn.during(Fact::SecondPrimary(old));
    let _deposed = turn.during(Fact::Deposed(old));
    servers.start(old, old)?;
    drop(dead);
    meanwhile(new)?;
    Admin::connect(old)?.follow(new)
}

/// After a failover the new primary fails too, while the former one still reports its old role.
fn lose_successor(turn: &Turn<'_>) -> Result<()> {
    fail_over(turn, |new| {
        let _frozen = turn.during(Fact::Frozen(new));
        turn.world.servers.signal(new, Signal::Stop)?;
        std::thread::sleep(REACTION);
        turn.world.servers.signal(new, Signal::Continue)
    })
}

/// Runs the command that the alert `deposed-primary` names, if a fault can have made the nodes depose the primary
/// without seeing it as a replica afterwards.
pub(in crate::chaos) fn readmit_primary(world: &World) -> Result<()> {
    let timeline = world.history.timeline();
    let primary = timeline.primary();
    let rival = other_database(primary);
    let was_unobserved = |role: &&Span| {
        let mut spans = timeline.around(role.from, role.until.saturating_add(REACTION), REACTION);
        role.until - role.from < REACTION
            || spans.any(|span| span.fact.separates_nodes() || span.fact.fails_checks_of(primary))
    };
    let mut roles = timeline
        .spans
        .iter()
        .filter(|span| [Fact::Primary(rival), Fact::SecondPrimary(rival)].contains(&span.fact));
    let Some(role) = roles.rfind(was_unobserved).filter(|_| !timeline.is(Fact::SecondPrimary(rival))) else {
        return Ok(());
    };
    for node in BALANCERS {
        for server in world.nodes.servers(node).unwrap_or_default() {
            if server.deposed
                && server.machine() == Some(primary)
                && world
                    .nodes
                    .command(node, &["server", "ready", &server.service, &server.name])?
                    .status
                    .success()
            {
                world.history.since(role.until, Fact::WritersRefused);
                lock(&world.excuses).count("served", &[Excuse::Deposed]);
            }
        }
    }
    Ok(())
}

/// The target and the primary are cut off from the other node, the replica and the clients. The replica is promoted, and
/// the former primary is demoted only after the split has ended. `before_repair` gets the other node.
fn split_sites(turn: &Turn<'_>, before_repair: fn(&Turn<'_>, Name) -> Result<()>) -> Result<()> {
    let _databases = claim_both(turn)?;
    let old = turn.primary();
    let new = other_database(old);
    let _paths = (turn.claim("path", "the pair")?, turn.claim("path", old)?, turn.claim("path", new)?);
    // A primary that the nodes discover only during the split is their newer choice, not their former one.
    require(serves_soon(turn, old), "the primary does not serve")?;
    let near = turn.target()?;
    let far = other_balancer(near);
    let hidden = [(near, CLIENT), (near, new), (far, old)];
    let split =
        (turn.during(Fact::Split), hidden.map(|(node, host)| turn.during(Fact::Unreachable(node, host))));
    let gateway = if turn.world.mode == Mode::Routed { ROUTER } else { CLIENT };
    let paths = [[near, gateway], [near, new], [far, old], BALANCERS];
    let interfaces: [&[Name]; 4] = [&[FRONT], &[BACK], &[BACK], &[FRONT, BACK]];
    paths.iter().zip(interfaces).try_for_each(|(hosts, interfaces)| block(*hosts, interfaces, ""))?;
    let _second = turn.during(Fact::SecondPrimary(old));
    record_primary(turn, new);
    Admin::connect(new)?.promote()?;
    // Until the new primary has served, no node can know which of two is the right one.
    let has_served = serves_soon(turn, new);
    if has_served {
        before_repair(turn, far)?;
    } else {
        Admin::connect(old)?.follow(new)?;
    }
    paths.into_iter().try_for_each(unblock)?;
    drop(split);
    // A node cannot know that the split is over before it hears the other one, and only a holder advertises.
    if turn.world.history.timeline().is(Fact::Holds(far)) {
        std::thread::sleep(ADVERT_INTERVAL);
    } else {
        wait_for_report(turn, near, far);
    }
    std::thread::sleep(RULES_UPDATE);
    let _rejoined = has_served.then(|| turn.during(Fact::Rejoined(old)));
    std::thread::sleep(SLACK);
    Admin::connect(old)?.follow(new)
}

/// Restarts a node, unless another action is using its process. It then holds no address, and has no check result.
fn restart(turn: &Turn<'_>, node: Name) -> Result<()> {
    let Ok(_process) = turn.claim("process", node) else { return Ok(()) };
    let _down = turn.during(Fact::NodeDown(node));
    turn.world.nodes.kill(node)?;
    turn.world.nodes.start(node)
}

/// Waits until `node` has a recent report of `other`. It gives up silently, because another action may have stopped either.
fn wait_for_report(turn: &Turn<'_>, node: Name, other: Name) {
    let is_recent = |member: &Value| {
        member["name"] == other && member["report_age_ms"].as_u64().is_some_and(|age| age < 1000)
    };
    let _ = wait::until(REACTION, "a report", || {
        let status = turn.world.nodes.status(node).unwrap_or_default();
        Ok(status["members"].as_array().into_iter().flatten().any(is_recent).then_some(()))
    });
}

fn fill(turn: &Turn<'_>) -> Result<()> {
    let machine = turn.target()?;
    let _process = turn.claim("process", machine)?;
    // A full server does not reveal its role, so the nodes must have seen a new one before (docs/reference/known-limits.md).
    let timeline = turn.world.history.timeline();
    let is_recent = |time| (timeline.now.saturating_sub(REACTION)..=timeline.now).contains(&time);
    let mut roles =
        timeline.spans.iter().filter(|span| matches!(span.fact, Fact::Primary(_) | Fact::SecondPrimary(_)));
    require(!roles.any(|span| is_recent(span.from) || is_recent(span.until)), "the roles have just changed")?;
    let mut admin = Admin::connect(machine)?;
    let _full = turn.during(Fact::Full(machine));
    admin.send("CONFIG SET maxclients 1")?;
    turn.hold();
    admin.send("CONFIG SET maxclients 1000")
}

fn claim_both<'a>(turn: &'a Turn<'_>) -> Result<[Claim<'a>; 2]> {
    Ok([turn.claim("process", DATABASES[0])?, turn.claim("process", DATABASES[1])?])
}

fn record_primary(turn: &Turn<'_>, machine: Name) {
    turn.world.history.set(Fact::Primary(machine), true);
    turn.world.history.set(Fact::Primary(other_database(machine)), false);
}

/// Waits until `machine` has served new clients of every database service for long enough that the other node knows it.
fn serves_soon(turn: &Turn<'_>, machine: Name) -> bool {
    let since = turn.world.history.now();
    let has_served = wait::until(REACTION, "the primary to serve", || {
        let requests = turn.world.clients.traffic().requests;
        let is_proof = |request: &&Request| {
            request.sender == Sender::New && request.sent > since && request.served_by() == Some(machine)
        };
        let mut services = SERVICES.iter().filter(|service| service.protocol == Protocol::Redis);
        let has_proof =
            |service: &&_| requests.iter().filter(is_proof).any(|request| request.service == *service);
        Ok(services.all(has_proof).then_some(()))
    });
    std::thread::sleep(SLACK / 2);
    has_served.is_ok()
}
