//! Sends the programs on a former holder to the new holder, although the address is still on the loopback.
//!
//! An address on any interface is local, so its clients on this host would never leave it. These routing rules come before
//! the kernel's own first rule:
//!
//! ```text
//! 0: from ADDRESS to ADDRESS lookup local     older connections, which have the address as their source too
//! 0: iif lo lookup TABLE                      has "ADDRESS via NEW_HOLDER src OWN"
//! 0: lookup local
//! ```
//!
//! No priority is below 0, and rules of one priority apply in the order of their creation. So a rule moves to the end by
//! adding a copy, and then deleting the original. The kernel's rule is never missing, and is as before at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};

use super::kernel::blocking::Rtnetlink;
use super::kernel::message::{ADDED_BY_CYGNET, host_prefix};
use super::policy::family;

/// The table with a route to each address.
const TABLE: u32 = 1_989_998;
/// RT_TABLE_LOCAL.
const LOCAL_TABLE: u32 = 255;
const OURS: RuleAttribute = RuleAttribute::Protocol(RouteProtocol::Other(ADDED_BY_CYGNET));

/// The way to an address that has moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The virtual address.
    pub address: IpAddr,
    /// The new holder's own address on the link.
    pub holder: IpAddr,
    /// The index of that link.
    pub interface: u32,
    /// This host's own address, which becomes the source of new connections.
    pub source: IpAddr,
    /// Other addresses of this host from which connections to the address are open. Packets from them stay here.
    pub connected_from: BTreeSet<IpAddr>,
}

/// The redirected addresses, each with the sources whose packets stay on this host.
#[derive(Debug, Default)]
pub(crate) struct LocalClients(BTreeMap<IpAddr, BTreeSet<IpAddr>>);

impl LocalClients {
    /// Reads the redirects of another process. A kernel without policy routing has none.
    pub(crate) fn read() -> io::Result<Self> {
        let mut found = Self::default();
        let dumped =
            Rtnetlink::open()?.dump(RouteNetlinkMessage::GetRule(RuleMessage::default()), |response| {
                if let RouteNetlinkMessage::NewRule(rule) = response
                    && is_ours(&rule)
                    && let Some((address, source)) = exempted_pair(&rule)
                {
                    found.0.entry(address).or_default().insert(source);
                }
            });
        match dumped {
            Err(error) if error.kind() != io::ErrorKind::Unsupported => Err(error),
            _ => Ok(found),
        }
    }

    /// Removes the redirects of any process.
    pub(crate) fn clear() -> io::Result<()> {
        let mut found = Self::read()?;
        found.remove(&found.addresses().collect::<Vec<_>>())
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.0.keys().copied()
    }

    pub(crate) fn add(&mut self, redirects: &[Redirect]) -> io::Result<()> {
        let kernel = Rtnetlink::open()?;
        // The exemptions come first, and go last, because `read` finds the rest by them.
        for redirect in redirects {
            for &source in redirect.connected_from.iter().chain([&redirect.address]) {
                if self.0.entry(redirect.address).or_default().insert(source) {
                    add_rule(&kernel, exemption(redirect.address, source))?;
                }
            }
        }
        for family in families(redirects.iter().map(|redirect| redirect.address)) {
            match kernel.request(RouteNetlinkMessage::NewRule(redirection(family)), NLM_F_CREATE | NLM_F_EXCL)
            {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    move_to_end(&kernel, redirection(family))?;
                }
                added => added?,
            }
            move_to_end(&kernel, kernels_rule(family))?;
        }
        redirects.iter().try_for_each(|redirect| {
            let mut route = route_to(redirect.address);
            route.attributes.extend([
                RouteAttribute::Gateway(redirect.holder.into()),
                RouteAttribute::Oif(redirect.interface),
                RouteAttribute::PrefSource(redirect.source.into()),
            ]);
            kernel.request(RouteNetlinkMessage::NewRoute(route), NLM_F_CREATE | NLM_F_REPLACE)
        })
    }

    /// An address that is not redirected is no error.
    pub(crate) fn remove(&mut self, addresses: &[IpAddr]) -> io::Result<()> {
        let ending: BTreeSet<IpAddr> =
            addresses.iter().copied().filter(|it| self.0.contains_key(it)).collect();
        if ending.is_empty() {
            return Ok(());
        }
        let kernel = Rtnetlink::open()?;
        for &address in &ending {
            delete(&kernel, RouteNetlinkMessage::DelRoute(route_to(address)))?;
        }
        let staying = families(self.addresses().filter(|address| !ending.contains(address)));
        for family in families(ending.iter().copied()).into_iter().filter(|it| !staying.contains(it)) {
            delete(&kernel, RouteNetlinkMessage::DelRule(redirection(family)))?;
        }
        for address in ending {
            for source in self.0.remove(&address).unwrap_or_default() {
                delete(&kernel, RouteNetlinkMessage::DelRule(exemption(address, source)))?;
            }
        }
        Ok(())
    }
}

