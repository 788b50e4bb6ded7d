//! The routes that list and change the members of the cluster.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_config::shortened;

use super::membership;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command, respond};
use crate::shared::context::NodeContext;
use crate::types::cluster::{MemberAction, MemberChange, NewToken, TOKEN_SECONDS_MAX};

pub(crate) trait RemovalCheck: Send + Sync + 'static {
    /// Refuses the removal of a member that clients still need.
    fn check_removal(&self, name: &str) -> impl Future<Output = ApiResult<()>> + Send;
}

pub(crate) fn routes<R: RemovalCheck>(node: Arc<NodeContext>, removal: Arc<R>) -> Router {
    Router::new()
        .route(
            "/v1/cluster/members",
            post(change_members::<R>).with_state((node.clone(), removal)).get(members),
        )
        .route("/v1/cluster/tokens", post(create_token))
        .route("/v1/cluster/recovery", get(recovery))
        .with_state(node)
}

async fn members(State(node): State<Arc<NodeContext>>) -> Response {
    respond(async { Ok(membership::members(&node.log)) }).await
}

async fn change_members<R: RemovalCheck>(
    State((node, removal)): State<(Arc<NodeContext>, Arc<R>)>,
    request: Body<MemberChange>,
) -> Response {
    command(request, async |change: MemberChange| {
        if change.action == MemberAction::Remove && !change.force {
            removal.check_removal(&change.name).await?;
        }
        membership::change(&node.log, &node.events, change).await
    })
    .await
}

async fn create_token(State(node): State<Arc<NodeContext>>, request: Body<NewToken>) -> Response {
    command(request, async |new| {
        if node.config.standalone {
            let error = "no node can join a standalone one";
            return Err(ApiError::new(
                ErrorCode::Refused,
                error,
                "run `cygnet cluster grow ADDRESS` (docs/start/to-a-pair.md)",
            ));
        }
        membership::create_token(&node.log, &node.events, new).await
    })
    .await
}

async fn recovery(State(node): State<Arc<NodeContext>>) -> Response {
    respond(async { Ok(node.log.recovery_outlook()) }).await
}

impl Command for MemberChange {
    fn audit(&self) -> AuditEntry<'_> {
        let name = shortened(&self.name);
        let command_line = match self.action {
            MemberAction::Remove => format!("cluster remove {name}"),
            MemberAction::Promote => format!("cluster promote {name}"),
            MemberAction::Transfer => format!("cluster transfer {name}"),
            MemberAction::Recover => "cluster recover".to_owned(),
            MemberAction::Rotate => "cluster rotate-tickets".to_owned(),
        };
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: "" }
    }
}

impl Command for NewToken {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = format!("token create{}", if self.witness { " --witness" } else { "" });
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: "" }
    }

    fn validate(&self) -> ApiResult<()> {
        if (1..=TOKEN_SECONDS_MAX).contains(&self.ttl_s) {
            return Ok(());
        }
        let error = format!("a token lives 1 to {TOKEN_SECONDS_MAX} s, not {}", self.ttl_s);
        Err(ApiError::new(ErrorCode::Usage, error, "choose another --ttl"))
    }
}
