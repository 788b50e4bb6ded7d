//! The routes of `config update`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::extract::connect_info::ConnectInfo;
use axum::response::Response;
use axum::routing::post;

use super::Bases;
use crate::base::api::handler::body;
use crate::base::api::roles::ConnectedCaller;
use crate::base::api::{Body, respond};
use crate::base::costly::aside;
use crate::types::configuration::{ConfigText, RecordSources};

pub(crate) fn routes(bases: Arc<Bases>) -> Router {
    Router::new()
        .route("/v1/config/upstream", post(upstream))
        .route("/v1/config/sources", post(record).get(list))
        .with_state(bases)
}

async fn upstream(
    State(bases): State<Arc<Bases>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<ConfigText>,
) -> Response {
    respond(async {
        let ConfigText { text, files, sources, .. } = body(request)?;
        Ok(aside(|| {
            bases.with_review(caller.remote_name(), &sources, |review| review.upstream(&text, &files.0))
        }))
    })
    .await
}

async fn list(
    State(bases): State<Arc<Bases>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
) -> Response {
    respond(async { Ok(crate::compat::source_bases(&aside(|| bases.read().by_path(caller.remote_name())))) })
        .await
}

async fn record(
    State(bases): State<Arc<Bases>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<RecordSources>,
) -> Response {
    respond(async {
        let RecordSources { sources, author } = body(request)?;
        bases.record(caller.remote_name(), &author, &sources).await;
        Ok(serde_json::json!({ "ok": true }))
    })
    .await
}
