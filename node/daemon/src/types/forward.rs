//! The status data of kernel forwarding.

use std::net::SocketAddr;

use cygnet_config::model::PortRange;
use cygnet_ha::connections::{Figures, NodeFigures};
use serde::{Deserialize, Serialize};

use crate::base::age::age;

/// A server whose source ports are nearly used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScarcePorts {
    /// The server's address and port.
    pub server: SocketAddr,
    /// Whether these are UDP ports instead of TCP ports.
    pub is_udp: bool,
    /// The ports in use.
    pub used: usize,
    /// The number of source ports that this node has for the server.
    pub available: usize,
}

/// The overall status of kernel forwarding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardFacts {
    /// Why the kernel cannot forward the services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The remedy, if another firewall on the node drops connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// The services whose servers are up, but respond to no client.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<String>,
    /// Servers whose source ports are nearly used up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scarce_ports: Vec<ScarcePorts>,
    /// The progress of copying connections between the nodes.
    #[serde(default)]
    pub connections: Figures,
    /// The number of entries in the host's conntrack table, which all programs share.
    pub table_entries: u64,
    /// Maximum number of entries. New connections are dropped when it is reached; 0: unknown.
    pub table_max: u64,
}

impl ForwardFacts {
    /// Describes the state of kernel forwarding in one line.
    #[must_use]
    pub fn describe(&self, name: impl Fn(u64) -> String) -> String {
        let Figures { own, nodes, .. } = &self.connections;
        let node = |node: &NodeFigures| {
            let name = name(node.node);
            match node {
                NodeFigures { connected: false, .. } => format!("{name} is away"),
                NodeFigures { answers: false, .. } => format!("{name} does not listen"),
                NodeFigures { knows_all: true, .. } => format!("{name} knows all"),
                NodeFigures { kernel_refuses: true, knows, .. } => format!("{name} has only {knows}"),
                NodeFigures { knows, behind_ms, .. } => {
                    format!("{name} knows {knows}, {} behind", age(*behind_ms))
                }
            }
        };
        if *own == 0 && self.connections.told > 0 {
            return format!(
                "forwarded by the kernel: {} connections on other nodes, copied to this one",
                self.connections.told
            );
        }
        let nodes: Vec<String> = nodes.iter().map(node).collect();
        let told = if nodes.is_empty() { "no other node knows them".to_owned() } else { nodes.join(", ") };
        format!("forwarded by the kernel: {own} connections, {told}")
    }
}

/// An address at which a node still forwards connections, although no kernel service has it any more. The node reports it,
/// because a node that has booted since has no other way to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerService {
    /// The service's name.
    pub name: String,
    /// The virtual address and port of the service.
    pub address: SocketAddr,
    /// Whether the service uses UDP instead of TCP.
    pub is_udp: bool,
    /// The last port, if `address` begins a range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_port: Option<u16>,
}

impl FormerService {
    pub(crate) fn new(name: String, range: PortRange, is_udp: bool) -> Self {
        let last_port = (!range.is_single()).then_some(range.last_port());
        Self { name, address: range.first(), is_udp, last_port }
    }

    pub(crate) fn range(&self) -> PortRange {
        self.last_port.and_then(|last| PortRange::new(self.address, last)).unwrap_or(self.address.into())
    }
}
