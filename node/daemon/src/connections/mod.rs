//! The open connections of the pair: those that the workers of this process and of the old ones carry, those that the
//! kernel forwards, and those through other nodes.

pub mod counts;
pub mod routes;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::all_servers;
use cygnet_config::model::Endpoint;
use cygnet_ha::clock::unix_ms;
use cygnet_netlink::conntrack::{Counted, Table};
use cygnet_netlink::forward::close_connections;
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::Admin;
use cygnet_traffic::plan::ServerState;
use cygnet_traffic::proxy::{Open, Which};

use crate::api::types::{ApiError, ErrorCode};
use crate::forward::number;
use crate::peer::{Done, Errand, Response, broadcast};
use crate::run::api::on_a_witness;
use crate::run::node::{Node, Traffic};
use crate::upgrade::Missing;
use counts::{Counts, CountsQuery, ServerCount, Upstream};
use routes::{
    Connections, ConnectionsEnded, ConnectionsQuery, EndConnections, Gap, LOOKED_AT_MAX, Selection,
    SilentNode,
};

/// The time limit for another node's counts. `status` waits for them.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for another node to list or end connections. It may wait for an old process that hangs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Ends the proxied sessions of a server, in this process and in the old ones, and returns their number.
///
/// Cheap if there are none. Otherwise it waits for the workers, and some seconds for an old process that hangs or is
/// still handing over, so spawn it. Connects in progress are left alone: call it again while sessions must not stay.
pub(crate) async fn close_server(node: &Arc<Node>, service: &str, server: &str, address: &Endpoint) -> usize {
    let state = node.traffic.as_ref().and_then(|traffic| {
        let plan = traffic.workers.plan();
        let servers = &plan.services.iter().find(|known| *known.name == *service)?.servers;
        let known = servers.iter().find(|known| *known.name == *server && known.address == *address)?;
        (known.state.connections() > 0).then(|| Arc::clone(&known.state))
    });
    close_sessions(node, state, &Upstream::new(service, server, address)).await
}

/// The same for a server that may have left the plan. `state`: `None` if this process has no sessions of it.
pub(crate) async fn close_sessions(
    node: &Arc<Node>,
    state: Option<Arc<ServerState>>,
    upstream: &Upstream,
) -> usize {
    let here = match state {
        Some(state) => node.with_traffic(move |traffic| traffic.workers.close_server(&state)).await,
        None => None,
    };
    here.unwrap_or(0) + node.upgrade.old.close_server(upstream).await
}

/// Whether old processes of this node have sessions of a server, as of half a second ago. A look-up in memory.
pub(crate) fn has_old_sessions(node: &Node, service: &str, server: &str, address: &Endpoint) -> bool {
    let old = &node.upgrade.old;
    !old.is_empty() && old.connections_to(&Upstream::new(service, server, address)) > 0
}

/// At most `limit` of the connections that are meant and that this node's kernel forwards. Blocks for the kernel's answer.
fn forwarded(node: &Node, which: &Which, limit: usize) -> Vec<(Counted, Open)> {
    let task = node.forward.task();
    if task.is_empty() {
        return Vec::new();
    }
    let running = Arc::clone(&node.running.borrow());
    let servers: BTreeMap<(&str, SocketAddr), Arc<str>> = running
        .cluster
        .services
        .iter()
        .flat_map(|service| all_servers(service).map(move |server| (service, server)))
        .filter_map(|(service, server)| {
            Some(((service.name.as_str(), server.address.inet()?), server.name.as_str().into()))
        })
        .collect();
    let names: BTreeMap<&String, Arc<str>> =
        task.all().map(|(_, name)| (name, name.as_str().into())).collect();
    // The kernel also knows the connections of the other nodes, whose addresses are not here.
    let held = crate::forward::held(node);
    let is_meant = |connection: &cygnet_netlink::conntrack::Connection| {
        task.service(connection).is_some_and(|service| {
            let server = servers.get(&(service.as_str(), connection.server)).map(|name| &**name);
            held.contains(&connection.service.ip())
                && which.has(Some(number(connection)), connection.client, service, server)
        })
    };
    let listed = Table::open().and_then(|mut table| table.counted(limit, is_meant)).unwrap_or_else(|error| {
        // The status shows why the kernel does not forward.
        tracing::debug!(%error, "the kernel does not list its connections");
        Vec::new()
    });
    let now = Duration::from_millis(unix_ms());
    let open = listed.into_iter().filter_map(|counted| {
        let service = task.service(&counted.connection)?;
        let [from_client, to_client] = counted.bytes.unwrap_or_default();
        let open = Open {
            id: Some(number(&counted.connection)),
            client: counted.connection.client,
            service: Arc::clone(names.get(service)?),
            server: servers.get(&(service.as_str(), counted.connection.server)).cloned(),
            age: counted.begun.map_or(Duration::ZERO, |begun| now.saturating_sub(begun)),
            idle: Duration::ZERO,
            from_client,
            to_client,
            by_kernel: true,
            front: None,
            process: None,
        };
        Some((counted, open))
    });
    open.collect()
}

