//! `cygnet node drain`: the node gives up its addresses and takes none until it is made ready again. `cygnet drain
//! status` then lists the connections that still go through it.

mod consequences;
pub(crate) mod file;
pub(crate) mod reconnect;
mod remaining;
pub(crate) mod routes;
pub mod types;

use std::sync::Arc;

use cygnet_ha::events::Severity;

use crate::api::ApiResult;
use crate::api::types::{Admin, ApiError, ErrorCode};
use crate::connections::OpenConnections;
use crate::context::NodeContext;
use crate::switchover::{Switchover, SwitchoverApi, checks};
use crate::upgrade::UpgradeState;
use file::{DrainFile, Drained};
use types::{NodeSet, SetNode};

pub(crate) struct NodeDrain {
    pub(crate) node: Arc<NodeContext>,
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
    let facts = switchover.facts_before_move().await;
    let mut outcome = consequences::consequences(&facts, change)?;
    if let Some(request) = consequences::hand_over(&outcome, change) {
        let moved = switchover.switch_over(checks::with_target(&facts, request)).await?;
        consequences::record_hand_over(&mut outcome, moved, change.force)?;
    }
    Ok(outcome)
}

impl NodeDrain {
    /// Stores the setting, and waits until the elections know it. Returns whether it has changed.
    async fn set(&self, change: SetNode) -> ApiResult<bool> {
        self.upgrade.check_idle()?;
        let drains = change.admin == Admin::Drain;
        let drained =
            drains.then(|| Drained { author: change.author.clone(), comment: change.comment.clone() });
        let file = Arc::clone(&self.file);
        let set = tokio::task::spawn_blocking(move || file.set(drained)).await;
        let changed = set.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(|error| {
            let what =
                format!("cannot store the setting in {}: {error}", self.node.config.state_dir.display());
            ApiError::new(ErrorCode::Error, what, "nothing was changed; check the disk")
        })?;
        if changed {
            let what = if drains { "drained: gives up its addresses" } else { "made ready again" };
            let why = match change.comment.as_str() {
                "" => format!("by {}", change.author),
                comment => format!("by {}: {comment}", change.author),
            };
            self.node.events.record(Severity::Info, "node", what, why);
        }
        self.node.wait_until(|running| running.drained == drains).await;
        Ok(changed)
    }
}
