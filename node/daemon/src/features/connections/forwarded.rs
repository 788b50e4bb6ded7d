//! Lists, counts and ends the connections that this node's kernel forwards.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_config::all_servers;
use cygnet_config::model::Service;
use cygnet_netlink::netfilter::conntrack::{Connection, Counted, Table};
use cygnet_netlink::netfilter::forward::reset;
use cygnet_traffic::ending::By;
use cygnet_traffic::proxy::{ConnectionFilter, OpenConnection};

use crate::features::forward::{self, ForwardState, number};
use crate::shared::context::NodeContext;
use crate::types::connections::EXAMINED_MAX;

/// Lists at most `limit` of the selected connections; with `to`, only those to that address. Blocks on the kernel.
pub(super) fn list(
    node: &NodeContext,
    forward: &ForwardState,
    which: &ConnectionFilter,
    to: Option<SocketAddr>,
    limit: usize,
) -> Vec<(Counted, OpenConnection)> {
    let services = forward.services();
    if services.is_empty() {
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
        services.all().map(|(_, name)| (name, name.as_str().into())).collect();
    let configured = running.cluster.services_by_name();
    // The kernel also knows the connections of the other nodes, whose addresses are not here.
    let held = forward::held(node);
    let is_selected = |connection: &Connection| {
        services.of(connection).is_some_and(|service| {
            let address = server_address(&configured, service, connection);
            let server = servers.get(&(service.as_str(), address)).map(|name| &**name);
            held.contains(&connection.service.ip())
                && to.is_none_or(|to| to == address)
                && which.has(Some(number(connection)), connection.client, service, server)
        })
    };
    let listed = Table::open().and_then(|table| table.counted(limit, is_selected)).unwrap_or_else(|error| {
        // The status shows why the kernel does not forward.
        tracing::debug!(%error, "the kernel does not list its connections");
        Vec::new()
    });
    let now = Duration::from_millis(unix_ms());
    let open = listed.into_iter().filter_map(|counted| {
        let service = services.of(&counted.connection)?;
        let [from_client, to_client] = counted.bytes.unwrap_or_default();
        let open = OpenConnection {
            id: Some(number(&counted.connection)),
            client: counted.connection.client,
            service: Arc::clone(names.get(service)?),
            server: servers
                .get(&(service.as_str(), server_address(&configured, service, &counted.connection)))
                .cloned(),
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

/// Resets the connections that [`list`] selects, and returns how many were reached. Blocks for up to 1.4 s.
pub(super) fn end(
    node: &NodeContext,
    forward: &ForwardState,
    which: &ConnectionFilter,
    to: Option<SocketAddr>,
) -> io::Result<usize> {
    let selected = list(node, forward, which, to, EXAMINED_MAX);
    if selected.is_empty() {
        return Ok(0);
    }
    let connections: Vec<_> = selected.iter().map(|(counted, _)| counted.connection).collect();
    // Record the cause before the kernel reports the end of the entries, so that the log can name it.
    let record = || forward.record_ended(selected.iter().map(|(counted, _)| (*counted, By::Operator)));
    Ok(selected.len() - reset(&connections, record)?.len())
}

/// The connections that the kernel forwards, by service and server. Only the holder of an address counts them, because
/// the other kernels have copies. Reads the kernel's table, as the figures of `status` lag by seconds.
pub(super) fn count(
    node: &NodeContext,
    forward: &ForwardState,
) -> io::Result<BTreeMap<(String, SocketAddr), u64>> {
    let (services, held) = (forward.services(), forward::held(node));
    let mut counts = BTreeMap::new();
    if services.all().any(|((_, address), _)| held.contains(&address.ip())) {
        let running = Arc::clone(&node.running.borrow());
        let configured = running.cluster.services_by_name();
        for connection in Table::open()?.list(|connection| held.contains(&connection.service.ip()))? {
            if let Some(service) = services.of(&connection) {
                *counts
                    .entry((service.clone(), server_address(&configured, service, &connection)))
                    .or_default() += 1;
            }
        }
    }
    Ok(counts)
}

/// The address that a connection's server has in the configuration.
fn server_address(services: &HashMap<&str, &Service>, service: &str, connection: &Connection) -> SocketAddr {
    let Connection { service: listen, server, .. } = *connection;
    services.get(service).map_or(server, |service| service.server_address(listen.port(), server))
}
