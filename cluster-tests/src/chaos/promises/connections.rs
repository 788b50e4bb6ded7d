//! The promise about `cygnet connections list`.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use super::sessions::works;
use super::{Class, Promise, Scene};
use crate::chaos::history::{Fact, Timeline};
use crate::chaos::topology::{DNS_REACTION, Name, REACTION};
use crate::chaos::world::clients::{Session, State};
use crate::chaos::world::servers;

pub(super) const LISTED: Promise = Promise {
    name: "connections",
    text: "`cygnet connections` lists what the servers see.",
    class: Class::Liveness,
    mixed: false,
    check: listed,
};

#[derive(Debug, Deserialize)]
struct Row {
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
    if scene.is_partitioned() {
        return Ok(());
    }
    // The standby, if it runs: its list depends on the other node.
    let node =
        scene.running().min_by_key(|node| scene.timeline.is(Fact::Holds(node))).context("no node runs")?;
    let (rows, servers) = (list(scene, node)?, scene.world.nodes.servers(node)?);
    // Sessions that begin or end while the command runs may be listed or not.
    let after = Scene::of(scene.world);
    for (before, session) in scene.traffic.sessions.iter().zip(&after.traffic.sessions) {
        let rows: Vec<_> = rows.iter().filter(|row| row.client == session.client).collect();
        if works(&after.timeline, session) && session.worked > scene.timeline.now {
            if scene.timeline.was_mixed(session.opened) {
                continue;
            }
            let [row] = rows[..] else { bail!("{session} works, and {node} lists it {} times", rows.len()) };
            let server = servers.iter().find(|server| {
                server.service == session.service.name && server.machine() == Some(session.machine)
            });
            // A machine that has left DNS may have returned under another name.
            let is_right = server.is_none_or(|server| Some(&server.name) == row.server.as_ref())
                || scene
                    .timeline
                    .around(session.opened, scene.timeline.now, DNS_REACTION)
                    .any(|span| session.service.pooled && span.fact == Fact::Unlisted(session.machine));
            ensure!(is_right && row.service == session.service.name, "{node} lists {session} as {row:?}");
        } else if !rows.is_empty() && is_gone(&scene.timeline, before) {
            let is_seen = servers::peers(session.machine)?.contains(&session.peer);
            ensure!(is_seen, "{node} lists {session}, which both its client and its server have closed");
        }
    }
    Ok(())
}

/// Whether the session ended a while ago, and in a way that the nodes could see.
fn is_gone(timeline: &Timeline, session: &Session) -> bool {
    let ended = match session.state {
        State::Open | State::TimedOut(_) => return false,
        State::Closed => session.worked,
        State::Broken(at, _) => at,
    };
    // A node that is down or cut off misses the last packets of a connection, and keeps it until a timeout.
    let was_missed = timeline.around(session.worked, ended + REACTION, REACTION).any(|span| {
        // So does a kernel that gets the address while the connection closes (docs/forward.md).
        let has_moved = matches!(span.fact, Fact::Holds(_)) && span.from + REACTION >= session.worked;
        span.fact.separates_nodes()
            || (session.service.kernel && has_moved)
            || matches!(span.fact, Fact::Unreachable(_, name) if name == session.machine)
    });
    ended + REACTION < timeline.now && !was_missed
}
