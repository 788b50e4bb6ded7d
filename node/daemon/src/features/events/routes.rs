//! The routes that list events.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;

use crate::base::api::{Params, params, respond};
use crate::shared::context::NodeContext;
use crate::types::events::EventsQuery;

pub(crate) fn routes(node: Arc<NodeContext>) -> Router {
    Router::new().route("/v1/events", get(local)).route("/v1/cluster/events", get(shared)).with_state(node)
}

async fn local(State(node): State<Arc<NodeContext>>, query: Params<EventsQuery>) -> Response {
    respond(async { params(query).map(|query| super::local(&node, &query)) }).await
}

async fn shared(State(node): State<Arc<NodeContext>>, query: Params<EventsQuery>) -> Response {
    respond(async { params(query).map(|query| super::shared(&node, &query)) }).await
}
