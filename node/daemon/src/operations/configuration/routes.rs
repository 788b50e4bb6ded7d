//! The routes for the cluster's configuration. Those that test or change it lead to [`change`].

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::extract::connect_info::ConnectInfo;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::NodeConfig;
use cygnet_config::shortened;
use serde::Deserialize;

use super::change::rollback::roll_back;
use super::change::{self, Change, Examined, Force, Order, Origin, Review};
use super::history::Changes;
use crate::base::api::audit::{Command, command};
use crate::base::api::handler::body;
use crate::base::api::roles::{ConnectedCaller, Role};
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Params, params, respond};
use crate::types::configuration::{
    Applied, ApplyConfig, ConfigChecked, ConfigConfirmed, ConfigHistory, ConfigText, ConfigVersion,
    ConfirmConfig, Depth, NodeApplied, RollBack, Scope, Sources,
};
use crate::types::facts::{Facts, ServiceFacts};

/// How long a comparison waits for the latest version before it reports that nothing differs.
const DIFF_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// What the path of a change needs of a node: its log, and its tests. The tests of the commands use a fake.
pub trait ConfigApi: Send + Sync + 'static {
    /// The current status, with the version that each node runs.
    fn facts(&self) -> Facts;

    /// The status of the services, which [`Self::facts`] may leave out because it is costly.
    fn services(&self) -> Vec<ServiceFacts> {
        self.facts().services
    }

    /// The file of this node, against which a cluster configuration is checked.
    fn node_config(&self) -> Arc<NodeConfig>;

    /// After an apply, makes the contents of these sources their bases. `remote` is the name in the caller's certificate.
    fn record_bases(
        &self,
        remote: Option<&str>,
        author: &str,
        sources: &Sources,
    ) -> impl Future<Output = ()> + Send;

    /// After a rollback of the `undone` version, takes the bases of the author's own sources back with it.
    fn take_bases_back(
        &self,
        remote: Option<&str>,
        author: &str,
        undone: u64,
    ) -> impl Future<Output = ()> + Send;

    /// Edits the text of a rollback so that it undoes no revocation, and returns the lists that stay. Reads files.
    fn keep_newer_lists(&self, config: &mut ConfigText) -> ApiResult<Vec<String>>;

    /// A version of the cluster's configuration; `None`: the last committed one. Version 0 is the empty
    /// configuration before the first. A version that is no longer kept is
    /// [`ErrorCode::NotFound`].
    fn config(&self, version: Option<u64>) -> impl Future<Output = ApiResult<ConfigVersion>> + Send;

    /// Waits, with a time limit, until this node has applied everything that was committed before the call. A quorum
    /// confirms the commit index.
    fn agreed(&self) -> impl Future<Output = ApiResult<()>> + Send;

    /// As [`ConfigApi::agreed`], but needs no quorum if the other nodes cannot commit without this one.
    fn refresh(&self) -> impl Future<Output = ApiResult<()>> + Send;

    /// The kept versions, newest first.
    fn history(&self) -> impl Future<Output = ApiResult<Vec<ConfigVersion>>> + Send;

    /// Tests a change on the nodes. The caller must be allowed that `depth`: the tests read files and send passwords.
    fn examine(&self, change: &Change, depth: Depth) -> impl Future<Output = ApiResult<Examined>> + Send;

    /// Commits a configuration that has passed the checks here and on the peers, and waits, with a time
    /// limit, until this node runs it. If a version other than `if_version` is running, the result is
    /// [`ErrorCode::Refused`].
    fn apply(&self, change: ApplyConfig) -> impl Future<Output = ApiResult<Applied>> + Send;

    /// Confirms the version that waits for its confirmation, and returns it. For another version, or if none
    /// waits, the result is [`ErrorCode::Refused`].
    fn confirm_config(&self, version: u64, author: &str) -> impl Future<Output = ApiResult<u64>> + Send;

    /// Restores the configuration from before `version`, which waits for its confirmation, and waits, with a
    /// time limit, until this node runs it.
    fn return_config(
        &self,
        version: u64,
        author: &str,
        comment: &str,
    ) -> impl Future<Output = ApiResult<Applied>> + Send;
}

pub fn routes<A: ConfigApi>(api: Arc<A>) -> Router {
    Router::new()
        .route("/v1/config", get(show::<A>))
        .route("/v1/config/history", get(history::<A>).with_state((Arc::clone(&api), Arc::default())))
        .route("/v1/config/check", post(check::<A>))
        .route("/v1/config/diff", post(show_diff::<A>))
        .route("/v1/config/apply", post(apply::<A>))
        .route("/v1/config/rollback", post(rollback::<A>))
        .route("/v1/config/confirm", post(confirm::<A>))
        .with_state(api)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WhichVersion {
    version: Option<u64>,
    /// Have a quorum confirm first that no newer version was committed before the request.
    #[serde(default)]
    agreed: bool,
}

async fn show<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    which: Params<WhichVersion>,
) -> Response {
    respond(async {
        let WhichVersion { version, agreed } = params(which)?;
        if agreed {
            api.agreed().await?;
        }
        let mut shown = api.config(version).await?;
        if caller.role < Role::Operator {
            shown.text = cygnet_config::without_secrets(&shown.text);
        }
        Ok(shown)
    })
    .await
}

