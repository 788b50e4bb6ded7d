//! Checks that this node can open the new ports of a configuration. A standalone node also opens them early at its start.
//!
//! A standalone node refuses a port that is in use. It has a person at its terminal, and is often started beside other
//! servers of the same user, with which `SO_REUSEPORT` would share a port unnoticed. A member of a cluster only warns,
//! and retries the port, because its other services must not wait.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::net::SocketAddr;

use cygnet_config::model::{ClusterConfig, DataPath, Endpoint, PortRange, Transport};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_netlink::sockets::occupant;
use cygnet_netlink::sockets::stream::{self, Listening};
use cygnet_traffic::plan::ListenAt;
use cygnet_traffic::proxy::{BACKLOG, InheritedSockets};

/// The limit on open files is raised only later, and the start needs some too.
const EARLY_PORTS_MAX: usize = 256;
const PAGE: &str = "page";

/// A port that cannot be opened.
pub(crate) struct Obstacle {
    pub(crate) problem: Problem,
    /// Whether another program has the port, and may release it.
    pub(crate) is_in_use: bool,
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

/// The first obstacle of each key. `early` are the addresses of [`listen_early`]. Blocks on the kernel.
pub(crate) fn obstacles(new: &ClusterConfig, running: &ClusterConfig, early: &[SocketAddr]) -> Vec<Obstacle> {
    let mut open = ports(running);
    open.extend(early.iter().map(|&address| Port {
        table: String::new(),
        key: "listen",
        address,
        transport: Transport::Tcp,
    }));
    let is_new = |port: &&Port| !open.iter().any(|open| open.overlaps(port));
    let mut found: Vec<Obstacle> = ports(new).iter().filter(is_new).filter_map(Port::obstacle).collect();
    found.dedup_by(|a, b| a.problem.key == b.problem.key);
    found
}

/// Whether `new` has a port that `running` has not.
pub(super) fn has_new(new: &ClusterConfig, running: &ClusterConfig) -> bool {
    let open: HashSet<_> = ports(running).iter().map(|port| (port.transport, port.address)).collect();
    ports(new).iter().any(|port| !open.contains(&(port.transport, port.address)))
}

/// Warns of the new ports that another program has on the member `node`. Blocks on the kernel.
pub(super) fn warnings(node: &str, new: &ClusterConfig, running: &ClusterConfig) -> Vec<String> {
    let in_use = obstacles(new, running, &[]).into_iter().filter(|obstacle| obstacle.is_in_use);
    in_use
        .map(|Obstacle { problem, .. }| {
            format!("{}: {node} {}; {}", problem.key, problem.what, problem.remedy)
        })
        .collect()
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
        Some(Obstacle {
            problem: Problem::new(CLUSTER_FILE, format!("{table}.{key}"), what, remedy),
            is_in_use,
        })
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
        assert!(obstacles(&cluster, &ClusterConfig::default(), &sockets.tcp_addresses()).is_empty());

        let of_second_node = InheritedSockets::default();
        listen_early(&cluster, &of_second_node);
        assert_eq!(obstacles(&cluster, &ClusterConfig::default(), &of_second_node.tcp_addresses()).len(), 1);
    }
}
