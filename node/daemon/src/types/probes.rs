//! The probes of the clients' path: a node's results in its report, and its requests to the other nodes.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// A port of a service on a virtual address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    pub address: SocketAddr,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub udp: bool,
}

impl fmt::Display for Port {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} to {}", if self.udp { "UDP" } else { "TCP" }, self.address)
    }
}

/// The part of the path that a probe has not passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The network between the nodes, for packets with a client's address.
    Switch,
    /// The network, for frames to the virtual MAC.
    VirtualMac,
    Ingress,
    Prerouting,
    /// Another program has changed the destination.
    Translation,
    Routing,
    Input,
    Forward,
    /// The route to the client.
    RouteBack,
    Output,
    /// Real clients have completed no handshake, although probes pass.
    Handshake,
    /// A stage that only a newer version knows.
    #[serde(other)]
    Other,
}

/// What a node knows about the clients' path through itself. Each list is cut after a few entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeReport {
    /// The node sends probes for the others.
    pub sends: bool,
    /// The time within which all ports were proven open, ms; `None`: some port is not verified.
    pub verified_ms: Option<u64>,
    /// Why some port is not verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unverified: Option<String>,
    /// The ports that are not verified; empty if they are too many.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unverified_ports: Vec<Port>,
    /// A port whose probes are dropped, while it is unknown whether clients are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped: Option<Dropped>,
    /// A port of HTTP/3 whose probes are dropped, while those of TCP pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_quic: Option<Dropped>,
    /// The probes of some port have begun to fail, or not yet run, and further tests will soon decide.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_testing: bool,
    /// The tests that fail on the node. The other nodes repeat them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<ClientTest>,
    /// The failing tests of other nodes that have since passed on this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub passes: Vec<ClientTest>,
    /// The node has taken the clients of a failing one, and has failed them on another port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_takeover: bool,
    /// The ports on which real clients do not get a connection.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stalls: Vec<Stall>,
    /// The spread addresses, by name, whose packets the node cannot pass on to another node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blocked_walks: Vec<String>,
    /// A spread address, by name, of which the node has a share, but gets nothing that other nodes pass on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_hop: Option<String>,
    /// A virtual address, by name, on whose link only packets below the MTU reach the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub small_mtu: Option<String>,
    /// The routed addresses for which no packet reaches the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub silent_routes: Vec<SilentRoute>,
    /// The addresses, by name, that have left the node, while their new clients still arrive there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stranded: Vec<String>,
    /// The addresses that the node holds, and whose clients arrive at another one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unfollowed: Vec<UnfollowedMove>,
}

/// A move that clients have not followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfollowedMove {
    /// The name of the virtual address.
    pub vip: String,
    /// The former holder.
    pub from: String,
    /// The new holder serves no client.
    pub is_total: bool,
}

/// Probes that stop on their way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    /// The name of the virtual address.
    pub vip: String,
    pub port: Port,
    pub stage: Stage,
    /// The probes have come through the tunnel.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tunnel: bool,
}

/// A probe with the address of a client that has been served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientTest {
    pub port: Port,
    pub client: IpAddr,
}

/// A port on which clients try to connect, and fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// The first service on the port.
    pub service: String,
    pub port: Port,
    /// The end of the range that begins with `port`. The clients may fail on any part of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_port: Option<u16>,
    /// The node responds, but its responses are not acknowledged.
    pub responds: bool,
    /// A client to which the node has no route. Others may be served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unrouted: Option<IpAddr>,
    /// All clients of the port fail, and no rule for certain clients can explain it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_total: bool,
}

/// A routed address for which a node gets neither clients nor beacons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilentRoute {
    /// The name of the virtual address.
    pub vip: String,
    pub address: IpAddr,
    /// Beacons have arrived before, so the routers do deliver them.
    pub had_beacons: bool,
}

/// A request to send probes to the requesting node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ProbeRequest {
    /// The value by which that node's rules recognize them.
    pub(crate) token: u64,
    pub(crate) packets: Vec<ProbePacket>,
}

/// A probe, without the sender's addresses; see `cygnet_netlink::netfilter::probes::Packet`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbePacket {
    pub(crate) id: u16,
    pub(crate) port: Port,
    pub(crate) purpose: Purpose,
    pub(crate) mac: [u8; 6],
    pub(crate) tunnel: bool,
    /// `None`: the sender's own address.
    pub(crate) client: Option<IpAddr>,
    pub(crate) route_as: SocketAddr,
    pub(crate) deliver_as: IpAddr,
    /// The length to which the packet is padded.
    pub(crate) length: u16,
    /// The hop is a segment of an established connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_established: bool,
}

/// The path that a probe tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    Proxied,
    Forwarded,
    Walk,
    /// Has the client's address on the wire, as the packets have that one node passes to another.
    Hop,
    /// The same, but addressed to `deliver_as`.
    Direct,
}

/// Clients that some node has served on a port. The response to a request for probes has those that the sender knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedClients {
    pub port: Port,
    /// The newest first.
    pub clients: Vec<IpAddr>,
    /// When the newest was served, ms since 1970.
    pub unix_ms: u64,
}
