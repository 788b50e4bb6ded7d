//! Creates an interface with the MAC of a virtual router: a macvlan over the interface on which the router
//! runs. Hosts then see the same MAC for the virtual address, whichever node holds it.
//!
//! The link has only virtual addresses, and only routes to networks in which this node has no address of its own.
//! Everything else that this node sends leaves through the interface below. The kernel needs these settings
//! for that:
//!
//! | setting | where | why |
//! |---|---|---|
//! | `rp_filter` 2 | the link | packets to the address arrive there, but the route back leads elsewhere |
//! | `arp_ignore` 1 | the link | it answers for the virtual address, but not for those of the interface |
//! | `arp_ignore` 1 | the interface | it does not answer for the virtual address with its own MAC |
//! | `arp_announce` 2 | the interface | its own requests do not name the virtual address with its own MAC |
//! | `addr_gen_mode` none | the link | no link-local IPv6 address: it follows from the MAC, and would exist
//! on two nodes |
//! | `accept_ra` 0, or `disable_ipv6` 1 for IPv4 | the link | no routes or addresses from router
//! advertisements |
//!
//! The settings of the interface are restored when its last such link is removed. The link's alias stores the
//! previous values, so that the guard of a dead node and the next start know them too. All settings but the
//! last go through rtnetlink. The ARP settings have no counterpart in IPv6, where the kernel only answers for
//! an address on the link that has it.
//!
//! Our links are recognised by what they are: a macvlan with the name that belongs to this MAC and this
//! interface. Any other link of that name belongs to another program.
//!
//! All functions here wait for the kernel and its rtnl lock, a removal for some 10 ms. Do not call them from
//! a thread that must not block.

mod link;
mod rehearsal;
mod rtnetlink;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::network::kernel::{Arp, Link, was_absent};
use crate::wire::Mac;
use rtnetlink::Rtnetlink;

/// The prefix of our link names, followed by the digit of the family.
const PREFIX: &str = "cyg";

/// The base of the interface index in a link name. In base 36, every index (below 2^31) fits with the rest
/// into the 15 bytes of an interface name.
const DIGITS: u32 = 36;

/// `net.ipv4.conf.all.arp_filter`, which applies to every interface.
const ARP_FILTER: &str = "/proc/sys/net/ipv4/conf/all/arp_filter";

/// The previous ARP settings of interfaces, by index.
pub type Before = BTreeMap<u32, Arp>;

/// A link that was created or found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Made {
    /// The link's index.
    pub index: u32,
    /// The previous ARP settings of the interface below.
    pub before: Arp,
}

/// The virtual MAC of one virtual router on one interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VirtualMac {
    /// The index of the interface.
    pub interface: u32,
    /// VRID or vhid, 1..=255.
    pub id: u8,
    /// The family of the virtual addresses.
    pub is_ipv4: bool,
}

impl VirtualMac {
    /// The MAC address (RFC 9568 section 7.3; RFC 3768 section 7.3 and CARP use the IPv4 form).
    #[must_use]
    pub fn mac(&self) -> Mac {
        mac_of(self.id, self.is_ipv4)
    }

    /// The name of the link: family, identifier, and the interface's index in base 36.
    #[must_use]
    pub fn name(&self) -> String {
        let mut digits = Vec::new();
        let mut rest = self.interface;
        while rest > 0 || digits.is_empty() {
            digits.extend(char::from_digit(rest % DIGITS, DIGITS));
            rest /= DIGITS;
        }
        let digits: String = digits.into_iter().rev().collect();
        format!("{PREFIX}{}-{}-{digits}", if self.is_ipv4 { 4 } else { 6 }, self.id)
    }

    /// Parses the name of [`VirtualMac::name`].
    fn of_name(name: &str) -> Option<Self> {
        let mut words = name.strip_prefix(PREFIX)?.split('-');
        let is_ipv4 = match words.next()? {
            "4" => true,
            "6" => false,
            _ => return None,
        };
        let id = words.next()?.parse().ok()?;
        let interface = u32::from_str_radix(words.next()?, DIGITS).ok()?;
        let read = Self { interface, id, is_ipv4 };
        // Only the canonical form is accepted: no leading zeros, no capitals, nothing after it.
        (read.name() == name).then_some(read)
    }

    /// The virtual MAC for which this link was created, if it is one of ours.
    #[must_use]
    pub fn of(link: &Link) -> Option<Self> {
        let named = Self::of_name(&link.name)?;
        let is_it = link.is_macvlan && link.parent == Some(named.interface) && link.mac == named.mac();
        is_it.then_some(named)
    }

