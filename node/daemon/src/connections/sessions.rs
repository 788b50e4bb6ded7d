//! Ends the proxied sessions of a server, in this process and in the old ones that upgrades have left.

use std::sync::Arc;

use cygnet_config::model::Endpoint;
use cygnet_traffic::plan::ServerState;

use super::counts::Upstream;
use crate::context::Traffic;
use crate::upgrade::OldProcesses;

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
        let servers =
            plan.services.iter().filter(|known| *known.name == *service).flat_map(|known| &known.servers);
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

    /// Whether old processes had sessions of a server at their last count, at most half a second ago. Does not block.
    pub(crate) fn has_old(&self, service: &str, server: &str, address: &Endpoint) -> bool {
        !self.old.is_empty() && self.old.connections_to(&Upstream::new(service, server, address)) > 0
    }
}
