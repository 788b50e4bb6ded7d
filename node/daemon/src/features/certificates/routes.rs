//! The routes for the certificates and passwords that the cluster stores.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_config::shortened;

use super::store::CertificateStore;
use crate::base::api::audit::{Command, command};
use crate::base::api::handler::check_name;
use crate::base::api::{ApiResult, AuditEntry, Body, respond};
use crate::types::certificates::{PutCertificate, RemoveCertificate};

pub(crate) fn routes(store: Arc<CertificateStore>) -> Router {
    Router::new()
        .route("/v1/certificates", get(list).post(put))
        .route("/v1/certificates/remove", post(remove))
        .with_state(store)
}

async fn list(State(store): State<Arc<CertificateStore>>) -> Response {
    respond(async { Ok(store.list()) }).await
}

async fn put(State(store): State<Arc<CertificateStore>>, request: Body<PutCertificate>) -> Response {
    command(request, async |new| store.put(new).await).await
}

async fn remove(State(store): State<Arc<CertificateStore>>, request: Body<RemoveCertificate>) -> Response {
    command(request, async |which| store.remove(&which).await.map(|()| which)).await
}

impl Command for PutCertificate {
    fn audit(&self) -> AuditEntry<'_> {
        let verb = if self.replace { "replace" } else { "add" };
        let noun = if self.password.is_some() { "password" } else { "certificate" };
        let command_line = format!("{noun} {verb} {}", shortened(&self.name));
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: "" }
    }

    fn validate(&self) -> ApiResult<()> {
        check_name(&self.name)
    }
}

impl Command for RemoveCertificate {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = format!("certificate remove {}", shortened(&self.name));
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: "" }
    }
}
