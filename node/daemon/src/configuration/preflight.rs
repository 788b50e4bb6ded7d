//! Checks whether this node could run a configuration, with its own file, interfaces, addresses, certificates and
//! keys. Every node does so before a configuration is committed.
//!
//! Only new settings are checked. A certificate or an interface that has disappeared stops what needs it and shows in
//! the status, but must not prevent other changes. A port that another program uses is no objection either: it may be
//! free in a moment, and is tried again every second.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{
    Certificate, ClusterConfig, DataPath, Direct, DsrBinding, NodeConfig, SecretSource, Service, Transport,
    Vip,
};
use cygnet_config::{CLUSTER_FILE, NODE_FILE, Problem, locate, vip_settings};
use cygnet_ha::consensus::CertificateSet;
use cygnet_ha::vip::speaker::vrrp::PRIORITY_OWNER;
use cygnet_ha::vip::{Mode, VipSettings, VirtualRoute, shown};
use cygnet_netlink::kernel::{Kernel, Snapshot};
use cygnet_netlink::occupant;
use cygnet_netlink::source::resolve_route;
use cygnet_traffic::log;
use cygnet_traffic::plan::{check_files, check_rule_files};
use cygnet_traffic::tls::KeptCertificates;
use ipnet::IpNet;
use tokio::runtime::Handle;

use super::guard;
use crate::drain::file::DrainFile;
use crate::drain::other_daemon;
use crate::forward::preflight::Preflight;
use crate::network::address_check::{self, interface_remedy, meant, own_interface};
use crate::reconciler::running::{FILE, check, problem_lines};
use crate::secrets::{keys, passwords};
use crate::{acme, hooks, page};

/// Reading links, addresses and routes takes a quarter of a second for the largest table; the other nodes wait 3 s for
/// the result.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a certificate that has just been stored on another node. Together with the kernel's
/// time it is less than those 3 s.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_millis(900);

/// Checks a configuration against this node. `running` is the current configuration, `kept` the certificates
/// that the cluster stores; `None`: they arrive later, with the log. Blocks on files and on the kernel; to be
/// called on one of tokio's threads for blocking calls.
pub(crate) fn preflight(
    node: &NodeConfig,
    running: &ClusterConfig,
    kept: Option<&Arc<KeptCertificates>>,
    text: &str,
) -> Result<(), String> {
    examine(node, running, kept, text, None)
}

/// Inputs of the checks that precede a change of the configuration. An upgrade skips these checks.
#[derive(Default)]
pub(crate) struct Change {
    /// The own addresses of the other nodes; `None` if they are unknown, or if another node checks them.
    pub(crate) elsewhere: Option<Vec<IpAddr>>,
}

/// [`preflight`] before a change. Also checks the addresses for typing errors.
pub(crate) fn check_change(
    node: &NodeConfig,
    running: &ClusterConfig,
    kept: &Arc<KeptCertificates>,
    text: &str,
    change: &Change,
) -> Result<(), String> {
    examine(node, running, Some(kept), text, Some(change))
}

