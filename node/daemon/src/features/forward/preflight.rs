//! Checks before `config apply` whether this node could forward the new or changed services. Blocks for up to a second.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::vip::{Mode, VipSettings};
use cygnet_config::model::{ClusterConfig, DataPath, Server, Service};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_netlink::netfilter::forward::{Firewall, Forward, Settings, is_local, try_direct_return};
use cygnet_netlink::network::source::resolve_route;
use socket2::{Domain, Socket, Type};

use super::PERMIT;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);

/// A configuration, with the state of this node that is needed to check it.
pub(crate) struct Preflight<'p> {
    pub(crate) vips: &'p [VipSettings],
    pub(crate) new: &'p ClusterConfig,
    pub(crate) running: &'p ClusterConfig,
    /// The names of the interfaces, by index.
    pub(crate) links: &'p dyn Fn() -> BTreeMap<u32, String>,
}

fn forwarded(cluster: &ClusterConfig) -> impl Iterator<Item = &Service> {
    cluster.services.iter().filter(|service| service.data_path() == DataPath::Kernel)
}

fn listen_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    service.listen.iter().filter_map(|at| Some(at.inet()?.ip()))
}

fn problem(service: &Service, key: &str, what: String, remedy: impl Into<String>) -> Problem {
    Problem::new(CLUSTER_FILE, format!("service[{}].{key}", service.name), what, remedy.into())
}

impl Preflight<'_> {
    /// Checks for missing kernel features and blocking firewalls when the first service of a kind is added. A firewall
    /// is no objection to an upgrade (`is_change` is false), because it blocks the running process as well.
    pub(crate) fn kernel_problems(&self, is_change: bool) -> impl Iterator<Item = Problem> {
        let first = |is_such: fn(&&Service) -> bool| {
            forwarded(self.new).find(is_such).filter(|_| !forwarded(self.running).any(|it| is_such(&it)))
        };
        let unsupported = first(|_| true).and_then(|service| {
            let error = Forward::open(Settings { udp_ports: 1024..=u16::MAX, journal: None }).err()?;
            let what = format!("the kernel of this node cannot forward it: {error}");
            Some(problem(service, "forward", what, "or remove forward = \"kernel\""))
        });
        let blocked =
            || self.firewall_problem(first(|service| !service.direct_return).filter(|_| is_change)?);
        let not_direct = first(|service| service.direct_return).and_then(|service| {
            Some(problem(service, "direct_return", try_direct_return().err()?.to_string(), "or remove it"))
        });
        unsupported.or_else(blocked).into_iter().chain(not_direct)
    }

    fn firewall_problem(&self, first: &Service) -> Option<Problem> {
        let translated = || forwarded(self.new).filter(|service| !service.direct_return);
        let servers =
            translated().flat_map(|service| &service.servers).filter_map(|it| Some(it.address.inet()?.ip()));
        let links = (self.links)();
        let of_servers =
            servers.filter_map(|server| links.get(&resolve_route(server).ok()?.interface).cloned());
        let interfaces =
            self.vips.iter().flat_map(interfaces_of).map(str::to_owned).chain(of_servers).collect();
        // A ruleset that cannot be read is no reason to refuse.
        let firewall = Firewall::read(&interfaces).ok()?;
        let chain = translated().flat_map(listen_addresses).find_map(|address| firewall.obstacle(address))?;
        let what = format!(
            "another firewall on this node drops what the kernel forwards: chain `{chain}` (`nft list chain {chain}`)"
        );
        Some(problem(first, "forward", what, format!("{PERMIT}, or remove forward = \"kernel\"")))
    }

    /// The servers whose responses could not return. `has_peers`: the cluster has other nodes that carry traffic.
    pub(crate) fn layout_problems(&self, has_peers: bool) -> Vec<Problem> {
        let (mut problems, mut paths) = (Vec::new(), BTreeMap::new());
        for service in forwarded(self.new) {
            for (server, address) in self.new_servers(service) {
                let key = if service.transparent { "transparent" } else { "direct_return" };
                if !service.transparent && !service.direct_return {
                    let Ok(route) = resolve_route(address.ip()) else { continue };
                    let sources = listen_addresses(service).filter(|it| it.is_ipv4() == address.is_ipv4());
                    for listen in sources.filter(|_| !is_local(address.ip())) {
                        let source =
                            service.source.filter(|it| it.is_ipv4() == listen.is_ipv4()).unwrap_or(listen);
                        // Servers on the same path are checked only once.
                        paths
                            .entry((source, route.interface, route.gateway))
                            .or_insert((service, server, address));
                    }
                } else if has_peers && is_local(address.ip()) {
                    let what =
                        format!("server {} runs on this node, which does not work with `{key}`", server.name);
                    problems.push(problem(
                        service,
                        key,
                        what,
                        format!("remove `{key}`, or use other machines as servers"),
                    ));
                }
            }
        }
        let links = if paths.is_empty() { BTreeMap::new() } else { (self.links)() };
        std::thread::scope(|scope| {
            let mut trials = Vec::new();
            for ((source, interface, gateway), (service, server, address)) in paths {
                let path = Path { source, interface: links.get(&interface), is_on_link: gateway.is_none() };
                if let Some(is_tried) = self.suspicion(&path) {
                    let trial = scope.spawn(move || !is_tried || !responds_to(source, address));
                    trials.push((trial, no_return(service, server, source, is_tried)));
                }
            }
            problems.extend(
                trials.into_iter().filter_map(|(trial, problem)| trial.join().ok()?.then_some(problem)),
            );
        });
        problems
    }

    /// The servers that the running configuration does not reach in the same way.
    fn new_servers<'s>(&self, service: &'s Service) -> Vec<(&'s Server, SocketAddr)> {
        let layout = |it: &Service| (it.listen.clone(), it.source, it.transparent, it.direct_return);
        let old =
            forwarded(self.running).find(|old| old.name == service.name && layout(old) == layout(service));
        let known: BTreeSet<_> =
            old.iter().flat_map(|old| &old.servers).filter_map(|it| it.address.inet()).collect();
        let servers = service.servers.iter().filter_map(|server| Some((server, server.address.inet()?)));
        servers.filter(|(_, address)| !known.contains(address)).collect()
    }

    /// `Some(true)`: the path must be tried; `Some(false)`: it cannot be tried, and looks wrong.
    fn suspicion(&self, path: &Path<'_>) -> Option<bool> {
        let vip = self.vips.iter().find(|vip| vip.has_address(path.source))?;
        let interface = path.interface?;
        if path.is_on_link && vip.interface_of(path.source) == *interface {
            return None;
        }
        if is_local(path.source) {
            return Some(true);
        }
        // The holder of an existing address tries it. A virtual address in the server's network may be its gateway.
        let exists =
            vip.mode == Mode::Watch || self.running.vips.iter().any(|it| it.has_address(path.source));
        let has_gateway =
            !path.is_on_link || self.vips.iter().flat_map(interfaces_of).any(|name| name == *interface);
        (!exists && !has_gateway).then_some(false)
    }
}