/// Whether this module has added the rule. A dump leaves the priority 0 out.
pub(crate) fn is_ours(rule: &RuleMessage) -> bool {
    rule.attributes.contains(&OURS)
        && !rule.attributes.iter().any(|it| matches!(it, RuleAttribute::Priority(1..)))
}

fn families(addresses: impl Iterator<Item = IpAddr>) -> Vec<AddressFamily> {
    let is_ipv4: BTreeSet<bool> = addresses.map(|address| address.is_ipv4()).collect();
    is_ipv4
        .into_iter()
        .map(|is_ipv4| if is_ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 })
        .collect()
}

fn add_rule(kernel: &Rtnetlink, rule: RuleMessage) -> io::Result<()> {
    kernel.request(RouteNetlinkMessage::NewRule(rule), NLM_F_CREATE)
}

/// The kernel deletes the first of equal rules.
fn move_to_end(kernel: &Rtnetlink, rule: RuleMessage) -> io::Result<()> {
    add_rule(kernel, rule.clone())?;
    kernel.request(RouteNetlinkMessage::DelRule(rule), 0)
}

/// Deletes a rule or a route. It may be gone: a route ends with its interface.
fn delete(kernel: &Rtnetlink, request: RouteNetlinkMessage) -> io::Result<()> {
    match kernel.request(request, 0) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => Ok(()),
        done => done,
    }
}

fn first_rule(
    family: AddressFamily,
    table: u32,
    more: impl IntoIterator<Item = RuleAttribute>,
) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family;
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![RuleAttribute::Priority(0), RuleAttribute::Table(table)];
    rule.attributes.extend(more);
    rule
}

fn kernels_rule(family: AddressFamily) -> RuleMessage {
    first_rule(family, LOCAL_TABLE, [RuleAttribute::Protocol(RouteProtocol::Kernel)])
}

fn redirection(family: AddressFamily) -> RuleMessage {
    first_rule(family, TABLE, [OURS, RuleAttribute::Iifname("lo".to_owned())])
}

fn exemption(address: IpAddr, source: IpAddr) -> RuleMessage {
    let selectors = [OURS, RuleAttribute::Source(source), RuleAttribute::Destination(address)];
    let mut rule = first_rule(family(address), LOCAL_TABLE, selectors);
    rule.header.src_len = host_prefix(source);
    rule.header.dst_len = host_prefix(address);
    rule
}

/// The address and the source of an [`exemption`].
fn exempted_pair(rule: &RuleMessage) -> Option<(IpAddr, IpAddr)> {
    let mut address = None;
    let mut source = None;
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::Destination(found) => address = Some(*found),
            RuleAttribute::Source(found) => source = Some(*found),
            _ => {}
        }
    }
    address.zip(source)
}

fn route_to(address: IpAddr) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = family(address);
    route.header.destination_prefix_length = host_prefix(address);
    route.header.protocol = RouteProtocol::Static;
    route.header.kind = RouteType::Unicast;
    route.attributes = vec![RouteAttribute::Table(TABLE), RouteAttribute::Destination(address.into())];
    route
}
