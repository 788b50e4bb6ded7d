//! `GET /v1/why`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;

use super::WhyQuery;
use crate::base::api::{Params, params, respond};
use crate::features::events;
use crate::reporting::status::collect::StatusCollector;

pub(crate) fn routes(status: Arc<StatusCollector>) -> Router {
    Router::new().route("/v1/why", get(why)).with_state(status)
}

async fn why(State(status): State<Arc<StatusCollector>>, query: Params<WhyQuery>) -> Response {
    respond(async {
        let which = params(query)?.vip;
        super::explain(status.facts_with_counts().await, events::all(&status.node), which)
    })
    .await
}