fn examine(
    node: &NodeConfig,
    running: &ClusterConfig,
    kept: Option<&Arc<KeptCertificates>>,
    text: &str,
    change: Option<&Change>,
) -> Result<(), String> {
    let checked = check(node, text)?;
    // A witness carries no traffic.
    if node.members.iter().any(|member| member.name == node.name && member.witness) {
        return Ok(());
    }
    let mut new = with_new_files(&checked.cluster, running);
    match kept {
        Some(kept) => await_certificates(&new, kept),
        None => leave_out_kept(&mut new),
    }
    let mut problems = acme::preflight::problems(node, &checked.cluster, running, kept.map(Arc::as_ref));
    let kept = kept.map_or_else(Arc::default, Arc::clone);
    problems.extend(check_files(&new, node.countries.as_deref(), &kept));
    problems.extend(check_rule_files(&new, running));
    problems.extend(passwords::missing(&new, &kept));
    problems.extend(hooks::missing(&new));
    problems.extend(new.page.iter().flat_map(|it| page::problems(it, &kept)));
    if change.is_some() {
        let known = guard::own_files(node, running);
        problems
            .extend(guard::own_files(node, &checked.cluster).into_iter().filter(|one| !known.contains(one)));
    }
    problems.extend(log::check_files(&new, running));
    let links =
        || read_network().into_iter().flat_map(|it| it.links).map(|link| (link.index, link.name)).collect();
    let forwarding = Preflight { vips: &checked.vips, new: &checked.cluster, running, links: &links };
    problems.extend(forwarding.kernel_problems(change.is_some()));
    if let Some(change) = change {
        problems.extend(
            forwarding.layout_problems(change.elsewhere.as_ref().is_none_or(|others| !others.is_empty())),
        );
    }
    let needs = NetworkNeeds::new(node, &checked.vips, &checked.cluster, running);
    if !needs.is_empty() {
        let snapshot = read_network()?;
        problems.extend(needs.missing_in(&snapshot));
        if let Some(change) = change {
            problems.extend(needs.own_addresses_in(&snapshot));
            problems.extend(needs.wrong_interfaces_in(&snapshot));
            problems.extend(needs.other_balancer_in(&snapshot, node));
            problems.extend(needs.unreachable_gateways_in(&snapshot));
            problems.extend(needs.unknown_listeners_in(&snapshot, &checked.cluster, change));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    for problem in &mut problems {
        locate(problem, CLUSTER_FILE, FILE, text);
    }
    Err(problem_lines(&problems))
}

/// Waits for certificates that are stored but have not reached this node, so that a configuration can name
/// one right after it was added.
fn await_certificates(cluster: &ClusterConfig, kept: &KeptCertificates) {
    let (names, mut kept) = (cluster.stored_secrets(), kept.watch());
    let all_there = |set: &Arc<CertificateSet>| names.keys().all(|name| set.contains_key(*name));
    if all_there(&kept.borrow()) {
        return;
    }
    if let Ok(runtime) = Handle::try_current() {
        // The caller reports certificates that are still missing.
        let _ = runtime
            .block_on(async { tokio::time::timeout(CERTIFICATE_TIMEOUT, kept.wait_for(all_there)).await });
    }
}

fn leave_out_kept(cluster: &mut ClusterConfig) {
    if let Some(page) = &mut cluster.page {
        page.tls.take_if(|tls| matches!(tls.certificate, Certificate::Cluster(_)));
    }
    for service in &mut cluster.services {
        service.tls.take_if(|tls| matches!(tls.certificate, Certificate::Cluster(_)));
        if let Some(check) = &mut service.check {
            check.password.take_if(|place| matches!(place, SecretSource::Cluster(_)));
        }
    }
    for local in cluster.vips.iter_mut().filter_map(|vip| vip.check.as_mut()) {
        local.check.password.take_if(|place| matches!(place, SecretSource::Cluster(_)));
    }
    for hook in &mut cluster.hooks {
        hook.secret.take_if(|place| matches!(place, SecretSource::Cluster(_)));
    }
}

pub(crate) fn read_network() -> Result<Snapshot, String> {
    let runtime = Handle::try_current().map_err(|error| error.to_string())?;
    let read = async {
        let kernel = Kernel::connect()?;
        tokio::time::timeout(KERNEL_TIMEOUT, kernel.snapshot()).await?
    };
    runtime.block_on(read).map_err(|error| format!("interfaces and addresses cannot be read: {error}"))
}

/// The configuration without the settings whose files this node has loaded already, or was configured to
/// load.
fn with_new_files(cluster: &ClusterConfig, running: &ClusterConfig) -> ClusterConfig {
    let mut new = cluster.clone();
    if running.acls == new.acls {
        new.acls.clear();
    }
    if let (Some(page), Some(old)) = (&mut new.page, &running.page) {
        page.tls.take_if(|tls| old.tls.as_ref() == Some(tls));
    }
    new.hooks.retain(|hook| !running.hooks.contains(hook));
    for vip in &mut new.vips {
        let known = running.vips.iter().any(|old| old.name == vip.name && old.check == vip.check);
        vip.check.take_if(|_| known);
    }
    for service in &mut new.services {
        let Some(old) = same(running, service) else { continue };
        if old.tls == service.tls {
            service.tls = None;
        }
        if let Some(check) = &mut service.check
            && old.check.as_ref().is_some_and(|old| old.password == check.password)
        {
            check.password = None;
        }
        if let Some(check) = &mut service.check
            && old.check.as_ref().is_some_and(|old| old.tls == check.tls)
        {
            check.tls = None;
        }
        let olds = || old.servers.iter().chain(&old.emergency).chain(&old.abuse);
        for server in service.servers.iter_mut().chain(&mut service.emergency).chain(&mut service.abuse) {
            if olds().any(|old| old.name == server.name && old.tls == server.tls) {
                server.tls = None;
            }
        }
    }
    new
}

fn same<'c>(running: &'c ClusterConfig, service: &Service) -> Option<&'c Service> {
    running.services.iter().find(|old| old.name == service.name)
}

