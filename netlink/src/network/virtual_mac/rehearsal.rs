//! Finds out whether the link for a virtual MAC could be set up, without creating it.

use std::fs::OpenOptions;
use std::io::ErrorKind;

use super::rtnetlink::Rtnetlink;
use super::{VirtualMac, link};
use crate::network::kernel::Link;
use crate::network::rehearsal::{Fault, setting};

impl VirtualMac {
    /// Why [`VirtualMac::add`] would fail, or the link would be useless. `links`: all links of this host.
    #[must_use]
    pub fn rehearse(&self, links: &[Link]) -> Option<Fault> {
        if self.check_arp_filter().is_err() {
            let cause = "ARP requests for the virtual MAC get no response, because arp_filter is on";
            return Some(Fault::new(cause, "sysctl -w net.ipv4.conf.all.arp_filter=0"));
        }
        if links.iter().any(|link| Self::of(link) == Some(*self) && link.enabled) {
            return None;
        }
        let interface = links.iter().find(|link| link.index == self.interface)?;
        if !interface.is_ethernet {
            let cause = format!("{} is no Ethernet link, and carries no virtual MAC", interface.name);
            return Some(Fault::new(cause, "name another `interface`, or switch `virtual_mac` off"));
        }
        self.rival(links).or_else(|| self.refusal(interface)).or_else(|| self.ipv6_settings())
    }

    /// Finds another program's link with our name, or with our MAC on the same interface.
    fn rival(self, links: &[Link]) -> Option<Fault> {
        let name = self.name();
        let is_sibling = |link: &Link| link.is_macvlan && link.enabled && link.parent == Some(self.interface);
        let has_mac =
            |link: &Link| link.mac == self.mac() && (is_sibling(link) || link.index == self.interface);
        let mut foreign = links.iter().filter(|link| Self::of(link) != Some(self));
        let rival = foreign.find(|link| link.name == name || has_mac(link))?;
        let cause =
            format!("the interface {} has the name or the MAC of the link for {}", rival.name, self.mac());
        Some(Fault::new(cause, "stop the program that has made it, or remove it"))
    }

    fn refusal(self, interface: &Link) -> Option<Fault> {
        let error = Rtnetlink::open().ok()?.try_new_link(&self.name(), &self).err()?;
        match error.raw_os_error()? {
            libc::EOPNOTSUPP => {
                Some(Fault::new("the kernel has no macvlan", "install or allow the module macvlan"))
            }
            libc::EBUSY => Some(Fault::new(
                format!("{} is a port of a bridge or a bond, or carries an ipvlan", interface.name),
                "name the interface above it as `interface`",
            )),
            _ => None,
        }
    }

    /// Checks the settings that a new link inherits.
    fn ipv6_settings(self) -> Option<Fault> {
        let inherited = |key: &str| setting("ipv6", "default", key).ok();
        if !self.is_ipv4 && inherited("disable_ipv6")? != 0 {
            let cause = "IPv6 is disabled on new interfaces, such as that of the virtual MAC";
            return Some(Fault::new(cause, "sysctl -w net.ipv6.conf.default.disable_ipv6=0"));
        }
        link::ipv6_settings(self.is_ipv4).iter().find_map(|(key, value)| {
            inherited(key).filter(|inherited| inherited.to_string() != *value)?;
            // Opening the file changes nothing.
            let error = OpenOptions::new()
                .write(true)
                .open(format!("/proc/sys/net/ipv6/conf/default/{key}"))
                .err()?;
            matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem).then(|| {
                Fault::new(
                    format!("{key} of the link for the virtual MAC cannot be set: {error}"),
                    format!(
                        "let this program write to /proc/sys/net, or set net.ipv6.conf.default.{key}={value}"
                    ),
                )
            })
        })
    }
}
