//! Tests the servers that have no health check, without their programs noticing.
//!
//! A TCP server gets a SYN from the same source address as real connections, and a Unix socket must be bound. A UDP port
//! cannot be tested without a datagram, so only its host is, until it has refused a client ([`super::port_test`]).

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_config::model::{Endpoint, PortRange, Server, Service, Transport};
use cygnet_netlink::network::neighbour::Neighbour;
use cygnet_netlink::sockets::stream::Origin;
use cygnet_traffic::health::CheckOutcome;
use cygnet_traffic::health::probe::syn_probe;
use cygnet_traffic::plan::ServicePlan;
use cygnet_traffic::proxy::is_local;
use futures_util::future::join_all;
use rustix::io::Errno;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Monitor;
use crate::shared::context::NodeContext;

/// The time between two rounds.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// A server that does not accept within this time is unreachable. It need not be longer than the
/// retransmission time of a lost SYN (1 s), because one failure does not count.
const TIMEOUT: Duration = Duration::from_millis(900);
/// When the neighbour table is first read. Hosts on the link respond within a millisecond.
const NEIGHBOUR_DELAY: Duration = Duration::from_millis(20);
/// Maximum number of concurrent tests.
const CONCURRENT_MAX: usize = 128;
/// A round begins no test after this time, so that it ends before the next one is due.
const ROUND_TIME: Duration = INTERVAL.saturating_sub(TIMEOUT);
/// Maximum number of services that are tested on request. Their tests all run at once.
pub(crate) const REQUESTED_MAX: usize = 32;

const REFUSED: &str = "it refuses connections";
const HOST_IS_SILENT: &str = "the host does not answer";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TestResult {
    Passed,
    /// The server's host is alive, but nothing listens.
    Refused,
    /// The server accepts connections at its first port, but not at this further one.
    RefusedAt(u16),
    Failed(String),
    /// This node could not run the test, which says nothing about the server.
    Skipped(String),
}

impl TestResult {
    /// Whether the test has failed although the server's host is alive.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused | Self::RefusedAt(_))
    }

    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self, Self::Refused | Self::RefusedAt(_) | Self::Failed(_))
    }
}

fn refused_at(port: u16) -> String {
    format!("it accepts no connections on port {port}")
}

impl From<TestResult> for CheckOutcome {
    fn from(result: TestResult) -> Self {
        match result {
            TestResult::Passed => Self::Passed(Duration::ZERO),
            TestResult::Refused => Self::Failed(REFUSED.to_owned()),
            TestResult::RefusedAt(port) => Self::Failed(refused_at(port)),
            TestResult::Failed(reason) => Self::Failed(reason),
            TestResult::Skipped(reason) => Self::Skipped(reason),
        }
    }
}

/// The subject of a test. Servers with the same target share one test.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TestTarget {
    /// Without a `source`, there is no route to the server.
    Port {
        address: SocketAddr,
        source: Option<IpAddr>,
    },
    /// A server with `*` that must accept connections at `further` ports too, because it has one state for all of them.
    Ports {
        address: SocketAddr,
        further: Arc<[u16]>,
        source: IpAddr,
    },
    Socket(Arc<Path>),
    Host(IpAddr),
}

impl TestTarget {
    /// The target for the server at this position, if it gets a test.
    pub(crate) fn of(service: &ServicePlan, position: usize) -> Option<Self> {
        let settings = &service.settings;
        // The thread of `[service.dsr]` tests its servers by ARP.
        if settings.dsr.is_some() || settings.dummy || settings.check.is_some() {
            return None;
        }
        let server = service.regular().get(position).filter(|server| !server.settings.on_demand)?;
        let is_data_port = |address: &SocketAddr| settings.is_data_port(&server.settings, address.port());
        match &server.address {
            Endpoint::Inet(address) if settings.transport == Transport::Udp || is_data_port(address) => {
                Some(Self::Host(address.ip()))
            }
            Endpoint::Inet(address) => {
                let source = match &server.source {
                    Ok(source) => Some(source.address()?),
                    Err(_) => None,
                };
                let further = further_ports(settings, &server.settings, address.port());
                Some(match source.filter(|_| !further.is_empty()) {
                    Some(source) => Self::Ports { address: *address, further, source },
                    None => Self::Port { address: *address, source },
                })
            }
            Endpoint::Unix(path) => Some(Self::Socket(Arc::from(&**path))),
            Endpoint::Range(_) | Endpoint::Named(_) => None,
        }
    }

    /// Identifies the target to the new process of an upgrade.
    pub(super) fn label(&self) -> String {
        match self {
            Self::Port { address, source: Some(source) } => format!("{address} from {source}"),
            Self::Port { address, source: None } => address.to_string(),
            Self::Ports { address, further, source } => format!("{address} and {further:?} from {source}"),
            Self::Socket(path) => path.display().to_string(),
            Self::Host(host) => host.to_string(),
        }
    }

