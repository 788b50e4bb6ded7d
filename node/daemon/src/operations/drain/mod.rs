//! `cygnet node drain`: the node gives up its addresses and takes none until it is made ready again. `cygnet drain
//! status` then lists the connections that still go through it.

mod consequences;
pub(crate) mod reconnect;
mod remaining;
mod removal;
pub(crate) mod routes;

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Severity;
use tokio::time::{Instant, timeout};

use crate::base::api::ApiResult;
use crate::base::api::types::{Admin, ApiError, ErrorCode};
use crate::base::task;
use crate::features::connections::OpenConnections;
use crate::features::node_mode::file::{DrainFile, Drained};
use crate::features::node_mode::watching;
use crate::features::verdict::tester;
use crate::operations::switchover::{Switchover, SwitchoverApi, checks, checks_deadline};
use crate::operations::upgrade::UpgradeState;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::tasks::Tasks;
use crate::types::drain::{NodeSet, SetNode};

/// How long the command waits for the disk.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct NodeDrain {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) file: Arc<DrainFile>,
    pub(crate) switchover: Arc<Switchover>,
    pub(crate) connections: Arc<OpenConnections>,
    pub(crate) upgrade: Arc<UpgradeState>,
}

/// Checks the consequences of a change, and hands the addresses over before a drain, so that no connection breaks.
///
/// # Errors
/// An address would have no holder, or clients would suffer, and `force` is not set.
pub async fn prepare(switchover: &impl SwitchoverApi, change: &SetNode) -> ApiResult<NodeSet> {
    let deadline = checks_deadline();
    let facts = checks::narrow(switchover.facts_before_move(change.force, None, deadline).await, &[]);
    let mut outcome = consequences::consequences(&facts, change)?;
    if let Some(request) = consequences::planned_move(&outcome, change) {
        let moved = switchover.switch_over(checks::with_target(&facts, request), deadline).await?;
        consequences::record_move(&mut outcome, moved, change.force)?;
        outcome.warnings.extend(checks::warnings(&facts, &outcome.moved, false));
    }
    Ok(outcome)
}

impl NodeDrain {
    /// Checks a change, and makes it unless it is a dry run.
    async fn change(self: Arc<Self>, change: SetNode) -> ApiResult<NodeSet> {
        let postponed = self.upgrade.postpone();
        let watched = self.file.watches();
        if watched && !change.watch && !change.force {
            watching::check_alone(&self.node.config.name).await?;
        }
        let mut outcome = prepare(&*self.switchover, &change).await?;
        outcome.changed |= watched != change.watch;
        self.count_share_flows(&mut outcome).await;
        if change.dry_run {
            return Ok(outcome);
        }
        // The node may take its addresses back at once, and the maintenance may have broken a site.
        if outcome.changed && change.admin == Admin::Ready {
            tester::retest(&self.switchover.verdicts, !change.force).await;
        }
        // The addresses must be taken back even if the client disconnects meanwhile.
        let task = task::spawn(async move {
            let since = Instant::now();
            let (changed, warning) = self.set(&change).await?;
            drop(postponed);
            outcome.changed = changed;
            outcome.warnings.extend(warning);
            if change.watch && !change.force {
                self.ensure_takeover(&outcome.without_standby, since, &change).await?;
            }
            self.node.wait_until(|running| running.listens != change.watch).await;
            Ok(outcome)
        });
        task.await.unwrap_or_else(|error| Err(ApiError::new(ErrorCode::Error, error.to_string(), "")))
    }

    /// The UDP flows of a spread address follow their buckets to the other nodes.
    async fn count_share_flows(&self, outcome: &mut NodeSet) {
        if outcome.shares.is_empty() {
            return;
        }
        let views = self.node.vip_views();
        let shares = views.iter().filter(|view| outcome.shares.contains(&view.name));
        let addresses: Vec<_> = shares.flat_map(|view| view.addresses.iter().copied()).collect();
        let count = move |traffic: &Traffic| traffic.workers.udp().sessions(&addresses).len();
        outcome.share_flows = Traffic::blocking(self.traffic.as_ref(), count).await;
    }

    /// Makes the node ready again unless other routers take the addresses that it has resigned from.
    async fn ensure_takeover(&self, vips: &[String], since: Instant, change: &SetNode) -> ApiResult<()> {
        let left = watching::wait_for_takeover(&self.node, vips, since).await;
        if left.is_empty() {
            return Ok(());
        }
        let comment = format!("no other router has taken {}", left.join(", "));
        let error = format!("{comment}, so {} is ready again", self.node.config.name);
        self.set(&SetNode { admin: Admin::Ready, watch: false, comment, ..change.clone() }).await?;
        let remedy = "start keepalived or ucarp on another machine first; --force leaves it without a holder";
        Err(ApiError::new(ErrorCode::Refused, error, remedy))
    }

    /// Applies and stores the setting, and waits until the elections know it. Returns whether it has changed, and a
    /// warning if it could not be stored.
    async fn set(&self, change: &SetNode) -> ApiResult<(bool, Option<String>)> {
        self.upgrade.check_idle()?;
        let SetNode { admin, watch: watches, author, comment, .. } = change.clone();
        let drains = admin == Admin::Drain;
        let drained = drains.then_some(Drained { author, comment, watches });
        let changed = self.file.apply(drained);
        if changed {
            let what = match (drains, watches) {
                (true, true) => "this node is set to coexist, and gives up its addresses and ports",
                (true, false) => "this node is drained, and gives up its addresses",
                (false, _) => "this node was made ready again",
            };
            let why = match change.comment.as_str() {
                "" => format!("by {}", change.author),
                comment => format!("by {}: {comment}", change.author),
            };
            self.node.events.record(Severity::Info, "node", what, why);
        }
        self.node.wait_until(|running| (running.drained, running.watches) == (drains, watches)).await;
        Ok((changed, self.store().await.err()))
    }

    /// A node whose disk is full or hangs needs the drain most, so a failure is only a warning.
    async fn store(&self) -> Result<(), String> {
        let file = Arc::clone(&self.file);
        let why = match timeout(STORE_TIMEOUT, task::spawn_blocking(move || file.store())).await {
            Ok(Ok(Ok(()))) => return Ok(()),
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the disk does not respond".to_owned(),
        };
        let what = "the setting does not survive a restart";
        let directory = self.node.config.state_dir.display();
        let why = format!("it cannot be stored in {directory}: {why}; it will be when the disk works");
        self.node.events.record(Severity::Warning, "node", what, why.as_str());
        Err(format!("{what}: {why}"))
    }
}

pub(crate) fn start_tasks(tasks: &mut Tasks, traffic: Arc<Traffic>) {
    tasks.spawn(reconnect::after_moves(tasks.node(), traffic));
}