/// The parts of a configuration that need something new from this node's network.
struct NetworkNeeds<'c> {
    vips: Vec<&'c VipSettings>,
    /// The routes whose gateways must be in a network of this node, and were not so before.
    routes: Vec<(&'c VipSettings, &'c VirtualRoute)>,
    sources: Vec<&'c Service>,
    direct: Vec<(&'c Service, &'c Direct)>,
    /// Services with new listen addresses.
    listening: Vec<&'c Service>,
}

impl<'c> NetworkNeeds<'c> {
    fn new(
        node: &NodeConfig,
        vips: &'c [VipSettings],
        cluster: &'c ClusterConfig,
        running: &ClusterConfig,
    ) -> Self {
        let before = vip_settings(node, running, &keys::read).unwrap_or_default();
        let known = |vip: &&VipSettings| {
            let is_it = |old: &VipSettings| {
                let same_place = old.interface == vip.interface && old.virtual_mac == vip.virtual_mac;
                let same_interfaces = old.other_interfaces() == vip.other_interfaces();
                let same_addresses = old.all_addresses().eq(vip.all_addresses());
                old.name == vip.name
                    && same_place
                    && same_interfaces
                    && same_addresses
                    && old.peers == vip.peers
            };
            before.iter().any(is_it)
        };
        let sourced = |service: &&Service| {
            service.source.is_some()
                && service.data_path() != DataPath::Kernel
                && same(running, service).is_none_or(|old| old.source != service.source)
        };
        Self {
            vips: vips.iter().filter(|vip| !known(vip)).collect(),
            routes: routes_to_own_networks(vips)
                .filter(|(_, route)| !routes_to_own_networks(&before).any(|(_, old)| old.via == route.via))
                .collect(),
            sources: cluster.services.iter().filter(sourced).collect(),
            direct: cluster
                .services
                .iter()
                .filter(|service| same(running, service).is_none_or(|old| old.dsr != service.dsr))
                .filter_map(|service| Some((service, service.dsr.as_ref()?)))
                .collect(),
            listening: cluster
                .services
                .iter()
                .filter(|service| {
                    same(running, service).is_none_or(|old| old.listeners().ne(service.listeners()))
                })
                .collect(),
        }
    }

    fn is_empty(&self) -> bool {
        let no_addresses = self.vips.is_empty() && self.routes.is_empty() && self.listening.is_empty();
        no_addresses && self.sources.is_empty() && self.direct.is_empty()
    }

    /// Finds virtual addresses that are this node's own: if another node took one, both would have it.
    fn own_addresses_in(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let held = |vip: &&&VipSettings| vip.mode == Mode::Hold && vip.priority != PRIORITY_OWNER;
        let taken = self.vips.iter().filter(held).filter_map(|vip| {
            let own = |address: IpAddr| Some((address, own_interface(address, snapshot)?));
            let (address, interface) = vip.all_addresses().find_map(own)?;
            let what = format!("\"{address}\" is the own address of {interface} on this node");
            let remedy = "choose an address that no machine has".to_owned();
            Some(Problem::new(CLUSTER_FILE, format!("vip[{}].address", vip.name), what, remedy))
        });
        taken.collect()
    }