    /// The failure whose reason the old process of an upgrade has passed on.
    pub(super) fn failure_for(&self, reason: &str) -> TestResult {
        let further = if let Self::Ports { further, .. } = self { &further[..] } else { &[] };
        match further.iter().find(|port| reason == refused_at(**port)) {
            Some(port) => TestResult::RefusedAt(*port),
            None if reason == REFUSED => TestResult::Refused,
            None => TestResult::Failed(reason.to_owned()),
        }
    }

    pub(crate) async fn test(&self) -> TestResult {
        match self {
            Self::Port { address, source: Some(source) } => test_port(*address, *source).await,
            Self::Port { source: None, .. } => TestResult::Failed("there is no way to it".to_owned()),
            Self::Ports { address, further, source } => test_ports(*address, further, *source).await,
            Self::Socket(path) => test_socket(path),
            Self::Host(host) => test_host(*host).await,
        }
    }
}

/// The single ports in `listen` on which a server always listens, besides `first`.
fn further_ports(service: &Service, server: &Server, first: u16) -> Arc<[u16]> {
    let singles = service.listen.iter().filter_map(Endpoint::range).filter(|range| range.is_single());
    let is_further = |port: &u16| server.same_port && *port != first && !service.is_data_port(server, *port);
    let ports: BTreeSet<u16> = singles.map(PortRange::last_port).filter(is_further).collect();
    ports.into_iter().collect()
}

/// The results of one round.
pub type Results = HashMap<TestTarget, TestResult>;

pub(crate) async fn test_port(address: SocketAddr, source: IpAddr) -> TestResult {
    match timeout(TIMEOUT, syn_probe(address, Origin::Address(source))).await {
        Ok(Ok(_)) => TestResult::Passed,
        Ok(Err(error)) => outcome_of(&error),
        Err(_) => TestResult::Failed("it does not answer".to_owned()),
    }
}

/// The error that keeps this node from beginning a connect, as when it has no port, or a routing rule prohibits it.
pub(crate) async fn local_error(address: SocketAddr, source: IpAddr) -> Option<io::Error> {
    timeout(TIMEOUT, syn_probe(address, Origin::Address(source))).await.ok()?.err().filter(is_local)
}

async fn test_ports(address: SocketAddr, further: &[u16], source: IpAddr) -> TestResult {
    let others = join_all(further.iter().map(|port| test_port(SocketAddr::new(address.ip(), *port), source)));
    let (first, others) = tokio::join!(test_port(address, source), others);
    match further.iter().zip(others).find(|(_, result)| result.has_failed()) {
        Some((port, _)) if first == TestResult::Passed => TestResult::RefusedAt(*port),
        _ => first,
    }
}

/// Connects with the wrong type of socket. The kernel objects to that only after it has checked the path, the permissions
/// and that a socket is bound there. So the program logs nothing, and systemd activates none.
fn test_socket(path: &Path) -> TestResult {
    match UnixDatagram::unbound().and_then(|socket| socket.connect(path)) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::PROTOTYPE) => TestResult::Passed,
        Err(error) => outcome_of(&error),
        Ok(()) => TestResult::Failed("its socket is for datagrams, not for connections".to_owned()),
    }
}

pub(super) async fn test_host(host: IpAddr) -> TestResult {
    let unknown = || TestResult::Skipped("the neighbour table does not show its state".to_owned());
    let Some(neighbour) = Neighbour::solicit(host) else { return unknown() };
    for delay in [NEIGHBOUR_DELAY, TIMEOUT] {
        sleep(delay).await;
        match neighbour.has_responded() {
            Some(true) => return TestResult::Passed,
            Some(false) => {}
            None => return unknown(),
        }
    }
    TestResult::Failed(HOST_IS_SILENT.to_owned())
}

fn outcome_of(error: &io::Error) -> TestResult {
    let reason = match Errno::from_io_error(error) {
        // This node lacks ports, descriptors or memory, which says nothing about the server.
        Some(
            Errno::ADDRNOTAVAIL
            | Errno::ADDRINUSE
            | Errno::MFILE
            | Errno::NFILE
            | Errno::NOMEM
            | Errno::NOBUFS,
        ) => {
            return TestResult::Skipped(error.to_string());
        }
        Some(Errno::CONNREFUSED) => return TestResult::Refused,
        Some(Errno::HOSTUNREACH) => HOST_IS_SILENT.to_owned(),
        Some(Errno::NOENT) => "its socket does not exist".to_owned(),
        _ => error.to_string(),
    };
    TestResult::Failed(reason)
}

async fn test_targets(targets: Vec<TestTarget>) -> Results {
    let began = Instant::now();
    let (mut tasks, mut results) = (JoinSet::new(), Results::new());
    for target in targets {
        if tasks.len() >= CONCURRENT_MAX {
            results.extend(tasks.join_next().await.and_then(Result::ok));
            if began.elapsed() >= ROUND_TIME {
                break;
            }
        }
        tasks.spawn(async move {
            let outcome = target.test().await;
            (target, outcome)
        });
    }
    while let Some(tested) = tasks.join_next().await {
        results.extend(tested.ok());
    }
    results
}

