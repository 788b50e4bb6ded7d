//! `cygnet node coexist`: a drained node that runs beside another balancer on its machine (docs/migrate/change-over.md).
//!
//! The node binds no port, and treats all virtual addresses as `mode = "watch"`. So it takes nothing from the other
//! programs, but keeps the connections alive when an address moves between them and another node.

use std::time::Duration;

use cygnet_base::time::milliseconds;
use cygnet_base::vip::{Mode, VipSettings};
use cygnet_ha::vip::{Role, VipView};
use tokio::time::{Instant, sleep};

use super::other_daemon;
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::task;
use crate::shared::context::NodeContext;

/// Beyond the four intervals after which a daemon that has just started takes over.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(1);
/// Within the time limit of a request.
const TAKEOVER_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The settings of a virtual address on a node that watches.
pub(crate) fn settings(vip: VipSettings) -> VipSettings {
    VipSettings { mode: Mode::Watch, virtual_mac: false, sync_group: None, ..vip }
}

/// Whether new clients may still arrive at a node that begins to watch: until another router has announced the addresses.
pub(crate) fn may_get_clients(views: &[VipView]) -> bool {
    views.iter().any(|view| view.mode == Mode::Hold || view.moved.under_way)
}

/// Checks that the node can stop watching.
///
/// # Errors
/// [`ErrorCode::Refused`]: keepalived or ucarp still runs here.
pub(crate) async fn check_alone(node: &str) -> ApiResult<()> {
    let Ok(Some(daemon)) = task::spawn_blocking(other_daemon::find).await else { return Ok(()) };
    let error = format!("{daemon} runs on {node}, and both would add and remove the same addresses");
    Err(ApiError::new(
        ErrorCode::Refused,
        error,
        "stop it first; add --force if it only moves other addresses",
    ))
}

/// Waits until other routers hold the addresses that this node has resigned from at `since`. Returns the addresses that
/// are still without a holder when any backup would have taken over.
pub(crate) async fn wait_for_takeover(node: &NodeContext, vips: &[String], since: Instant) -> Vec<String> {
    let cluster = node.running.borrow().cluster.clone();
    let intervals = cluster.vips.iter().filter(|vip| vips.contains(&vip.name)).map(|vip| vip.interval);
    let limit = (intervals.max().unwrap_or_default() * 4 + TAKEOVER_MARGIN).min(TAKEOVER_MAX);
    loop {
        let (views, waited) = (node.vip_views(), since.elapsed());
        let is_taken = |view: &VipView| {
            let is_advertised = view.holder_heard_ms.is_some_and(|age| age < milliseconds(waited));
            view.mode == Mode::Watch && (is_advertised || view.role == Role::Active)
        };
        let left = views.iter().filter(|view| vips.contains(&view.name) && !is_taken(view));
        let left: Vec<String> = left.map(|view| view.name.clone()).collect();
        if left.is_empty() || waited >= limit {
            return left;
        }
        sleep(POLL_INTERVAL).await;
    }
}
