//! The routes that drain this node, and list its remaining connections.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};

use super::{NodeDrain, remaining};
use crate::base::api::types::on_a_witness;
use crate::base::api::{AuditEntry, Body, Command, Params, command, params, respond};
use crate::types::drain::{DRAIN_LISTED_MAX, DrainQuery, Drains, SetNode};

pub(crate) fn routes(drain: Arc<NodeDrain>) -> Router {
    Router::new().route("/v1/node", post(set_node)).route("/v1/drain", get(drains)).with_state(drain)
}

async fn set_node(State(drain): State<Arc<NodeDrain>>, request: Body<SetNode>) -> Response {
    command(request, async |change: SetNode| drain.change(change).await).await
}

async fn drains(State(drain): State<Arc<NodeDrain>>, query: Params<DrainQuery>) -> Response {
    respond(async {
        let limit = params(query)?.limit.unwrap_or(DRAIN_LISTED_MAX).min(DRAIN_LISTED_MAX);
        let (vips, views) = (drain.node.vips.as_ref().ok_or_else(on_a_witness)?, drain.node.vip_views());
        let drains = remaining::drains(&drain.connections, vips, limit).await;
        Ok(Drains::new(drain.node.config.name.clone(), &views, drains))
    })
    .await
}

impl Command for SetNode {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = (!self.dry_run).then(|| format!("node {}", self.verb()));
        AuditEntry { command_line, author: &self.author, comment: &self.comment }
    }
}
