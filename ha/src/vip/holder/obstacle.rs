//! The reasons that keep a router out of the election.

use cygnet_base::vip::Mode;

use super::{Holder, Link};

const STARTING: &str = "starting";

impl Holder {
    /// The first reason against taking part, its group aside.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        let interface = &self.settings.interface;
        if let Some(why) = self.stopped {
            return Some(why.to_owned());
        }
        if let Some(why) = self.interface.link.fault(interface) {
            return Some(why);
        }
        if self.settings.mode == Mode::Watch {
            // The links are known before the addresses. Hooks would be run for a standby on the other daemon's master.
            return (!self.is_surveyed).then(|| STARTING.to_owned());
        }
        if let Some(why) = self.other_links.iter().find_map(|(name, link)| link.fault(name)) {
            return Some(why);
        }
        if let Some(error) = &self.interface.socket_error {
            return Some(format!("cannot advertise on {interface}: {error}"));
        }
        if self.interface.source.is_none() {
            // Over IPv6 adverts come from the link-local one (RFC 9568 section 5.1.2.1), which the kernel tries out for a second.
            let kind = match (self.settings.has_both_families(), self.settings.is_ipv4()) {
                (true, _) => "IPv4 address, or no link-local IPv6",
                (false, true) => "IPv4",
                (false, false) => "link-local IPv6",
            };
            return Some(format!("{interface} has no {kind} address of this node that may be used"));
        }
        if let Some(why) = &self.unready {
            return Some(format!("not ready: {why}"));
        }
        let waits = self.add_retry.is_some_and(|retry| retry.due.is_some());
        waits.then(|| {
            let (all, interfaces) =
                (self.shown_addresses(), self.shown_interfaces(self.settings.all_addresses()));
            format!("{all} could not be added to {interfaces}; it is tried again")
        })
    }
}

impl Link {
    /// Why an interface in this state cannot be used.
    fn fault(self, interface: &str) -> Option<String> {
        match self {
            Self::Unknown => Some(STARTING.to_owned()),
            Self::Missing => Some(format!("there is no interface {interface}")),
            Self::Renamed => Some(format!("{interface} has another name now")),
            Self::Down => Some(format!("{interface} is down or has no carrier")),
            Self::Up => None,
        }
    }
}
