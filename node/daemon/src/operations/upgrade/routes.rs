//! `POST /v1/upgrade`.

use axum::Router;
use axum::extract::connect_info::ConnectInfo;
use axum::routing::post;
use cygnet_base::events::EventLog;
use cygnet_config::shortened;

use crate::base::api::audit::record_start;
use crate::base::api::handler::detached;
use crate::base::api::roles::{ConnectedCaller, Role};
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command};
use crate::types::upgrade::{Upgrade, Upgraded};

/// `upgrade` carries a request out. It runs as a task, so that it continues if the caller disconnects.
pub fn routes<F>(events: EventLog, upgrade: impl Fn(Upgrade) -> F + Clone + Send + Sync + 'static) -> Router
where
    F: Future<Output = ApiResult<Upgraded>> + Send + 'static,
{
    let handler = move |ConnectInfo(caller): ConnectInfo<ConnectedCaller>, request: Body<Upgrade>| {
        command(request, async move |request: Upgrade| {
            check_binary(&request, caller.role)?;
            record_start(&events, &request, caller.caller.as_ref());
            detached(upgrade(request)).await
        })
    };
    Router::new().route("/v1/upgrade", post(handler))
}

fn check_binary(request: &Upgrade, role: Role) -> ApiResult<()> {
    match &request.binary {
        Some(_) if role < Role::Host => {
            let error = "a program can only be named on the node itself";
            Err(ApiError::new(ErrorCode::Forbidden, error, "run the command there, or without --binary"))
        }
        Some(path) if !path.is_absolute() => {
            let error = "the path of the program must begin with a slash";
            Err(ApiError::new(ErrorCode::Usage, error, "the node has a working directory of its own"))
        }
        _ => Ok(()),
    }
}

impl Command for Upgrade {
    fn audit(&self) -> AuditEntry<'_> {
        let binary =
            self.binary.as_ref().map_or_else(String::new, |path| format!(" --binary {}", path.display()));
        let command_line = (!self.dry_run).then(|| format!("upgrade{}", shortened(&binary)));
        AuditEntry { command_line, author: &self.author, comment: "" }
    }
}