    /// Finds a machine of another pair that still runs: keepalived or ucarp is there, and has one of the new virtual
    /// addresses, or a port on it is taken.
    fn other_balancer_in(&self, snapshot: &Snapshot, node: &NodeConfig) -> Option<Problem> {
        let is_used = |address: &IpAddr| {
            let is_taken = |service: &&Service| {
                let listen = service.listeners().filter_map(cygnet_config::model::Endpoint::inet);
                let mut listen = listen.filter(|at| at.ip() == *address || at.ip().is_unspecified());
                listen.any(|at| occupant::of(at, service.transport == Transport::Udp).is_some())
            };
            snapshot.addresses.iter().any(|own| own.address == *address && !own.ours)
                || self.listening.iter().any(is_taken)
        };
        let mut held = self.vips.iter().filter(|vip| vip.mode == Mode::Hold).peekable();
        held.peek()?;
        let daemon = other_daemon::find().filter(|_| !DrainFile::open(&node.state_dir).watches())?;
        let vip = held.find(|vip| vip.all_addresses().any(|address| is_used(&address)))?;
        let what =
            format!("{daemon} runs on this node, and {} or its ports are in use", shown(&vip.addresses));
        let remedy = "stop it, or run `cygnet node watch` on this node first (change-over.md)";
        Some(Problem::new(CLUSTER_FILE, format!("vip[{}]", vip.name), what, remedy))
    }

    /// Finds listen addresses that no node has.
    fn unknown_listeners_in(
        &self,
        snapshot: &Snapshot,
        cluster: &ClusterConfig,
        change: &Change,
    ) -> Vec<Problem> {
        let Some(elsewhere) = change.elsewhere.as_ref().filter(|_| !snapshot.truncated) else {
            return Vec::new();
        };
        let problems = self.listening.iter().flat_map(|service| {
            let missing = address_check::missing(cluster, service, snapshot).into_iter();
            missing.filter(|address| !elsewhere.contains(address)).map(|address| {
                let vips = cluster.vips.iter().flat_map(Vip::all_addresses);
                let own = snapshot.addresses.iter().map(|own| own.address).filter(|own| !own.is_loopback());
                let what = format!("\"{address}\" is no virtual address, and on no interface of any node");
                let remedy = match meant(address, vips).or_else(|| meant(address, own)) {
                    Some(meant) => format!("did you mean \"{meant}\"?"),
                    None => {
                        "add a [[vip]] with it; with mode = \"watch\" if another program moves it".to_owned()
                    }
                };
                Problem::new(CLUSTER_FILE, format!("service[{}].listen", service.name), what, remedy)
            })
        });
        problems.collect()
    }

    /// Virtual addresses that would be on another interface than their network: clients or servers there could not
    /// reach them.
    fn wrong_interfaces_in(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let beside = |vip: &VipSettings| {
            let right = |address: IpAddr| {
                Some((address, address_check::right_interface(address, vip.interface_of(address), snapshot)?))
            };
            let (address, right) = vip.all_addresses().find_map(right)?;
            let what = format!(
                "{address} would be on {}, and belongs to the network of {right}",
                vip.interface_of(address)
            );
            let remedy = interface_remedy(&vip.name, address, right, vip.all_addresses().nth(1).is_some());
            Some(Problem::new(NODE_FILE, format!("vip.{}.interface", vip.name), what, remedy))
        };
        self.vips.iter().filter_map(|vip| beside(vip)).collect()
    }

    /// Finds new routes whose gateways are in no network of this node.
    fn unreachable_gateways_in(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let unreachable = |(vip, route): &(&VipSettings, &VirtualRoute)| {
            let via = route.via?;
            let mut networks = snapshot
                .addresses
                .iter()
                .filter_map(|own| IpNet::new(own.peer.unwrap_or(own.address), own.prefix).ok());
            if networks.any(|network| network.contains(&via))
                || resolve_route(via).is_ok_and(|route| route.gateway.is_none())
            {
                return None;
            }
            let what = format!("the gateway {via} is in no network of this node");
            let remedy = "correct it, or give the virtual address in its network a prefix length";
            Some(Problem::new(CLUSTER_FILE, format!("vip[{}].routes", vip.name), what, remedy))
        };
        self.routes.iter().filter_map(unreachable).collect()
    }

