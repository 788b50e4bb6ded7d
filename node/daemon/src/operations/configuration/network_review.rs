//! Warns of `routes`, prefix lengths and `peers` that do not fit a node's network, and of new ports that are in use.
//! Each node reviews its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::names::FirstNames;
use cygnet_base::vip::{Mode, VipSettings};
use cygnet_config::model::{ClusterConfig, Endpoint, Vip};
use cygnet_config::{all_servers, vip_settings};
use cygnet_ha::vip::driver::preview;
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::routes::diversion::{self, Diversion};

use super::preflight::read_network;
use super::trial::TEXT_SENT_MAX;
use super::{ConfigManager, ports};
use crate::base::secrets::keys;
use crate::base::task;
use crate::features::cluster::membership::other_addresses;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::connections::Gap;

/// Longer than a node waits for its kernel.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of warnings of a node, so that they fit into a response.
const WARNINGS_MAX: usize = 16;

/// The warnings of all nodes that carry traffic. `text` is that of `new`.
pub(super) async fn everywhere(
    manager: &ConfigManager,
    old: &ClusterConfig,
    new: &ClusterConfig,
    text: &str,
) -> Vec<String> {
    // A standalone node refuses a port that is in use, when it checks its own files.
    let has_new_ports = !manager.node.config.standalone && ports::has_new(new, old);
    if !has_new_ports && !has_new_routing(old, new) {
        return Vec::new();
    }
    let unchecked =
        |node: &str, why: &str| format!("routes, peers and ports were not checked on {node}: {why}");
    let own = here(manager, Arc::new(new.clone())).await;
    let mut warnings = own.unwrap_or_else(|why| vec![unchecked(&manager.node.config.name, &why)]);
    if text.len() > TEXT_SENT_MAX {
        let view = manager.node.view();
        warnings.extend(view.balancers().map(|peer| unchecked(&peer.name, "the configuration is too large")));
        return warnings;
    }
    let body = |done| if let PeerResponse::VipWarnings(warnings) = done { Some(warnings) } else { None };
    for response in
        manager.peers.broadcast(None, PeerRequest::ReviewVips(text.to_owned()), TIMEOUT, body).await
    {
        match response {
            Ok(response) => warnings.extend(response.body),
            // The preflight names such a node.
            Err(silent) if matches!(silent.gap, Gap::Disconnected) => {}
            Err(silent) => warnings.push(unchecked(&silent.node, &silent.why)),
        }
    }
    warnings
}

/// This node's warnings that the running configuration does not have.
///
/// # Errors
/// Its interfaces or routes cannot be read.
pub(crate) async fn here(manager: &ConfigManager, new: Arc<ClusterConfig>) -> Result<Vec<String>, String> {
    let manager = manager.clone();
    let review = move || {
        let node = &manager.node.config;
        let running = Arc::clone(&manager.node.running.borrow());
        let members = other_addresses(&manager.node.log.status());
        let snapshot = read_network()?;
        let warnings = |cluster: &ClusterConfig| -> Result<Vec<String>, String> {
            // The preflight reports settings that this node cannot derive.
            let vips = vip_settings(node, cluster, &keys::read).unwrap_or_default();
            let resolved = manager.names.resolved_for_trial(cluster, &running.made_from.names);
            let servers = servers(&resolved).filter_map(Endpoint::inet).map(|at| at.ip()).collect();
            let host = Host { name: &node.name, snapshot: &snapshot, members: &members, servers };
            let mut all = Vec::new();
            for vip in vips.iter().filter(|vip| vip.mode == Mode::Hold) {
                all.extend(host.unlisted_source(vip, &vips));
                all.extend(host.diversions(vip)?);
            }
            Ok(all)
        };
        let known = warnings(&running.configured)?;
        let mut found = warnings(&new)?;
        found.retain(|warning| !known.contains(warning));
        // A witness opens no ports, and nor does a node that is set to coexist.
        if !node.standalone && manager.traffic.is_some() && running.listens {
            found.extend(ports::warnings(&node.name, &new, &running.configured));
        }
        found.truncate(WARNINGS_MAX);
        Ok(found)
    };
    task::spawn_blocking(review).await.unwrap_or_else(|error| Err(error.to_string()))
}

