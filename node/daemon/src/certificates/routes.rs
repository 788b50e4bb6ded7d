//! The routes for certificates: those that the cluster stores, and client certificates for remote access.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_config::name_problem;

use super::types::{PutCertificate, RemoveCertificate};
use crate::access::types::{ACCESS_DAYS_MAX, NewAccess};
use crate::api::audit::command;
use crate::api::node_api::NodeApi;
use crate::api::router::{Answer, Body, answer};
use crate::api::types::{ApiError, ErrorCode};

/// The routes below `/v1/certificates`.
pub(crate) fn routes<A: NodeApi>() -> Router<Arc<A>> {
    Router::new()
        .route("/v1/certificates", get(list::<A>).post(put::<A>))
        .route("/v1/certificates/remove", post(remove::<A>))
        .route("/v1/access", post(give_access::<A>))
}

async fn list<A: NodeApi>(State(api): State<Arc<A>>) -> Response {
    answer(async { api.certificates().await }).await
}

async fn put<A: NodeApi>(State(api): State<Arc<A>>, request: Body<PutCertificate>) -> Response {
    command(request, async |new: PutCertificate| {
        good_name(&new.name)?;
        api.put_certificate(new).await
    })
    .await
}

async fn remove<A: NodeApi>(State(api): State<Arc<A>>, request: Body<RemoveCertificate>) -> Response {
    command(request, async |which: RemoveCertificate| {
        api.remove_certificate(which.clone()).await?;
        Ok(which)
    })
    .await
}

async fn give_access<A: NodeApi>(State(api): State<Arc<A>>, request: Body<NewAccess>) -> Response {
    command(request, async |new: NewAccess| {
        good_name(&new.name)?;
        if !(1..=ACCESS_DAYS_MAX).contains(&new.days) {
            let error = format!("access is given for 1 to {ACCESS_DAYS_MAX} days, not {}", new.days);
            return Err(ApiError::new(ErrorCode::Usage, error, "choose other --days"));
        }
        api.give_access(new).await
    })
    .await
}

/// The name must be usable as a file name.
fn good_name(name: &str) -> Answer<()> {
    match name_problem(name) {
        None => Ok(()),
        Some((what, remedy)) => Err(ApiError::new(ErrorCode::Usage, what, remedy)),
    }
}