    fn missing_in(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let no_interface = |vip: &&VipSettings| {
            let is_missing = |name: &&str| snapshot.link(name).is_none();
            let what = match vip.other_interfaces().into_iter().find(is_missing) {
                _ if is_missing(&vip.interface.as_str()) => {
                    format!("vip {} is to be on {}", vip.name, vip.interface)
                }
                Some(other) if vip.mode == Mode::Hold => format!("vip {} needs {other}", vip.name),
                _ => return None,
            };
            let names: Vec<&str> = snapshot.links.iter().map(|link| link.name.as_str()).collect();
            let remedy = format!("it has {}; correct the node file", names.join(", "));
            Some(Problem::new(
                NODE_FILE,
                "interface",
                format!("{what}, and this node has no such interface"),
                remedy,
            ))
        };
        let vips = self.vips.iter().filter_map(no_interface);
        let no_source = |service: &&Service| {
            let source = service.source.filter(|source| !source.is_loopback())?;
            let here = snapshot.addresses.iter().any(|own| own.address == source);
            let what = format!("\"{source}\" is on no interface of this node");
            let remedy = "add it there, or remove it: the nodes' own `source` counts".to_owned();
            (!here).then(|| {
                Problem::new(CLUSTER_FILE, format!("service[{}].source", service.name), what, remedy)
            })
        };
        let direct = self.direct.iter().filter_map(|(service, direct)| {
            let (key, what, remedy) = dsr_problem(direct, snapshot)?;
            Some(Problem::new(CLUSTER_FILE, format!("service[{}].dsr.{key}", service.name), what, remedy))
        });
        let no_peer = |vip: &&VipSettings| {
            let is_here = |peer: &IpAddr| snapshot.addresses.iter().any(|own| own.address == *peer);
            (!vip.peers.is_empty() && vip.peers.iter().all(is_here)).then(|| {
                let what = format!(
                    "{} is this node itself: no other router would get its advertisements",
                    shown(&vip.peers)
                );
                let remedy =
                    "add the addresses of the other speakers, or remove it: the multicast group is used then";
                Problem::new(CLUSTER_FILE, format!("vip[{}].peers", vip.name), what, remedy)
            })
        };
        let no_ethernet = |vip: &&VipSettings| {
            let link = snapshot.link(&vip.interface).filter(|link| vip.virtual_mac && !link.is_ethernet)?;
            let what = format!("{} is no Ethernet link, and carries no virtual MAC", link.name);
            let remedy = "remove it, or name another interface in the node file".to_owned();
            Some(Problem::new(CLUSTER_FILE, format!("vip[{}].virtual_mac", vip.name), what, remedy))
        };
        let vips = vips.chain(self.vips.iter().filter_map(no_peer));
        let vips = vips.chain(self.vips.iter().filter_map(no_ethernet));
        vips.chain(self.sources.iter().filter_map(no_source)).chain(direct).collect()
    }
}

/// The routes whose gateways are in no network that comes with the addresses of their own router.
fn routes_to_own_networks(vips: &[VipSettings]) -> impl Iterator<Item = (&VipSettings, &VirtualRoute)> {
    let all = vips.iter().flat_map(|vip| vip.routes.iter().map(move |route| (vip, route)));
    all.filter(|(vip, route)| {
        let on_link = vip.routes.iter().filter(|route| route.via.is_none()).map(|route| route.to);
        route.via.is_some_and(|via| !vip.networks().chain(on_link).any(|network| network.contains(&via)))
    })
}

/// Why this node could not run a DSR service: the key, the cause and the remedy.
fn dsr_problem(direct: &Direct, snapshot: &Snapshot) -> Option<(&'static str, String, String)> {
    let address = direct.address;
    if let Some(own) = snapshot.addresses.iter().find(|own| own.address == address) {
        let on = snapshot.links.iter().find(|link| link.index == own.interface);
        let on = on.map_or_else(|| "an interface".to_owned(), |link| link.name.clone());
        let what = format!("\"{address}\" is on {on} of this node, whose kernel would answer clients itself");
        return Some(("address", what, format!("remove it there: `ip address del {address} dev {on}`")));
    }
    match &direct.binding {
        DsrBinding::Interface(name) if snapshot.link(name).is_none() => {
            let names: Vec<&str> = snapshot.links.iter().map(|link| link.name.as_str()).collect();
            let what = format!("this node has no interface {name}");
            Some(("interface", what, format!("it has {}", names.join(", "))))
        }
        _ => None,
    }
}

/// The handler for preflight requests of other nodes.
pub(crate) fn peer_handler(
    node: &Arc<NodeConfig>,
    running: tokio::sync::watch::Receiver<Arc<crate::reconciler::running::Running>>,
    kept: &Arc<KeptCertificates>,
) -> cygnet_ha::consensus::Preflight {
    let (node, kept) = (Arc::clone(node), Arc::clone(kept));
    Arc::new(move |text: &str| {
        let cluster = Arc::clone(&running.borrow().configured);
        // The requesting node knows the addresses of all nodes, and checks them itself.
        check_change(&node, &cluster, &kept, text, &Change::default())
    })
}

