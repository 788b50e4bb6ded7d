//! Validates a node file and a cluster file against each other, and derives the settings that depend on both.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use cygnet_base::vip::{DrainPolicy, PRIORITY_OWNER, Protocol, VipSettings, shown};
use ipnet::IpNet;

use super::forward::{has_proxied_udp, is_released_early};
use super::{spread, sync_group};
use crate::document::locate::locate_all;
use crate::model::{ClusterConfig, DataPath, Endpoint, NodeConfig, Source, Transport, Vip};
use crate::parse::auth::{self, ReadFile};
use crate::text::problem::{CLUSTER_FILE, NODE_FILE, PROBLEMS_MAX, Problem, did_you_mean};
use crate::validate::placement::{is_witness, placement, priority};

/// Validates a node file and a cluster file against each other. The problems have no line numbers, because the models have none;
/// [`crate::locate()`] adds them. Their `file` is [`NODE_FILE`] or [`CLUSTER_FILE`].
#[must_use]
pub fn check_against_node(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let mut problems = blocking_problems(node, cluster);
    problems.extend(unused_sections(node, cluster));
    problems.extend(unused_interfaces(node, cluster));
    problems
}

/// The problems that prevent the node from running the cluster file.
fn blocking_problems(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let mut problems = unsupported_if_standalone(node, cluster);
    if !problems.is_empty() {
        return problems;
    }
    let virtual_addresses = by_address(cluster);
    problems.extend(virtual_sources(node, &virtual_addresses));
    problems.extend(virtual_members(node, &virtual_addresses));
    problems.extend(virtual_servers(cluster, &virtual_addresses));
    problems.extend(virtual_service_sources(cluster, &virtual_addresses));
    problems.extend(unsupported_priorities(node, cluster));
    problems.extend(sync_group::differing_priorities(node, cluster));
    problems.extend(missing_countries(node, cluster));
    if !is_witness(node) {
        problems.extend(
            cluster
                .vips
                .iter()
                .filter(|vip| node.advert_interface(&vip.name).is_none())
                .map(missing_interface),
        );
        problems.extend(shared_ids(node, cluster));
    }
    problems.extend(taken_ports(node, cluster));
    problems
}

/// Why this node cannot run `cluster`, which was parsed from `text`.
#[must_use]
pub fn obstacles(node: &NodeConfig, cluster: &ClusterConfig, text: &str, file: &str) -> Vec<Problem> {
    let mut problems = blocking_problems(node, cluster);
    problems.truncate(PROBLEMS_MAX);
    locate_all(&mut problems, CLUSTER_FILE, file, text);
    problems
}

/// Returns a problem if the node's `source` is a virtual address. Connections to servers must never start from one.
#[must_use]
pub fn virtual_source(node: &NodeConfig, cluster: &ClusterConfig) -> Option<Problem> {
    virtual_sources(node, &by_address(cluster)).into_iter().next()
}

fn by_address(cluster: &ClusterConfig) -> BTreeMap<IpAddr, &Vip> {
    cluster.vips.iter().flat_map(|vip| vip.all_addresses().map(move |address| (address, vip))).collect()
}

fn virtual_sources(node: &NodeConfig, virtual_addresses: &BTreeMap<IpAddr, &Vip>) -> Vec<Problem> {
    let Source::Fixed(sources) = &node.source else { return Vec::new() };
    let virtual_sources =
        sources.iter().filter_map(|source| Some((source, &virtual_addresses.get(source)?.name)));
    let remedy = "write this node's own address, or \"auto\"";
    virtual_sources
        .map(|source| Problem::new(NODE_FILE, "source", virtual_source_message(source), remedy))
        .collect()
}

fn virtual_source_message((address, vip): (&IpAddr, &String)) -> String {
    format!("\"{address}\" is virtual (vip {vip}): a failover would break every connection to the servers")
}

fn virtual_members(node: &NodeConfig, virtual_addresses: &BTreeMap<IpAddr, &Vip>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let all = node.members.iter().flat_map(|member| member.addresses().map(move |address| (member, address)));
    for (member, address) in all {
        if let Some(vip) = virtual_addresses.get(&address.ip()) {
            let what = format!(
                "{address} is virtual (vip {}): the nodes would lose contact when it moves",
                vip.name
            );
            let key = format!("cluster.member[{}].address", member.name);
            problems.push(Problem::new(NODE_FILE, key, what, "write an address that stays on the node"));
        }
    }
    problems
}

/// Reports servers at a virtual address, where the balancer would connect to itself or to its peer.
fn virtual_servers(cluster: &ClusterConfig, virtual_addresses: &BTreeMap<IpAddr, &Vip>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for service in &cluster.services {
        for server in service.all_servers() {
            if let Some(vip) = server.address.inet().and_then(|address| virtual_addresses.get(&address.ip()))
            {
                let what = format!(
                    "{} is virtual (vip {}): the balancer would connect to itself",
                    server.shown_address(),
                    vip.name
                );
                let at = match Some(server) {
                    special_server if special_server == service.emergency.as_deref() => {
                        "emergency".to_owned()
                    }
                    special_server if special_server == service.abuse.as_deref() => "abuse".to_owned(),
                    _ => format!("server[{}]", server.name),
                };
                let key = format!("service[{}].{at}.address", service.name);
                problems.push(Problem::new(
                    CLUSTER_FILE,
                    key,
                    what,
                    "write the address of the server itself",
                ));
            }
        }
    }
    problems
}

