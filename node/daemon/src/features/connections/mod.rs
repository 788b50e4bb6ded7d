//! `cygnet connections`: the connections of the workers, of old processes, of the kernel, and of the other nodes.

mod forwarded;
pub mod routes;
mod watched;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::DataPath;
use cygnet_traffic::plan::{Admin, Plan, ServicePlan};
use cygnet_traffic::proxy::{ConnectionFilter, OpenConnection};

use crate::base::api::types::{ApiError, ErrorCode, on_a_witness};
use crate::features::forward::ForwardState;
use crate::features::old_processes::{Missing, OldProcesses};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::connections::{
    Connections, ConnectionsEnded, ConnectionsQuery, EXAMINED_MAX, EndConnections, Gap, Selection, SilentNode,
};
use crate::types::counts::{Counts, CountsQuery, ServerCount, Upstream};
use routes::ConnectionsApi;
use watched::Watch;

/// The time limit for another node's counts. `status` waits for them.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for another node to list or end connections. It may wait for an old process that hangs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Finds the open connections, wherever they are.
pub(crate) struct OpenConnections {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) forward: Arc<ForwardState>,
    pub(crate) old: Arc<OldProcesses>,
    pub(crate) peers: Arc<Peers>,
    /// Whether the node had a configuration before this process.
    pub(crate) has_served_before: bool,
}

impl OpenConnections {
    fn silent(&self, missing: Vec<Missing>) -> Vec<SilentNode> {
        let silent =
            |(pid, why)| SilentNode { node: self.node.config.name.clone(), gap: Gap::OldProcess(pid), why };
        missing.into_iter().map(silent).collect()
    }

    /// Counts the connections of this node, including those to servers that are no longer configured.
    pub(crate) async fn count_here(&self, query: &CountsQuery) -> Counts {
        let (old, missing) = self.old.counts().await;
        let (node, forward) = (Arc::clone(&self.node), Arc::clone(&self.forward));
        let (query, mut silent) = (query.clone(), self.silent(missing));
        let is_starting = !self.old.is_complete();
        let watch = Watch {
            age: self.has_served_before.then(|| node.started.elapsed()),
            is_upgrade: node.is_upgrade(),
            since_upgrade: self.old.youngest(),
        };
        let count = move |traffic: &Traffic| {
            let (name, mut bound) = (&node.config.name, BTreeSet::new());
            let unknown = |why| SilentNode { node: name.clone(), gap: Gap::Node, why };
            silent.extend(is_starting.then(|| unknown("it is starting".to_owned())));
            let mut forwarded = forwarded::count(&node, &forward).unwrap_or_else(|error| {
                silent.push(unknown(format!("its kernel does not list those that it forwards: {error}")));
                BTreeMap::new()
            });
            // The connections, and the operator's setting if the server is still configured.
            let mut servers: BTreeMap<Upstream, (u64, Option<Admin>)> = BTreeMap::new();
            let (mut direct, mut behind, plan) = (BTreeSet::new(), BTreeSet::new(), traffic.workers.plan());
            let proxied = traffic.registry.servers_in_use();
            let connected: HashSet<&str> = (proxied.iter().map(|(service, ..)| &**service))
                .chain(forwarded.keys().map(|(service, _)| service.as_str()))
                .chain(old.iter().map(|(upstream, _)| upstream.service.as_str()))
                .collect();
            let services = services_to_count(&plan, &query, &connected);
            for service in &services {
                if service.settings.data_path() == DataPath::Kernel && forward.is_behind(&plan) {
                    behind.insert(&*service.name);
                }
                if service.settings.direct_return || service.direct.is_some() {
                    direct.insert(service.name.to_string());
                }
                for server in &service.servers {
                    if service.has_bound_clients(server, traffic.workers.now()) {
                        bound.insert(Upstream::new(&service.name, &server.name, &server.address));
                    }
                    let kernel = server
                        .address
                        .inet()
                        .and_then(|at| forwarded.remove(&(service.name.to_string(), at)));
                    let upstream = Upstream::new(&service.name, &server.name, &server.address);
                    servers.insert(upstream, (kernel.unwrap_or(0), Some(server.admin)));
                }
            }
            let proxied = proxied.into_iter().map(|(service, server, address, state)| {
                (Upstream::new(&service, &server, &address), u64::from(state.connections()))
            });
            // The kernel knows no names of servers that were removed.
            let removed =
                forwarded.into_iter().map(|((service, at), count)| (Upstream::new(&service, "", &at), count));
            for (upstream, connections) in proxied.chain(removed).chain(old) {
                servers.entry(upstream).or_default().0 += connections;
            }
            let servers = servers.into_iter().map(|(upstream, (connections, admin))| ServerCount {
                node: name.clone(),
                bound_clients: bound.contains(&upstream),
                drained: admin != Some(Admin::Ready) && !behind.contains(&*upstream.service),
                upstream,
                connections,
                removed: admin.is_none(),
            });
            let servers: Vec<ServerCount> = servers.filter(|count| query.includes(count)).collect();
            direct.retain(|service| servers.iter().any(|count| count.upstream.service == *service));
            if query != CountsQuery::default() {
                let untracked = |service| format!("service {service} uses direct return, which tracks none");
                silent.extend(direct.into_iter().map(untracked).map(unknown));
                let counted: BTreeSet<&Upstream> = servers.iter().map(|count| &count.upstream).collect();
                let is_counted = |upstream: Upstream| counted.contains(&upstream);
                let draining = services.iter().filter(|service| {
                    let mut drained = service.servers.iter().filter(|server| server.admin == Admin::Drain);
                    drained
                        .any(|server| is_counted(Upstream::new(&service.name, &server.name, &server.address)))
                });
                silent.extend(draining.filter_map(|service| watch.doubt(&service.settings)).map(unknown));
            }
            Counts { nodes: vec![name.clone()], servers, silent, absent: Vec::new() }
        };
        Traffic::blocking(self.traffic.as_ref(), count).await.unwrap_or_default()
    }

