//! `GET /v1/stats` and `GET /v1/stats/history`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, State};
use axum::response::Response;
use axum::routing::get;

use super::Statistics;
use crate::base::api::{Params, params, respond};
use crate::reporting::page::Public;
use crate::types::stats::StatsQuery;

pub(crate) fn routes(statistics: Arc<Statistics>) -> Router {
    Router::new()
        .route("/v1/stats", get(stats))
        .route("/v1/stats/history", get(history))
        .with_state(statistics)
}

async fn stats(
    State(statistics): State<Arc<Statistics>>,
    public: Option<Extension<Public>>,
    query: Params<StatsQuery>,
) -> Response {
    respond(async {
        let mut stats = statistics.stats(params(query)?.service.as_deref()).await?;
        if public.is_some() {
            stats.public = true;
            // A path that is not linked anywhere can be a secret, too.
            stats.services.iter_mut().for_each(|service| service.rules.clear());
        }
        Ok(stats)
    })
    .await
}

async fn history(State(statistics): State<Arc<Statistics>>, query: Params<StatsQuery>) -> Response {
    respond(async { statistics.history(params(query)?.service.as_deref()).await }).await
}
