//! Selects and lists connections and UDP flows, for `cygnet connections`.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use ipnet::IpNet;

use super::connections::Connections;
use super::entry::Entry;
use crate::plan::{Plan, ServerPlan, ServerState, ServicePlan, ServiceState};
use crate::proxy::io::slots::Key;
use crate::proxy::udp::{OpenFlow, Udp};
use crate::proxy::worker_local::WorkerLocal;

/// Selects the connections that match all fields that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionFilter {
    /// [`OpenConnection::id`].
    pub id: Option<u64>,
    pub client: Option<IpNet>,
    pub service: Option<String>,
    pub server: Option<String>,
}

impl ConnectionFilter {
    /// Whether a connection with these properties matches.
    #[must_use]
    pub fn has(&self, id: Option<u64>, client: SocketAddr, service: &str, server: Option<&str>) -> bool {
        self.id.is_none_or(|wanted| id == Some(wanted))
            && self.client.is_none_or(|network| network.contains(&client.ip().to_canonical()))
            && self.has_names(service, server)
    }

    /// Whether the connections of this service and server may match.
    #[must_use]
    pub fn has_names(&self, service: &str, server: Option<&str>) -> bool {
        self.service.as_deref().is_none_or(|wanted| wanted == service)
            && self.server.as_deref().is_none_or(|wanted| server == Some(wanted))
    }

    /// The matching connections, each with its id and its target. A client whose requests are balanced has a server
    /// only while a request is in flight, and matches by any of its requests.
    fn matching<'a>(
        &self,
        connections: &'a Connections,
        plan: &'a Plan,
        worker: usize,
    ) -> impl Iterator<Item = (Key, u64, &'a Entry, Target<'a>)> {
        let requests = &connections.exchanges;
        let names = Names::new(plan);
        let mut in_flight: HashMap<Key, Vec<Target<'a>>> = HashMap::new();
        for request in requests.in_flight() {
            in_flight.entry(request.connection).or_default().push(names.of(request.service, request.server));
        }
        connections.table.iter().filter_map(move |(key, connection)| {
            let id = key.name(worker);
            let server = connection.tcp().and_then(|tcp| tcp.server());
            let own = names.of(requests.site_of(key).unwrap_or(connection.service()), server);
            let mut targets = in_flight.get(&key).into_iter().flatten().copied().chain([own]);
            let target = targets.find(|(service, server)| {
                self.has(Some(id), connection.peer(), service, server.map(|name| &**name))
            })?;
            Some((key, id, connection, target))
        })
    }

    /// The matching connections of a worker.
    pub(super) fn connections<'a>(
        &self,
        connections: &'a Connections,
        plan: &'a Plan,
        local: &WorkerLocal,
    ) -> impl Iterator<Item = OpenConnection> {
        self.matching(connections, plan, local.worker.index).map(
            |(key, id, connection, (service, server))| {
                let (age, idle) = local.timeouts.ages(key.index());
                OpenConnection {
                    id: Some(id),
                    client: connection.peer(),
                    front: connection.tcp().and_then(|tcp| tcp.client().front()),
                    service: Arc::clone(service),
                    server: server.cloned(),
                    age,
                    idle,
                    from_client: connection.transferred().from_client,
                    to_client: connection.transferred().to_client,
                    by_kernel: false,
                    process: None,
                }
            },
        )
    }

    /// The matching flows of a worker.
    pub(super) fn flows(&self, udp: &Udp, now: Time) -> impl Iterator<Item = OpenConnection> {
        udp.open_flows(now).filter_map(move |flow| {
            let OpenFlow { client, service, server, age, seen, from_client, to_client } = flow;
            let is_match = self.has(None, client, service, Some(server));
            is_match.then(|| OpenConnection {
                id: None,
                client,
                front: None,
                service: Arc::clone(service),
                server: Some(Arc::clone(server)),
                age,
                idle: now.since(seen),
                from_client,
                to_client,
                by_kernel: false,
                process: None,
            })
        })
    }

    /// The keys of the matching connections.
    pub(super) fn keys(&self, connections: &Connections, plan: &Plan, worker: usize) -> Vec<Key> {
        self.matching(connections, plan, worker).map(|(key, ..)| key).collect()
    }
}

/// A connection of TCP or QUIC, or the datagrams of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenConnection {
    /// The connection's id, as in the access log; `None` for a UDP flow.
    pub id: Option<u64>,
    /// 0.0.0.0:0 for a client of a Unix socket.
    pub client: SocketAddr,
    /// The balancer in front that has named the client.
    pub front: Option<SocketAddr>,
    pub service: Arc<str>,
    /// The name of the server; `None` if none was chosen yet.
    pub server: Option<Arc<str>>,
    pub age: Duration,
    /// The time since the last data.
    pub idle: Duration,
    /// Bytes so far.
    pub from_client: u64,
    pub to_client: u64,
    /// Whether the kernel forwards the connection. Ages and bytes are then 0 unless the kernel counts them.
    pub by_kernel: bool,
    /// The id of the old process that still has the connection after an upgrade; `None` for this process.
    pub process: Option<u32>,
}

/// The names of a service and of one of its servers.
type Target<'a> = (&'a Arc<str>, Option<&'a Arc<str>>);

/// The current names of services and servers, by their state. A connection keeps the plan that it began with, and a
/// rename may have come since.
struct Names<'a> {
    services: HashMap<*const ServiceState, &'a Arc<str>>,
    servers: HashMap<*const ServerState, &'a Arc<str>>,
}

impl<'a> Names<'a> {
    fn new(plan: &'a Plan) -> Self {
        let servers = plan.services.iter().flat_map(|service| &service.servers);
        Self {
            services: plan
                .services
                .iter()
                .map(|service| (Arc::as_ptr(&service.state), &service.name))
                .collect(),
            servers: servers.map(|server| (Arc::as_ptr(&server.state), &server.name)).collect(),
        }
    }

    /// A service or server that was removed keeps its name from the connection's plan.
    fn of(&self, service: &'a ServicePlan, server: Option<&'a ServerPlan>) -> Target<'a> {
        let server_name = |server: &'a ServerPlan| {
            self.servers.get(&Arc::as_ptr(&server.state)).copied().unwrap_or(&server.name)
        };
        (
            self.services.get(&Arc::as_ptr(&service.state)).copied().unwrap_or(&service.name),
            server.map(server_name),
        )
    }
}
