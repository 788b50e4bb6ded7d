//! The keys of `[service.dsr]`.

use std::net::{IpAddr, Ipv4Addr};

use toml::de::DeValue;

use super::{InDiff, Key, Shape, Show, keys, put};
use crate::model::{Direct, DsrBinding};
use crate::text::problem::Fault;
use crate::values::{address, inline_acl, integer, interface, name};

pub(crate) const DSR: &[Key<Direct>] = keys! {
    /// The IP address that clients connect to, and that every server also has.
    /// Values: an IPv4 address that is on no interface of the nodes.
    ///
    ///     address = "192.0.2.80"
    address = ipv4, required: Some("\"192.0.2.80\""), in_diff: InDiff::Never;

    /// The port that clients connect to.
    /// Values: 1 to 65535.
    ///
    /// The servers' addresses must have the same port. Without this key, the ports in their addresses are used only for health checks.
    ///
    ///     port = 80
    port = |v| integer(v, 1..=u16::MAX, "port"), default: Some("all ports"), in_diff: InDiff::Never;

    /// The virtual address whose active node forwards this service's frames, on the interface of that address.
    /// Values: the name of a `[[vip]]`.
    ///
    ///     vip = "www"
    vip,
        read: Some(|direct, v| name(v).map(|vip| direct.binding = DsrBinding::Vip(vip))),
        show: |direct| if let DsrBinding::Vip(vip) = &direct.binding { vip.show() } else { None },
        default: Some("none; required unless `interface` is set");

    /// The interface on which a node without a `[[vip]]` receives this service's frames, and sends them on to the servers.
    /// Values: an interface name.
    /// Applies to: clusters with a single node.
    ///
    ///     interface = "eth0"
    interface,
        read: Some(|direct, v| interface(v).map(|interface| direct.binding = DsrBinding::Interface(interface))),
        show: |direct| if let DsrBinding::Interface(interface) = &direct.binding { interface.show() } else { None },
        default: Some("none; required unless `vip` is set");

    /// An access list of unused IP addresses on which Cygnet runs a tarpit, to slow down port scanners.
    /// Values: the name of an `[[acl]]`, or the addresses and networks themselves.
    ///
    /// Cygnet replies to ARP requests for these addresses and accepts TCP connections to them, but never sends any data.
    ///
    ///     tarpit = "unused-addresses"
    tarpit, read: Some(|direct, v| put(&mut direct.tarpit, v, inline_acl::reference)),
        show: |direct| direct.tarpit.as_deref().map(inline_acl::show), shape: Some(Shape::TEXTS);
};

fn ipv4(value: &DeValue<'_>) -> Result<Ipv4Addr, Fault> {
    match address(value)? {
        IpAddr::V4(address) => Ok(address),
        IpAddr::V6(address) => {
            let what = format!("\"{address}\" is an IPv6 address, and direct server return needs ARP");
            Err(Fault::new(what, "write an IPv4 address; for IPv6, use a service with `listen`"))
        }
    }
}

/// The default values, without an address or interface.
pub(crate) fn default_dsr() -> Direct {
    let binding = DsrBinding::Interface(String::new());
    Direct { address: Ipv4Addr::UNSPECIFIED, port: None, binding, tarpit: None }
}
