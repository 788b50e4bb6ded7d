//! Ends the proxied sessions of a server or service, in this process and in the old ones that upgrades have left.

pub(crate) mod lost_clients;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::Endpoint;
use cygnet_traffic::plan::ServerState;
use cygnet_traffic::proxy::{ConnectionFilter, Sweep};

use crate::features::old_processes::OldProcesses;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::tasks::Tasks;
use crate::types::counts::Upstream;

/// The time for the kernel to get the rules of a new configuration. Until then the proxy still accepts clients.
const RULES_DELAY: Duration = Duration::from_secs(1);

pub(crate) fn start_tasks(tasks: &mut Tasks, sessions: Arc<Sessions>) {
    tasks.spawn(close_bypassed(tasks.node(), sessions.clone()));
    tasks.spawn(lost_clients::sweep(tasks.node(), sessions));
}

/// Closes the proxied connections of services that have changed to direct server return. Their packets no longer reach
/// the proxy, so they would stay counted until their idle timeout. Runs until it is dropped.
async fn close_bypassed(node: Arc<NodeContext>, sessions: Arc<Sessions>) {
    let (mut running, mut before) = (node.running.clone(), BTreeSet::new());
    loop {
        let cluster = Arc::clone(&running.borrow_and_update().cluster);
        let direct = cluster.services.iter().filter(|service| service.direct_return || service.dsr.is_some());
        let direct: BTreeSet<String> = direct.map(|service| service.name.clone()).collect();
        if !direct.is_subset(&before) {
            tokio::time::sleep(RULES_DELAY).await;
        }
        // A rollback may have given the service back to the proxy meanwhile.
        if Arc::ptr_eq(&node.running.borrow().cluster, &cluster) {
            for service in direct.difference(&before) {
                sessions.close_service(service).await;
            }
            before = direct;
        }
        if running.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

pub(crate) struct Sessions {
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) old: Arc<OldProcesses>,
}

impl Sessions {
    /// Ends the sessions of a server, and returns their number.
    ///
    /// Cheap if there are none. Otherwise it waits for the workers, and some seconds for an old process that hangs or is
    /// still handing over, so spawn it. Connects in progress are left alone: call it again while sessions must not stay.
    pub(crate) async fn close_server(&self, service: &str, server: &str, address: &Endpoint) -> usize {
        let plan = self.traffic.workers.plan();
        let servers = plan.service(service).into_iter().flat_map(|known| &known.servers);
        let mut servers = servers.filter(|known| *known.name == *server && known.address == *address);
        let state = servers.next().map(|known| Arc::clone(&known.state));
        self.close(state, &Upstream::new(service, server, address)).await
    }

    /// Like [`Self::close_server`], for a server that may have left the plan. `state`: `None` if only old processes
    /// know it.
    pub(crate) async fn close(&self, state: Option<Arc<ServerState>>, upstream: &Upstream) -> usize {
        let here = match state.filter(|state| state.connections() > 0) {
            Some(state) => {
                Traffic::blocking(Some(&self.traffic), move |traffic| traffic.workers.close_server(&state))
                    .await
            }
            None => None,
        };
        here.unwrap_or(0) + self.old.close_server(upstream).await
    }

    /// Like [`Self::close_server`], for a server that the plan lacks.
    pub(crate) async fn close_removed(&self, upstream: &Upstream) -> usize {
        let in_use =
            Traffic::blocking(Some(&self.traffic), |traffic| traffic.registry.servers_in_use()).await;
        let state = in_use.into_iter().flatten().find_map(|(service, server, address, state)| {
            (Upstream::new(&service, &server, &address) == *upstream).then_some(state)
        });
        self.close(state, upstream).await
    }

    async fn close_service(&self, service: &str) {
        let filter = ConnectionFilter { service: Some(service.to_owned()), ..ConnectionFilter::default() };
        self.old.end(&filter, None).await;
        Traffic::blocking(Some(&self.traffic), move |traffic| traffic.workers.close_matching(&filter)).await;
    }

    /// Ends the sessions whose clients are gone.
    pub(crate) async fn sweep(&self, sweep: Sweep) {
        let for_old = sweep.clone();
        Traffic::blocking(Some(&self.traffic), move |traffic| traffic.workers.sweep(sweep)).await;
        self.old.sweep(for_old).await;
    }

    /// Whether old processes had sessions of a server at their last count, at most half a second ago. Does not block.
    pub(crate) fn has_old(&self, service: &str, server: &str, address: &Endpoint) -> bool {
        !self.old.is_empty() && self.old.connections_to(&Upstream::new(service, server, address)) > 0
    }
}
