//! Promises that clients, nodes and servers agree on which connections exist.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use cygnet_lab::pair::BACK;
use serde::Deserialize;

use super::sessions::works;
use super::{Class, Promise, Scene};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{Fact, Time, Timeline};
use crate::chaos::topology::{DNS_REACTION, Name, PROBED_WITHIN, REACTION, SLACK, machines};
use crate::chaos::world::browsers::Exchange;
use crate::chaos::world::clients::{Session, State};
use crate::chaos::world::{lock, servers};

pub(super) const LISTED: Promise = Promise {
    name: "connections",
    text: "`cygnet connections` lists what the servers see.",
    class: Class::Liveness,
    check: listed,
};

pub(super) const ENDED: Promise = Promise {
    name: "sessions-end",
    text: "A session that was reset or closed is gone at its server too.",
    class: Class::Liveness,
    check: ended,
};

pub(super) const STOP_ENDS: Promise = Promise {
    name: "stop-ends",
    text: "A node that is stopped leaves no client waiting: each gets a FIN or a reset.",
    class: Class::Safety,
    check: |scene| lock(&scene.world.abandoned).first().map_or(Ok(()), |first| bail!("{first}")),
};

#[derive(Debug, Deserialize)]
struct Row {
    #[expect(dead_code, reason = "it is for the message of a failure")]
    node: Option<String>,
    client: SocketAddr,
    service: String,
    server: Option<String>,
}

fn list(scene: &Scene<'_>, node: Name) -> Result<Vec<Row>> {
    #[derive(Deserialize)]
    struct List {
        rows: Vec<Row>,
    }
    let output =
        scene.world.nodes.cli(node, &["connections", "list", "--limit", "1000", "-o", "json"]).output()?;
    ensure!(
        output.status.success(),
        "the command failed on {node}: {}",
        String::from_utf8_lossy(&output.stdout)
    );
    Ok(serde_json::from_slice::<List>(&output.stdout)?.rows)
}

fn listed(scene: &Scene<'_>) -> Result<()> {
    if scene.skips_views() {
        return Ok(());
    }
    // The standby, if it runs and follows the log: its list depends on the other node.
    let rank = |node: &Name| (scene.timeline.is(Fact::DiskFault(node)), scene.timeline.is(Fact::Holds(node)));
    let node = scene.running().min_by_key(rank).context("no node runs")?;
    let (rows, servers) = (list(scene, node)?, scene.world.nodes.servers(node)?);
    let names = scene.names_on(node);
    // A browser that has just closed its connection delays this promise by one attempt.
    let is_busy =
        |exchange: &&Exchange| exchange.outcome.is_ok() && exchange.sent + SLACK / 4 > scene.timeline.now;
    for Exchange { link, .. } in scene.browsing.exchanges.iter().filter(is_busy) {
        // After a split, the node that lost the address may still have an earlier connection of the same client.
        let client = link.port.map(|port| SocketAddr::from((link.client, port)));
        let count = rows.iter().filter(|row| Some(row.client) == client).count();
        ensure!(count == 1, "{link} works, and {node} lists it {count} times");
    }
    // Sessions that begin or end while the command runs may be listed or not.
    let after = Scene::of(scene.world);
    for (before, session) in scene.traffic.sessions.iter().zip(&after.traffic.sessions) {
        let rows: Vec<_> = rows.iter().filter(|row| row.client == session.client).collect();
        if works(&after.timeline, session) && session.worked > scene.timeline.now {
            let [row] = rows[..] else { bail!("{session} works, and {node} lists it {} times", rows.len()) };
            let server = servers.iter().find(|server| {
                server.service == names.of(session.service) && server.machine() == Some(session.machine)
            });
            // A machine that has left DNS may have returned under another name.
            let has_left = scene
                .timeline
                .around(session.opened, scene.timeline.now, DNS_REACTION)
                .any(|span| session.service.pooled && span.fact == Fact::Unlisted(session.machine));
            let is_right = server.is_none_or(|server| Some(&server.name) == row.server.as_ref())
                || scene.excuses(Excuse::Unlisted.when(has_left));
            let has_names = is_right && row.service == names.of(session.service);
            // A row has the names of the node that carries its session.
            let is_behind = || scene.running().any(|other| scene.names_on(other) != names);
            ensure!(
                has_names || scene.excuses(Excuse::NotReplicated.when(is_behind())),
                "{node} lists {session} as {row:?}"
            );
        } else if !rows.is_empty() && is_reset_behind_holder(&scene.timeline, before) {
            bail!("{node} lists {session}, whose client was reset");
        } else if !rows.is_empty() && is_gone(scene, before) {
            // A frozen server does not close its side, so the connection lasts although its client has left.
            let is_seen = servers::established(session.machine)?.contains(&session.at_server())
                || servers::half_closed(session.machine)?.contains(&session.at_server());
            ensure!(
                is_seen,
                "{node} lists {session}, which both its client and its server have closed: {rows:?}"
            );
        }
    }
    Ok(())
}

fn ended(scene: &Scene<'_>) -> Result<()> {
    let sessions = &scene.traffic.sessions;
    for machine in machines() {
        let established = servers::established(machine)?;
        for (index, session) in sessions.iter().enumerate().filter(|(_, session)| session.machine == machine)
        {
            let is_reused = || {
                sessions[index + 1..]
                    .iter()
                    .any(|later| later.machine == machine && later.at_server() == session.at_server())
            };
            let is_left =
                established.contains(&session.at_server()) && !is_reused() && is_gone(scene, session);
            ensure!(!is_left, "{machine} still has {session}: {:?}", session.state);
        }
    }
    Ok(())
}

/// Whether the client of a proxied session was reset, and the session's node holds the address. That node must find out,
/// even if the reset came from the other one.
fn is_reset_behind_holder(timeline: &Timeline, session: &Session) -> bool {
    matches!(session.state, State::Broken(..))
        && session.proxy().is_some_and(|node| timeline.is(Fact::Holds(node)))
}

/// Whether the session ended a while ago, and in a way that the nodes could see.
fn is_gone(scene: &Scene<'_>, session: &Session) -> bool {
    let timeline = &scene.timeline;
    let ended = match session.state {
        State::Open | State::TimedOut(_) => return false,
        State::Closed => session.worked,
        State::Broken(at, _) => at,
    };
    ended + REACTION < timeline.now
        && !scene.excuses(Excuse::MissedEnd.when(may_linger(timeline, session, ended)))
}

/// Whether the end of a session may still be unknown to its node or its server.
fn may_linger(timeline: &Timeline, session: &Session, ended: Time) -> bool {
    let losses = |until| {
        timeline
            .around(session.worked, until, REACTION)
            .filter(|span| span.fact.drops_packets_of(session.machine))
    };
    if losses(ended + REACTION).next().is_none() {
        return false;
    }
    // A forwarded connection lasts as long as its server has it.
    let Some(node) = session.proxy() else { return true };
    losses(timeline.now).any(|span| match span.fact {
        // The node's own reset may never have reached the server.
        Fact::NodeDown(name) | Fact::Cut(name, BACK) | Fact::Unreachable(name, _) if name == node => true,
        _ => span.until.saturating_add(PROBED_WITHIN) > timeline.now,
    })
}