#[cfg(test)]
mod tests {
    use cygnet_config::{parse_cluster, parse_node};
    use cygnet_netlink::kernel::{Address, Link};
    use cygnet_netlink::wire::Mac;

    use super::*;

    const NODE: &str = "name = \"lb1\"\ninterface = \"eth0\"\n[cluster]\nname = \"demo\"\ninsecure = true\n\
                        [[cluster.member]]\nid = 1\nname = \"lb1\"\naddress = \"10.0.0.1:7300\"\n";
    const VIP: &str = "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n";
    const SERVICE: &str = "[[service]]\nname = \"web\"\nlisten = [\"10.0.0.1:80\"]\nsource = \"10.0.0.9\"\n\
                           [[service.server]]\nname = \"s0\"\naddress = \"10.1.0.9:80\"\n";
    const TLS: &str = "[service.tls]\ncertificate = \"/nonexistent/web.crt\"\n";

    fn node() -> NodeConfig {
        parse_node(NODE, "node.toml").unwrap()
    }

    fn cluster(text: &str) -> ClusterConfig {
        parse_cluster(text, "c.toml").unwrap()
    }

    fn told_of(new: &str, running: &str, snapshot: &Snapshot) -> Vec<String> {
        let (node, new, running) = (node(), cluster(new), cluster(running));
        let vips = vip_settings(&node, &new, &keys::read).unwrap();
        let problems = NetworkNeeds::new(&node, &vips, &new, &running).missing_in(snapshot);
        problems.into_iter().map(|problem| problem.what).collect()
    }

    fn machine(interface: &str, address: &str) -> Snapshot {
        let link =
            Link { index: 2, name: interface.to_owned(), mac: Mac([0; 6]), up: true, ..Link::default() };
        let address = Address {
            interface: 2,
            address: address.parse().unwrap(),
            prefix: 24,
            peer: None,
            tentative: false,
            deprecated: false,
            temporary: false,
            global: true,
            ours: false,
        };
        Snapshot { links: vec![link], addresses: vec![address], ..Snapshot::default() }
    }

    #[test]
    fn a_missing_interface_or_source_address_is_rejected() {
        let both = format!("{VIP}{SERVICE}");
        assert_eq!(told_of(&both, "", &machine("eth0", "10.0.0.9")), Vec::<String>::new());
        let problem_lines = told_of(&both, "", &machine("eth1", "10.0.0.8"));
        assert_eq!(problem_lines[0], "vip www is to be on eth0, and this node has no such interface");
        assert_eq!(problem_lines[1], "\"10.0.0.9\" is on no interface of this node");
    }

    #[test]
    fn a_listen_address_that_no_node_has_is_rejected_with_a_suggestion() {
        let problem_lines = |listen: &str, elsewhere: Option<&str>| {
            let service = SERVICE.replace("10.0.0.1:80", listen);
            let (node, new) = (node(), cluster(&format!("{VIP}{service}")));
            let vips = vip_settings(&node, &new, &keys::read).unwrap();
            let running = ClusterConfig::default();
            let elsewhere = elsewhere.map(|address| vec![address.parse().unwrap()]);
            let needs = NetworkNeeds::new(&node, &vips, &new, &running);
            let found = needs.unknown_listeners_in(&machine("eth0", "10.0.0.9"), &new, &Change { elsewhere });
            found
                .into_iter()
                .map(|problem| format!("{}; {}", problem.what, problem.remedy))
                .collect::<Vec<_>>()
        };
        let nobodys = "\"192.0.2.10\" is no virtual address, and on no interface of any node; did you mean \"192.0.2.100\"?";
        assert_eq!(problem_lines("192.0.2.10:80", Some("10.0.0.8")), [nobodys]);
        let right =
            [("192.0.2.100:80", "10.0.0.8"), ("10.0.0.9:80", "10.0.0.8"), ("10.0.0.8:80", "10.0.0.8")];
        for (listen, elsewhere) in right {
            assert_eq!(problem_lines(listen, Some(elsewhere)), Vec::<String>::new(), "{listen}");
        }
        assert_eq!(problem_lines("192.0.2.10:80", None), Vec::<String>::new(), "the others may have it");
    }

