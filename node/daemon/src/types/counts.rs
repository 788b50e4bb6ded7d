//! The number of open connections to each server, over all nodes and their old processes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::types::connections::SilentNode;

/// Maximum number of servers without connections that a node reports to another one.
const IDLE_SENT_MAX: usize = 1024;

/// A server of a service, at one address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Upstream {
    pub service: String,
    pub server: String,
    pub address: String,
}

impl Upstream {
    #[must_use]
    pub fn new(service: &str, server: &str, address: &impl ToString) -> Self {
        Self { service: service.to_owned(), server: server.to_owned(), address: address.to_string() }
    }

    /// The IP address of the server; `None` for a Unix socket.
    #[must_use]
    pub fn machine(&self) -> Option<IpAddr> {
        self.address.parse().ok().map(|at: SocketAddr| at.ip().to_canonical())
    }
}

/// `GET /v1/connections/counts`. With a filter, servers without connections are listed too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CountsQuery {
    pub service: Option<String>,
    pub server: Option<String>,
    /// Only the servers at this address.
    pub machine: Option<IpAddr>,
}

impl CountsQuery {
    /// Whether the filters select a server of a service that they select.
    pub(crate) fn selects(&self, server: &str, machine: Option<IpAddr>) -> bool {
        self.server.as_ref().is_none_or(|wanted| wanted == server)
            && self.machine.is_none_or(|wanted| machine == Some(wanted.to_canonical()))
    }

    /// Whether the response has this count.
    #[must_use]
    pub fn includes(&self, count: &ServerCount) -> bool {
        let upstream = &count.upstream;
        if *self == Self::default() {
            return count.connections > 0;
        }
        self.service.as_ref().is_none_or(|service| *service == upstream.service)
            && self.selects(&upstream.server, upstream.machine())
    }
}

/// The connections to a server through one node, including its old processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerCount {
    pub node: String,
    #[serde(flatten)]
    pub upstream: Upstream,
    /// The server is drained, and has had a request of a client with its cookie or sticky entry within `keep_alive`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bound_clients: bool,
    pub connections: u64,
    /// The node sends no new clients there: the server is drained or no longer configured, and the kernel's rules follow that.
    pub drained: bool,
    /// The service no longer has a server at this address: the configuration or DNS has changed.
    #[serde(default)]
    pub removed: bool,
}

/// The response to [`CountsQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The nodes that were counted.
    pub nodes: Vec<String>,
    pub servers: Vec<ServerCount>,
    /// The nodes and old processes that could not be counted.
    pub silent: Vec<SilentNode>,
    /// Those of the silent nodes that hold no address, and so get no clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<String>,
}

impl Counts {
    /// Adds the counts of another node, or the reason why there are none.
    pub fn merge(&mut self, other: Result<Self, SilentNode>) {
        match other {
            Ok(other) => {
                self.nodes.extend(other.nodes);
                self.servers.extend(other.servers);
                self.silent.extend(other.silent);
            }
            Err(silent) => self.silent.push(silent),
        }
    }

    /// Leaves out idle servers, so that the counts of a machine with thousands of them fit into a message between nodes.
    /// Those that may still get clients are the last to go, because `server drain --wait` must wait for them.
    #[must_use]
    pub(crate) fn shortened(mut self) -> Self {
        let kept = self.servers.iter().filter(|count| count.connections > 0).count() + IDLE_SENT_MAX;
        if self.servers.len() > kept {
            self.servers.sort_by_key(|count| (count.connections == 0, count.drained && !count.bound_clients));
            self.servers.truncate(kept);
        }
        self
    }

    /// Sums the connections by a key.
    pub fn sums<'c, K: Ord>(&'c self, key: impl Fn(&'c ServerCount) -> K) -> BTreeMap<K, u64> {
        let mut sums = BTreeMap::new();
        for count in &self.servers {
            *sums.entry(key(count)).or_default() += count.connections;
        }
        sums
    }

    #[must_use]
    pub fn total(&self) -> u64 {
        self.servers.iter().map(|count| count.connections).sum()
    }

    /// `3 connections (2 through lb1, 1 through lb2)`, or `2 connections through lb1`.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut nodes = self.sums(|count| count.node.as_str());
        nodes.retain(|_, connections| *connections > 0);
        let total = plural(self.total());
        let each: Vec<String> = nodes.iter().map(|(node, count)| format!("{count} through {node}")).collect();
        match nodes.first_key_value() {
            None => format!("{total} through {}", self.nodes.join(" or ")),
            Some((node, _)) if nodes.len() == 1 => format!("{total} through {node}"),
            Some(_) => format!("{total} ({})", each.join(", ")),
        }
    }
}

/// `1 connection`, `2 connections`.
#[must_use]
pub fn plural(connections: u64) -> String {
    if connections == 1 { "1 connection".to_owned() } else { format!("{connections} connections") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_for_another_node_keep_all_that_a_drain_waits_for() {
        let count = |number: usize| ServerCount {
            node: "lb2".into(),
            upstream: Upstream::new(&format!("s{number}"), "web1", &"10.0.0.11:80"),
            bound_clients: number == 19_997,
            connections: u64::from(number == 19_998),
            drained: number != 19_999,
            removed: false,
        };
        let sent = Counts { servers: (0..20_000).map(count).collect(), ..Counts::default() }.shortened();
        assert_eq!(sent.servers.len(), IDLE_SENT_MAX + 1);
        assert!((19_997..20_000).all(|number| sent.servers.contains(&count(number))));
    }
}
