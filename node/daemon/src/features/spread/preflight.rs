//! Checks whether this node's kernel can spread an address, before a configuration is committed.

use cygnet_config::model::{ClusterConfig, Vip};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_netlink::netfilter::spread::check;

/// The problem of the first address with `spread` or `routed`. Blocks on the kernel.
pub(crate) fn problem(new: &ClusterConfig, running: &ClusterConfig) -> Option<Problem> {
    let is_first = !running.vips.iter().any(Vip::is_on_all_nodes);
    let vip = new.vips.iter().find(|vip| is_first && vip.is_on_all_nodes())?;
    let error = check().err()?;
    let key = format!("vip[{}].{}", vip.name, if vip.spread.is_some() { "spread" } else { "routed" });
    let what = format!("the kernel of this node cannot pass packets to other nodes: {error}");
    let remedy = "or remove the key";
    Some(Problem::new(CLUSTER_FILE, key, what, remedy))
}
