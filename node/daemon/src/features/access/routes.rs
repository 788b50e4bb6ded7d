//! The route that issues client certificates.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use cygnet_config::model::NodeConfig;
use cygnet_config::shortened;
use cygnet_ha::consensus::Security;

use crate::base::api::handler::check_name;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command};
use crate::types::access::{ACCESS_DAYS_MAX, NewAccess};

pub(crate) fn routes(config: Arc<NodeConfig>, security: Option<Arc<Security>>) -> Router {
    let issue = move |request: Body<NewAccess>| async move {
        command(request, async |new| super::issue(&config, security.as_deref(), &new)).await
    };
    Router::new().route("/v1/access", post(issue))
}

impl Command for NewAccess {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = format!("access create {}", shortened(&self.name));
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: "" }
    }

    fn validate(&self) -> ApiResult<()> {
        check_name(&self.name)?;
        if (1..=ACCESS_DAYS_MAX).contains(&self.days) {
            return Ok(());
        }
        let error = format!("access is given for 1 to {ACCESS_DAYS_MAX} days, not {}", self.days);
        Err(ApiError::new(ErrorCode::Usage, error, "choose other --days"))
    }
}
