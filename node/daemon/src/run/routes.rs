//! The routes that concern the node's own files and process: its setup, reloads, and its next start.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::extract::connect_info::ConnectInfo;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_netlink::process::privilege::Privilege;

use super::layout::Layout;
use super::next_start;
use super::standalone::Reloader;
use crate::base::api::handler::body;
use crate::base::api::roles::ConnectedCaller;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command, respond};
use crate::base::task;
use crate::operations::configuration::file_reload;
use crate::operations::configuration::status::shell_word;
use crate::operations::upgrade::UpgradeState;
use crate::operations::upgrade::predecessor::describe_move;
use crate::reporting::page::loopback;
use crate::shared::context::Traffic;
use crate::types::configuration::{ConfigText, Reload, ReloadFiles, Setup};

pub(super) struct Handles {
    pub(super) layout: Layout,
    pub(super) reloader: Arc<Reloader>,
    pub(super) traffic: Option<Arc<Traffic>>,
    pub(super) upgrade: Arc<UpgradeState>,
}

pub(super) fn routes(handles: Handles) -> Router {
    Router::new()
        .route("/v1/setup", get(setup))
        .route("/v1/setup/check", post(check_setup))
        .route("/v1/reload", post(reload))
        .route("/v1/reload/check", post(check))
        .route("/v1/reload/files", post(reload_files))
        .with_state(Arc::new(handles))
}

async fn setup(State(handles): State<Arc<Handles>>) -> Response {
    let node = &handles.reloader.configuration.node;
    let node_file = &handles.layout.node_file;
    let layout = handles.layout.clone();
    let missing = [Privilege::NetAdmin, Privilege::NetRaw].into_iter().filter(|it| it.is_missing());
    let setup = Setup {
        node: node.config.name.clone(),
        cluster: node.config.cluster.clone(),
        standalone: node.config.standalone,
        source: handles.reloader.file.path().to_owned(),
        node_file: std::path::absolute(node_file).unwrap_or_else(|_| node_file.clone()),
        state_dir: node.config.state_dir.clone(),
        api: node.config.api.clone(),
        default_page: loopback::inherited(&node.files).and_then(|page| page.listen.first().copied()),
        missing_capabilities: missing.map(|it| it.name().to_owned()).collect(),
        outdated: runs_deleted_code(),
        node_file_changed: task::spawn_blocking(move || layout.has_new_node_file()).await.unwrap_or(true),
        blocking_move: describe_move(node),
    };
    respond(async { Ok(setup) }).await
}

async fn check_setup(State(handles): State<Arc<Handles>>) -> Response {
    respond(async {
        next_start::check(handles.layout.clone(), &handles.reloader, handles.traffic.clone()).await?;
        Ok(serde_json::json!({ "ok": true }))
    })
    .await
}

/// True if that is unknown, because a needless upgrade does no harm.
fn runs_deleted_code() -> bool {
    let Ok(maps) = std::fs::read_to_string("/proc/self/maps") else { return true };
    maps.lines().any(|line| line.contains(" r-xp ") && line.ends_with(" (deleted)"))
}

async fn reload(State(handles): State<Arc<Handles>>, request: Body<Reload>) -> Response {
    command(request, async |Reload { author }| {
        handles.upgrade.check_idle()?;
        handles.standalone().await?.reload(&author).await
    })
    .await
}

async fn reload_files(State(handles): State<Arc<Handles>>, request: Body<ReloadFiles>) -> Response {
    respond(async { Ok(file_reload::run(&handles.reloader.configuration, body(request)?).await) }).await
}

async fn check(
    State(handles): State<Arc<Handles>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<ConfigText>,
) -> Response {
    respond(async { Ok(handles.standalone().await?.rehearse(caller.role, body(request)?).await?.1) }).await
}

impl Handles {
    async fn standalone(&self) -> ApiResult<&Reloader> {
        if self.layout.is_standalone {
            return Ok(&self.reloader);
        }
        // Only an edited file is worth applying: this node may have none, or an outdated one.
        self.reloader.file.refresh().await;
        let source = self
            .reloader
            .file
            .facts()
            .filter(|file| file.edited)
            .map_or_else(|| "FILE".to_owned(), |file| shell_word(&file.path));
        let remedy = format!(
            "`cygnet config apply {source}` changes the configuration on all nodes, and `cygnet upgrade` reads the node \
             file again"
        );
        Err(ApiError::new(
            ErrorCode::Refused,
            "a reload does not change the configuration of a cluster",
            remedy,
        ))
    }
}

impl Command for Reload {
    fn audit(&self) -> AuditEntry<'_> {
        AuditEntry { command_line: Some("reload".to_owned()), author: &self.author, comment: "" }
    }
}
