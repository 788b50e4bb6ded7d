//! Lists the connections that still pass through this node after their address has moved. The kernel's list is
//! annotated with the service and server from the data path.

use std::collections::HashMap;
use std::net::SocketAddr;

use cygnet_base::time::milliseconds;
use cygnet_ha::vip::driver::{RemainingConnections, VipHandle};
use cygnet_netlink::sockets::flows::{self, FlowKind, Idle};
use cygnet_traffic::proxy::OpenConnection;

use crate::base::task;
use crate::features::connections::OpenConnections;
use crate::features::connections::routes::ConnectionsApi as _;
use crate::types::connections::Selection;
use crate::types::drain::{Drain, LeftConnection, LeftProtocol};

/// Lists at most `limit` connections individually.
pub(crate) async fn drains(connections: &OpenConnections, vips: &VipHandle, limit: usize) -> Vec<Drain> {
    let left = vips.left(limit).await;
    if left.is_empty() {
        return Vec::new();
    }
    // Connections that this list lacks are shown without service and server.
    let (open, _) = connections.connections(Selection::default()).await.unwrap_or_default();
    let known = task::spawn_blocking(move || {
        let known = index_by_client(open);
        left.into_iter().map(|one| describe_drain(one, &known)).collect()
    });
    // The blocking task fails only when the program ends.
    known.await.unwrap_or_default()
}

type ConnectionsByClient = HashMap<(SocketAddr, FlowKind), Option<OpenConnection>>;

/// Connections by the client's address and port. A client with two of them from the same port, to two of our
/// addresses, is left out.
fn index_by_client(infos: Vec<OpenConnection>) -> ConnectionsByClient {
    let mut known = ConnectionsByClient::with_capacity(infos.len());
    for info in infos.into_iter().filter(|info| !info.by_kernel) {
        let peer = info.front.unwrap_or(info.client);
        let client = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let kind = if info.id.is_some() { FlowKind::Connection } else { FlowKind::Udp };
        known.entry((client, kind)).and_modify(|twice| *twice = None).or_insert(Some(info));
    }
    known
}

fn describe_drain(left: RemainingConnections, known: &ConnectionsByClient) -> Drain {
    let RemainingConnections { vip, view, flows: wanted } = left;
    let mut addresses: Vec<_> = wanted.iter().map(|flow| flow.service.ip()).collect();
    addresses.dedup();
    addresses.sort_unstable();
    addresses.dedup();
    // Without the idle times the list is still useful.
    let idle = flows::idle(&addresses, &wanted).unwrap_or_default();
    let idle: HashMap<_, _> = idle.into_iter().map(|Idle { flow, idle_ms }| (flow, idle_ms)).collect();
    let connections = wanted.into_iter().map(|flow| {
        let info = known.get(&(flow.client, flow.kind)).and_then(Option::as_ref);
        let (protocol, idle_ms) = match flow.kind {
            FlowKind::Connection => (LeftProtocol::Tcp, idle.get(&flow).copied().flatten().map(u64::from)),
            FlowKind::Udp => (LeftProtocol::Udp, info.map(|info| milliseconds(info.idle))),
        };
        LeftConnection {
            client: flow.client,
            to: flow.service,
            protocol,
            service: info.map(|info| info.service.to_string()),
            server: info.and_then(|info| info.server.as_ref()).map(ToString::to_string),
            idle_ms,
        }
    });
    Drain { vip, left: view, connections: connections.collect() }
}