    /// Resets the connections that the kernel forwards to a server that is no longer configured, and returns their number.
    pub(crate) async fn end_forwarded(&self, Upstream { service, address, .. }: &Upstream) -> usize {
        let (node, forward) = (Arc::clone(&self.node), Arc::clone(&self.forward));
        let which = ConnectionFilter { service: Some(service.clone()), ..ConnectionFilter::default() };
        let Ok(server) = address.parse() else { return 0 };
        let end = move |_: &Traffic| forwarded::end(&node, &forward, &which, Some(server));
        // The connections stay counted after an error, so `drain --wait` reports them.
        Traffic::blocking(self.traffic.as_ref(), end).await.and_then(Result::ok).unwrap_or(0)
    }
}

impl ConnectionsApi for OpenConnections {
    fn node_name(&self) -> String {
        self.node.config.name.clone()
    }

    async fn connections(
        &self,
        selection: Selection,
    ) -> Result<(Vec<OpenConnection>, Vec<SilentNode>), ApiError> {
        let (in_this, in_old) = processes(&selection);
        let (mut open, mut missing) = (Vec::new(), Vec::new());
        if in_this {
            let (node, forward, which) =
                (Arc::clone(&self.node), Arc::clone(&self.forward), selection.which.clone());
            let list = move |traffic: &Traffic| {
                let mut open = traffic.workers.list(&which, EXAMINED_MAX);
                let forwarded = forwarded::list(&node, &forward, &which, None, EXAMINED_MAX - open.len());
                open.extend(forwarded.into_iter().map(|(_, open)| open));
                open
            };
            open = Traffic::blocking(self.traffic.as_ref(), list).await.ok_or_else(on_a_witness)?;
        }
        if in_old {
            let old;
            (old, missing) =
                self.old.list(&selection.which, selection.process, EXAMINED_MAX - open.len()).await;
            open.extend(old);
        }
        Ok((open, self.silent(missing)))
    }