async fn history<A: ConfigApi>(State((api, changes)): State<(Arc<A>, Arc<Changes>)>) -> Response {
    respond(async {
        let versions = api.history().await?;
        let confirmation = api.facts().config.confirmation;
        Ok(ConfigHistory { versions: changes.describe(versions), confirmation })
    })
    .await
}

async fn check<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<ConfigText>,
) -> Response {
    respond(async {
        let (change, allowed) =
            change::admit_for_review(api.as_ref(), caller.role, body(request)?, origin(&caller)).await?;
        if let Err(why) = allowed {
            return Ok(ConfigChecked { ok: true, peers: Vec::new(), unchecked: Some(why) });
        }
        let Review { difference, peers } = change::review(api.as_ref(), &change, Depth::Preflight).await?;
        let ok = peers.iter().all(|peer| peer.objection.is_none());
        if ok {
            change::decide(&difference.findings, Force::Given, &change.config.file)?;
        }
        Ok(ConfigChecked { ok, peers, unchecked: None })
    })
    .await
}

async fn show_diff<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    scope: Params<Scope>,
    request: Body<ConfigText>,
) -> Response {
    respond(async {
        let scope = params(scope)?;
        let config = body(request)?;
        if api.config(None).await?.text == config.text {
            // A node that has just started may lack a newer version. Without a quorum, it compares with its own.
            let _ = tokio::time::timeout(DIFF_REFRESH_TIMEOUT, api.refresh()).await;
        }
        let (mut change, allowed) =
            change::admit_for_review(api.as_ref(), caller.role, config, origin(&caller)).await?;
        change.is_trial = scope.trial;
        let depth = scope.depth.min(*allowed.as_ref().unwrap_or(&Depth::Text));
        let mut difference = change::review(api.as_ref(), &change, depth).await?.difference;
        if let Err(why) = allowed
            && depth < scope.depth
        {
            let what = format!("only the text was checked, and not the nodes: {why}");
            difference.add(vec![Finding::general(Cause::NotTested, what, "")]);
        }
        Ok(difference)
    })
    .await
}

async fn apply<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<ApplyConfig>,
) -> Response {
    command(request, async |request| {
        let ApplyConfig { text, file, files, sources, author, comment, if_version, confirm_within_ms, force } =
            request;
        if api.config(None).await?.text == text {
            api.refresh().await?;
        }
        let taken = sources.clone();
        let config = ConfigText { text, file, files, sources };
        let change = change::admit(api.as_ref(), caller.role, config, origin(&caller)).await?;
        let order = Order { author: author.clone(), comment, if_version, confirm_within_ms, force };
        let (_, applied) = change::carry_out(api.as_ref(), change, order).await?;
        api.record_bases(caller.remote_name(), &author, &taken).await;
        Ok(applied)
    })
    .await
}

fn origin(caller: &ConnectedCaller) -> Origin {
    Origin::Command { remote: caller.remote_name().map(str::to_owned) }
}

/// The configuration version of each node with traffic, as far as it is known.
pub fn nodes(facts: &Facts) -> Vec<NodeApplied> {
    let carries_traffic = facts.members.iter().filter(|member| !member.witness);
    let node = carries_traffic.map(|member| NodeApplied {
        node: member.name.clone(),
        version: if member.here {
            Some(facts.config.running)
        } else {
            member.report.as_ref().map(|report| report.config_version)
        },
        age_ms: member.report_age_ms,
        connected: member.connected,
    });
    node.collect()
}

async fn rollback<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    scope: Params<Scope>,
    request: Body<RollBack>,
) -> Response {
    command(request, async |request: RollBack| {
        let author = request.author.clone();
        let rolled = roll_back(api.as_ref(), caller.role, request, params(scope)?.depth).await?;
        if rolled.applied.as_ref().is_some_and(|applied| applied.changed) {
            api.take_bases_back(caller.remote_name(), &author, rolled.difference.version).await;
        }
        Ok(rolled)
    })
    .await
}

async fn confirm<A: ConfigApi>(State(api): State<Arc<A>>, request: Body<ConfirmConfig>) -> Response {
    command(request, async |ConfirmConfig { version, author }| {
        let waiting = api.facts().config.confirmation.map(|waiting| waiting.version);
        let Some(version) = version.or(waiting) else {
            let remedy = "see `cygnet config history`";
            return Err(ApiError::new(ErrorCode::Refused, "nothing waits for a confirmation", remedy));
        };
        Ok(ConfigConfirmed { version: api.confirm_config(version, &author).await? })
    })
    .await
}

impl Command for ApplyConfig {
    fn audit(&self) -> AuditEntry<'_> {
        let force = if self.force { " --force" } else { "" };
        let overwrite =
            if self.sources.values().any(|source| source.overwrite) { " --overwrite" } else { "" };
        let command_line = format!("config apply {}{overwrite}{force}", shortened(&self.file));
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: &self.comment }
    }
}

impl Command for RollBack {
    fn audit(&self) -> AuditEntry<'_> {
        let to = self.version.map_or_else(String::new, |version| format!(" {version}"));
        let command_line = (!self.dry_run).then(|| format!("config rollback{to}"));
        AuditEntry { command_line, author: &self.author, comment: &self.comment }
    }
}

impl Command for ConfirmConfig {
    fn audit(&self) -> AuditEntry<'_> {
        AuditEntry { command_line: Some("config confirm".to_owned()), author: &self.author, comment: "" }
    }
}
