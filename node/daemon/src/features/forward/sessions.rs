//! Resets the connections of servers whose sessions must end: they are down, have another role, or were drained with
//! `--move`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cygnet_base::events::{Fault, Severity};
use cygnet_netlink::netfilter::conntrack::{Connection, Table, Transport};
use cygnet_netlink::netfilter::forward::{Rejected, Rejector, reset};
use cygnet_traffic::ending::By;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::denied::DeniedClients;
use super::removed::RemovedServers;
use super::rules::{self, Dead};
use super::state::Services;
use super::{Handles, held, is_private};
use crate::shared::drained_machines;

const NOT_RESET: Fault = Fault::warning(
    super::SUBJECT,
    "the connections of servers that are down cannot be reset",
    "it is retried; see docs/reference/kernel-forwarding.md, \"Kernel requirements\"",
)
.expiring(POLL.saturating_add(Duration::from_secs(2)));

/// The interval for changes without a notification: of the plan, and of the held addresses.
const POLL: Duration = Duration::from_millis(200);

/// The delay of the second reset. It ends the connections that began before the server had lost its buckets: the
/// rejector resets only their clients.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// Resets the connections of dead servers until this future is dropped.
pub(crate) async fn run(handles: Handles) {
    let (mut health, mut sessions) = (handles.health.changes(), Sessions::default());
    let mut removed = RemovedServers::default();
    let mut denied = DeniedClients::default();
    loop {
        // `block_in_place` costs a thread, which a node without kernel services need not have.
        let mut services = match sessions.rejector {
            Some(_) => handles.state.services(),
            None => handles.state.wait_for_services().await,
        };
        let result = block_in_place(|| {
            sessions.update(&handles, &mut services)?;
            removed.sweep(&handles, &sessions.held)?;
            denied.sweep(&handles, &sessions.held)
        });
        if let Err(error) = result {
            handles.node.events.raise(&NOT_RESET, error);
        }
        tokio::select! {
            Ok(()) = health.changed() => {}
            () = handles.state.rejected_is_stale.notified() => {}
            () = sleep(POLL) => {}
        }
    }
}

#[derive(Default)]
struct Sessions {
    rejector: Option<Rejector>,
    /// The servers whose connections have been reset.
    done: Vec<Dead>,
    /// When the connections of those servers are reset once more.
    repeat_at: Option<Instant>,
    /// The connections of those servers that were closed before the first reset, and so not by the rejector.
    closed_before: HashSet<Connection>,
    held: BTreeSet<IpAddr>,
}

impl Sessions {
    fn update(&mut self, handles: &Handles, services: &mut Services) -> io::Result<()> {
        let mut rejector = self.rejector.take().map_or_else(Rejector::open, Ok)?;
        if services.is_empty() {
            handles.state.rejected.send_replace(Rejected::new());
            return rejector.set(&Rejected::new());
        }
        // The rules and the health checks follow a plan at different moments, and it may have exchanged two names.
        let ending = handles.health.ending();
        services.follow_names(&ending.services);
        let dead = rules::dead(&ending, &services.all().map(|(_, name)| name.as_str()).collect());
        let held = held(&handles.node);
        let has_new_address = !held.is_subset(&self.held);
        if has_new_address {
            // The connections of a new address have not been reset yet.
            self.done.clear();
        }
        self.held = held;
        self.done.retain(|server| dead.contains(server));
        let mut half_reset = Vec::new();
        if dead.iter().any(|server| !self.done.contains(server)) {
            if self.repeat_at.replace(Instant::now() + REPEAT_AFTER).is_none() {
                self.closed_before = self.list_closed(services, &dead).unwrap_or_default();
            }
            if has_new_address {
                // The previous holder or process may have ended before its second reset.
                self.closed_before.clear();
            }
        } else if self.repeat_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.done.clear();
            let before = std::mem::take(&mut self.closed_before);
            half_reset.extend(self.list_closed(services, &dead)?.difference(&before));
        }
        let new: Vec<&Dead> = dead.iter().filter(|server| !self.done.contains(server)).collect();
        let rejected = rejected(services, &dead);
        // The rejector would reset a busy client before its server's sequence numbers are known, so it comes second.
        let rejector = self.rejector.insert(rejector);
        let mut reject =
            || rejector.set(&rejected).map(|()| _ = handles.state.rejected.send_replace(rejected.clone()));
        let result = reset_connections(handles, services, &new, || _ = reject());
        reject()?;
        result.map(|()| self.done.extend(new.into_iter().cloned()))?;
        // A reset can block for so long that a server in `dead` has new clients again, so this one comes last.
        if half_reset.is_empty() { Ok(()) } else { reset(&half_reset, || ()).map(drop) }
    }

    /// The closed connections to these servers through a held address. The kernel also counts a connection as closed
    /// when only its client was reset.
    fn list_closed(&self, services: &Services, servers: &[Dead]) -> io::Result<HashSet<Connection>> {
        let entries = Table::open()?.entries(|entry| {
            entry.is_closed()
                && self.held.contains(&entry.connection.service.ip())
                && servers.iter().any(|server| {
                    server.has(&entry.connection) && services.of(&entry.connection) == Some(&server.service)
                })
        })?;
        Ok(entries.into_iter().map(|entry| entry.connection).collect())
    }
}

/// `blocked` is called as soon as the connections pass no more data.
fn reset_connections(
    Handles { node, state, .. }: &Handles,
    services: &Services,
    servers: &[&Dead],
    blocked: impl FnOnce(),
) -> io::Result<()> {
    if servers.is_empty() {
        return Ok(());
    }
    let held = held(node);
    let server_of = |connection: &Connection| {
        let service = services
            .of(connection)
            .filter(|_| held.contains(&connection.service.ip()) || is_private(node, connection))?;
        servers.iter().find(|server| server.has(connection) && server.service == *service)
    };
    let counted = Table::open()?.counted(usize::MAX, |connection| server_of(connection).is_some())?;
    let connections: Vec<Connection> = counted.iter().map(|counted| counted.connection).collect();
    let cause = |server: &&Dead| if server.is_away { By::Operator } else { By::ServerDown };
    let unreachable = reset(&connections, || {
        blocked();
        state.record_ended(counted.iter().filter_map(|it| Some((*it, cause(server_of(&it.connection)?)))));
    })?;
    let mut counts: BTreeMap<&Dead, (usize, usize)> = BTreeMap::new();
    connections.iter().filter_map(server_of).for_each(|server| counts.entry(server).or_default().0 += 1);
    unreachable.iter().filter_map(server_of).for_each(|server| counts.entry(server).or_default().1 += 1);
    for (server, (all, unreachable)) in counts {
        let mut what = format!("{} connections to server {} were reset", all - unreachable, server.name);
        if unreachable > 0 {
            what += &format!("; the clients of {unreachable} more did not respond, and may not have noticed");
        }
        let why = if server.is_away {
            drained_machines::MOVED
        } else {
            "it is down (on_down), or has another role"
        };
        node.events.record(Severity::Info, &format!("service {}", server.service), what, why);
    }
    Ok(())
}

fn rejected(services: &Services, dead: &[Dead]) -> Rejected {
    let tcp = services.all().filter(|((transport, _), _)| *transport == Transport::Tcp);
    let rejected = tcp.map(|((_, at), service)| {
        let servers = dead.iter().filter(|server| server.service == *service);
        let servers = servers.filter(|server| server.address.is_ipv4() == at.ip().is_ipv4());
        (*at, servers.map(|server| server.ports_for(*at)).collect::<BTreeSet<_>>())
    });
    rejected.filter(|(_, servers)| !servers.is_empty()).collect()
}