/// The interface of each address of a virtual router.
fn interfaces_of(vip: &VipSettings) -> impl Iterator<Item = &str> {
    vip.all_addresses().map(|address| vip.interface_of(address))
}

/// The route to a server, and the address that the server would see.
struct Path<'p> {
    source: IpAddr,
    interface: Option<&'p String>,
    is_on_link: bool,
}

/// False if the server's host responds to this node's own address, but not to `source`. A reset is a response too, so
/// this also works for UDP servers.
fn responds_to(source: IpAddr, server: SocketAddr) -> bool {
    let responds = |source: Option<IpAddr>| {
        let socket = Socket::new(Domain::for_address(server), Type::STREAM, None)?;
        source.map(|source| socket.bind(&SocketAddr::new(source, 0).into())).transpose()?;
        match socket.connect_timeout(&server.into(), CONNECT_TIMEOUT) {
            Err(error) if error.kind() == ErrorKind::TimedOut => Ok(false),
            Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error),
            _ => Ok(true),
        }
    };
    // The own address comes first: the server may also ignore an ARP request from `source`, which would hold up both.
    let is_ignored =
        || responds(None).unwrap_or(false) && responds(Some(source)).is_ok_and(|responds| !responds);
    !(is_ignored() && is_ignored())
}

fn no_return(service: &Service, server: &Server, source: IpAddr, was_tried: bool) -> Problem {
    const SOURCE: &str = "add a [[vip]] in the servers' network, and name it as `source` (docs/services/forward.md, \"What servers see\")";
    let name = &server.name;
    if was_tried {
        let what = format!(
            "server {name} responds to this node's own address, but not to {source}, which it would see as its client"
        );
        return problem(
            service,
            "forward",
            what,
            format!("{SOURCE}; or give the server a route to {source}"),
        );
    }
    let what =
        format!("server {name} is in another network than {source}, so its responses could not return");
    let routed = "if a router connects both networks, apply the [[vip]] alone first: the path is then tried";
    problem(service, "forward", what, format!("{SOURCE}; {routed}"))
}