/// Ends them, and returns how many there were. Blocks for half a second if there are any.
fn end_forwarded(node: &Node, which: &Which) -> io::Result<usize> {
    let meant = forwarded(node, which, LOOKED_AT_MAX);
    if !meant.is_empty() {
        let connections: Vec<_> = meant.iter().map(|(counted, _)| counted.connection).collect();
        // Before the kernel reports the resets, so that the log names their cause.
        let note = || node.forward.has_ended(meant.iter().map(|(counted, _)| (*counted, By::Operator)));
        close_connections(&connections, note)?;
    }
    Ok(meant.len())
}

/// The connections that the kernel forwards, by service and server. Only the holder of an address counts them, because
/// the other kernels have copies. Reads the kernel's table, as the figures of `status` lag by seconds.
fn count_forwarded(node: &Node) -> io::Result<BTreeMap<(String, SocketAddr), u64>> {
    let (task, held) = (node.forward.task(), crate::forward::held(node));
    let mut counts = BTreeMap::new();
    if task.all().any(|((_, address), _)| held.contains(&address.ip())) {
        for connection in Table::open()?.list(|connection| held.contains(&connection.service.ip()))? {
            if let Some(service) = task.service(&connection) {
                *counts.entry((service.clone(), connection.server)).or_default() += 1;
            }
        }
    }
    Ok(counts)
}

fn silent(node: &Node, missing: Vec<Missing>) -> Vec<SilentNode> {
    let silent = |(pid, why)| SilentNode { node: node.config.name.clone(), gap: Gap::OldProcess(pid), why };
    missing.into_iter().map(silent).collect()
}

/// Whether the selection includes connections of this process, and of old ones.
fn processes(selection: &Selection) -> (bool, bool) {
    (selection.process.is_none(), selection.process.is_some() || selection.which.id.is_none())
}

/// The selected connections of this node.
pub(crate) async fn list(
    node: &Arc<Node>,
    selection: Selection,
) -> Result<(Vec<Open>, Vec<SilentNode>), ApiError> {
    let (in_this, in_old) = processes(&selection);
    let (mut open, mut missing) = (Vec::new(), Vec::new());
    if in_this {
        let (own, which) = (Arc::clone(node), selection.which.clone());
        let list = move |traffic: &Traffic| {
            let mut open = traffic.workers.list(&which, LOOKED_AT_MAX);
            let forwarded = forwarded(&own, &which, LOOKED_AT_MAX - open.len());
            open.extend(forwarded.into_iter().map(|(_, open)| open));
            open
        };
        open = node.with_traffic(list).await.ok_or_else(on_a_witness)?;
    }
    if in_old {
        let old;
        (old, missing) =
            node.upgrade.old.list(&selection.which, selection.process, LOOKED_AT_MAX - open.len()).await;
        open.extend(old);
    }
    Ok((open, silent(node, missing)))
}

/// Ends the selected connections of this node.
pub(crate) async fn end(node: &Arc<Node>, selection: Selection) -> Result<(u64, Vec<SilentNode>), ApiError> {
    let (in_this, in_old) = processes(&selection);
    let (mut ended, missing) = match in_old {
        true => node.upgrade.old.end(&selection.which, selection.process).await,
        false => (0, Vec::new()),
    };
    if in_this {
        let (own, which) = (Arc::clone(node), selection.which);
        let end = move |traffic: &Traffic| (traffic.workers.end_those(&which), end_forwarded(&own, &which));
        let (proxied, forwarded) = node.with_traffic(end).await.ok_or_else(on_a_witness)?;
        ended += proxied
            + forwarded.map_err(|error| {
                let what = format!("the kernel does not end the connections that it forwards: {error}");
                ApiError::new(ErrorCode::Error, what, "see `cygnet connections list` for those that are left")
            })?;
    }
    Ok((ended as u64, silent(node, missing)))
}

