//! Kernel forwarding: nf_tables rules that translate a service's packets to its servers. All nodes have the same rules and
//! copies of each other's connections ([`crate::netfilter::conntrack`]), so a connection continues when its virtual address moves,
//! even after a crash.
//!
//! The rules are in tables named [`TABLE`], one for each address family; `plan.rs` lists their chains. A table of this
//! name without our comment belongs to another program, and is never changed.

mod access;
mod bans;
mod cleanup;
mod counters;
mod direct;
mod endpoint;
mod expressions;
mod firewall;
mod hash;
mod install;
mod journal;
mod local;
mod plan;
mod probe;
mod rate;
mod reject;
mod router;
mod rules;
mod sampler;
mod stale;
mod tap;
#[cfg(test)]
mod tests;
mod trial;
mod unknown;
mod unreplied;
mod untracked;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

pub use bans::{BanRules, BanSettings, ServicePorts};
pub use cleanup::{Removed, has_traces, remove, remove_all, stop_forwarding};
pub use endpoint::{Endpoint, find_endpoint};
pub use firewall::Firewall;
pub use hash::bucket;
pub use install::Forward;
pub use probe::{delete_dead, reset};
pub use rate::Rate;
pub use reject::{Rejected, Rejector};
pub use sampler::{Sample, Sampler, Sampling};
pub use trial::run_direct as try_direct_return;
pub use untracked::Proxied;
pub(crate) use untracked::has_legacy_tables;

use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::Table;
pub use crate::netfilter::nft::audit::RulesetChanges;
use crate::wire::PortRange;

/// The name of our tables.
pub const TABLE: &str = "cygnet_forward";

/// Our tables. The comment must be the same in all versions.
const OURS: Table = Table { name: TABLE, mark: "made by Cygnet to forward connections" };

/// The number of buckets of a service. A hash of the client selects a bucket, and each bucket belongs to a
/// server. A prime, so that clients spread evenly.
pub const BUCKETS: usize = 2039;

/// Whether an address belongs to this host.
#[must_use]
pub fn is_local(address: IpAddr) -> bool {
    crate::network::source::resolve_route(address).is_ok_and(|route| route.is_local())
}

/// A service that the kernel forwards. Clients only get servers of their own address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The service's name, from which the names of its chains derive.
    pub name: String,
    /// TCP or UDP.
    pub transport: Transport,
    /// The virtual addresses with their ports.
    pub listen: Vec<PortRange>,
    /// Whether the hash includes the client's port.
    pub with_port: bool,
    /// The server of each bucket.
    pub buckets: Buckets,
    /// The failed servers that get a few clients, to show whether they are back. Not with `direct`.
    pub trials: Vec<ServerTrial>,
    /// A server is expected in a moment. Without buckets, TCP segments are dropped instead of refused, so that clients
    /// retransmit them.
    pub is_pending: bool,
    /// All servers that may still have connections, also those that get no new ones.
    pub servers: Vec<SocketAddr>,
    /// The servers that get each client at the port that it has used. In all fields they have the service's first port.
    pub same_port: BTreeSet<SocketAddr>,
    /// The servers that run on this node.
    pub local_servers: Vec<SocketAddr>,
    /// The addresses that servers see as their client, at most one of each family. The default is the address that the
    /// client connected to. A source must move together with that address.
    pub sources: Vec<IpAddr>,
    /// The clients that may connect; `None`: all.
    pub clients: Option<Access>,
    /// The most new connections of one client; further ones are refused. Not for UDP with `direct`, which has no
    /// flows.
    pub rate: Option<Rate>,
    /// Servers see their clients' own addresses, and route their responses through this host. That excludes clients
    /// that arrive over the server's interface, if it is one of these: the server would respond to them directly.
    pub transparent: Option<BTreeSet<String>>,
    /// Direct server return: packets are forwarded unchanged, and servers respond to clients directly. Packets arrive
    /// over these interfaces, and the server must be on the same one.
    pub direct: Option<BTreeSet<String>>,
    /// The kernel counts the bytes and the duration of each connection.
    pub logged: bool,
}

impl Service {
    /// The ports at which one of the servers gets clients.
    fn ports_of(&self, server: SocketAddr) -> Vec<PortRange> {
        if !self.same_port.contains(&server) {
            return vec![server.into()];
        }
        let listen = self.listen.iter().filter(|range| range.ip().is_ipv4() == server.is_ipv4());
        listen.map(|range| range.with_ip(server.ip())).collect()
    }

    /// The ports of all servers.
    fn server_endpoints(&self) -> impl Iterator<Item = Endpoint> {
        self.servers.iter().flat_map(|server| self.ports_of(*server)).map(|range| (self.transport, range))
    }

    /// The server that a client of the port `listen` has `reached`, with the port that it has in these fields.
    fn server_of(&self, listen: u16, reached: SocketAddr) -> SocketAddr {
        let same_port = self.same_port.iter().find(|server| server.ip() == reached.ip());
        match same_port {
            Some(server) if reached.port() == listen && !self.servers.contains(&reached) => *server,
            _ => reached,
        }
    }
}

/// The server of each bucket, for both families. Each list has [`BUCKETS`] entries. If it is empty, new clients of
/// that family are refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Buckets {
    /// For clients with an IPv4 address.
    pub v4: Vec<SocketAddrV4>,
    /// For clients with an IPv6 address.
    pub v6: Vec<SocketAddrV6>,
}

/// A server that takes one new client in each `interval` from the servers of its buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerTrial {
    /// The server on trial.
    pub server: SocketAddr,
    /// The numbers of the buckets.
    pub buckets: Vec<u32>,
    /// At least a millisecond.
    pub interval: Duration,
}

/// An access list. The first entry that matches a client decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// Whether the entry permits, and its network.
    pub entries: Vec<(bool, Network)>,
    /// Whether a client that matches no entry is permitted.
    pub otherwise: bool,
}

/// A network. Bits of the address behind the prefix do not matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// Any address in the network.
    pub address: IpAddr,
    /// The length of its prefix, bits.
    pub prefix: u8,
}

/// The settings that differ between the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The source ports of this node's UDP flows to servers. The nodes' ranges must not overlap: a new holder that does
    /// not know a flow yet could give its port to another client, which would then get the responses.
    pub udp_ports: RangeInclusive<u16>,
    /// The file that records the changed sysctls for later processes.
    pub journal: Option<PathBuf>,
}

/// The counters of a service, since its rules were first installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Connections or UDP flows that were translated to a server.
    pub begun: u64,
    /// Packets that were refused because of the access list, the rate limit, or a lack of servers.
    pub refused: u64,
}

/// The kernel's own counters of a service, which begin anew with each table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableCounters {
    /// The last reading of the current tables.
    pub current: Counters,
    /// The final reading of the tables of an earlier process, which is no part of this one's [`Counters`].
    pub inherited: Counters,
}

/// A sysctl that was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The setting's name for `sysctl`.
    pub setting: String,
    /// The value before.
    pub from: String,
    /// The value now.
    pub to: String,
}
