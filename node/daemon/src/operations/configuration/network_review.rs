//! Finds the `routes`, prefix lengths and `peers` that do not fit this node's network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::names::FirstNames;
use cygnet_base::vip::{Mode, VipSettings};
use cygnet_config::finding::{Cause, Finding, worsened};
use cygnet_config::model::{ClusterConfig, Endpoint, Vip};
use cygnet_config::{all_servers, vip_settings};
use cygnet_ha::vip::driver::preview;
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::routes::diversion::{self, Diversion};

use super::ConfigManager;
use super::preflight::read_network;
use crate::base::secrets::keys;
use crate::features::cluster::membership::other_addresses;

/// The findings of `new` that `old` does not have. Blocks on the kernel.
///
/// # Errors
/// The interfaces or routes cannot be read.
pub(super) fn findings(
    manager: &ConfigManager,
    old: &ClusterConfig,
    new: &ClusterConfig,
) -> Result<Vec<Finding>, String> {
    if !has_new_routing(old, new) {
        return Ok(Vec::new());
    }
    let node = &manager.node.config;
    let replicated = Arc::clone(&manager.node.replicated.borrow());
    let members = other_addresses(&manager.node.log.status());
    let snapshot = read_network()?;
    let findings_of = |cluster: &ClusterConfig| -> Result<Vec<Finding>, String> {
        // The preflight reports settings that this node cannot derive.
        let vips = vip_settings(node, cluster, &keys::read).unwrap_or_default();
        let resolved = manager.names.resolved_for_trial(cluster, &replicated.names);
        let servers = servers(&resolved).filter_map(Endpoint::inet).map(|at| at.ip()).collect();
        let host = Host { name: &node.name, snapshot: &snapshot, members: &members, servers };
        let mut all = Vec::new();
        for vip in vips.iter().filter(|vip| vip.mode == Mode::Hold) {
            all.extend(host.unlisted_source(vip, &vips));
            all.extend(host.diversions(vip)?);
        }
        Ok(all)
    };
    Ok(worsened(findings_of(new)?, &findings_of(old)?))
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
    fn unlisted_source(&self, vip: &VipSettings, all: &[VipSettings]) -> Option<Finding> {
        let source = preview::unicast_source(vip, all, self.snapshot)?;
        if self.members.is_empty() || vip.peers.contains(&source) {
            return None;
        }
        let remedy = match self.snapshot.addresses.iter().find(|own| vip.peers.contains(&own.address)) {
            Some(own) => format!("write {source} instead of {}", own.address),
            None => format!("add {source}"),
        };
        let what = format!(
            "vip {}: {} advertises on {} from {source}, which `peers` lacks, so the other nodes discard its \
             advertisements, and two can hold the address at once",
            vip.name, self.name, vip.interface
        );
        Some(Finding::general(Cause::PeerMissing, what, remedy).about(&vip.name).on(self.name))
    }

    fn diversions(&self, vip: &VipSettings) -> Result<Vec<Finding>, String> {
        let planned = preview::routes(vip, self.snapshot);
        let wanted: Vec<_> = planned.iter().map(|(_, route)| *route).collect();
        let targets: BTreeSet<IpAddr> =
            self.members.iter().chain(&self.servers).chain(&vip.peers).copied().collect();
        let found = diversion::find(&wanted, &Vec::from_iter(targets))
            .map_err(|error| format!("the routes cannot be read: {error}"))?;
        let mut findings = Vec::new();
        for (shown, route) in planned {
            let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
            for diversion in found.iter().filter(|it| it.by == route) {
                groups.entry(self.consequence(diversion)).or_default().push(diversion.target.to_string());
            }
            for ((kind, consequence), targets) in groups {
                let what = format!(
                    "vip {}: while {} holds it, the route {shown} overrides that node's route to {kind} ({})",
                    vip.name,
                    self.name,
                    FirstNames(&targets)
                );
                let subject = format!("{} {shown} {}", vip.name, targets.join(" "));
                findings.push(
                    Finding::general(Cause::RouteDiverts, what, consequence).about(subject).on(self.name),
                );
            }
        }
        Ok(findings)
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