/// Reports services whose own `source` is a virtual address.
fn virtual_service_sources(
    cluster: &ClusterConfig,
    virtual_addresses: &BTreeMap<IpAddr, &Vip>,
) -> Vec<Problem> {
    // Connections that the kernel forwards move together with the address.
    let proxied = cluster.services.iter().filter(|service| service.data_path() != DataPath::Kernel);
    let sourced = proxied.filter_map(|service| {
        let address = service.source?;
        let name = &virtual_addresses.get(&address)?.name;
        let remedy =
            "write an address that every node has and keeps, or remove it to use each node's own `source`";
        Some(Problem::new(
            CLUSTER_FILE,
            format!("service[{}].source", service.name),
            virtual_source_message((&address, name)),
            remedy,
        ))
    });
    sourced.collect()
}

/// Reports country entries without a country database: they would match no client, so a denied country would be let in. A
/// witness has no clients, and needs no database.
fn missing_countries(node: &NodeConfig, cluster: &ClusterConfig) -> Option<Problem> {
    let list = cluster.acls.iter().find(|acl| acl.names_countries())?;
    if node.countries.is_some() || is_witness(node) {
        return None;
    }
    let what =
        format!("access list {} has country entries, but this node has no country database", list.name);
    let remedy = "add `countries = \"/usr/share/GeoIP/GeoLite2-Country.mmdb\"` to the node file";
    Some(Problem::new(NODE_FILE, "countries", what, remedy))
}

/// Reports `[vip.NAME]` tables for virtual addresses that the cluster does not have. They do not block a change: the table must
/// exist before its address is added and until it is removed, or the address would use the wrong interface meanwhile.
#[must_use]
pub fn unused_sections(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let names: Vec<&str> = cluster.vips.iter().map(|vip| vip.name.as_str()).collect();
    let mut problems = Vec::new();
    for name in node.per_vip.keys().filter(|name| !names.contains(&name.as_str())) {
        let remedy = match did_you_mean(name, &names) {
            Some(meant) => format!("did you mean [vip.{meant}]?"),
            None if names.is_empty() => "the cluster has no virtual address; remove the section".to_owned(),
            None => format!("the cluster has {}; correct the name or remove the section", names.join(", ")),
        };
        problems.push(Problem::new(
            NODE_FILE,
            format!("vip[{name}]"),
            "no such virtual address in the cluster",
            remedy,
        ));
    }
    problems
}

/// Reports entries of `interfaces` that name no address or route. Like unused tables, they do not block a change.
fn unused_interfaces(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (vip, overrides) in cluster.vips.iter().filter_map(|vip| Some((vip, node.per_vip.get(&vip.name)?))) {
        let used: BTreeSet<IpNet> =
            vip.all_addresses().map(IpNet::from).chain(vip.routes.iter().map(|route| route.to)).collect();
        for unused in overrides.interfaces.keys().filter(|key| !used.contains(key)) {
            let what =
                format!("{unused} is no address of vip {}, and the `to` of none of its routes", vip.name);
            let key = format!("vip[{}].interfaces", vip.name);
            problems.push(Problem::new(NODE_FILE, key, what, "correct the entry, or remove it"));
        }
    }
    problems
}

/// Reports `advskew` with VRRP, and the owner priority with CARP.
fn unsupported_priorities(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let mut problems = Vec::new();
    for vip in &cluster.vips {
        let Some(overrides) = node.per_vip.get(&vip.name) else { continue };
        let is_carp = vip.protocol == Protocol::Carp;
        if overrides.advskew.is_some() && !is_carp {
            let what = format!("{} uses VRRP, which has no advskew", vip.name);
            let key = format!("vip[{}].advskew", vip.name);
            problems.push(Problem::new(
                NODE_FILE,
                key,
                what,
                "write `priority`, 1 to 254; higher is preferred",
            ));
        }
        if overrides.priority == Some(PRIORITY_OWNER) && is_carp {
            let what = format!("{} uses CARP, which has no address owner", vip.name);
            let key = format!("vip[{}].priority", vip.name);
            problems.push(Problem::new(NODE_FILE, key, what, "write 1 to 254, or `advskew = 0`"));
        }
    }
    problems
}

fn missing_interface(vip: &Vip) -> Problem {
    let remedy = format!("add `interface = \"eth0\"` at the top of the node file or in [vip.{}]", vip.name);
    Problem::new(
        NODE_FILE,
        "interface",
        format!("virtual address {} ({}) has no interface here", vip.name, shown(&vip.addresses)),
        remedy,
    )
}

