//! `POST /v1/switchover`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use cygnet_config::shortened;

use super::types::SwitchOver;
use super::{SwitchoverApi, checks};
use crate::api::{AuditEntry, Body, Command, command};

pub fn routes<A: SwitchoverApi>(api: Arc<A>) -> Router {
    Router::new().route("/v1/switchover", post(switch_over::<A>)).with_state(api)
}

async fn switch_over<A: SwitchoverApi>(State(api): State<Arc<A>>, request: Body<SwitchOver>) -> Response {
    command(request, async |request: SwitchOver| {
        let facts = api.facts_before_move().await;
        checks::allow(&facts, &request)?;
        let request = checks::with_target(&facts, request);
        let mut done = api.switch_over(request).await?;
        let lost = done.moved.iter().flat_map(|one| checks::lost(&facts, Some(&one.to)));
        done.lost = lost.collect();
        done.lost.dedup();
        Ok(done)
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
