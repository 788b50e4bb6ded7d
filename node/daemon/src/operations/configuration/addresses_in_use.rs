//! Finds the new virtual addresses that another machine has already.

use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, NodeConfig, Vip};
use cygnet_config::vip_settings;
use cygnet_ha::vip::Conflict;
use cygnet_ha::vip::driver::find_conflicts;
use tokio::runtime::Handle;

use super::preflight::read_network;
use crate::base::secrets::keys;
use crate::base::task;

/// Probes for the addresses that only `new` has. If this node cannot probe, there is no finding.
pub async fn findings(node: &Arc<NodeConfig>, old: &ClusterConfig, new: &ClusterConfig) -> Vec<Finding> {
    let known: Vec<IpAddr> = old.vips.iter().flat_map(Vip::all_addresses).collect();
    if new.vips.iter().flat_map(Vip::all_addresses).all(|address| known.contains(&address)) {
        return Vec::new();
    }
    let (node, new) = (Arc::clone(node), new.clone());
    let probe = move || {
        let (vips, snapshot) = (vip_settings(&node, &new, &keys::read).ok()?, read_network().ok()?);
        Some(Handle::current().block_on(find_conflicts(
            &vips,
            |address| !known.contains(&address),
            &snapshot,
        )))
    };
    let conflicts = task::spawn_blocking(probe).await.ok().flatten().unwrap_or_default();
    let finding = |Conflict { address, interface, mac, .. }: Conflict| {
        let what = format!(
            "{address} is in use: {mac} responds for it on {interface}, and would compete for its clients"
        );
        Finding::general(Cause::AddressInUse, what, "remove it there, or choose another address")
            .about(address.to_string())
    };
    conflicts.into_iter().map(finding).collect()
}
