//! The inputs and outputs of the core: the ports to test, the probes, and their outcomes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cygnet_netlink::netfilter::probes::Selection;

use crate::types::probes::{Port, Stage};

/// A port to test, with this node's present part in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub port: Port,
    /// The end of the range that begins with `port`.
    pub last_port: Option<u16>,
    /// The name of the virtual address.
    pub vip: String,
    /// The first service on the port.
    pub service: String,
    /// This node gets new clients.
    pub serves: bool,
    /// It gets none, but has the address, as during a move.
    pub keeps_address: bool,
    /// A hook has not reassigned the address yet, so clients are expected at the former holder.
    pub awaits_hook: bool,
    pub access: Access,
    /// The stages at which a probe may stop although clients would pass. Only real clients can confirm such a failure.
    pub doubted: Vec<Stage>,
    /// An address of this node stands in for the virtual one, and the firewall may treat the two differently.
    pub is_inexact: bool,
    /// By what the firewall may tell clients apart.
    pub selection: Selection,
    /// The firewall may count probes against a rate, or ban their source.
    pub may_count_probes: bool,
    /// Clients that get no response show a fault. The kernel's own `client_rate` refuses them in the same way.
    pub may_stall: bool,
    /// Several nodes serve the port at once.
    pub is_spread: bool,
    /// This node passes packets on to others. Set on one port of each link and family.
    pub walks: bool,
    /// The nodes that pass packets on to this one.
    pub hops: Hops,
    /// Packets of the interface's MTU are tested. Set on one port of each link.
    pub tests_mtu: bool,
    /// Clients send their packets to a virtual MAC, which this node has now.
    pub has_virtual_mac: bool,
    /// A router must deliver the packets. Set on one port of each address.
    pub is_routed: bool,
    /// The kernel forwards the port.
    pub is_forwarded: bool,
    /// The port only redirects to HTTPS.
    pub is_redirect: bool,
    /// The path of a move can be tested on this port.
    pub tests_moves: bool,
    /// So can the virtual address as a source. A switch may permit that only with the virtual MAC.
    pub tests_source: bool,
}

/// How probes reach this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Link,
    Tunnel,
    /// They do not, for this reason.
    None(&'static str),
}

/// The nodes from which packets with a client's address come over the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hops {
    None,
    FromHolder,
    FromAll,
}

impl Target {
    pub(super) fn lacks_address(&self) -> bool {
        !self.serves && !self.keeps_address
    }

    /// Whether a probe that stops at `stage` says something about this node. It does not if the routes or the firewall's
    /// rules for clients come only with the address. The output is doubted on every node, but does not depend on that.
    pub(super) fn can_test(&self, stage: Stage) -> bool {
        stage == Stage::Output || !self.doubted.contains(&stage)
    }

    /// A proxied port of a standby.
    #[must_use]
    pub fn new(port: Port) -> Self {
        Self {
            port,
            last_port: None,
            vip: String::new(),
            service: String::new(),
            serves: false,
            keeps_address: false,
            awaits_hook: false,
            access: Access::Link,
            // The response to a probe is a reset, which connection tracking calls related, not established.
            doubted: vec![Stage::Output],
            is_inexact: false,
            selection: Selection::ByClient,
            may_count_probes: false,
            may_stall: !port.udp,
            is_spread: false,
            walks: false,
            hops: Hops::None,
            tests_mtu: false,
            has_virtual_mac: false,
            is_routed: false,
            is_forwarded: false,
            is_redirect: false,
            tests_moves: false,
            tests_source: false,
        }
    }
}

/// The probes that one other node sends at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub sender: u64,
    pub probes: Vec<Probe>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    pub port: Port,
    pub test: Test,
    /// Earlier probes have not reached the IP layer, so this one must be traced from the interface on.
    pub needs_ingress: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Test {
    /// The way to the service, from the sender's own address.
    Peer,
    /// The same from a client's address.
    Client(IpAddr),
    /// The way out to the next node, from a client's address or the sender's.
    Walk(Option<IpAddr>),
    /// The way from the sender. A probe with its own address is the control for those with a client's.
    Hop(Option<IpAddr>),
    /// The same for a later segment of a connection, which a stateful switch port may drop although it passes a SYN.
    Segment(IpAddr),
    /// The way from the sender for a packet of the interface's MTU, or for a small one as its control.
    Size { is_full: bool },
    /// The way from the sender to the virtual MAC, or to the interface's own as its control.
    Mac { is_virtual: bool },
    /// Whether the sender may send from the virtual address. Its own address is the control.
    Source { is_virtual: bool },
}

impl Test {
    /// The source address of the probe, unless that belongs to the cluster.
    pub(super) fn borrowed_address(self) -> Option<IpAddr> {
        match self {
            Self::Client(address) | Self::Segment(address) => Some(address),
            Self::Walk(address) | Self::Hop(address) => address,
            Self::Peer | Self::Size { .. } | Self::Mac { .. } | Self::Source { .. } => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeFate {
    Passed,
    /// The probe has arrived, and this node has dropped it.
    Stopped(Stage),
    /// The probe has not arrived, or a move has diverted it. That may be the sender's fault, and proves nothing.
    Lost,
}

/// Sources from the ranges for benchmarks (RFC 2544, RFC 5180).
pub(super) const NEUTRAL: (Ipv4Addr, Ipv6Addr) =
    (Ipv4Addr::new(198, 19, 255, 254), Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0xfffe));

/// The segment that goes with a SYN from `source`. A port sees no SYN of the connections that a move keeps, so the neutral
/// segment has an address of its own.
pub(super) fn segment(port: Port, source: IpAddr) -> Test {
    Test::Segment(if source == neutral(port) { sibling(source) } else { source })
}

pub(super) fn neutral(port: Port) -> IpAddr {
    if port.address.is_ipv4() { NEUTRAL.0.into() } else { NEUTRAL.1.into() }
}

/// An address beside a client's. It has the same route, but a ban of that client does not apply to it.
pub(super) fn sibling(client: IpAddr) -> IpAddr {
    // Avoids the network's own address and its broadcast address.
    let other = |last: u8| if matches!(last ^ 1, 0 | u8::MAX) { last ^ 3 } else { last ^ 1 };
    match client {
        IpAddr::V4(address) => {
            let [a, b, c, last] = address.octets();
            [a, b, c, other(last)].into()
        }
        IpAddr::V6(address) => {
            let mut octets = address.octets();
            octets[15] = other(octets[15]);
            octets.into()
        }
    }
}
