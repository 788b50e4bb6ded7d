//! Restores the host's settings: at a stop, and permanently with `cygnet forward clean`.

use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, bail};
use cygnet_base::vip::Mode;
use cygnet_netlink::netfilter::forward::{self, Removed};

use super::{ForwardState, journal};
use crate::shared::context::NodeContext;

/// Removes all nftables tables and conntrack entries of a stopped node, and restores the sysctls that it has changed.
///
/// # Errors
/// The node runs, or the kernel refuses.
pub fn clean(state_dir: &Path, api: &Path) -> anyhow::Result<Removed> {
    if UnixStream::connect(api).is_ok() {
        bail!("the node is running, and would install its rules again; stop it first: systemctl stop cygnet");
    }
    forward::remove_all(Some(&journal(state_dir))).context("cannot remove the rules; this needs root")
}

/// Switches IP forwarding off at a stop, if other nodes have taken over. A firewall reload deletes the guard, and no
/// process would be left to restore it. An address that another daemon moves may come back, so it keeps forwarding on.
pub(super) fn stop_forwarding(node: &NodeContext, state: &ForwardState) {
    let is_watched = node.running.borrow().cluster.vips.iter().any(|vip| vip.mode == Mode::Watch);
    if is_watched || !state.is_replaced() {
        return;
    }
    if let Err(error) = forward::stop_forwarding(Some(&journal(&node.config.state_dir))) {
        tracing::warn!(%error, "IP forwarding stays on");
    }
}
