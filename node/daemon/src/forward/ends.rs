//! Ends connections that are dead: those of a server that is down, at once, and after a take-over those that had ended
//! before this node knew. Works beside the other tasks, as laying all rules takes longer.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cygnet_ha::events::Severity;
use cygnet_netlink::conntrack::{Connection, Counted, Table, Transport};
use cygnet_netlink::forward::{Down, Resets, close_connections};
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::Plan;
use tokio::task::block_in_place;
use tokio::time::{MissedTickBehavior, interval};

use super::LOOK_AGAIN;
use super::rules::{self, Dead};
use super::state::Task;
use super::telling::held;
use crate::context::Traffic;
use crate::machines;
use crate::run::node::Node;

/// The kernels of a connection remember its end for up to two minutes, and answer meanwhile as if it was alive. Somewhat more.
const REMEMBERED: Duration = Duration::from_secs(150);
/// So many clients are asked in one turn.
const ASKED_AT_ONCE: usize = 2000;

/// Runs until it is dropped.
pub(super) async fn watch(node: &Node, traffic: &Traffic) {
    let (mut health, mut ends, mut problem) = (node.health.changes(), Ends::default(), None);
    let mut tasks = node.forward.changes();
    let mut tick = interval(LOOK_AGAIN);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // `block_in_place` costs a thread, which a node without kernel services need not have.
        while ends.resets.is_none() && tasks.borrow_and_update().is_empty() {
            // The sender lives as long as the node.
            let _ = tasks.changed().await;
        }
        let done = block_in_place(|| ends.turn(node, &traffic.workers.plan()));
        let error = done.err().map(|error| error.to_string());
        if error != problem {
            if let Some(error) = &error {
                tracing::warn!(error, "clients of servers that are down cannot be reset");
            }
            problem = error;
        }
        tokio::select! {
            // The sender lives as long as the node.
            _ = health.changed() => {}
            _ = tick.tick() => {}
        }
    }
}

#[derive(Default)]
struct Ends {
    resets: Option<Resets>,
    /// The dead servers whose clients have been reset.
    reset: Vec<Dead>,
    doubts: Doubts,
}

impl Ends {
    fn turn(&mut self, node: &Node, plan: &Plan) -> io::Result<()> {
        let task = node.forward.task();
        if task.is_empty() {
            if let Some(mut resets) = self.resets.take() {
                resets.answer_for(Down::new())?;
            }
            return Ok(());
        }
        let resets = match &mut self.resets {
            Some(resets) => resets,
            none => none.insert(Resets::open()?),
        };
        let known = task.all().map(|(_, name)| name.as_str()).collect();
        let mut dead =
            rules::dead(plan, &known, &|service, server| node.health.decision(service, server).ends_sessions);
        dead.extend(node.health.deposed().into_iter().filter_map(|((service, name), address)| {
            Some(Dead {
                service: service.to_string(),
                name: name.to_string(),
                address: address.inet()?,
                is_away: false,
            })
        }));
        self.reset.retain(|known| dead.contains(known));
        let held = held(node);
        let serves =
            |service: &String| task.all().any(|((_, at), name)| name == service && held.contains(&at.ip()));
        let is_new = |server: &&Dead| !self.reset.contains(server) && serves(&server.service);
        let new: Vec<Dead> = dead.iter().filter(is_new).cloned().collect();
        if new.is_empty() {
            resets.answer_for(down(&task, &dead))?;
        } else {
            let of = |connection: &Connection| {
                let service = task.service(connection)?;
                new.iter().find(|server| server.address == connection.server && server.service == *service)
            };
            let is_dead = |server: &Dead| node.health.is_down(&server.service, &server.name);
            let mut lost =
                resets.reset(down(&task, &dead), |connection| of(connection).is_some_and(is_dead))?;
            if !new.iter().all(is_dead) {
                lost.extend(close(|connection| of(connection).is_some())?);
            }
            let mut counts = BTreeMap::new();
            lost.iter()
                .filter_map(|lost| of(&lost.connection))
                .for_each(|server| *counts.entry(server).or_insert(0) += 1);
            for (server, count) in counts {
                let what = format!("{count} connections to server {} were reset", server.name);
                let subject = format!("service {}", server.service);
                let why = if server.is_away {
                    machines::MOVED
                } else {
                    "it is down, or has another role (on_down)"
                };
                node.events.record(Severity::Info, &subject, what, why);
            }
            let by = |server: &Dead| if server.is_away { By::Operator } else { By::Down };
            node.forward
                .has_ended(lost.into_iter().filter_map(|lost| Some((lost, by(of(&lost.connection)?)))));
            self.reset.extend(new);
        }
        let asked = self.doubts.turn(Instant::now(), held, |held| {
            let ours = |connection: &Connection| {
                task.service(connection).is_some() && held.contains(&connection.service.ip())
            };
            resets.silent(ours)
        })?;
        resets.ask(&asked)
    }
}

/// Resets connections at both ends. A living server would otherwise keep their transactions and locks.
fn close(is_meant: impl Fn(&Connection) -> bool) -> io::Result<Vec<Counted>> {
    let counted = Table::open()?.counted(usize::MAX, is_meant)?;
    let connections: Vec<Connection> = counted.iter().map(|counted| counted.connection).collect();
    close_connections(&connections, || ())?;
    Ok(counted)
}

/// The servers that are down, for the kernel.
fn down(task: &Task, dead: &[Dead]) -> Down {
    let mut down = Down::new();
    for ((transport, at), service) in task.all() {
        let servers = dead.iter().filter(|server| server.service == *service);
        let servers: BTreeSet<_> =
            servers.map(|server| server.address).filter(|server| server.is_ipv4() == at.is_ipv4()).collect();
        if *transport == Transport::Tcp && !servers.is_empty() {
            down.insert(*at, servers);
        }
    }
    down
}

/// Who gets an address has been told of connections that had just ended as well: the kernel tells of an end two minutes later. When
/// that time is over, clients that have said nothing yet are asked whether they are still there.
#[derive(Debug, Default)]
pub(super) struct Doubts {
    held: BTreeSet<IpAddr>,
    /// When to list the silent ones.
    at: Option<Instant>,
    left: Vec<Connection>,
}

impl Doubts {
    /// Returns whom to ask now. `silent` lists connections of these addresses of which no packet has come.
    pub(super) fn turn(
        &mut self,
        now: Instant,
        held: BTreeSet<IpAddr>,
        silent: impl FnOnce(&BTreeSet<IpAddr>) -> io::Result<Vec<Connection>>,
    ) -> io::Result<Vec<Connection>> {
        if !held.is_subset(&self.held) {
            self.at = Some(now + REMEMBERED);
        }
        self.held = held;
        if self.at.is_some_and(|at| now >= at) {
            self.at = None;
            self.left = silent(&self.held)?;
        }
        let rest = self.left.len().saturating_sub(ASKED_AT_ONCE);
        Ok(self.left.split_off(rest))
    }
}
