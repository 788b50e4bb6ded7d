//! What an old process does for its connections while its node is down. No health check runs then, and no command
//! reaches them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::model::Role;
use cygnet_traffic::plan::{Admission, ServicePlan};
use cygnet_traffic::proxy::{ConnectionFilter, Sweep};
use tokio::time::sleep;

use crate::features::sessions::lost_clients::{CLOSE_AFTER, local_addresses};
use crate::shared::context::Traffic;

/// Ends the sessions that a change of roles would end. Otherwise they could write to a former primary until the next
/// process has checked all servers, and that process may take the address sooner.
pub(super) async fn close_role_bound(traffic: Option<&Arc<Traffic>>) {
    let close = |traffic: &Traffic| -> usize {
        let plan = traffic.workers.plan();
        let bound = plan.services.iter().filter(|service| service.settings.role() == Role::Primary);
        let close_service = |service: &Arc<ServicePlan>| {
            // Otherwise a queued client could take over from a session that has just been closed.
            service.servers.iter().for_each(|server| server.state.set_admission(Admission::Closed));
            let filter = ConnectionFilter { service: Some(service.name.to_string()), ..Default::default() };
            traffic.workers.close_matching(&filter)
        };
        bound.map(close_service).sum()
    };
    if let Some(closed @ 1..) = Traffic::blocking(traffic, close).await {
        tracing::warn!(
            "{closed} connections to a primary were closed, because the node that checks it has ended"
        );
    }
}

/// Ends the connections of HTTP/3, whose packets the crashed process has passed on. While this one kept its copies of the
/// sockets, they would take a share of the next process's clients.
pub(super) fn close_quic(traffic: Option<&Arc<Traffic>>) {
    if let Some(traffic) = traffic {
        traffic.workers.quic().close_all();
    }
}

/// Closes the connections to those of the virtual `addresses` that have left this host. Runs until it is dropped.
pub(super) async fn close_unreachable(traffic: Option<Arc<Traffic>>, addresses: Arc<BTreeSet<IpAddr>>) {
    loop {
        sleep(CLOSE_AFTER).await;
        match local_addresses().await {
            Ok(local) => {
                let close = addresses.iter().copied().filter(|address| !local.contains(address)).collect();
                let sweep = Sweep { close, ..Sweep::default() };
                Traffic::blocking(traffic.as_ref(), move |traffic| traffic.workers.sweep(sweep)).await;
            }
            Err(error) => tracing::warn!(%error, "cannot look for connections whose clients are gone"),
        }
    }
}
