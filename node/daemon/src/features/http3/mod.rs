//! The node's part in HTTP/3: the workers learn which other nodes are there, and the status learns what is impaired
//! (docs/web/http3.md).
//!
//! | module | job |
//! |---|---|
//! | `settings` | the secret and the relay addresses with which the workers start |
//! | `routes` | decides which nodes are gone, and through which one packets leave; pure |
//! | `flows` | lists and closes the connections of all processes, for moves and drains |
//! | `status` | the notes; pure |

pub(crate) mod flows;
mod routes;
pub(crate) mod settings;
pub(crate) mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::driver::VipHandle;
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::features::old_processes::OldProcesses;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::tasks::Tasks;
use crate::shared::view::ClusterView;
use crate::types::http3::Http3Report;

/// The clients of a crashed node wait for their reset, so the routes follow the view this closely.
const INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a port could not be opened.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A connected node is unreachable after this time without a response. Each second has a ping.
const PONG_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn start_tasks(
    tasks: &mut Tasks,
    traffic: Arc<Traffic>,
    old: Arc<OldProcesses>,
    report: watch::Sender<Http3Report>,
) {
    tasks.spawn(run(tasks.node(), traffic, old, report));
}

/// Keeps the workers' routes and the report current, for as long as some process of the node may have QUIC connections.
async fn run(
    node: Arc<NodeContext>,
    traffic: Arc<Traffic>,
    old: Arc<OldProcesses>,
    report: watch::Sender<Http3Report>,
) {
    let Some(mut vips) = node.vips.as_ref().map(VipHandle::views) else {
        return std::future::pending().await;
    };
    let (mut running, quic) = (node.running.clone(), traffic.workers.quic());
    let (mut relays, mut closed_port, mut retry_at) = (Relays::default(), None, Time::ZERO);
    loop {
        running.mark_unchanged();
        let is_enabled = !traffic.workers.plan().quic_listeners().is_empty();
        let has_connections = quic.has_connections() || !old.is_empty();
        let is_draining = has_connections && quic.routes().is_some();
        if !is_enabled && !is_draining {
            (relays, closed_port) = (Relays::default(), None);
            report.send_replace(Http3Report::default());
            if running.changed().await.is_err() {
                return std::future::pending().await;
            }
            continue;
        }
        let (view, now) = (node.view(), traffic.workers.now());
        if now >= retry_at {
            retry_at = now + RETRY_INTERVAL;
            let errors = block_in_place(|| quic.open_missing());
            closed_port = errors.first_key_value().map(|(address, error)| format!("UDP {address}: {error}"));
        }
        let unreachable =
            if is_enabled { relays.unreachable(now, &view, |id| quic.last_pong(id)) } else { Vec::new() };
        let vip_views = Arc::clone(&vips.borrow_and_update());
        let routes = routes::of(&view, &node.log.status().members, &vip_views, &unreachable);
        report.send_replace(Http3Report {
            is_enabled,
            has_connections,
            closed_port: closed_port.clone(),
            unreachable,
        });
        if quic.routes().is_none_or(|known| *known != routes) {
            quic.set_routes(routes);
        }
        tokio::select! {
            () = node.beat.until(node.now() + INTERVAL) => {}
            Ok(()) = vips.changed() => {}
        }
    }
}

/// Since when each other node should respond to pings.
#[derive(Default)]
struct Relays(BTreeMap<u64, Time>);

impl Relays {
    /// The names of the nodes that are connected and serve HTTP/3, but do not respond at their relay.
    fn unreachable(
        &mut self,
        now: Time,
        view: &ClusterView,
        last_pong: impl Fn(u64) -> Option<Time>,
    ) -> Vec<String> {
        let expected = view
            .balancers()
            .filter(|peer| !peer.is_overdue() && peer.report().is_some_and(|report| report.http3.is_enabled));
        self.0 =
            expected.clone().map(|peer| (peer.id, self.0.get(&peer.id).copied().unwrap_or(now))).collect();
        let last_sign = |id: u64| last_pong(id).max(self.0.get(&id).copied()).unwrap_or(now);
        expected
            .filter(|peer| now.since(last_sign(peer.id)) >= PONG_TIMEOUT)
            .map(|peer| peer.name.clone())
            .collect()
    }
}