/// Reports services that listen on the port that this node uses for the other nodes.
fn taken_ports(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let own = node.members.iter().find(|member| member.name == node.name);
    let own: Vec<SocketAddr> = own.iter().flat_map(|own| own.addresses()).collect();
    let mut problems = Vec::new();
    let services = cluster.services.iter().filter(|service| service.transport == Transport::Tcp);
    let of_services = services.flat_map(|service| {
        service
            .listeners()
            .filter_map(Endpoint::range)
            .map(|at| (format!("service[{}].listen", service.name), at))
    });
    let of_page =
        cluster.page.iter().flat_map(|page| &page.listen).map(|at| ("page.listen".to_owned(), (*at).into()));
    for (key, listen) in of_services.chain(of_page) {
        let takes = |own: &&SocketAddr| {
            let same_family = listen.ip().is_ipv4() == own.is_ipv4();
            let same_address = listen.ip() == own.ip() || listen.ip().is_unspecified();
            listen.ports().contains(&own.port()) && same_family && same_address
        };
        if let Some(own) = own.iter().find(takes) {
            let what = format!("{listen} takes the port on which this node listens for its peers ({own})");
            let remedy = "choose another port, or name the addresses instead of a wildcard";
            problems.push(Problem::new(CLUSTER_FILE, key, what, remedy));
        }
    }
    problems
}

fn missing_key(vip: &Vip, id: u8, what: String) -> Problem {
    let key = format!("vip[{}].auth.keys[{id}].file", vip.name);
    let remedy = "each node needs the same key in this file, readable only by the user that runs Cygnet";
    Problem::new(CLUSTER_FILE, key, what, remedy)
}

/// Reports virtual addresses that have the same ID on one interface of this node.
fn shared_ids(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let placed: Vec<VipSettings> = cluster.vips.iter().filter_map(|vip| placement(node, vip)).collect();
    let problem = |(at, vip): (usize, &VipSettings)| {
        let other = placed[..at].iter().find(|other| vip.shares_id_with(other))?;
        let what = format!("{} is already used by the vip {} on {}", vip.id, other.name, vip.interface);
        let remedy =
            format!("give each its own id, or another `interface` below [vip.{}] in the node file", vip.name);
        Some(Problem::new(CLUSTER_FILE, format!("vip[{}].id", vip.name), what, remedy))
    };
    placed.iter().enumerate().filter_map(problem).collect()
}

/// The election settings of each virtual address on this node; none on a witness. `read` reads the key files.
///
/// # Errors
/// A virtual address has no interface, or one of its key files cannot be read.
pub fn vip_settings(
    node: &NodeConfig,
    cluster: &ClusterConfig,
    read: ReadFile<'_>,
) -> Result<Vec<VipSettings>, Vec<Problem>> {
    if is_witness(node) {
        return Ok(Vec::new());
    }
    let (mut settings, mut problems) = (Vec::new(), Vec::new());
    for vip in &cluster.vips {
        let Some(placement) = placement(node, vip) else {
            problems.push(missing_interface(vip));
            continue;
        };
        let signed = match vip.auth.as_ref().map(|auth| auth::settings(auth, read)).transpose() {
            Ok(signed) => signed,
            Err((id, what)) => {
                problems.push(missing_key(vip, id, what));
                continue;
            }
        };
        settings.push(VipSettings {
            mode: vip.mode,
            priority: priority(node, vip),
            interval: vip.interval,
            preempt: vip.preempt,
            preempt_delay: vip.preempt_delay,
            drain_policy: DrainPolicy {
                for_connections_only: is_released_early(cluster, vip),
                has_udp_service: has_proxied_udp(cluster, vip),
                ..vip.drain_policy
            },
            password: vip.password.clone(),
            auth: signed,
            checksum: vip.checksum,
            peers: vip.peers.clone(),
            min_ttl: vip.min_ttl,
            sync_group: vip.sync_group.clone(),
            virtual_mac: vip.virtual_mac,
            announce_interval: vip.announce_interval,
            probes: vip.probes,
            spread: spread::settings(node, vip),
            routed: vip.routed,
            ports: spread::ports(cluster, vip),
            ..placement
        });
    }
    if problems.is_empty() { Ok(settings) } else { Err(problems) }
}

/// The settings that need a node file, if the node has none.
fn unsupported_if_standalone(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    if !node.standalone {
        return Vec::new();
    }
    let problem =
        |key, what, remedy| Problem::new(CLUSTER_FILE, key, format!("{what} needs a node file"), remedy);
    let grow =
        "remove it, and run `cygnet cluster grow ADDRESS` on the running node (docs/start/to-a-pair.md)";
    let vips =
        cluster.vips.iter().map(|vip| problem(format!("vip[{}]", vip.name), "a virtual address", grow));
    let init = "remove it, or write a node file and create a cluster (docs/start/tutorial.md)";
    let acls = cluster.acls.iter().filter(|acl| acl.names_countries());
    let acls = acls.map(|acl| problem(format!("acl[{}]", acl.name), "a country entry", init));
    let hooks = cluster.hooks.iter().filter(|hook| hook.certificate.is_some());
    let hooks = hooks.map(|hook| problem(format!("hook[{}]", hook.name), "the export of a key", init));
    vips.chain(acls).chain(hooks).collect()
}
