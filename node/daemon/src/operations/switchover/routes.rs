//! `POST /v1/switchover`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use cygnet_config::shortened;

use super::{SwitchoverApi, check_and_move};
use crate::base::api::{AuditEntry, Body, Command, command};
use crate::types::switchover::SwitchOver;

pub fn routes<A: SwitchoverApi>(api: Arc<A>) -> Router {
    Router::new().route("/v1/switchover", post(switch_over::<A>)).with_state(api)
}

async fn switch_over<A: SwitchoverApi>(State(api): State<Arc<A>>, request: Body<SwitchOver>) -> Response {
    command(request, async |request: SwitchOver| match api.relay(&request).await {
        Some(result) => result,
        None => check_and_move(&*api, request).await,
    })
    .await
}

impl Command for SwitchOver {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line =
            (!self.dry_run).then(|| format!("switchover{}", move_options(&self.vips, self.to.as_ref())));
        AuditEntry { command_line, author: &self.author, comment: "" }
    }
}

/// The options of a command that moves addresses.
pub(crate) fn move_options(vips: &[String], to: Option<&String>) -> String {
    let to = to.map_or_else(String::new, |to| format!(" --to {}", shortened(to)));
    let vips: String = vips.iter().map(|vip| format!(" --vip {}", shortened(vip))).collect();
    vips + &to
}
