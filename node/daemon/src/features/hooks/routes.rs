//! The routes that list and test hooks.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_config::shortened;

use super::Hooks;
use crate::base::api::{AuditEntry, Body, Command, command, respond};
use crate::types::hooks::TestHook;

pub(crate) fn routes(hooks: Arc<Hooks>) -> Router {
    Router::new().route("/v1/hooks", get(list)).route("/v1/hooks/test", post(test)).with_state(hooks)
}

async fn list(State(hooks): State<Arc<Hooks>>) -> Response {
    respond(async { Ok(hooks.list()) }).await
}

async fn test(State(hooks): State<Arc<Hooks>>, request: Body<TestHook>) -> Response {
    command(request, async |test| hooks.test(test).await).await
}

impl Command for TestHook {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = format!("hook test {}", shortened(&self.name));
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: "" }
    }
}
