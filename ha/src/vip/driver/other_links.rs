//! The interfaces that virtual routers need besides those of their adverts: for single addresses or routes, or because
//! they are tracked.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use cygnet_netlink::announce::Announcer;
use cygnet_netlink::kernel::Snapshot;

use super::kernel_state::{self, Seen, Sources};
use crate::vip::VipSettings;
use crate::vip::holder::Link;

#[derive(Default)]
struct OtherLink {
    seen: Seen,
    /// Opened for the first announcement.
    announcer: Option<Announcer>,
}

/// The other interfaces of all routers, by name.
#[derive(Default)]
pub(super) struct OtherLinks(BTreeMap<String, OtherLink>);

impl OtherLinks {
    /// Reads the interfaces with these names from a snapshot, and forgets all others.
    pub(super) fn update(&mut self, names: &BTreeSet<&str>, snapshot: &Snapshot, sources: &Sources) {
        self.0.retain(|name, _| names.contains(name.as_str()));
        for name in names {
            let link = self.0.entry((*name).to_owned()).or_default();
            let seen = kernel_state::interface(snapshot, name, &link.seen, sources);
            if seen.index != link.seen.index {
                link.announcer = None;
            }
            link.seen = seen;
        }
    }

    /// The last known state of an interface.
    pub(super) fn seen(&self, name: &str) -> Option<&Seen> {
        self.0.get(name).map(|link| &link.seen)
    }

    /// The state of each other interface of a router.
    pub(super) fn states(&self, settings: &VipSettings) -> Vec<(String, Link)> {
        let state = |name: &str| (name.to_owned(), self.seen(name).map_or(Link::Unknown, |seen| seen.link));
        settings.other_interfaces().into_iter().map(state).collect()
    }

    /// Announces that an address is at the MAC of an interface. A link without ARP, such as a tunnel, needs no
    /// announcement.
    pub(super) fn announce(&mut self, name: &str, address: IpAddr) -> io::Result<()> {
        let Some(link) = self.0.get_mut(name) else { return Ok(()) };
        let announcer = match link.announcer.take().map_or_else(|| Announcer::open(name), Ok) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
            opened => opened?,
        };
        link.announcer.insert(announcer).announce(link.seen.mac, address)
    }
}
