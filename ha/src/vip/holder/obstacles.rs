//! The reasons that keep a router out of the election.

use cygnet_base::vip::{Mode, VipSettings};

use super::{AdvertInterface, Link};

pub(super) const STARTING: &str = "starting";

#[derive(Clone, Debug)]
pub(super) struct Obstacles {
    /// Why this router takes part no more.
    pub(super) stopped: Option<&'static str>,
    pub(super) interface: AdvertInterface,
    /// The state of the other interfaces that the router needs.
    pub(super) other_links: Vec<(String, Link)>,
    /// Why this node cannot serve.
    pub(super) unready: Option<String>,
    /// Why the sync group keeps this router out of the election.
    pub(super) barred: Option<String>,
}

impl Obstacles {
    pub(super) fn new() -> Self {
        Self {
            stopped: None,
            interface: AdvertInterface::default(),
            other_links: Vec::new(),
            unready: Some(STARTING.to_owned()),
            barred: None,
        }
    }

    /// Whether an interface that the router needs is known not to work, or to lack an address of this node.
    pub(super) fn has_link_fault(&self, is_surveyed: bool) -> bool {
        let mut links = self.other_links.iter().map(|(_, link)| *link).chain([self.interface.link]);
        let lacks_address = is_surveyed && self.interface.link == Link::Up && self.interface.source.is_none();
        lacks_address || links.any(|link| !matches!(link, Link::Up | Link::Unknown))
    }

    /// The first obstacle of this router itself. `is_surveyed`: the kernel has reported the router's addresses.
    pub(super) fn first(&self, settings: &VipSettings, is_surveyed: bool) -> Option<String> {
        let name = &settings.interface;
        if let Some(why) = self.stopped {
            return Some(why.to_owned());
        }
        if let Some(why) = link_fault(self.interface.link, name) {
            return Some(why);
        }
        if settings.mode == Mode::Watch {
            // The links are known before the addresses. Hooks would be run for a standby on the other daemon's master.
            return (!is_surveyed).then(|| STARTING.to_owned());
        }
        if let Some(why) = self.other_links.iter().find_map(|(name, link)| link_fault(*link, name)) {
            return Some(why);
        }
        if let Some(error) = &self.interface.socket_error {
            return Some(format!("cannot advertise on {name}: {error}"));
        }
        if self.interface.source.is_none() {
            // Over IPv6 adverts come from the link-local one (RFC 9568 section 5.1.2.1), which the kernel tries out for a second.
            let kind = match (settings.has_both_families(), settings.is_ipv4()) {
                (true, _) => "IPv4 address, or no link-local IPv6",
                (false, true) => "IPv4",
                (false, false) => "link-local IPv6",
            };
            return Some(format!("{name} has no {kind} address of this node that may be used"));
        }
        self.unready.as_ref().map(|why| format!("not ready: {why}"))
    }
}

/// Why an interface in this state cannot be used.
fn link_fault(link: Link, name: &str) -> Option<String> {
    match link {
        Link::Unknown => Some(STARTING.to_owned()),
        Link::Missing => Some(format!("there is no interface {name}")),
        Link::Renamed => Some(format!("{name} has another name now")),
        Link::Down => Some(format!("{name} is down or has no carrier")),
        Link::Up => None,
    }
}
