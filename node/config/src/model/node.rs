//! The settings of one node.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cygnet_base::limits::LogLimits;
use ipnet::IpNet;

/// The node file: one TOML file for each node, never replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// This node's name; one of the members.
    pub name: String,
    /// The directory for the log, its snapshots and the last applied configuration.
    pub state_dir: PathBuf,
    /// The API's Unix socket.
    pub api: PathBuf,
    /// Data path threads. Default: the number of CPUs.
    pub workers: usize,
    /// The source address of connections to servers.
    pub source: Source,
    /// The interface of the virtual addresses, unless `per_vip` says otherwise.
    pub interface: Option<String>,
    /// This node's priority in elections, unless `per_vip` says otherwise. Default 100.
    pub priority: u8,
    /// This node's share of the clients of spread addresses, relative to the other nodes. Default 100.
    pub weight: u16,
    /// Overrides for single virtual addresses, by name.
    pub per_vip: BTreeMap<String, NodeVip>,
    /// The cluster's name, the same on all nodes.
    pub cluster: String,
    /// The country database (MaxMind's format) for access lists that name countries.
    pub countries: Option<PathBuf>,
    /// The names whose certificates a hook may get with their keys.
    pub export_certificates: Vec<String>,
    /// The roles on the API socket; with `None`, any user who can open it is an operator.
    pub roles: Option<ApiRoles>,
    /// The remote API, if it is enabled.
    pub remote: Option<Remote>,
    /// The plain HTTP address for metrics; with `None`, they are served only on the API socket.
    pub metrics: Option<SocketAddr>,
    /// The limits for log compaction.
    pub storage: LogLimits,
    /// Whether the links between the nodes are unencrypted, and the file lists the initial members.
    pub insecure: bool,
    /// With `insecure`, the initial voters, including this node. Otherwise only this node; the state directory records the
    /// cluster that it has joined. IDs and names are unique.
    pub members: Vec<Member>,
    /// Whether the node serves a cluster file alone (`cygnet run FILE`), without a node file.
    pub standalone: bool,
}

impl NodeConfig {
    /// The interface on which this node advertises a virtual address.
    #[must_use]
    pub fn advert_interface(&self, vip: &str) -> Option<&str> {
        self.per_vip
            .get(vip)
            .and_then(|overrides| overrides.interface.as_deref())
            .or(self.interface.as_deref())
    }

    /// The interface on which this node holds one address of a virtual router.
    #[must_use]
    pub fn address_interface(&self, vip: &str, address: IpAddr) -> Option<&str> {
        let named = self.per_vip.get(vip).and_then(|overrides| overrides.interfaces.get(&address.into()));
        named.map(String::as_str).or_else(|| self.advert_interface(vip))
    }
}

/// The users of the API, by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiRoles {
    /// Users with full access.
    pub operators: Vec<Grantee>,
    /// Users with read-only access.
    pub readers: Vec<Grantee>,
}

/// The remote API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    /// The listening address.
    pub listen: SocketAddr,
    /// The roles of client certificates.
    pub roles: ApiRoles,
}

/// A user, group or certificate to which a role is granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Grantee {
    /// The holder of a client certificate with this name (`[remote]`).
    Certificate(String),
    /// A local user.
    User(String),
    /// The members of a local group.
    Group(String),
    /// Every user, or every client certificate.
    Everybody,
}

/// This node's overrides for one virtual address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeVip {
    /// The interface.
    pub interface: Option<String>,
    /// The interfaces of single addresses, and of the routes to a destination.
    pub interfaces: BTreeMap<IpNet, String>,
    /// Further interfaces that must be up.
    pub track_interfaces: Vec<String>,
    /// The priority; 255 for the owner of the address.
    pub priority: Option<u8>,
    /// CARP: the advskew, instead of the priority.
    pub advskew: Option<u8>,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The Raft ID, from 1; never reused for another machine.
    pub id: u64,
    /// The node's name.
    pub name: String,
    /// The address on which the member listens for the other nodes; never a virtual address.
    pub address: SocketAddr,
    /// The member's addresses on further network links.
    pub more: Vec<SocketAddr>,
    /// Whether the member is a witness: a voter that carries no traffic.
    pub witness: bool,
    /// Whether the member votes. A non-voter only receives the log.
    pub voter: bool,
}

impl Member {
    /// All addresses of the member, in order of preference.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        std::iter::once(self.address).chain(self.more.iter().copied())
    }
}

/// The source address of connections to servers; never a virtual address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The node's own address on the route to the server, virtual ones excluded.
    Auto,
    /// These addresses, one or more of a family; checked not to be virtual.
    Fixed(Vec<IpAddr>),
}