    async fn end_connections(&self, selection: Selection) -> Result<(u64, Vec<SilentNode>), ApiError> {
        let (in_this, in_old) = processes(&selection);
        let (mut ended, missing) = match in_old {
            true => self.old.end(&selection.which, selection.process).await,
            false => (0, Vec::new()),
        };
        if in_this {
            let (node, forward, which) = (Arc::clone(&self.node), Arc::clone(&self.forward), selection.which);
            let end = move |traffic: &Traffic| {
                let proxied = traffic.workers.close_matching(&which);
                if let Some(vips) = &node.vips {
                    vips.on_flows_closed();
                }
                (proxied, forwarded::end(&node, &forward, &which, None))
            };
            let (proxied, forwarded) =
                Traffic::blocking(self.traffic.as_ref(), end).await.ok_or_else(on_a_witness)?;
            ended += proxied
                + forwarded.map_err(|error| {
                    let what = format!("the kernel does not end the connections that it forwards: {error}");
                    ApiError::new(
                        ErrorCode::Error,
                        what,
                        "see `cygnet connections list` for those that are left",
                    )
                })?;
        }
        Ok((ended as u64, self.silent(missing)))
    }

    async fn counts(&self, query: CountsQuery) -> Counts {
        let body = |done| if let PeerResponse::Counts(counts) = done { Some(counts) } else { None };
        let others = self.peers.broadcast(None, PeerRequest::Counts(query.clone()), COUNT_TIMEOUT, body);
        let (mut counts, others) = tokio::join!(self.count_here(&query), others);
        others.into_iter().for_each(|other| counts.merge(other.map(|response| response.body)));
        Counts { absent: self.node.absent_nodes(), ..counts }
    }

    async fn connections_elsewhere(&self, query: &ConnectionsQuery) -> Vec<Result<Connections, SilentNode>> {
        let request = PeerRequest::Connections(ConnectionsQuery { cluster: false, ..query.clone() });
        let body =
            |done| if let PeerResponse::Connections(connections) = done { Some(connections) } else { None };
        let responses =
            self.peers.broadcast(None, request, TIMEOUT + Duration::from_millis(query.over_ms), body).await;
        responses.into_iter().map(|response| response.map(|response| response.body)).collect()
    }

    async fn end_connections_elsewhere(
        &self,
        only: Option<&str>,
        request: &EndConnections,
    ) -> Vec<Result<ConnectionsEnded, SilentNode>> {
        let body = |done| if let PeerResponse::ConnectionsEnded(ended) = done { Some(ended) } else { None };
        let responses =
            self.peers.broadcast(only, PeerRequest::EndConnections(request.clone()), TIMEOUT, body).await;
        responses.into_iter().map(|response| response.map(|response| response.body)).collect()
    }
}

/// The services that can have a count for this query. `connected` are those with connections, also to former servers.
fn services_to_count<'p>(
    plan: &'p Plan,
    query: &CountsQuery,
    connected: &HashSet<&str>,
) -> Vec<&'p ServicePlan> {
    if let Some(name) = &query.service {
        return plan.service(name).into_iter().map(|service| &**service).collect();
    }
    let lists_idle = *query != CountsQuery::default();
    let has_selected = |service: &ServicePlan| {
        service
            .servers
            .iter()
            .any(|server| query.selects(&server.name, server.address.inet().map(|at| at.ip().to_canonical())))
    };
    let services = plan.services.iter().map(|service| &**service);
    services.filter(|it| connected.contains(&*it.name) || (lists_idle && has_selected(it))).collect()
}

/// Whether the selection includes connections of this process, and of old ones.
fn processes(selection: &Selection) -> (bool, bool) {
    (selection.process.is_none(), selection.process.is_some() || selection.which.id.is_none())
}
