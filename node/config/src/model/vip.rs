//! Virtual addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use cygnet_base::vip::auth::{AuthMode, Freshness};
use cygnet_base::vip::spread::SpreadHash;
use cygnet_base::vip::{DrainPolicy, Mode, Protocol, VirtualRoute};
use cygnet_netlink::wire::trailer::Key;
use cygnet_netlink::wire::vrrp::ChecksumForm;

use super::{Check, Endpoint, Transport};

/// A virtual router (VRRP) or virtual host (CARP): a virtual address, or several that move together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vip {
    /// The name, unique among the virtual addresses.
    pub name: String,
    /// The addresses, in the order in which they are advertised; at least one, and all of one family except with CARP.
    pub addresses: Vec<IpAddr>,
    /// Further addresses, of either family, that move with these and are in no advertisement.
    pub unadvertised: Vec<IpAddr>,
    /// The prefix lengths of the addresses that have one below /32 or /128.
    pub prefixes: BTreeMap<IpAddr, u8>,
    /// The routes that the holder has.
    pub routes: Vec<VirtualRoute>,
    /// The interval at which the holder repeats its announcements.
    pub announce_interval: Duration,
    /// The election protocol.
    pub protocol: Protocol,
    /// VRID or vhid.
    pub id: u8,
    /// Whether Cygnet moves the address, or only follows another daemon.
    pub mode: Mode,
    /// Advertisement interval. Default 1 s.
    pub interval: Duration,
    /// Whether a node takes the address from a holder with a lower priority.
    pub preempt: bool,
    /// The delay before a node preempts.
    pub preempt_delay: Duration,
    /// How long connections may continue through the previous holder after a move.
    pub drain_policy: DrainPolicy,
    /// The password: required to hold with CARP, optional with VRRPv2.
    pub password: Option<String>,
    /// VRRP: how advertisements are signed; `None`: not at all.
    pub auth: Option<VipAuth>,
    /// VRRPv3 over IPv4: the form of the checksum; `None` follows the last advertisement received.
    pub checksum: Option<ChecksumForm>,
    /// The unicast peers; if empty, advertisements are sent by multicast.
    pub peers: Vec<IpAddr>,
    /// The minimum TTL of a peer's advertisements.
    pub min_ttl: u8,
    /// The group of virtual addresses that fail over together.
    pub sync_group: Option<String>,
    /// Whether the address has a virtual MAC that moves with it.
    pub virtual_mac: bool,
    /// How clients are divided among all ready nodes; `None`: only the holder serves.
    pub spread: Option<SpreadHash>,
    /// Whether a routing daemon announces the address, instead of ARP or neighbour discovery.
    pub routed: bool,
    /// Whether the nodes probe the clients' path to the ports on these addresses.
    pub probes: bool,
    /// The check of a local program that the holder needs.
    pub check: Option<LocalCheck>,
}

impl Vip {
    /// Whether every node has the addresses, and passes packets to the others: with `spread` or `routed`.
    #[must_use]
    pub fn is_on_all_nodes(&self) -> bool {
        self.spread.is_some() || self.routed
    }

    /// The advertised addresses, followed by the others.
    pub fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().chain(&self.unadvertised).copied()
    }

    /// Whether this is one of the addresses, advertised or not.
    #[must_use]
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address) || self.unadvertised.contains(&address)
    }

    /// Addresses as they are written in the file, with their prefix lengths.
    #[must_use]
    pub fn written(&self, addresses: &[IpAddr]) -> Vec<String> {
        let written = |address: &IpAddr| match self.prefixes.get(address) {
            Some(length) => format!("{address}/{length}"),
            None => address.to_string(),
        };
        addresses.iter().map(written).collect()
    }
}

/// The health check of a program that runs on each node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalCheck {
    /// Where the program listens: on the loopback interface, or a Unix socket. A command has none.
    pub address: Endpoint,
    /// The transport protocol of the check.
    pub transport: Transport,
    /// The check type and its timing.
    pub check: Check,
}

impl LocalCheck {
    /// A local check without an address.
    #[must_use]
    pub fn new(check: Check) -> Self {
        Self { address: Endpoint::Unix(PathBuf::new()), transport: Transport::Tcp, check }
    }
}

/// How the advertisements of a virtual router are signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipAuth {
    /// The treatment of advertisements without a valid signature.
    pub mode: AuthMode,
    /// The replay protection.
    pub freshness: Freshness,
    /// The accepted keys: 1 to 8, with unique IDs.
    pub keys: Vec<VipKey>,
    /// The ID of the signing key.
    pub send: u8,
}

/// A signing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipKey {
    /// The key ID, 1 to 255.
    pub id: u8,
    /// The location of the key's secret.
    pub source: KeySource,
}

/// The location of a key's secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// A file on each node.
    File(PathBuf),
    /// The secret is in the cluster file, and therefore in the replicated log.
    Inline(Key),
}
