//! Lists and closes the connections to virtual addresses, on threads that may block.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::sockets::flows::{self, Flow};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::connections::Connections;
use super::kernel::KERNEL_TIMEOUT;
use crate::vip::core::VipCore;
use crate::vip::router::VirtualRouter;
use crate::vip::shared::{Input, Listed, RouterId};

pub(super) struct Lists {
    connections: Connections,
    results: mpsc::Sender<Input>,
    /// The routers for which no connections of an earlier process remain to be closed.
    without_orphans: BTreeSet<RouterId>,
}

impl Lists {
    pub(super) fn new(connections: Connections, results: mpsc::Sender<Input>) -> Self {
        Self { connections, results, without_orphans: BTreeSet::new() }
    }

    /// Closes the flows in `close`, and lists a router's connections. A mere count, for no move, has a short timeout.
    pub(super) fn list(&self, router: &VirtualRouter, move_id: Option<u64>, close: Option<Vec<Flow>>) {
        let id = router.id();
        let addresses = Vec::from_iter(router.settings().all_addresses());
        let time_limit = if move_id.is_none() && close.is_none() { KERNEL_TIMEOUT } else { Duration::MAX };
        let connections = self.connections.clone();
        let results = self.results.clone();
        tokio::spawn(async move {
            let work = spawn_blocking(move || {
                (close.map(|flows| connections.close(&flows)), connections.list(&addresses))
            });
            let (closed, list) = match timeout(time_limit, work).await {
                Ok(done) => done.unwrap_or_else(|error| (None, Err(error.to_string()))),
                Err(_) => (None, Err("the kernel did not list them in time".to_owned())),
            };
            // The driver may have ended.
            let _ =
                results.send(Input::Listed { router: id, move_id, listed: Listed { list, closed } }).await;
        });
    }

    /// Closes the flows in `close`, and lists the connections of a spread address.
    pub(super) fn list_spread(&self, vip: String, addresses: Vec<IpAddr>, close: Vec<Flow>) {
        let connections = self.connections.clone();
        let results = self.results.clone();
        spawn_blocking(move || {
            let closed = (!close.is_empty()).then(|| connections.close(&close));
            let listed = Listed { closed, list: connections.list(&addresses) };
            // The driver may have ended.
            let _ = results.blocking_send(Input::SpreadListed { vip, listed });
        });
    }

    /// Closes the connections that a killed process has left. Their clients could not acknowledge the close, because
    /// the address vanished. When it returns, these connections would block clients that use the same port, and delay
    /// the next move.
    pub(super) fn close_orphans(&mut self, router: &VirtualRouter, snapshot: &Snapshot) {
        let addresses = Vec::from_iter(router.settings().all_addresses());
        let is_present = || snapshot.addresses.iter().any(|entry| addresses.contains(&entry.address));
        if self.without_orphans.contains(&router.id()) || is_present() {
            return;
        }
        self.without_orphans.insert(router.id());
        spawn_blocking(move || log_closed(flows::close_orphans(&addresses), "an earlier process had them"));
    }

    /// Records that the existing connections of a router belong to the predecessor process.
    pub(super) fn keep_existing(&mut self, router: RouterId) {
        self.without_orphans.insert(router);
    }

    pub(super) fn forget_ended(&mut self, core: &VipCore) {
        self.without_orphans.retain(|id| core.router(*id).is_some());
    }
}

/// Closes connections whose clients no longer respond. If the kernel cannot, they time out later.
pub(super) fn close_reconnected(mut flows: Vec<Flow>) {
    flows.sort_unstable();
    spawn_blocking(move || {
        log_closed(flows::close(&flows), "their clients have reconnected to the new holder");
    });
}

fn log_closed(done: io::Result<usize>, why: &str) {
    match done {
        Ok(count) => tracing::debug!(count, why, "connections closed"),
        Err(error) => tracing::debug!(%error, why, "connections cannot be closed"),
    }
}
