//! Listing and closing selected connections and UDP flows, for `cygnet connections`.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::time::Time;
use ipnet::IpNet;

use super::EventLoop;
use crate::plan::{Plan, ServerPlan, ServerState, ServicePlan, ServiceState};
use crate::proxy::io::slots::Key;
use crate::proxy::reporting::stage::Outcome;
use crate::proxy::tcp::connection::Connection;
use crate::proxy::udp::OpenFlow;

/// Maximum number of connections that are ended in one turn; each takes some 10 us.
const ENDED_PER_TURN: usize = 256;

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
}

/// A TCP connection, or the datagrams of one client.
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

impl EventLoop {
    /// The matching connections, each with its id and its target. A client whose requests are balanced has a server
    /// only while a request is in flight, and matches by any of its requests.
    fn matching<'a>(
        &'a self,
        plan: &'a Plan,
        filter: &ConnectionFilter,
    ) -> impl Iterator<Item = (Key, u64, &'a Connection, Target<'a>)> {
        let (worker, requests) = (self.local.worker.index, &self.local.requests);
        let names = Names::new(plan);
        let mut in_flight: HashMap<Key, Vec<Target<'a>>> = HashMap::new();
        for request in requests.in_flight() {
            in_flight.entry(request.connection).or_default().push(names.of(request.service, request.server));
        }
        self.connections.iter().filter_map(move |(key, connection)| {
            let (id, client) = (key.name(worker), connection.client());
            let own = names.of(requests.site_of(key).unwrap_or(&client.service), connection.server());
            let mut targets = in_flight.get(&key).into_iter().flatten().copied().chain([own]);
            let target = targets.find(|(service, server)| {
                filter.has(Some(id), client.peer, service, server.map(|name| &**name))
            })?;
            Some((key, id, connection, target))
        })
    }

    /// At most `limit` of the matching connections and flows.
    pub(super) fn open(&self, filter: &ConnectionFilter, limit: usize) -> Vec<OpenConnection> {
        let plan = self.plans.current();
        let open = self.matching(&plan, filter).map(|(key, id, connection, (service, server))| {
            let (age, idle) = self.local.timeouts.ages(key.index());
            OpenConnection {
                id: Some(id),
                client: connection.client().peer,
                front: connection.client().front(),
                service: Arc::clone(service),
                server: server.cloned(),
                age,
                idle,
                from_client: connection.client().bytes_in,
                to_client: connection.client().bytes_out,
                by_kernel: false,
                process: None,
            }
        });
        let flows = self.udp.open_flows(self.local.now).filter_map(|flow| {
            let OpenFlow { client, service, server, begun, seen, from_client, to_client } = flow;
            let is_match = filter.has(None, client, service, Some(server));
            let since = |time: Time| self.local.now.since(time);
            is_match.then(|| OpenConnection {
                id: None,
                client,
                front: None,
                service: Arc::clone(service),
                server: Some(Arc::clone(server)),
                age: since(begun),
                idle: since(seen),
                from_client,
                to_client,
                by_kernel: false,
                process: None,
            })
        });
        open.chain(flows).take(limit).collect()
    }

    /// Closes the matching connections and flows, in this turn and the next ones. Returns their number.
    pub(super) fn close_matching(&mut self, filter: &ConnectionFilter) -> usize {
        let matching: Vec<Key> = self.matching(&self.plans.current(), filter).map(|(key, ..)| key).collect();
        let flows = self.udp.end_flows(self.local.now, |client, service, server| {
            filter.has(None, client, service, Some(server))
        });
        let count = matching.len() + flows;
        self.to_end.extend(matching);
        count
    }

    pub(super) fn end_some(&mut self) {
        for _ in 0..ENDED_PER_TURN {
            let Some(key) = self.to_end.pop() else { return };
            self.end(key, Outcome::Killed);
        }
    }
}
