//! Determines which servers can be reached from here, and so which services this node can serve. The
//! elections compare that between the nodes, and the status shows it.
//!
//! For services with health checks, these decide. Each server of other TCP services is tested with a
//! connection every few seconds, from the same source address as its real connections. UDP has no such test,
//! and Unix sockets are local: both count as reachable.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_config::model::{Endpoint, Server, Service, Transport, Way};
use cygnet_netlink::socket::Origin;
use cygnet_traffic::health::probe::knock;
use cygnet_traffic::plan::Start;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::local;
use crate::reconciler::running::Running;
use crate::run::node::Node;
use crate::status::ability::{Inabilities, Inputs, fitness, judge};

/// The interval of the tests.
const EVERY: Duration = Duration::from_secs(2);
/// A server that does not accept within this time is unreachable. It need not be longer than the
/// retransmission time of a lost SYN (1 s), because one failure does not count.
const PATIENCE: Duration = Duration::from_millis(900);
/// The most tests in progress.
const AT_ONCE: usize = 64;

/// How long to wait for further changes, so that servers that go down together are handled together.
const GATHER: Duration = Duration::from_millis(50);

/// A server within its service.
type Key = (String, String);

/// The reason if the server's host is alive, but nothing listens.
pub(crate) const REFUSED: &str = "it refuses connections";

/// The services that this node cannot serve, each with the reason.
pub(crate) fn unable(node: &Node, running: &Running) -> Inabilities {
    let problem = node.forward.problem();
    let unforwarded = |service: &Service| problem.clone().filter(|_| service.way() == Way::Kernel);
    let inputs = Inputs {
        certificate_problem: &|service| running.without_certificate(&service.name),
        listen_problems: &|service| match unforwarded(service) {
            Some(problem) => vec![problem; service.listen.len()],
            None => running.listen_problems_of(&service.name),
        },
        state: &|service, server| node.health.decision(&service.name, &server.name),
        program_problem: &|vip| local::problem(&node.health, vip),
        hung_worker: running.hangs,
    };
    judge(&running.cluster, &inputs)
}

/// The servers of TCP services without health checks, with the source address for each; `None`: there is no
/// route to it.
pub(crate) fn targets(running: &Running) -> Vec<(Key, Option<(SocketAddr, IpAddr)>)> {
    let unchecked = |service: &&Service| {
        // With direct server return, they may listen at the service's address alone, which they have on themselves.
        let asks_servers = service.dsr.is_none() && !service.direct_return && !service.dummy;
        service.transport == Transport::Tcp && service.check.is_none() && asks_servers
    };
    let services = running.cluster.services.iter().filter(unchecked);
    let servers = services.flat_map(|service| service.servers.iter().map(move |server| (service, server)));
    let target = |(service, server): (&Service, &Server)| {
        let key = (service.name.clone(), server.name.clone());
        match (&server.address, running.sources.get(&key)?) {
            (Endpoint::Inet(address), Ok(Start::At(source))) => Some((key, Some((*address, *source)))),
            (Endpoint::Inet(_), Err(_)) => Some((key, None)),
            (Endpoint::Inet(_), Ok(Start::Kernel)) | (Endpoint::Unix(_) | Endpoint::Named(_), _) => None,
        }
    };
    servers.filter_map(target).collect()
}

async fn can_connect(target: SocketAddr, source: IpAddr) -> Result<(), String> {
    let connected = timeout(PATIENCE, knock(target, Origin::Address(source))).await;
    let told = |error: io::Error| match error.kind() {
        io::ErrorKind::ConnectionRefused => REFUSED.to_owned(),
        io::ErrorKind::HostUnreachable => "the host does not answer".to_owned(),
        _ => error.to_string(),
    };
    match connected {
        Ok(connected) => connected.map(drop).map_err(told),
        Err(_) => Err("it does not answer".to_owned()),
    }
}

/// Tests which servers accept a connection.
pub(crate) async fn ask(targets: Vec<(Key, Option<(SocketAddr, IpAddr)>)>) -> BTreeMap<Key, bool> {
    look(targets).await.into_iter().map(|(key, reached)| (key, reached.is_ok())).collect()
}

/// The same, with the reasons of the others.
async fn look(targets: Vec<(Key, Option<(SocketAddr, IpAddr)>)>) -> BTreeMap<Key, Result<(), String>> {
    let (mut tasks, mut round) = (JoinSet::new(), BTreeMap::new());
    for (key, way) in targets {
        let Some((target, source)) = way else {
            round.insert(key, Err("there is no way to it".to_owned()));
            continue;
        };
        if tasks.len() >= AT_ONCE
            && let Some(Ok((key, reached))) = tasks.join_next().await
        {
            round.insert(key, reached);
        }
        tasks.spawn(async move { (key, can_connect(target, source).await) });
    }
    while let Some(asked) = tasks.join_next().await {
        if let Ok((key, reached)) = asked {
            round.insert(key, reached);
        }
    }
    round
}

/// Checks forever what this node can serve. Also runs on a single node, because the status shows the result,
/// and a router that is no node of the cluster may stand by.
pub(crate) async fn watch(node: Arc<Node>) {
    let mut tick = interval(EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut health = node.health.changes();
    let mut runs = node.running.clone();
    loop {
        let asks = tokio::select! {
            _ = tick.tick() => true,
            // The sender lives as long as the node.
            _ = health.changed() => {
                sleep(GATHER).await;
                false
            }
            new = runs.changed() => {
                if new.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
                false
            }
        };
        let running = Arc::clone(&runs.borrow_and_update());
        if asks {
            let began = Instant::now();
            node.health.record_tests(began, &look(targets(&running)).await);
        }
        let fitness = fitness(&unable(&node, &running));
        tracing::trace!(lost = ?fitness.lost, "servers were asked");
        if let Some(vips) = &node.vips {
            vips.set_fitness(fitness);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(server: &str) -> Key {
        ("web".to_owned(), server.to_owned())
    }

    #[tokio::test]
    async fn who_listens_is_reached_and_who_does_not_is_not() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (there, source) = (listener.local_addr().unwrap(), IpAddr::from([127, 0, 0, 1]));
        // Bound, so that no other program gets the port, but not listening.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let gone = closed.local_addr().unwrap();
        let targets = vec![
            (key("one"), Some((there, source))),
            (key("two"), Some((gone, source))),
            (key("three"), None),
        ];
        let wanted = [(key("one"), true), (key("two"), false), (key("three"), false)];
        assert_eq!(ask(targets.clone()).await, BTreeMap::from(wanted));
        assert_eq!(look(targets).await[&key("two")], Err("it refuses connections".to_owned()));
    }
}
