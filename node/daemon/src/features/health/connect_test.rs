//! Tests the servers of TCP services that have no health check with a connection, from the same source address as real
//! connections. UDP has no such test, and Unix sockets are local: both count as reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use cygnet_config::model::{Endpoint, Server, Service, Transport};
use cygnet_netlink::socket::Origin;
use cygnet_traffic::health::probe::syn_probe;
use cygnet_traffic::plan::SourceAddress;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Monitor;
use crate::shared::running::Running;

/// A server that does not accept within this time is unreachable. It need not be longer than the
/// retransmission time of a lost SYN (1 s), because one failure does not count.
const TIMEOUT: Duration = Duration::from_millis(900);
/// Maximum number of concurrent tests.
const CONCURRENT_MAX: usize = 64;

/// The names of a service and of one of its servers.
type Key = (String, String);

/// The reason if the server's host is alive, but nothing listens.
pub(crate) const REFUSED: &str = "it refuses connections";

/// The servers of TCP services without health checks, with the source address for each; `None`: there is no
/// route to it.
fn targets(running: &Running) -> Vec<(Key, Option<(SocketAddr, IpAddr)>)> {
    let unchecked = |service: &&Service| {
        // With direct server return, servers may listen only on the service address, so they cannot be tested.
        let asks_servers = service.dsr.is_none() && !service.direct_return && !service.dummy;
        service.transport == Transport::Tcp && service.check.is_none() && asks_servers
    };
    let services = running.cluster.services.iter().filter(unchecked);
    let servers = services.flat_map(|service| service.servers.iter().map(move |server| (service, server)));
    let target = |(service, server): (&Service, &Server)| {
        let key = (service.name.clone(), server.name.clone());
        match (&server.address, running.sources.get(&key)?) {
            (Endpoint::Inet(address), Ok(SourceAddress::Fixed(source))) => {
                Some((key, Some((*address, *source))))
            }
            (Endpoint::Inet(_), Err(_)) => Some((key, None)),
            (Endpoint::Inet(_), Ok(SourceAddress::Kernel)) | (Endpoint::Unix(_) | Endpoint::Named(_), _) => {
                None
            }
        }
    };
    servers.filter_map(target).collect()
}

async fn can_connect(target: SocketAddr, source: IpAddr) -> Result<(), String> {
    let connected = timeout(TIMEOUT, syn_probe(target, Origin::Address(source))).await;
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

/// Tests which servers accept a connection. Servers with the same address and source share one test.
async fn test_targets(
    targets: Vec<(Key, Option<(SocketAddr, IpAddr)>)>,
) -> BTreeMap<Key, Result<(), String>> {
    let routes: BTreeSet<_> = targets.iter().filter_map(|(_, route)| *route).collect();
    let (mut tasks, mut results) = (JoinSet::new(), BTreeMap::new());
    for route @ (target, source) in routes {
        if tasks.len() >= CONCURRENT_MAX {
            results.extend(tasks.join_next().await.and_then(Result::ok));
        }
        tasks.spawn(async move { (route, can_connect(target, source).await) });
    }
    while let Some(tested) = tasks.join_next().await {
        results.extend(tested.ok());
    }
    let result = |(key, route)| match route {
        Some(route) => Some((key, results.get(&route)?.clone())),
        None => Some((key, Err("there is no way to it".to_owned()))),
    };
    targets.into_iter().filter_map(result).collect()
}

/// Tests all servers once, and passes the results to the monitor.
pub(crate) async fn test_all(monitor: &Monitor, running: &Running) {
    let began = Instant::now();
    monitor.record_tests(began, &test_targets(targets(running)).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(server: &str) -> Key {
        ("web".to_owned(), server.to_owned())
    }

    #[tokio::test]
    async fn only_a_listening_server_is_reached() {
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
            (key("four"), Some((gone, source))),
        ];
        let results = test_targets(targets).await;
        assert_eq!(results[&key("one")], Ok(()));
        assert!(results[&key("three")].is_err());
        assert_eq!(results[&key("four")], results[&key("two")]);
        assert_eq!(results[&key("two")], Err("it refuses connections".to_owned()));
    }
}
