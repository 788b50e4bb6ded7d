//! The routes behind `cygnet status` and `cygnet vip`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;

use super::collect::StatusCollector;
use super::{Status, Vips};
use crate::base::api::respond;
use crate::base::api::types::on_a_witness;

pub(crate) fn routes(status: Arc<StatusCollector>) -> Router {
    Router::new().route("/v1/status", get(show)).route("/v1/vips", get(vips)).with_state(status)
}

async fn show(State(status): State<Arc<StatusCollector>>) -> Response {
    status.cluster_file.refresh().await;
    respond(async { Ok(Status::of(status.facts_with_counts().await)) }).await
}

async fn vips(State(status): State<Arc<StatusCollector>>) -> Response {
    respond(async {
        let vips = status.node.vips.as_ref().ok_or_else(on_a_witness)?;
        let views = Arc::clone(&vips.views().borrow());
        Ok(Vips { vips: views.to_vec() })
    })
    .await
}
