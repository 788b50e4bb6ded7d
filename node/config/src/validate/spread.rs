//! `spread` and `routed`: their restrictions, the ports that they cover, and the division of limits among the nodes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use cygnet_base::vip::spread::{Ports, SPREAD_VIPS_MAX, SpreadHash, SpreadSettings};
use cygnet_base::vip::{Mode, PeerNode};
use cygnet_netlink::netfilter::conntrack;

use crate::document::section::Section;
use crate::finding::{Cause, Finding};
use crate::model::{
    Algorithm, ClusterConfig, DataPath, Endpoint, NodeConfig, PortRange, Referrers, Service, StickyBy,
    Transport, Vip,
};
use crate::text::problem::{CLUSTER_FILE, Fault, Problem, Report};

/// The key that puts an address on all nodes.
fn key_of(vip: &Vip) -> &'static str {
    if vip.spread.is_some() { "spread" } else { "routed" }
}

/// Reports the addresses that cannot be on all nodes.
pub(crate) fn refuse_unfit_vips(sections: &[Section<'_>], vips: &[Option<Vip>], report: &mut Report<'_>) {
    let vips = sections.iter().zip(vips).filter_map(|(section, vip)| Some((section, vip.as_ref()?)));
    for (earlier, (section, vip)) in vips.filter(|(_, vip)| vip.is_on_all_nodes()).enumerate() {
        let fault = if vip.mode == Mode::Watch {
            let what = "the other daemon moves the address, and expects it on one node only";
            Fault::new(what, "remove it, or write mode = \"hold\"")
        } else if vip.virtual_mac {
            Fault::new(
                "several nodes have the address, and a virtual MAC can be on one only",
                "remove it, or `virtual_mac`",
            )
        } else if earlier == SPREAD_VIPS_MAX {
            let what = format!("more than {SPREAD_VIPS_MAX} virtual addresses have `spread` or `routed`");
            Fault::new(what, "put several into one [[vip]], with `addresses` or `unadvertised`")
        } else {
            continue;
        };
        section.fault(report, key_of(vip), fault);
    }
}

/// Reports transparent services on such addresses. `sections` are those of the cluster's services.
pub(crate) fn refuse_unfit_services(
    cluster: &ClusterConfig,
    sections: &[&Section<'_>],
    report: &mut Report<'_>,
) {
    let (services, referrers) = (cluster.services.iter().zip(sections), cluster.referrers());
    for (service, section) in services.filter(|(service, _)| service.transparent) {
        if let Some(vip) = proxying_vips(cluster, &referrers, service).find(|vip| vip.is_on_all_nodes()) {
            let what = format!(
                "vip {} has `{}`, and the servers would send the responses for all nodes to one gateway",
                vip.name,
                key_of(vip)
            );
            section.fault(
                report,
                "transparent",
                Fault::new(what, "remove it, and use `proxy_protocol` or `forwarded`"),
            );
        }
    }
}

/// Finds services whose clients lose their server because they reach several nodes.
pub(crate) fn split_clients(cluster: &ClusterConfig) -> Vec<Finding> {
    let referrers = cluster.referrers();
    let finding = |service: &Service| {
        let vip = proxying_vips(cluster, &referrers, service)
            .find(|vip| vip.spread == Some(SpreadHash::SourcePort))?;
        let what = format!(
            "vip {} spreads the connections of one client over the nodes, which may choose different servers for a new client",
            vip.name
        );
        let remedy = "write spread = \"source-hash\", or algorithm = \"source-hash\"";
        let key = format!("{}[{}].sticky", service.table(), service.name);
        Some(Finding::new(Cause::SplitClients, Problem::new(CLUSTER_FILE, key, what, remedy)))
    };
    let is_at_risk = |service: &&Service| {
        let is_hashed = service.algorithm == Algorithm::SourceHash { with_port: false };
        service.sticky.is_some() && service.sticky_by == StickyBy::Address && !is_hashed
    };
    cluster.services.iter().filter(is_at_risk).filter_map(finding).collect()
}

/// This node's settings, if the address is on all nodes.
pub(crate) fn settings(node: &NodeConfig, vip: &Vip) -> Option<SpreadSettings> {
    let id = node.members.iter().find(|member| member.name == node.name).map_or(0, |member| member.id);
    let own = || PeerNode { id, name: node.name.clone() };
    vip.is_on_all_nodes().then(|| SpreadSettings { hash: vip.spread, node: own(), weight: node.weight })
}

/// The ports of the services on a virtual router's addresses.
pub(crate) fn ports(cluster: &ClusterConfig, vip: &Vip) -> Ports {
    let mut ports = Ports::default();
    for service in &cluster.services {
        let listeners = service.listeners().filter_map(Endpoint::range);
        let listeners =
            listeners.flat_map(|range| sockets_of(vip, range.first()).map(move |at| range.with_ip(at.ip())));
        if service.has_http3() {
            let sockets = service.listen.iter().filter_map(Endpoint::inet).flat_map(|at| sockets_of(vip, at));
            ports.proxied.extend(sockets.map(|at| (conntrack::Transport::Udp, at)));
        }
        match (service.data_path(), service.transport) {
            (DataPath::Proxy, Transport::Tcp) => {
                ports.proxied.extend(
                    listeners.flat_map(PortRange::addresses).map(|at| (conntrack::Transport::Tcp, at)),
                );
            }
            (DataPath::Proxy, Transport::Udp) => {
                ports.proxied.extend(
                    listeners.flat_map(PortRange::addresses).map(|at| (conntrack::Transport::Udp, at)),
                );
            }
            (_, Transport::Tcp) => ports.of_holder.extend(listeners),
            (_, Transport::Udp) => {}
        }
    }
    let page = cluster.page.iter().flat_map(|page| &page.listen);
    ports.of_holder.extend(page.flat_map(|at| sockets_of(vip, *at)).map(PortRange::from));
    ports
}

/// The addresses of a virtual router, with the port, that a listener covers.
fn sockets_of(vip: &Vip, listener: SocketAddr) -> impl Iterator<Item = SocketAddr> {
    let covers = move |address: &IpAddr| {
        *address == listener.ip() || listener.ip().is_unspecified() && listener.is_ipv4() == address.is_ipv4()
    };
    vip.all_addresses().filter(covers).map(move |address| SocketAddr::new(address, listener.port()))
}

/// The virtual routers whose clients the proxy may lead to a service, directly or by routes and rules.
fn proxying_vips<'c>(
    cluster: &'c ClusterConfig,
    referrers: &Referrers<'c>,
    service: &'c Service,
) -> impl Iterator<Item = &'c Vip> + use<'c> {
    let (mut entries, mut seen) = (vec![service], BTreeSet::from([service.name.as_str()]));
    let mut next = 0;
    while let Some(target) = entries.get(next).copied() {
        let leading = referrers.of(&target.name).iter().copied();
        entries.extend(leading.filter(|other| seen.insert(&other.name)));
        next += 1;
    }
    entries.retain(|entry| entry.data_path() == DataPath::Proxy);
    cluster.vips.iter().filter(move |vip| {
        let mut listeners = entries.iter().flat_map(|entry| entry.listeners()).filter_map(Endpoint::inet);
        listeners.any(|at| sockets_of(vip, at).next().is_some())
    })
}

/// The configuration with this node's part of each connection limit. `share` gives this node's weight and the total
/// weight of the nodes that serve a virtual address; `None` if one node serves it alone. A service on several addresses
/// gets the largest part. `draining` gives the connections that nodes without a share still have to a service, or to one
/// of its servers; only the rest of a limit is divided.
#[must_use]
pub fn divide_limits(
    cluster: &ClusterConfig,
    share: impl Fn(&str) -> Option<(u32, u32)>,
    draining: impl Fn(&str, Option<&str>) -> u32,
) -> ClusterConfig {
    let (mut divided, referrers) = (cluster.clone(), cluster.referrers());
    for (service, whole) in divided.services.iter_mut().zip(&cluster.services) {
        let shares: Option<Vec<(u32, u32)>> =
            proxying_vips(cluster, &referrers, whole).map(|vip| share(&vip.name)).collect();
        let shares = shares.unwrap_or_default();
        // Rounded up, because 0 would mean no limit.
        let divide = |limit: &mut u32, used: u32| {
            let rest = limit.saturating_sub(used).max(1).min(*limit);
            let part = |(own, total): &(u32, u32)| {
                (u64::from(rest) * u64::from(*own)).div_ceil(u64::from(*total).max(1))
            };
            *limit = shares.iter().map(part).max().and_then(|part| part.try_into().ok()).unwrap_or(*limit);
        };
        divide(&mut service.max, draining(&whole.name, None));
        divide(&mut service.queue, 0);
        for server in service.all_servers_mut() {
            let used = draining(&whole.name, Some(&server.name));
            divide(&mut server.max, used);
            divide(&mut server.hard, used);
        }
    }
    divided
}
