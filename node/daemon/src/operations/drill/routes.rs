//! `POST /v1/drill`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use tokio::time::Instant;

use super::Drills;
use crate::base::api::handler::detached;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command};
use crate::operations::switchover::routes::move_options;
use crate::operations::switchover::{SwitchoverApi, checks, checks_deadline};
use crate::types::drill::Drill;
use crate::types::switchover::SwitchOver;

pub(crate) fn routes(drills: Arc<Drills>) -> Router {
    Router::new().route("/v1/drill", post(drill)).with_state(drills)
}

async fn drill(State(drills): State<Arc<Drills>>, request: Body<Drill>) -> Response {
    command(request, async |request| {
        let requested = Instant::now();
        let request = with_target(&*drills.switchover, request).await?;
        let _postponed = drills.upgrade.postpone();
        drills.upgrade.check_idle()?;
        detached(super::drill(Arc::clone(&drills), request, requested)).await
    })
    .await
}

/// Checks a drill like a switchover, and chooses the other node.
///
/// # Errors
/// The other node would serve worse. A drill has no `--force`: an address must not move to a worse node for practice.
pub async fn with_target(switchover: &impl SwitchoverApi, request: Drill) -> ApiResult<Drill> {
    let Drill { to, vips, dry_run, author } = request.clone();
    let there = SwitchOver { from: None, to, vips, force: false, dry_run, author };
    let facts = switchover.facts_before_move(there.force, there.to.as_deref(), checks_deadline()).await;
    checks::allow(&facts, &there).map_err(|error| match error.code {
        ErrorCode::Refused => ApiError { remedy: "see `cygnet status`".to_owned(), ..error },
        _ => error,
    })?;
    Ok(Drill { to: checks::with_target(&facts, there).to, ..request })
}

impl Command for Drill {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line =
            (!self.dry_run).then(|| format!("drill{}", move_options(&self.vips, self.to.as_ref())));
        AuditEntry { command_line, author: &self.author, comment: "" }
    }
}
