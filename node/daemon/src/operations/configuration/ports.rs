//! Checks that this node can open the new ports of a configuration. A standalone node also opens them early at its start.
//!
//! A bind does not prove that a port is free: `SO_REUSEPORT` would share it with another server of the same user, unnoticed.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::net::SocketAddr;

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, DataPath, Endpoint, NodeConfig, PortRange, Transport};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_netlink::sockets::occupant;
use cygnet_netlink::sockets::stream::{self, Listening};
use cygnet_traffic::plan::ListenAt;
use cygnet_traffic::proxy::{BACKLOG, InheritedSockets};

/// The limit on open files is raised only later, and the start needs some too.
const EARLY_PORTS_MAX: usize = 256;
const PAGE: &str = "page";

/// Why a port cannot be used.
struct Obstacle {
    finding: Finding,
    /// Whether the node would get the port nevertheless, and some of the other program's clients.
    is_shared: bool,
}

struct Port {
    /// The table with the port, as in `service[web]`.
    table: String,
    key: &'static str,
    address: SocketAddr,
    transport: Transport,
}

/// Listens on the TCP ports of the services, so that clients wait during the rest of the start instead of being refused.
/// The later check of the file reports any obstacle.
pub(crate) fn listen_early(cluster: &ClusterConfig, sockets: &InheritedSockets) {
    let ports = ports(cluster);
    if ports.iter().any(|port| port.obstacle().is_some()) {
        return;
    }
    for port in ports
        .iter()
        .filter(|port| port.transport == Transport::Tcp && port.table != PAGE)
        .take(EARLY_PORTS_MAX)
    {
        if let Ok(socket) =
            stream::listen(port.address, Listening { backlog: Some(BACKLOG), ..Listening::default() })
        {
            sockets.add(ListenAt::tcp(port.address), socket);
        }
    }
}

/// The first obstacle of each key among the ports that none of the `running` configurations has. `early` are the addresses of
/// [`listen_early`]. Blocks on the kernel.
pub(super) fn findings(
    node: &NodeConfig,
    new: &ClusterConfig,
    running: &[&ClusterConfig],
    early: &[SocketAddr],
) -> Vec<Finding> {
    let open: Vec<Port> =
        running.iter().flat_map(|cluster| ports(cluster)).chain(early_ports(early)).collect();
    let mut findings = first_of_each_key(obstacles(&ports(new), &open));
    if !node.standalone {
        for finding in &mut findings {
            finding.problem.what = format!("{} {}", node.name, finding.problem.what);
            finding.node = Some(node.name.clone());
        }
    }
    findings
}

/// Why a standalone node should not start with its stored configuration: it would share a port, or serve none. Any other
/// port is retried, so that it costs only its own clients. Blocks on the kernel.
pub(crate) fn against_start(stored: &ClusterConfig, early: &[SocketAddr]) -> Vec<Finding> {
    let mut wanted = ports(stored);
    wanted.retain(|port| port.table != PAGE);
    let found = obstacles(&wanted, &Vec::from_iter(early_ports(early)));
    let is_fatal = found.len() == wanted.len() || found.iter().any(|obstacle| obstacle.is_shared);
    if is_fatal { first_of_each_key(found) } else { Vec::new() }
}

fn obstacles(wanted: &[Port], open: &[Port]) -> Vec<Obstacle> {
    let known: HashSet<_> = open.iter().map(|port| (port.transport, port.address)).collect();
    let is_new = |port: &&Port| {
        !known.contains(&(port.transport, port.address)) && !open.iter().any(|open| open.overlaps(port))
    };
    wanted.iter().filter(is_new).filter_map(Port::obstacle).collect()
}

fn first_of_each_key(obstacles: Vec<Obstacle>) -> Vec<Finding> {
    let mut findings: Vec<Finding> = obstacles.into_iter().map(|obstacle| obstacle.finding).collect();
    findings.dedup_by(|a, b| a.subject == b.subject);
    findings
}

fn early_ports(addresses: &[SocketAddr]) -> impl Iterator<Item = Port> {
    addresses.iter().map(|&address| Port {
        table: String::new(),
        key: "listen",
        address,
        transport: Transport::Tcp,
    })
}