    /// Creates the link, configures it and brings it up; an existing link is reused. `before`: the previous ARP
    /// settings of the interface from an earlier link, which another program may have deleted.
    ///
    /// # Errors
    /// The interface is gone (`ENODEV`), belongs to a bridge or bond (`EBUSY`), or is not Ethernet; the name
    /// is taken by a link that is not ours; another link has the MAC (`EADDRINUSE`: another program runs this
    /// virtual router); no permission. The error text says which.
    pub fn add(&self, before: Option<Arp>) -> io::Result<Made> {
        self.check_arp_filter()?;
        let mut rtnetlink = Rtnetlink::open()?;
        let links = rtnetlink.links()?;
        let interface = links.iter().find(|link| link.index == self.interface);
        let interface = interface.ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))?;
        if !interface.is_ethernet {
            let why = format!("{} is no Ethernet link: it carries no virtual MAC", interface.name);
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        let name = self.name();
        let found = links.iter().find(|link| link.name == name);
        if let Some(found) = found.filter(|found| Self::of(found) != Some(*self)) {
            let what = if found.is_macvlan { "another macvlan" } else { "no macvlan" };
            let why =
                format!("the name {name} is taken by {what}, which Cygnet has not made; rename or remove it");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        let before = previous_arp(&links, self.interface).or(before).unwrap_or(interface.arp);
        let index = match found {
            Some(found) => found.index,
            None => {
                rtnetlink.new_link(&name, self).map_err(|error| with_remedy("it cannot be made", error))?
            }
        };
        let alias = before.alias(&format!("{} over {}", self.mac(), interface.name));
        rtnetlink
            .prepare(index, &name, self, alias)
            .map_err(|error| with_remedy("it cannot be set up", error))?;
        rtnetlink.switch(index, true).map_err(|error| with_remedy("it cannot be switched on", error))?;
        if self.is_ipv4 {
            rtnetlink.set_arp(self.interface, interface.arp.at_least(Arp::STRICT))?;
        }
        Ok(Made { index, before })
    }

    /// With this setting, a link without a route back does not answer ARP, so that no node would answer for
    /// the virtual address.
    fn check_arp_filter(&self) -> io::Result<()> {
        let is_on = || std::fs::read_to_string(ARP_FILTER).is_ok_and(|value| value.trim() != "0");
        if self.is_ipv4 && is_on() {
            let why = "net.ipv4.conf.all.arp_filter is on: ARP requests for the virtual MAC would get no reply; switch it \
                       off (sysctl -w net.ipv4.conf.all.arp_filter=0)";
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        Ok(())
    }
}

/// The MAC of a virtual router.
#[must_use]
pub fn mac_of(id: u8, is_ipv4: bool) -> Mac {
    Mac([0, 0, 0x5e, 0, if is_ipv4 { 1 } else { 2 }, id])
}

/// Removes those of the named links that exist and are ours, with their addresses, and restores the ARP settings of
/// interfaces that have no such link left. The latter also applies to the interfaces in `known`, whose links another
/// program may have deleted. Returns the number of removed links.
///
/// # Errors
/// The first error of the kernel; the remaining links are tried all the same.
pub fn remove(names: &[String], known: &Before) -> io::Result<usize> {
    if names.is_empty() && known.is_empty() {
        return Ok(0);
    }
    let mut rtnetlink = Rtnetlink::open()?;
    let links = rtnetlink.links()?;
    let is_named = |link: &&Link| names.contains(&link.name);
    let (mut removed, mut failed) = (0, None);
    let ours = |link: &Link| VirtualMac::of(link).map(|virtual_mac| virtual_mac.interface);
    let mut interfaces: Before = known.clone();
    for interface in links.iter().filter(is_named).filter_map(ours) {
        interfaces.extend(previous_arp(&links, interface).map(|before| (interface, before)));
    }
    for link in links.iter().filter(is_named).filter(|link| ours(link).is_some()) {
        match rtnetlink.delete(link.index) {
            Ok(()) => removed += 1,
            Err(error) if was_absent(&error) => {}
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    let left = rtnetlink.links()?;
    for (interface, before) in interfaces {
        let now = left.iter().find(|link| link.index == interface);
        // Settings that another program has changed meanwhile stay.
        if let Some(now) = now
            && !left.iter().any(|link| ours(link) == Some(interface))
            && now.arp == before.at_least(Arp::STRICT)
            && now.arp != before
            && let Err(error) = rtnetlink.set_arp(interface, before)
        {
            failed = failed.or(Some(error));
        }
    }
    failed.map_or(Ok(removed), Err)
}

/// Brings the link with this index down. Nothing is sent from its MAC any more, and its IPv6 addresses are
/// removed.
///
/// # Errors
/// The kernel's. A missing link is no error.
pub fn silence(index: u32) -> io::Result<()> {
    match Rtnetlink::open()?.switch(index, false) {
        Err(error) if was_absent(&error) => Ok(()),
        done => done,
    }
}

/// Brings down those of the named links that are ours and for IPv6. Others are not touched.
///
/// # Errors
/// The first error of the kernel; the remaining links are tried all the same.
pub fn silence_all(names: &BTreeSet<String>) -> io::Result<()> {
    let is_ipv6 = |name: &String| VirtualMac::of_name(name).is_some_and(|it| !it.is_ipv4);
    if !names.iter().any(is_ipv6) {
        return Ok(());
    }
    let links = Rtnetlink::open()?.links()?;
    let ours = links.iter().filter(|link| names.contains(&link.name) && is_ipv6(&link.name));
    let ours = ours.filter(|link| VirtualMac::of(link).is_some());
    ours.map(|link| silence(link.index)).fold(Ok(()), Result::and)
}

/// The ARP settings of an interface before our first link over it, according to the aliases of these links.
fn previous_arp(links: &[Link], interface: u32) -> Option<Arp> {
    let over = links.iter().filter(|link| VirtualMac::of(link).is_some_and(|it| it.interface == interface));
    over.filter_map(|link| Arp::of_alias(&link.alias)).next()
}

fn with_remedy(what: &str, error: io::Error) -> io::Error {
    let why = match error.raw_os_error() {
        Some(libc::EADDRINUSE | libc::EBUSY) => {
            ": the interface has a link with this MAC already (another program holds this virtual router), or is itself a \
             port of a bridge or a bond"
        }
        Some(libc::EOPNOTSUPP) => ": this kernel has no macvlan",
        _ => "",
    };
    io::Error::new(error.kind(), format!("the link for the virtual MAC: {what}: {error}{why}"))
}
