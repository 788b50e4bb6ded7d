//! Keeps costly requests from delaying the control threads, and bounds how many of them readers can have running.

use std::sync::Arc;

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::handler::error_response;
use super::roles::{ConnectedCaller, Role};
use super::types::{ApiError, ErrorCode};
use crate::base::task;

/// The routes that parse whole configurations. Readers get one at a time.
const PARSING: [&str; 9] = [
    "/v1/setup/check",
    "/v1/reload",
    "/v1/reload/check",
    "/v1/config",
    "/v1/config/history",
    "/v1/config/check",
    "/v1/config/diff",
    "/v1/config/apply",
    "/v1/config/rollback",
];
/// The routes that go through all connections, sticky clients or bans.
const LISTING: [&str; 5] = ["/v1/connections", "/v1/failures", "/v1/clients", "/v1/drain", "/v1/bans"];
/// The routes that go through all servers. Readers get four at a time, with permits of their own, so that no listing delays the status.
const SURVEYING: [&str; 6] =
    ["/v1/status", "/v1/servers", "/v1/servers/batch", "/v1/stats", "/v1/load", "/metrics"];
/// A listing that measures rates mostly waits, so several `cygnet top` can run at once.
const LISTINGS_MAX: usize = 4;

/// The permits for the costly requests of readers.
#[derive(Clone)]
pub(super) struct Permits {
    parsing: Arc<Semaphore>,
    listing: Arc<Semaphore>,
    surveying: Arc<Semaphore>,
}

impl Permits {
    pub(super) fn new() -> Self {
        let permits = |count| Arc::new(Semaphore::new(count));
        Self { parsing: permits(1), listing: permits(LISTINGS_MAX), surveying: permits(LISTINGS_MAX) }
    }
}

/// Runs a costly request on a thread of its own. A reader first waits for a permit.
pub(super) async fn isolate(State(permits): State<Permits>, request: Request, next: Next) -> Response {
    let permits = match request.uri().path() {
        path if PARSING.contains(&path) => permits.parsing,
        path if LISTING.contains(&path) => permits.listing,
        path if SURVEYING.contains(&path) => permits.surveying,
        _ => return next.run(request).await,
    };
    // The page's port has no caller, and only readers.
    let caller = request.extensions().get::<ConnectInfo<ConnectedCaller>>();
    let is_operator = caller.is_some_and(|caller| caller.role >= Role::Operator);
    let permit = if is_operator { None } else { permits.acquire_owned().await.ok() };
    let runtime = Handle::current();
    let work = move || {
        // The thread keeps the permit, because it continues when the caller disconnects.
        let _permit = permit;
        runtime.block_on(next.run(request))
    };
    let response = task::spawn_blocking(work).await;
    response.unwrap_or_else(|error| error_response(ApiError::new(ErrorCode::Error, error.to_string(), "")))
}
