//! Metrics for Prometheus and compatible collectors: the facts of `cygnet status` as numbers
//! (docs/metrics.md), over plain HTTP. Everybody who can reach the listener can read them, but not change
//! anything.

mod snapshot;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::Listener;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use tokio::net::{TcpListener, TcpStream};

use crate::api::node_api::NodeApi;
use crate::api::pool::{Bounded, Pool};
use crate::api::router::{Answer, answer_with};
use crate::api::types::{ApiError, ErrorCode};
use crate::status::Status;
use snapshot::Snapshot;

/// Maximum number of connections; further ones wait. A collector keeps one or two open.
const CONNECTIONS_MAX: usize = 32;
/// A connection that has been idle this long gives way to one that waits.
const GRACE: Duration = Duration::from_millis(100);

/// `GET /metrics`.
pub(crate) fn routes<A: NodeApi>() -> Router<Arc<A>> {
    Router::new().route("/metrics", get(metrics::<A>))
}

async fn metrics<A: NodeApi>(State(api): State<Arc<A>>) -> Response {
    let write = |text: String| ([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], text).into_response();
    answer_with(write, text(&*api)).await
}

/// Writes the metrics in the text format 0.0.4, which every collector supports.
async fn text<A: NodeApi>(api: &A) -> Answer<String> {
    let status = Status::of(api.facts().await?);
    let (servers, courses) = (or_none(api.servers().await)?, or_none(api.courses().await)?);
    let hooks = or_none(api.hooks().await.map(|list| list.hooks))?;
    let mut registry = Registry::with_prefix("cygnet");
    registry.register_collector(Box::new(Snapshot { status, servers, courses, hooks }));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)
        .map_err(|error| ApiError::new(ErrorCode::Error, format!("cannot write the metrics: {error}"), ""))?;
    Ok(text)
}

/// A witness has no traffic.
fn or_none<T>(all: Answer<Vec<T>>) -> Answer<Vec<T>> {
    match all {
        Err(error) if error.code == ErrorCode::NotFound => Ok(Vec::new()),
        all => all,
    }
}

/// Serves the metrics, and nothing else, on `listener` until the future is dropped.
///
/// # Errors
/// Those of the server. Errors of single connections do not end it.
pub(crate) async fn serve_metrics<A: NodeApi>(listener: TcpListener, api: Arc<A>) -> io::Result<()> {
    let collectors = Collectors { listener, pool: Pool::new(CONNECTIONS_MAX) };
    let router = routes::<A>().fallback(async || (StatusCode::NOT_FOUND, "the metrics are at /metrics\n"));
    axum::serve(collectors, router.with_state(api)).await
}

/// A listener that accepts at most [`CONNECTIONS_MAX`] connections.
struct Collectors {
    listener: TcpListener,
    pool: Pool,
}

impl Listener for Collectors {
    type Io = Bounded<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Bounded<TcpStream>, SocketAddr) {
        let (stream, from) = Listener::accept(&mut self.listener).await;
        (self.pool.admit(stream, GRACE).await, from)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
