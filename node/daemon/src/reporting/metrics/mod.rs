//! Metrics for Prometheus and compatible collectors: the data of `cygnet status` as numbers (docs/operate/monitoring.md), over
//! plain HTTP. Any client that reaches the listener can read them, but not change anything.

mod snapshot;
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::Listener;
use cygnet_base::events::Fault;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use serde::Deserialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use snapshot::Snapshot;

use crate::base::api::handler::respond_with;
use crate::base::api::listen::listen;
use crate::base::api::pool::{Bounded, Pool};
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{Params, params};
use crate::features::hooks::Hooks;
use crate::features::responses::ResponseMonitor;
use crate::features::servers::Servers;
use crate::reporting::status::Status;
use crate::reporting::status::collect::StatusCollector;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::tasks::Tasks;
use crate::types::facts::FactSource as _;

const ENDED: Fault =
    Fault::warning("node", "the metrics are not served any more", "restart the node when convenient");

/// Maximum number of connections; further ones wait. A collector keeps one or two open.
const CONNECTIONS_MAX: usize = 32;
/// A connection that has been idle for this long is closed if another one is waiting.
const IDLE_GRACE: Duration = Duration::from_millis(100);

/// The features that have metrics.
pub(crate) struct Metrics {
    pub(crate) status: Arc<StatusCollector>,
    pub(crate) servers: Arc<Servers>,
    pub(crate) hooks: Arc<Hooks>,
    pub(crate) responses: Arc<ResponseMonitor>,
    pub(crate) traffic: Option<Arc<Traffic>>,
}

/// The parameters of `GET /metrics`. Unknown ones are ignored, because collectors may add their own.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default)]
struct Wanted {
    /// The series of each server.
    servers: bool,
    histograms: bool,
}

impl Default for Wanted {
    fn default() -> Self {
        Self { servers: true, histograms: true }
    }
}

impl Metrics {
    /// `GET /metrics`.
    pub(crate) fn routes(self: Arc<Self>) -> Router {
        routes(move |wanted: Wanted| Snapshot {
            status: Status::of(self.status.facts()),
            servers: wanted.servers.then(|| self.servers.list()).flatten().unwrap_or_default(),
            all_timings: self.traffic.as_ref().map(|traffic| traffic.workers.timings()).unwrap_or_default(),
            hooks: self.hooks.list().hooks,
            responses: self.responses.totals(),
            wanted,
        })
    }
}

/// Writes the metrics in the text format 0.0.4, which every collector supports.
fn routes(snapshot: impl Fn(Wanted) -> Snapshot + Clone + Send + Sync + 'static) -> Router {
    // One response at a time: that of a large configuration takes a core for seconds.
    let turn = Arc::new(Semaphore::new(1));
    let write = |body: Body| ([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], body).into_response();
    let handler = move |query: Params<Wanted>| {
        respond_with(write, async move {
            let wanted = params(query)?;
            let failed = || ApiError::new(ErrorCode::Error, "cannot write the metrics", "");
            let permit = turn.acquire_owned().await.map_err(|_| failed())?;
            let body = stream::body(permit, move |out| {
                let mut registry = Registry::with_prefix("cygnet");
                registry.register_collector(Box::new(snapshot(wanted)));
                prometheus_text::encode(out, &registry)
            });
            body.await.ok_or_else(failed)
        })
    };
    Router::new().route("/metrics", get(handler)).layer(from_fn(super::gzip::compress))
}

pub(crate) fn start_tasks(tasks: &mut Tasks, metrics: Arc<Metrics>) {
    tasks.spawn(serve(tasks.node(), metrics.routes()));
}

/// Serves `routes` on the address `metrics` of the node file, if it has one. Runs until it is dropped.
async fn serve(node: Arc<NodeContext>, routes: Router) {
    if let Some(address) = node.config.metrics {
        let listener = listen(&node.events, "the metrics", address, "`metrics`").await;
        if let Err(error) = serve_on(listener, routes).await {
            node.events.raise(&ENDED, error);
        }
    }
    std::future::pending::<()>().await;
}

async fn serve_on(listener: TcpListener, routes: Router) -> io::Result<()> {
    let routes = routes.fallback(async || (StatusCode::NOT_FOUND, "the metrics are at /metrics\n"));
    axum::serve(MetricsListener { listener, pool: Pool::new(CONNECTIONS_MAX) }, routes).await
}

/// A listener that accepts at most [`CONNECTIONS_MAX`] connections.
struct MetricsListener {
    listener: TcpListener,
    pool: Pool,
}

impl Listener for MetricsListener {
    type Io = Bounded<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Bounded<TcpStream>, SocketAddr) {
        let (stream, from) = Listener::accept(&mut self.listener).await;
        (self.pool.admit(stream, IDLE_GRACE).await, from)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