/// Each port once, with the first table that has it: thousands of sites may share one.
fn ports(cluster: &ClusterConfig) -> Vec<Port> {
    let mut all = Vec::new();
    for service in cluster.services.iter().filter(|service| service.data_path() == DataPath::Proxy) {
        let (table, transport) = (format!("service[{}]", service.name), service.transport);
        let redirects = service.site.as_ref().map_or(&[][..], |site| &site.redirect_listen);
        for (key, endpoints) in [("listen", &service.listen[..]), ("redirect_listen", redirects)] {
            let addresses = endpoints.iter().filter_map(Endpoint::range).flat_map(PortRange::addresses);
            all.extend(addresses.map(|address| Port { table: table.clone(), key, address, transport }));
        }
    }
    let of_page =
        |&address| Port { table: PAGE.to_owned(), key: "listen", address, transport: Transport::Tcp };
    all.extend(cluster.page.iter().flat_map(|page| &page.listen).map(of_page));
    let mut seen = HashSet::new();
    all.retain(|port| seen.insert((port.transport, port.address)));
    all
}

impl Port {
    fn overlaps(&self, other: &Self) -> bool {
        let (own, theirs) = (self.address.ip(), other.address.ip());
        (self.transport, self.address.port(), own.is_ipv4())
            == (other.transport, other.address.port(), theirs.is_ipv4())
            && (own == theirs || own.is_unspecified() || theirs.is_unspecified())
    }

    fn obstacle(&self) -> Option<Obstacle> {
        let Self { table, key, address, transport } = self;
        let (is_udp, elsewhere) =
            (*transport == Transport::Udp, format!("choose another address with `{key}`"));
        // A socket that is only bound gets no clients. UDP needs the same privilege as TCP.
        let error = stream::listen(*address, Listening::default()).err();
        let error = error.filter(|error| !is_udp || error.kind() != ErrorKind::AddrInUse);
        let is_shared = error.is_none() && !is_udp;
        let (why, remedy, is_in_use) = match (error, occupant::of(*address, is_udp)) {
            (Some(error), _) if error.kind() == ErrorKind::PermissionDenied && address.port() < 1024 => {
                let program = std::env::current_exe().unwrap_or_else(|_| "cygnet".into());
                let remedy = format!(
                    "choose a higher port with `{key}`, or grant it: sudo setcap cap_net_bind_service=+ep {}",
                    program.display()
                );
                ("ports below 1024 need a privilege".to_owned(), remedy, false)
            }
            (_, Some(occupant)) => (occupant.has_the_port(), format!("stop it, or {elsewhere}"), true),
            (Some(error), None) => (error.to_string(), elsewhere, error.kind() == ErrorKind::AddrInUse),
            (None, None) => return None,
        };
        let what = format!("cannot listen on {address}: {why}");
        let cause = if is_in_use { Cause::PortInUse } else { Cause::PortNotAllowed };
        let problem = Problem::new(CLUSTER_FILE, format!("{table}.{key}"), what, remedy);
        Some(Obstacle { finding: Finding::new(cause, problem), is_shared })
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn an_early_listener_queues_clients_is_no_obstacle_and_shares_no_port() {
        let reserved =
            TcpListener::from(stream::listen(([127, 0, 0, 1], 0).into(), Listening::default()).unwrap());
        let address = reserved.local_addr().unwrap();
        let text = format!("[[service]]\nname = 'web'\nlisten = ['{address}']\nservers = ['127.0.0.1:1']");
        let cluster = cygnet_config::parse_cluster(&text, "").unwrap();
        let sockets = InheritedSockets::default();
        listen_early(&cluster, &sockets);
        TcpStream::connect(address).unwrap();
        assert!(against_start(&cluster, &sockets.tcp_addresses()).is_empty());

        let of_second_node = InheritedSockets::default();
        listen_early(&cluster, &of_second_node);
        assert_eq!(against_start(&cluster, &of_second_node.tcp_addresses()).len(), 1);
    }
}
