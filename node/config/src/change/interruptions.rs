//! Names the connections that a change of a `[[vip]]` breaks although their address stays in the configuration. Removed
//! addresses are [`super::losses`].

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::names::FirstNames;
use cygnet_base::vip::{AtDeadline, Mode, VipSettings, shown};
use cygnet_netlink::network::routes::MAIN_TABLE;
use ipnet::IpNet;

use crate::model::{ClusterConfig, NodeConfig, Vip};
use crate::validate::placement::{placement, priority};

/// The warnings for the operator.
#[must_use]
pub fn warnings(node: &NodeConfig, before: &ClusterConfig, after: &ClusterConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    for old in before.vips.iter().filter(|old| !after.vips.contains(old)) {
        for new in &after.vips {
            let remaining: Vec<IpAddr> = old.all_addresses().filter(|it| new.has_address(*it)).collect();
            if remaining.is_empty() {
                continue;
            }
            let addresses = shown(&remaining);
            let effects = match restart(node, old, new) {
                Some(cause) => vec![describe_restart(old, &cause, &addresses)],
                None => [
                    released(old, new, &addresses),
                    joined_group(old, new, before, after),
                    removed_routes(old, new),
                    earlier_deadline(old, new),
                ]
                .into_iter()
                .flatten()
                .collect(),
            };
            warnings.extend(effects.iter().map(|effect| format!("vip {}: {effect}", old.name)));
        }
    }
    warnings
}

/// The settings that decide whether an election continues. A witness has no interfaces.
fn election(node: &NodeConfig, vip: &Vip) -> VipSettings {
    let placed = placement(node, vip)
        .unwrap_or_else(|| VipSettings::new(&vip.name, "", vip.protocol, vip.id, vip.addresses.clone()));
    VipSettings {
        unadvertised: vip.unadvertised.clone(),
        priority: priority(node, vip),
        interval: vip.interval,
        virtual_mac: vip.virtual_mac,
        routed: vip.routed,
        ..placed
    }
}

/// Why the addresses that `old` and `new` have in common get a new election.
fn restart(node: &NodeConfig, old: &Vip, new: &Vip) -> Option<String> {
    let cause = election(node, old).restart_cause(&election(node, new))?;
    Some(if old.name == new.name {
        format!("the change of {cause} restarts the election")
    } else {
        format!("vip {} differs in {cause}, and so has another election", new.name)
    })
}

fn describe_restart(old: &Vip, cause: &str, addresses: &str) -> String {
    if old.mode == Mode::Watch {
        return format!("{cause}; connections to {addresses} that remain on a former active node will break");
    }
    let group = old.sync_group.as_ref().map(|group| format!(" and the rest of sync group {group}"));
    format!(
        "{cause}; {addresses}{} can be unreachable for some seconds, and open connections can break",
        group.unwrap_or_default()
    )
}

fn released(old: &Vip, new: &Vip, addresses: &str) -> Option<String> {
    (old.mode == Mode::Hold && new.mode == Mode::Watch).then(|| {
        format!("the nodes give up {addresses}; all connections break unless another daemon takes over")
    })
}

fn joined_group(old: &Vip, new: &Vip, before: &ClusterConfig, after: &ClusterConfig) -> Option<String> {
    let group = new.sync_group.as_ref()?;
    let members = after.vips.iter().filter(|vip| vip.sync_group == new.sync_group);
    let partner = members
        .filter_map(|member| before.vips.iter().find(|vip| vip.name == member.name))
        .find(|vip| vip.name != old.name && (vip.sync_group.is_none() || vip.sync_group != old.sync_group))?;
    (old.sync_group != new.sync_group).then(|| {
        format!(
            "it joins vip {} in sync group {group}; if they are on different nodes, connections can break, so use \
             `cygnet switchover` first",
            partner.name
        )
    })
}

fn removed_routes(old: &Vip, new: &Vip) -> Option<String> {
    let kept = destinations(new);
    let mut removed = destinations(old);
    removed.retain(|(to, table)| !kept.iter().any(|(wider, other)| other == table && wider.contains(to)));
    let mut networks: Vec<String> = removed.iter().map(|(to, _)| to.to_string()).collect();
    networks.dedup();
    (!networks.is_empty()).then(|| {
        format!(
            "it no longer adds a route to {}; connections break unless the nodes have their own",
            FirstNames(&networks)
        )
    })
}

/// The networks to which the holder adds a route, each with its table.
fn destinations(vip: &Vip) -> Vec<(IpNet, u32)> {
    let networks = vip.prefixes.iter().filter_map(|(address, length)| IpNet::new(*address, *length).ok());
    let routes = vip.routes.iter().map(|route| (route.to, route.table));
    networks.map(|network| (network.trunc(), MAIN_TABLE)).chain(routes).collect()
}

fn earlier_deadline(old: &Vip, new: &Vip) -> Option<String> {
    let deadline = closing_deadline(new)?;
    closing_deadline(old).is_none_or(|before| deadline < before).then(|| {
        format!(
            "any connections that remain from a move more than {} s ago will be reset",
            deadline.as_secs()
        )
    })
}

fn closing_deadline(vip: &Vip) -> Option<Duration> {
    match vip.drain_policy.at_deadline {
        AtDeadline::Close => vip.drain_policy.deadline,
        AtDeadline::Keep => None,
    }
}
