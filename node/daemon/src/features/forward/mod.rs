//! Kernel forwarding (`forward = "kernel"`). All nodes have the same nftables rules at all times, and copies of each
//! other's conntrack entries, so connections continue when a node dies. The rules stay when this process ends.
//!
//! Six tasks run side by side, so that none waits for another's calls into the kernel:
//!
//! | module | job |
//! |---|---|
//! | `ruleset` | installs the rules that `rules.rs` derives from the plan, repairs them, and moves UDP flows off failed servers |
//! | `failures::tcp` | reports the servers that refuse connections |
//! | `sync` | exchanges conntrack entries with the other nodes, frees source ports, and writes the log |
//! | `sessions` | resets the connections of servers that are down and of refused clients, and ends the flows to removed servers |
//! | `keepalive` | keeps the entries of quiet connections from expiring, and ends those that are dead |
//! | `readiness` | finds firewalls and a full table, which keep this node from forwarding |

pub(crate) mod bans;
mod clean;
mod denied;
mod failures;
mod keepalive;
mod ledger;
mod local_clients;
mod log;
mod ports;
pub(crate) mod preflight;
mod readiness;
mod refusals;
mod removed;
mod rules;
mod ruleset;
mod samples;
mod sessions;
mod state;
pub mod status;
mod sync;
#[cfg(test)]
mod tests;
mod unreplied;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cygnet_ha::vip::Role;
use cygnet_netlink::netfilter::conntrack::Connection;
use cygnet_netlink::netfilter::forward::is_local;

pub use clean::clean;
pub(crate) use log::number;
pub(crate) use state::{ForwardState, KernelTally};

use crate::features::health::Monitor;
use crate::features::probes::Probes;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::tasks::Tasks;

/// The subject of events that concern all services.
const SUBJECT: &str = "kernel forwarding";

/// The remedy for a firewall that drops forwarded packets.
const PERMIT: &str = "accept `ct status dnat` in its forward chain; with Docker: \
    iptables -I DOCKER-USER -m conntrack --ctstate DNAT -j ACCEPT (docs/services/forward.md)";

/// The handles of the tasks.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) state: Arc<ForwardState>,
}

impl Lifecycle for Handles {
    const NAME: &'static str = "forward";
    /// The rules and the connections are in the kernel.
    type UpgradeData = ();

    async fn finish(&self) {
        self.state.flush().await;
    }

    fn upgrade_data(&self) {}

    async fn close(self: Arc<Self>, end: End) {
        if end == End::Stop {
            clean::stop_forwarding(&self.node, &self.state);
        }
    }
}

/// The virtual addresses that are on this node, or about to be.
pub(crate) fn held(node: &NodeContext) -> BTreeSet<IpAddr> {
    let views = node.vip_views();
    let held = views.iter().filter(|view| view.role == Role::Active || view.address_present);
    held.flat_map(|view| &view.addresses).copied().collect()
}

/// Whether a connection is local to this node: its client is a program on a former holder, and its server sees the node's own
/// address. No other node could continue it.
fn is_private(node: &NodeContext, connection: &Connection) -> bool {
    let Connection { client, source, .. } = connection;
    source != client && !node.known_virtual().contains(&source.ip()) && is_local(source.ip())
}

/// The file that records the sysctls that this node has changed.
fn journal(state_dir: &Path) -> PathBuf {
    state_dir.join("forward-changes")
}

pub(crate) fn start_tasks(tasks: &mut Tasks, handles: Handles, probes: Arc<Probes>) {
    tasks.spawn_in_charge(ruleset::run(handles.clone()));
    tasks.spawn_in_charge(sync::run(handles.clone()));
    tasks.spawn_in_charge(sessions::run(handles.clone()));
    tasks.spawn_in_charge(failures::tcp::run(handles.clone()));
    tasks.spawn_in_charge(keepalive::run(handles.clone()));
    tasks.spawn_in_charge(readiness::run(handles, probes));
}
