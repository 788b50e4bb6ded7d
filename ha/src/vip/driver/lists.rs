//! Lists and closes the connections to virtual addresses, on threads that may block.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::sockets::flows::{self, Flow};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::connections::{Connections, Query};
use super::context::Context;
use super::kernel::KERNEL_TIMEOUT;
use crate::vip::core::VipCore;
use crate::vip::peers::message::VIPS_MAX;
use crate::vip::router::VirtualRouter;
use crate::vip::shared::{Input, Listed, RouterId};

/// A few for each router. Further requests wait for room.
const REQUESTS_QUEUED: usize = 4 * VIPS_MAX;

/// The timeout of a mere count: the proxy waits for a worker that hangs as long as for the kernel.
const COUNT_TIMEOUT: Duration = KERNEL_TIMEOUT.saturating_mul(2);

struct Request {
    close: Option<Vec<Flow>>,
    query: Query,
    reply: oneshot::Sender<Listed>,
}

pub(super) struct Lists {
    connections: Connections,
    requests: mpsc::Sender<Request>,
    results: mpsc::Sender<Input>,
    /// The routers for which no connections of an earlier process remain to be closed.
    without_orphans: BTreeSet<RouterId>,
}

impl Lists {
    pub(super) fn new(connections: Connections, results: mpsc::Sender<Input>) -> Self {
        let (requests, queue) = mpsc::channel(REQUESTS_QUEUED);
        tokio::spawn(serve(connections.clone(), queue));
        Self { connections, requests, results, without_orphans: BTreeSet::new() }
    }

    /// Closes the flows in `close`, and lists a router's connections. A mere count, for no move, has a timeout.
    pub(super) fn list(
        &self,
        id: RouterId,
        move_id: Option<u64>,
        close: Option<Vec<Flow>>,
        context: &Context,
    ) {
        let Some(router) = context.core.router(id) else { return };
        let query = Query {
            addresses: router.settings().all_addresses().collect(),
            udp_age_min: router.udp_age_min(context.now(), move_id),
        };
        let time_limit = if move_id.is_none() && close.is_none() { COUNT_TIMEOUT } else { Duration::MAX };
        self.submit(close, query, time_limit, move |listed| Input::Listed { router: id, move_id, listed });
    }

    /// Closes the flows in `close`, and lists the connections of a spread address. Its UDP flows follow their buckets.
    pub(super) fn list_spread(&self, vip: String, addresses: Vec<IpAddr>, close: Vec<Flow>) {
        let close = (!close.is_empty()).then_some(close);
        self.submit(close, Query { addresses, udp_age_min: None }, Duration::MAX, |listed| {
            Input::SpreadListed { vip, listed }
        });
    }

    fn submit(
        &self,
        close: Option<Vec<Flow>>,
        query: Query,
        time_limit: Duration,
        input: impl FnOnce(Listed) -> Input + Send + 'static,
    ) {
        let requests = self.requests.clone();
        let results = self.results.clone();
        tokio::spawn(async move {
            let (reply, listed) = oneshot::channel();
            // If that fails, the reply is dropped too.
            let _ = requests.send(Request { close, query, reply }).await;
            let failure = |why: &str| Listed::of(Err(why.to_owned()));
            let listed = match timeout(time_limit, listed).await {
                Ok(listed) => listed.unwrap_or_else(|_| failure("the task that lists them has failed")),
                Err(_) => failure("the kernel did not list them in time"),
            };
            // The driver may have ended.
            let _ = results.send(input(listed)).await;
        });
    }

    /// Closes connections and flows whose clients another node serves. If the kernel cannot, they time out later.
    pub(super) fn close(&self, mut flows: Vec<Flow>) {
        let connections = self.connections.clone();
        spawn_blocking(move || {
            flows.sort_unstable();
            log_closed(connections.close(&flows), "another node serves their clients");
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

/// Serves all waiting requests with one list from the kernel, which walks all its connections for each list.
async fn serve(connections: Connections, mut queue: mpsc::Receiver<Request>) {
    loop {
        let mut requests = Vec::new();
        if queue.recv_many(&mut requests, REQUESTS_QUEUED).await == 0 {
            return;
        }
        let connections = connections.clone();
        let work = spawn_blocking(move || {
            let closed: Vec<_> = requests
                .iter()
                .map(|request| request.close.as_ref().map(|flows| connections.close(flows)))
                .collect();
            let lists = connections.list(&requests.iter().map(|request| &request.query).collect::<Vec<_>>());
            for ((request, closed), listed) in requests.into_iter().zip(closed).zip(lists) {
                // The request may have timed out.
                let _ = request.reply.send(Listed { closed, ..listed });
            }
        });
        // A panic has dropped the replies.
        let _ = work.await;
    }
}

fn log_closed(done: Result<usize, impl Display>, why: &str) {
    match done {
        Ok(count) => tracing::debug!(count, why, "connections closed"),
        Err(error) => tracing::debug!(%error, why, "connections cannot be closed"),
    }
}
