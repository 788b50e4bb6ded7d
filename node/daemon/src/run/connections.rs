//! The open connections of the pair: those that the workers carry, those that the kernel forwards, and those through other nodes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::all_servers;
use cygnet_ha::clock::unix_ms;
use cygnet_netlink::conntrack::{Counted, Table};
use cygnet_netlink::forward::close_connections;
use cygnet_traffic::ending::By;
use cygnet_traffic::proxy::{Open, Which};
use tokio::task::JoinSet;

use super::drill::{Done, Errand, ask};
use super::forward::number;
use super::node::Node;
use crate::control::connections::{Connections, ConnectionsQuery, LOOKED_AT_MAX};

/// How much longer another node may take than rates are measured. It answers within a few milliseconds, unless it hangs or is of an
/// older version.
const PATIENCE: Duration = Duration::from_millis(500);

/// At most `limit` of the connections that are meant and that this node's kernel forwards. Blocks for the kernel's answer.
pub(super) fn forwarded(node: &Node, which: &Which, limit: usize) -> Vec<(Counted, Open)> {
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
    let held = super::forward::held(node);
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
        };
        Some((counted, open))
    });
    open.collect()
}

/// Ends them, and returns how many there were. Blocks for half a second if there are any.
pub(super) fn end_forwarded(node: &Node, which: &Which) -> io::Result<usize> {
    let meant = forwarded(node, which, LOOKED_AT_MAX);
    if !meant.is_empty() {
        let connections: Vec<_> = meant.iter().map(|(counted, _)| counted.connection).collect();
        // Before the kernel reports the resets, so that the log names their cause.
        let note = || node.forward.has_ended(meant.iter().map(|(counted, _)| (*counted, By::Operator)));
        close_connections(&connections, note)?;
    }
    Ok(meant.len())
}

/// Asks all other nodes with traffic at once.
pub(super) async fn elsewhere(
    node: &Arc<Node>,
    query: &ConnectionsQuery,
) -> Vec<(String, Result<Connections, String>)> {
    let status = node.log.status();
    let others = status.members.iter().filter(|member| !member.witness && member.name != node.config.name);
    let mut asked = JoinSet::new();
    for member in others {
        let (node, id, name, connected) =
            (Arc::clone(node), member.id, member.name.clone(), member.connected);
        let query = ConnectionsQuery { cluster: false, ..query.clone() };
        asked.spawn(async move {
            if !connected {
                return (name, Err("it cannot be reached".to_owned()));
            }
            let patience = PATIENCE + Duration::from_millis(query.over_ms);
            let answer = match ask(&node, id, Errand::Connections(query), patience).await {
                Ok(Done::Connections(connections)) => Ok(connections),
                Ok(_) => Err("it answers something else".to_owned()),
                Err(why) => Err(why),
            };
            (name, answer)
        });
    }
    let mut answers = asked.join_all().await;
    answers.sort_by(|(one, _), (other, _)| one.cmp(other));
    answers
}
