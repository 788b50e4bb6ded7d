//! The addresses that no ban applies to, because that would refuse many clients at once, or a part of the cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cygnet_traffic::access::bans::NetworkSet;
use cygnet_traffic::plan::Plan;
use ipnet::IpNet;

use crate::shared::context::NodeContext;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Protected {
    owners: BTreeMap<IpNet, Owner>,
    all: NetworkSet,
}

#[derive(Debug, PartialEq, Eq)]
enum Owner {
    Member(String),
    Vip(String),
    /// With a service that trusts it.
    Proxy(Arc<str>),
}

impl fmt::Display for Owner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(name) => write!(out, "an address of node {name}"),
            Self::Vip(name) => write!(out, "the virtual address {name}"),
            Self::Proxy(service) => write!(out, "a trusted proxy of service {service}"),
        }
    }
}

impl Protected {
    pub(super) fn find(node: &NodeContext, plan: &Plan) -> Self {
        let proxies = plan.trusted_networks().into_iter();
        let mut owners: BTreeMap<_, _> =
            proxies.map(|(network, service)| (network, Owner::Proxy(service))).collect();
        let running = Arc::clone(&node.running.borrow());
        for vip in &running.cluster.vips {
            owners.extend(vip.all_addresses().map(|address| (address.into(), Owner::Vip(vip.name.clone()))));
        }
        let status = node.log.status();
        for member in &status.members {
            let mut addresses: Vec<IpAddr> =
                member.more.iter().chain([&member.address]).map(SocketAddr::ip).collect();
            addresses.extend(node.log.stored_host_addresses(member.id));
            if member.id == status.id {
                addresses.extend(running.address_check.own.iter().flatten());
            } else if let Some(report) = node.report_of(member.id) {
                addresses.extend(report.addresses.iter().flatten());
            }
            // A standalone node has no address for its peers.
            addresses.retain(|address| !address.is_unspecified());
            owners.extend(
                addresses.into_iter().map(|address| (address.into(), Owner::Member(member.name.clone()))),
            );
        }
        Self { all: owners.keys().copied().collect(), owners }
    }

    /// Describes a protected network that overlaps this one.
    pub(super) fn within(&self, network: IpNet) -> Option<String> {
        if !self.all.overlaps(network) {
            return None;
        }
        let (own, owner) =
            self.owners.iter().find(|(own, _)| network.contains(*own) || own.contains(&network))?;
        Some(format!("{own}, {owner}"))
    }

    /// The protected networks that overlap any of these.
    pub(super) fn among(&self, banned: &NetworkSet) -> NetworkSet {
        self.owners.keys().copied().filter(|network| banned.overlaps(*network)).collect()
    }
}