    #[test]
    fn a_virtual_address_equal_to_a_node_address_is_rejected() {
        let problem_lines = |own: &str, vip: &str| {
            let (node, new) = (node(), cluster(vip));
            let vips = vip_settings(&node, &new, &keys::read).unwrap();
            let running = ClusterConfig::default();
            let found =
                NetworkNeeds::new(&node, &vips, &new, &running).own_addresses_in(&machine("eth0", own));
            found.into_iter().map(|problem| problem.what).collect::<Vec<_>>()
        };
        assert_eq!(problem_lines("192.0.2.2", VIP), Vec::<String>::new());
        assert_eq!(
            problem_lines("192.0.2.100", VIP),
            ["\"192.0.2.100\" is the own address of eth0 on this node"]
        );
        let watched = VIP.replace("\"hold\"", "\"watch\"");
        assert_eq!(
            problem_lines("192.0.2.100", &watched),
            Vec::<String>::new(),
            "another program has put it there"
        );
    }

    #[test]
    fn peers_that_are_all_this_node_are_rejected() {
        let with_peers = |peers: &str| format!("{VIP}peers = [{peers}]\n");
        let problem_lines = |peers: &str| told_of(&with_peers(peers), VIP, &machine("eth0", "192.0.2.11"));
        assert_eq!(problem_lines("\"192.0.2.11\", \"192.0.2.12\""), Vec::<String>::new());
        assert_eq!(
            problem_lines("\"192.0.2.11\""),
            ["192.0.2.11 is this node itself: no other router would get its advertisements"]
        );
        let running = with_peers("\"192.0.2.11\"");
        assert_eq!(told_of(&running, &running, &machine("eth0", "192.0.2.11")), Vec::<String>::new());
    }

    #[test]
    fn dsr_needs_a_foreign_address_and_a_local_interface() {
        let problem_lines = |place: &str| {
            let text = format!(
                "[[service]]\nname = \"dns\"\n[service.dsr]\naddress = \"10.0.0.80\"\n{place}\n\
                 [[service.server]]\nname = \"s0\"\naddress = \"10.0.0.11:53\"\n{VIP}"
            );
            move |own: &str| told_of(&text, VIP, &machine("eth0", own))
        };
        let with_vip = problem_lines("vip = \"www\"");
        assert_eq!(with_vip("10.0.0.1"), Vec::<String>::new());
        assert_eq!(
            with_vip("10.0.0.80"),
            ["\"10.0.0.80\" is on eth0 of this node, whose kernel would answer clients itself"]
        );
        assert_eq!(problem_lines("interface = \"eth7\"")("10.0.0.1"), ["this node has no interface eth7"]);
    }

    #[test]
    fn existing_problems_do_not_block_unrelated_changes() {
        let both = format!("{VIP}{SERVICE}");
        let more = format!("{both}[[service.server]]\nname = \"s1\"\naddress = \"10.1.0.1:80\"\n");
        assert_eq!(told_of(&more, &both, &machine("eth1", "10.0.0.8")), Vec::<String>::new());
    }

    #[test]
    fn a_missing_certificate_is_rejected_only_if_it_is_new() {
        let with_tls = cluster(&format!("{SERVICE}{TLS}"));
        let files = |running: &ClusterConfig| {
            check_files(&with_new_files(&with_tls, running), None, &Arc::default()).len()
        };
        assert_eq!(files(&ClusterConfig::default()), 1);
        assert_eq!(files(&cluster(SERVICE)), 1);
        assert_eq!(files(&with_tls), 0);
    }

    #[tokio::test]
    async fn preflight_runs_on_a_blocking_thread() {
        let object = tokio::task::spawn_blocking(move || {
            let wrong = NODE.replace("eth0", "no-such-if");
            preflight(&parse_node(&wrong, "node.toml").unwrap(), &ClusterConfig::default(), None, VIP)
        });
        let problem_lines = object.await.unwrap().unwrap_err();
        assert!(
            problem_lines.contains("vip www is to be on no-such-if") && problem_lines.contains("it has "),
            "{problem_lines}"
        );
    }
}
