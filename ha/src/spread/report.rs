//! A node's report about one spread or routed address. It travels in the election status, as protobuf, and in a
//! [`super::Heartbeat`] while the cluster's link is silent.

use std::net::IpAddr;

use cygnet_netlink::wire::Mac;
use prost::Message as _;

use super::Location;

/// Maximum length of a list in a report: well above the members of a cluster, and the links of an address.
const LIST_MAX: usize = 64;

/// Maximum length of the reason, characters. It is repeated for each address, ten times a second.
pub(super) const REASON_CHARS_MAX: usize = 160;

/// The state of one virtual router on the sender. Lists of nodes describe what its kernel has confirmed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Report {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub vip: String,
    /// The sender has its rules and addresses, and belongs on the walk.
    #[prost(bool, tag = "2")]
    pub is_member: bool,
    /// The sender's weight if it wants buckets, else 0.
    #[prost(uint32, tag = "3")]
    pub weight: u32,
    /// Why the sender wants no buckets; empty if it does, or only stands by.
    #[prost(string, tag = "4")]
    pub reason: String,
    /// The other nodes on the sender's walk.
    #[prost(uint64, repeated, tag = "5")]
    pub walk: Vec<u64>,
    /// The nodes to which the sender gives buckets.
    #[prost(uint64, repeated, tag = "6")]
    pub owners: Vec<u64>,
    /// The digest of the walk and the owners that the sender wants, once its kernel is prepared for them; else 0.
    #[prost(fixed64, tag = "7")]
    pub prepared: u64,
    /// The sender is the holder.
    #[prost(bool, tag = "8")]
    pub holds: bool,
    /// The sender is being upgraded. It will be silent for a moment, while its kernel goes on.
    #[prost(bool, tag = "9")]
    pub is_paused: bool,
    /// The number of the sender's connections, once it has no buckets and has counted them.
    #[prost(uint64, optional, tag = "10")]
    pub connections: Option<u64>,
    /// The sender may have connections on ports that have left the configuration.
    #[prost(bool, tag = "11")]
    pub uses_former_ports: bool,
    /// The sender's routing daemon has the addresses.
    #[prost(bool, tag = "12")]
    pub offers_route: bool,
    /// The source of the sender's advertisements, as text.
    #[prost(string, tag = "13")]
    pub source: String,
    /// The sender's own address on each link.
    #[prost(message, repeated, tag = "14")]
    pub hops: Vec<Hop>,
    /// `reason` is a fault of the sender's kernel or link.
    #[prost(bool, tag = "15")]
    pub is_broken: bool,
    /// The nodes whose reports reach the sender, but which it does not reach through the tunnel.
    #[prost(uint64, repeated, tag = "16")]
    pub unreachable: Vec<u64>,
    /// The sender's MAC on the link between the nodes; empty if it takes no heartbeats.
    #[prost(bytes = "vec", tag = "17")]
    pub mac: Vec<u8>,
    /// The nodes on the sender's walk whose reports reach it.
    #[prost(uint64, repeated, tag = "18")]
    pub hears: Vec<u64>,
    /// Counts the reports of the sender's process, which may overtake each other on their two paths.
    #[prost(uint64, tag = "19")]
    pub sequence: u64,
    /// The number of services that the sender cannot serve.
    #[prost(uint32, tag = "20")]
    pub lost_services: u32,
    /// The version of the configuration that the sender runs.
    #[prost(uint64, tag = "21")]
    pub config_version: u64,
}

/// A node's own address on the link of a virtual address.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Hop {
    /// One of the virtual addresses of that link and family, as text.
    #[prost(string, tag = "1")]
    pub serves: String,
    /// The node's address, as text.
    #[prost(string, tag = "2")]
    pub address: String,
}

impl Report {
    /// Encodes the report for a heartbeat.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Decodes the report of a heartbeat, whose frame limits its length; `None` if it is invalid.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok().filter(Self::is_bounded)
    }

    /// Whether the report is about a virtual router with this address.
    pub(crate) fn serves(&self, is_ours: impl Fn(IpAddr) -> bool) -> bool {
        self.hops.iter().any(|hop| hop.serves.parse().is_ok_and(&is_ours))
    }

    /// Whether the lists are within their limits.
    pub(crate) fn is_bounded(&self) -> bool {
        [
            self.walk.len(),
            self.owners.len(),
            self.hops.len(),
            self.unreachable.len(),
            self.hears.len(),
            self.mac.len(),
        ]
        .iter()
        .all(|length| *length <= LIST_MAX)
    }

    /// The texts, for the check of their length.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        let hops = self.hops.iter().flat_map(|hop| [hop.serves.as_str(), hop.address.as_str()]);
        [self.vip.as_str(), self.reason.as_str(), self.source.as_str()].into_iter().chain(hops)
    }

    /// Whether the sender is the new process of an upgrade, and has no view yet. Its kernel has that of the old one.
    pub(super) fn is_placeholder(&self) -> bool {
        self.is_paused && !self.is_member
    }

    pub(super) fn location(&self) -> Location {
        let hop = |hop: &Hop| Some((hop.serves.parse().ok()?, hop.address.parse().ok()?));
        Location {
            source: self.source.parse().ok(),
            hops: self.hops.iter().filter_map(hop).collect(),
            is_tunnelled: false,
            mac: self.mac.as_slice().try_into().ok().map(Mac),
        }
    }

    pub(super) fn at(self, location: &Location) -> Self {
        let hop = |(serves, address): &(IpAddr, IpAddr)| Hop {
            serves: serves.to_string(),
            address: address.to_string(),
        };
        Self {
            source: location.source.as_ref().map(IpAddr::to_string).unwrap_or_default(),
            hops: location.hops.iter().take(LIST_MAX).map(hop).collect(),
            mac: location.mac.map(|mac| mac.0.to_vec()).unwrap_or_default(),
            ..self
        }
    }
}
