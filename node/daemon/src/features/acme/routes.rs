//! The route that renews a certificate before its time. `GET /v1/certificates` lists them.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use cygnet_config::shortened;

use super::Acme;
use crate::base::api::audit::{Command, command};
use crate::base::api::{AuditEntry, Body};
use crate::types::acme::{RenewCertificate, Renewing};

pub(crate) fn routes(acme: Arc<Acme>) -> Router {
    Router::new().route("/v1/certificates/renew", post(renew)).with_state(acme)
}

async fn renew(State(acme): State<Arc<Acme>>, request: Body<RenewCertificate>) -> Response {
    command(request, async |which| acme.renew(which.name).await.map(|acme| Renewing { acme })).await
}

impl Command for RenewCertificate {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = format!("certificate renew {}", shortened(&self.name));
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: "" }
    }
}
