//! `GET /v1/load`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;

use super::LoadHistory;
use crate::base::api::{Params, params, respond};
use crate::types::load::LoadQuery;

pub(crate) fn routes(history: Arc<LoadHistory>) -> Router {
    Router::new().route("/v1/load", get(load)).with_state(history)
}

async fn load(State(history): State<Arc<LoadHistory>>, query: Params<LoadQuery>) -> Response {
    respond(async { history.load(params(query)?.service.as_deref()) }).await
}