/// Counts the connections of this node, including those to servers that are no longer configured.
pub(crate) async fn count_here(node: &Arc<Node>, query: &CountsQuery) -> Counts {
    let (old, missing) = node.upgrade.old.counts().await;
    let (own, query, mut silent) = (Arc::clone(node), query.clone(), silent(node, missing));
    let count = move |traffic: &Traffic| {
        let name = &own.config.name;
        let mut forwarded = count_forwarded(&own).unwrap_or_else(|error| {
            let why = format!("its kernel does not list those that it forwards: {error}");
            silent.push(SilentNode { node: name.clone(), gap: Gap::Node, why });
            BTreeMap::new()
        });
        // The connections, and whether the server gets new ones.
        let mut servers: BTreeMap<Upstream, (u64, bool)> = BTreeMap::new();
        for service in &traffic.workers.plan().services {
            for server in &service.servers {
                let kernel =
                    server.address.inet().and_then(|at| forwarded.remove(&(service.name.to_string(), at)));
                let upstream = Upstream::new(&service.name, &server.name, &server.address);
                servers.insert(upstream, (kernel.unwrap_or(0), server.admin == Admin::Ready));
            }
        }
        let proxied =
            traffic.registry.servers_in_use().into_iter().map(|(service, server, address, state)| {
                (Upstream::new(&service, &server, &address), u64::from(state.connections()))
            });
        // The kernel knows no names of servers that were removed.
        let removed =
            forwarded.into_iter().map(|((service, at), count)| (Upstream::new(&service, "", &at), count));
        for (upstream, connections) in proxied.chain(removed).chain(old) {
            servers.entry(upstream).or_default().0 += connections;
        }
        let servers = servers.into_iter().map(|(upstream, (connections, is_ready))| ServerCount {
            node: name.clone(),
            upstream,
            connections,
            drained: !is_ready,
        });
        Counts {
            nodes: vec![name.clone()],
            servers: servers.filter(|count| query.includes(count)).collect(),
            silent,
        }
    };
    node.with_traffic(count).await.unwrap_or_default()
}

/// Counts the connections of all nodes.
pub(crate) async fn count(node: &Arc<Node>, query: CountsQuery) -> Counts {
    let body = |done| if let Done::Counts(counts) = done { Some(counts) } else { None };
    let others = broadcast(node, None, Errand::Counts(query.clone()), COUNT_TIMEOUT, body);
    let (mut counts, others) = tokio::join!(count_here(node, &query), others);
    others.into_iter().for_each(|other| counts.merge(other.map(|response| response.body)));
    counts
}

pub(crate) async fn list_elsewhere(
    node: &Arc<Node>,
    query: &ConnectionsQuery,
) -> Vec<Result<Connections, SilentNode>> {
    let request = Errand::Connections(ConnectionsQuery { cluster: false, ..query.clone() });
    let body = |done| if let Done::Connections(connections) = done { Some(connections) } else { None };
    let responses =
        broadcast(node, None, request, TIMEOUT + Duration::from_millis(query.over_ms), body).await;
    let with_gap = |Response { node, is_older, mut body }: Response<Connections>| {
        let why = "it runs an older version".to_owned();
        body.silent.extend(is_older.then_some(SilentNode { node, gap: Gap::OldProcesses, why }));
        body
    };
    responses.into_iter().map(|response| response.map(with_gap)).collect()
}

pub(crate) async fn end_elsewhere(
    node: &Arc<Node>,
    only: Option<&str>,
    wish: &EndConnections,
) -> Vec<Result<ConnectionsEnded, SilentNode>> {
    let body = |done| if let Done::ConnectionsEnded(ended) = done { Some(ended) } else { None };
    let responses = broadcast(node, only, Errand::EndConnections(wish.clone()), TIMEOUT, body).await;
    responses.into_iter().map(|response| response.map(|response| response.body)).collect()
}
