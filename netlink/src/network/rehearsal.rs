//! Finds out whether the kernel would accept a virtual address and respond for it, without changing anything.
//! [`crate::network::virtual_mac::VirtualMac::rehearse`] and [`crate::network::routes::rehearse`] do the same for links and routes.
//!
//! Neighbours and other programs notice nothing. A setting that cannot be read is no fault.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::Path;

use netlink_packet_route::RouteNetlinkMessage;

use crate::network::kernel::blocking::Rtnetlink;
use crate::network::kernel::{Link, message};
use crate::process::privilege::Privilege;

/// The smallest MTU of a link with IPv6 (RFC 8200 section 5).
const IPV6_MTU_MIN: u32 = 1280;

/// Values of `arp_ignore`: respond only to senders in the network of the address, and never respond.
const ARP_SAME_NETWORK: u32 = 2;
const ARP_NEVER: u32 = 8;

/// The reason why a step of a takeover would fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The cause, in one line.
    pub cause: String,
    /// The remedy, in one line.
    pub remedy: String,
}

impl Fault {
    pub(crate) fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}

/// Whether this process may change addresses. The kernel checks that before it looks for the interface, and none has
/// the index 0.
#[must_use]
pub fn permission() -> Option<Fault> {
    let request = RouteNetlinkMessage::DelAddress(message::exact_address(0, Ipv4Addr::LOCALHOST.into()));
    let error = Rtnetlink::open().ok()?.request(request, 0).err()?;
    (error.kind() == ErrorKind::PermissionDenied).then(|| {
        Fault::new("the kernel does not let this process add addresses", Privilege::NetAdmin.explain(&error))
    })
}

/// Whether an interface takes IPv6 addresses.
#[must_use]
pub fn ipv6(link: &Link) -> Option<Fault> {
    let name = &link.name;
    if link.mtu < IPV6_MTU_MIN {
        let cause = format!("the MTU of {name} is {}, and IPv6 needs {IPV6_MTU_MIN}", link.mtu);
        return Some(Fault::new(cause, format!("raise it: ip link set {name} mtu 1500")));
    }
    match setting("ipv6", name, "disable_ipv6") {
        Ok(0) => None,
        Ok(_) => Some(Fault::new(
            format!("IPv6 is disabled on {name}"),
            format!("sysctl -w net/ipv6/conf/{name}/disable_ipv6=0, and enable it in the network settings"),
        )),
        Err(_) => (Path::new("/proc/sys/net/ipv4").exists() && !Path::new("/proc/sys/net/ipv6").exists())
            .then(|| Fault::new("the kernel has no IPv6", "boot without ipv6.disable=1")),
    }
}

/// Whether the kernel responds to ARP for an address. `interface`: the one that carries it; `None` for a link with a
/// virtual MAC. `has_network`: that link has an address of this node whose network includes it.
#[must_use]
pub fn arp(interface: Option<&str>, has_network: bool) -> Option<Fault> {
    // The kernel applies the higher of the two values.
    let values = interface.into_iter().chain(["all"]);
    let values = values.filter_map(|name| Some((setting("ipv4", name, "arp_ignore").ok()?, name)));
    let (value, name) = values.max()?;
    (value == ARP_NEVER || (value == ARP_SAME_NETWORK && !has_network)).then(|| {
        Fault::new(
            format!("ARP requests get no response, because arp_ignore is {value}"),
            format!("sysctl -w net/ipv4/conf/{name}/arp_ignore=1"),
        )
    })
}

/// Reads a sysctl of an interface, or of `all` or `default`.
pub(crate) fn setting(family: &str, interface: &str, key: &str) -> io::Result<u32> {
    let text = std::fs::read_to_string(format!("/proc/sys/net/{family}/conf/{interface}/{key}"))?;
    text.trim().parse().map_err(io::Error::other)
}
