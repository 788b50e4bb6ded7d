//! `GET /v1/responses`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;

use super::ResponseMonitor;
use crate::base::api::respond;

pub(crate) fn routes(monitor: Arc<ResponseMonitor>) -> Router {
    Router::new().route("/v1/responses", get(recent)).with_state(monitor)
}

async fn recent(State(monitor): State<Arc<ResponseMonitor>>) -> Response {
    respond(async { Ok(monitor.recent().await) }).await
}