fn has_new_routing(old: &ClusterConfig, new: &ClusterConfig) -> bool {
    let has_other_servers = || servers(old).ne(servers(new));
    let is_affected = |vip: &Vip| {
        let before = old.vips.iter().find(|it| it.name == vip.name && it.mode == vip.mode);
        let has_routes = !vip.routes.is_empty() || !vip.prefixes.is_empty();
        let has_other_routes = before.is_none_or(|it| it.routes != vip.routes || it.prefixes != vip.prefixes);
        (!vip.peers.is_empty() && before.is_none_or(|it| it.peers != vip.peers))
            || (has_routes && (has_other_routes || has_other_servers()))
    };
    new.vips.iter().filter(|vip| vip.mode == Mode::Hold).any(is_affected)
}

fn servers(cluster: &ClusterConfig) -> impl Iterator<Item = &Endpoint> {
    cluster.services.iter().flat_map(all_servers).map(|server| &server.address)
}

/// This node, and the machines that it must reach.
struct Host<'h> {
    name: &'h str,
    snapshot: &'h Snapshot,
    members: &'h [IpAddr],
    servers: BTreeSet<IpAddr>,
}

impl Host<'_> {
    /// A node without other members need not be in its own list.
    fn unlisted_source(&self, vip: &VipSettings, all: &[VipSettings]) -> Option<String> {
        let source = preview::unicast_source(vip, all, self.snapshot)?;
        if self.members.is_empty() || vip.peers.contains(&source) {
            return None;
        }
        let remedy = match self.snapshot.addresses.iter().find(|own| vip.peers.contains(&own.address)) {
            Some(own) => format!("write {source} instead of {}", own.address),
            None => format!("add {source}"),
        };
        Some(format!(
            "vip {}: {} advertises on {} from {source}, which `peers` lacks, so the other nodes discard its \
             advertisements, and two can hold the address at once; {remedy}",
            vip.name, self.name, vip.interface
        ))
    }

    fn diversions(&self, vip: &VipSettings) -> Result<Vec<String>, String> {
        let planned = preview::routes(vip, self.snapshot);
        let wanted: Vec<_> = planned.iter().map(|(_, route)| *route).collect();
        let targets: BTreeSet<IpAddr> =
            self.members.iter().chain(&self.servers).chain(&vip.peers).copied().collect();
        let found = diversion::find(&wanted, &Vec::from_iter(targets))
            .map_err(|error| format!("the routes cannot be read: {error}"))?;
        let mut warnings = Vec::new();
        for (shown, route) in planned {
            let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
            for diversion in found.iter().filter(|it| it.by == route) {
                groups.entry(self.consequence(diversion)).or_default().push(diversion.target.to_string());
            }
            warnings.extend(groups.into_iter().map(|((kind, consequence), targets)| {
                format!(
                    "vip {}: while {} holds it, the route {shown} overrides that node's route to {kind} ({}); {consequence}",
                    vip.name,
                    self.name,
                    FirstNames(&targets)
                )
            }));
        }
        Ok(warnings)
    }

    /// The kind of a diverted machine, and the consequence.
    fn consequence(&self, diversion: &Diversion) -> (&'static str, &'static str) {
        let is_member = self.members.contains(&diversion.target);
        if is_member && diversion.exemption.is_some() {
            ("other members", "Cygnet exempts their addresses, so that the quorum remains")
        } else if is_member {
            ("other members", "unless it leads there too, the quorum is lost, and no rollback is possible")
        } else if self.servers.contains(&diversion.target) {
            ("servers", "unless it leads there too, their requests fail: narrow it, or use --confirm-within")
        } else {
            (
                "`peers`",
                "unless it leads there too, they take the address as well: narrow it, or use --confirm-within",
            )
        }
    }
}
