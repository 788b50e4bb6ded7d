//! Tests the servers of TCP services that have no health check with a connection, from the same source address as real
//! connections. UDP has no such test, and Unix sockets are local: both count as reachable.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_config::model::Transport;
use cygnet_netlink::sockets::stream::Origin;
use cygnet_traffic::health::probe::syn_probe;
use cygnet_traffic::plan::ServicePlan;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Monitor;

/// The time between two rounds.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// A server that does not accept within this time is unreachable. It need not be longer than the
/// retransmission time of a lost SYN (1 s), because one failure does not count.
const TIMEOUT: Duration = Duration::from_millis(900);
/// Maximum number of concurrent tests for the compared services, and as many for the others.
const CONCURRENT_MAX: usize = 128;

/// Maximum number of targets that have their turn together, beside as many that have failed.
const ROUND_MAX: usize = 1024;

/// The reason if the server's host is alive, but nothing listens.
pub(crate) const REFUSED: &str = "it refuses connections";

/// The destination and source address of a connect test. Servers with the same target share one test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct TestTarget {
    address: SocketAddr,
    /// `None`: there is no route to it.
    source: Option<IpAddr>,
}

impl TestTarget {
    /// The target for the server at this position, if it gets a test.
    pub(super) fn of(service: &ServicePlan, position: usize) -> Option<Self> {
        let settings = &service.settings;
        // With direct server return, servers may listen only on the service address, so they cannot be tested.
        let connects = settings.dsr.is_none() && !settings.direct_return && !settings.dummy;
        let is_tested = connects && settings.transport == Transport::Tcp && settings.check.is_none();
        let server = service.regular().get(position).filter(|_| is_tested)?;
        let source = match &server.source {
            Ok(source) => Some(source.address()?),
            Err(_) => None,
        };
        Some(Self { address: server.address.inet()?, source })
    }
}

/// The results of one round.
pub(super) type Results = HashMap<TestTarget, Result<(), String>>;

/// Selects the targets of each round. Pure.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// Those of the services by which the nodes compare their fitness. They are in every round.
    compared: BTreeSet<TestTarget>,
    others: Turns,
    /// The others whose last test has failed. They have turns of their own, so that their state changes as fast as with few.
    failed: Turns,
}

#[derive(Debug, Default)]
struct Turns {
    targets: BTreeSet<TestTarget>,
    next: Option<TestTarget>,
}

impl Turns {
    fn take(&mut self) -> Vec<TestTarget> {
        let Some(next) = self.next.or(self.targets.first().copied()) else { return Vec::new() };
        let mut in_turn = self.targets.range(next..).chain(self.targets.range(..next)).copied();
        let taken = in_turn.by_ref().take(ROUND_MAX).collect();
        self.next = in_turn.next();
        taken
    }
}

impl Rotation {
    /// Takes each target with whether its service is compared.
    pub(super) fn configure(&mut self, targets: impl Iterator<Item = (TestTarget, bool)> + Clone) {
        self.compared =
            targets.clone().filter_map(|(target, is_compared)| is_compared.then_some(target)).collect();
        self.others.targets =
            targets.map(|(target, _)| target).filter(|it| !self.compared.contains(it)).collect();
        self.failed.targets.retain(|target| self.others.targets.contains(target));
    }

    fn next_turn(&mut self) -> BTreeSet<TestTarget> {
        self.others.take().into_iter().chain(self.failed.take()).collect()
    }

    pub(super) fn record(&mut self, round: &Results) {
        for (target, result) in round {
            match result.is_err() && self.others.targets.contains(target) {
                true => self.failed.targets.insert(*target),
                false => self.failed.targets.remove(target),
            };
        }
    }
}

async fn can_connect(TestTarget { address, source }: TestTarget) -> Result<(), String> {
    let source = source.ok_or("there is no way to it")?;
    let connected = timeout(TIMEOUT, syn_probe(address, Origin::Address(source))).await;
    let describe = |error: io::Error| match error.kind() {
        io::ErrorKind::ConnectionRefused => REFUSED.to_owned(),
        io::ErrorKind::HostUnreachable => "the host does not answer".to_owned(),
        _ => error.to_string(),
    };
    match connected {
        Ok(connected) => connected.map(drop).map_err(describe),
        Err(_) => Err("it does not answer".to_owned()),
    }
}

async fn test_targets(targets: BTreeSet<TestTarget>) -> Results {
    let (mut tasks, mut results) = (JoinSet::new(), Results::new());
    for target in targets {
        if tasks.len() >= CONCURRENT_MAX {
            results.extend(tasks.join_next().await.and_then(Result::ok));
        }
        tasks.spawn(async move { (target, can_connect(target).await) });
    }
    while let Some(tested) = tasks.join_next().await {
        results.extend(tested.ok());
    }
    results
}

/// Tests the servers of the compared services, and passes the results to the monitor.
pub(crate) async fn run_round(monitor: &Monitor) {
    let (began, targets) = (Instant::now(), monitor.core().tests.compared.clone());
    monitor.record_tests(began, &test_targets(targets).await);
}

/// Tests the other servers in turns, until it is dropped. A turn of silent servers takes 15 s, which no election may await.
pub(crate) async fn take_turns(monitor: Arc<Monitor>) {
    loop {
        sleep(INTERVAL).await;
        let (began, targets) = (Instant::now(), monitor.core().tests.next_turn());
        if !targets.is_empty() {
            monitor.record_tests(began, &test_targets(targets).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    #[tokio::test]
    async fn only_a_listening_server_is_reached() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let there = TestTarget { address: listener.local_addr().unwrap(), source: SOURCE };
        // Bound, so that no other program gets the port, but not listening.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let gone = TestTarget { address: closed.local_addr().unwrap(), source: SOURCE };
        let unrouted = TestTarget { source: None, ..there };
        let results = test_targets([there, gone, unrouted].into()).await;
        assert_eq!(results[&there], Ok(()));
        assert!(results[&unrouted].is_err());
        assert_eq!(results[&gone], Err("it refuses connections".to_owned()));
    }

    #[test]
    fn many_targets_take_turns_and_one_that_has_failed_is_in_every_round() {
        let target = |port| TestTarget { address: SocketAddr::from(([10, 0, 0, 1], port)), source: SOURCE };
        let mut rotation = Rotation::default();
        rotation.configure((0..5001).map(|port| (target(port), port == 7)));
        assert_eq!(rotation.compared, [target(7)].into());
        rotation.record(&[(target(4000), Err(REFUSED.to_owned()))].into());
        let rounds: Vec<_> = (0..5).map(|_| rotation.next_turn()).collect();
        assert!(rounds.iter().all(|round| round.contains(&target(4000)) && round.len() <= ROUND_MAX + 1));
        assert_eq!(rounds.into_iter().flatten().collect::<BTreeSet<_>>().len(), 5000);
    }
}