/// Tests the servers in rounds, until it is dropped.
pub(crate) async fn run(node: Arc<NodeContext>, monitor: Arc<Monitor>) {
    // The first round follows the first plan at once, because a move to this node waits for it.
    let mut changes = monitor.changes();
    while monitor.core.lock().services.is_empty() && changes.changed().await.is_ok() {}
    let mut tick = node.beat.every(INTERVAL);
    loop {
        tick.tick().await;
        let (began, targets) = (Instant::now(), monitor.core.lock().next_tests());
        monitor.record_tests(began, &test_targets(targets).await);
    }
}

/// Tests some servers of each service out of turn, and returns the services in which all of them have failed.
pub(crate) async fn unreachable(monitor: &Monitor, services: Vec<String>) -> Vec<String> {
    let with_targets = |service: String| {
        let targets = monitor.core.lock().best_targets(&service, CONCURRENT_MAX / REQUESTED_MAX)?;
        Some((service, targets))
    };
    let mut services: Vec<_> = services.into_iter().take(REQUESTED_MAX).filter_map(with_targets).collect();
    let targets: HashSet<&TestTarget> = services.iter().flat_map(|(_, targets)| targets).collect();
    let (began, targets) = (Instant::now(), Vec::from_iter(targets.into_iter().cloned()));
    let mut results = test_targets(targets).await;
    services
        .retain(|(_, targets)| targets.iter().all(|it| results.get(it).is_some_and(TestResult::has_failed)));
    // Further failures would take a server down within a short restart.
    results.retain(|_, outcome| *outcome == TestResult::Passed);
    if !results.is_empty() {
        monitor.record_tests(began, &results);
    }
    services.into_iter().map(|(service, _)| service).collect()
}

#[cfg(test)]
mod tests {
    use cygnet_traffic::clients::ClientTable;
    use cygnet_traffic::plan::{Admin, Registry, SourceAddress};

    use super::*;

    const SOURCE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    /// The target for the first server of a cluster file.
    fn target_in(text: &str) -> Option<TestTarget> {
        let config = cygnet_config::parse_cluster(text, "c").unwrap();
        let source = SourceAddress::Fixed(SOURCE.unwrap());
        let plan =
            Registry::new(1).plan(&config, &ClientTable::new(64), &|_, _| Admin::Ready, &|_, _| Ok(source));
        TestTarget::of(&plan.services[0], 0)
    }

    #[test]
    fn a_server_that_responds_directly_is_tested_at_its_own_address() {
        let text = "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 1\n[[service]]\nname = 'video'\n\
                    listen = ['192.0.2.100:443']\nforward = 'kernel'\ndirect_return = true\nservers = ['192.0.2.11:443']";
        let address = ([192, 0, 2, 11], 443).into();
        assert_eq!(target_in(text), Some(TestTarget::Port { address, source: SOURCE }));
    }

    #[tokio::test]
    async fn only_a_listening_server_is_reached() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let there = TestTarget::Port { address: listener.local_addr().unwrap(), source: SOURCE };
        // Bound, so that no other program gets the port, but not listening.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let gone = TestTarget::Port { address: closed.local_addr().unwrap(), source: SOURCE };
        let unrouted = TestTarget::Port { address: listener.local_addr().unwrap(), source: None };
        let results = test_targets([there.clone(), gone.clone(), unrouted.clone()].into()).await;
        assert_eq!(results[&there], TestResult::Passed);
        assert!(matches!(results[&unrouted], TestResult::Failed(_)));
        assert_eq!(results[&gone], TestResult::Refused);
    }

    #[tokio::test]
    async fn a_server_with_the_same_port_must_listen_on_each_ordinary_one() {
        let bound = || {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            (socket.local_addr().unwrap().port(), socket)
        };
        let [(first, socket), (second, closed), (data, _never_open)] = [bound(), bound(), bound()];
        let _listener = socket.listen(8).unwrap();
        let text = format!(
            "[[service]]\nname = 'mail'\nservers = ['127.0.0.1:*']\ndata_ports = [{data}]\n\
             listen = ['192.0.2.1:{first}', '192.0.2.1:{second}', '192.0.2.1:{data}']"
        );
        let target = target_in(&text).unwrap();
        assert_eq!(target.test().await, TestResult::RefusedAt(second));
        let _listener = closed.listen(8).unwrap();
        assert_eq!(target.test().await, TestResult::Passed);
    }

    #[tokio::test]
    async fn a_lack_on_this_node_is_no_failure_of_the_server() {
        // The kernel has one error for a missing source address and for one without a free port.
        let outcome = test_port(([127, 0, 0, 1], 9).into(), [192, 0, 2, 1].into()).await;
        assert!(matches!(outcome, TestResult::Skipped(_)), "{outcome:?}");
    }

    #[test]
    fn a_unix_socket_is_tested_without_a_connection() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.sock");
        assert_eq!(test_socket(&path), TestResult::Failed("its socket does not exist".to_owned()));
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        assert_eq!(test_socket(&path), TestResult::Passed);
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(test_socket(directory.path()), TestResult::Refused);
    }
}
