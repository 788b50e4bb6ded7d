//! `GET /v1/failures`.

use std::sync::Arc;

use axum::extract::{ConnectInfo, State};
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};

use super::Failures;
use crate::base::api::roles::{ConnectedCaller, Role};
use crate::base::api::{Params, params, respond};
use crate::types::failures::FailuresQuery;

pub(crate) fn routes(failures: Arc<Failures>) -> Router {
    Router::new().route("/v1/failures", get(list)).with_state(failures)
}

async fn list(
    State(failures): State<Arc<Failures>>,
    caller: Option<Extension<ConnectInfo<ConnectedCaller>>>,
    query: Params<FailuresQuery>,
) -> Response {
    respond(async {
        let mut report = failures.everywhere(&params(query)?).await?;
        // The page's port has no caller, and only readers.
        if caller.is_none_or(|Extension(ConnectInfo(caller))| caller.role < Role::Operator) {
            report.failures.iter_mut().for_each(|it| it.failure.hide_path());
        }
        Ok(report)
    })
    .await
}
