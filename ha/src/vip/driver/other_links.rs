//! The interfaces that virtual routers need besides those of their adverts: for single addresses or routes, or because
//! they are tracked.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use cygnet_base::vip::VipSettings;
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::sockets::announce::Announcer;
use cygnet_netlink::sockets::capture::Capture;
use cygnet_netlink::wire::Mac;
use tokio::sync::mpsc;

use super::kernel_state::{self, Seen, Sources};
use super::port::{Frame, Listener};
use crate::vip::holder::Link;

#[derive(Default)]
struct OtherLink {
    seen: Seen,
    /// Opened for the first announcement.
    announcer: Option<Announcer>,
    /// The capture for the responses to probes, with its addresses.
    listener: Option<(Listener, Vec<IpAddr>)>,
}

impl OtherLink {
    fn listen(&mut self, name: &str, addresses: Vec<IpAddr>, frames: &mpsc::Sender<Frame>) -> io::Result<()> {
        if addresses.is_empty() {
            self.listener = None;
            return Ok(());
        }
        let (listener, known) = match self.listener.take() {
            Some(running) => running,
            None => (Listener::start(Capture::open(name)?, name.into(), 0, frames), Vec::new()),
        };
        if known != addresses {
            listener.capture.watch_neighbours(&addresses)?;
        }
        self.listener = Some((listener, addresses));
        Ok(())
    }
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
                (link.announcer, link.listener) = (None, None);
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

    /// The MAC of each other interface of a router.
    pub(super) fn macs(&self, settings: &VipSettings) -> Vec<Mac> {
        settings.other_interfaces().into_iter().filter_map(|name| Some(self.seen(name)?.mac)).collect()
    }

    /// Captures the responses to probes for the addresses that `probed` lists for each interface. A failure is retried
    /// with the next kernel snapshot.
    pub(super) fn listen_for_responses(
        &mut self,
        probed: impl Fn(&str) -> Vec<IpAddr>,
        frames: &mpsc::Sender<Frame>,
    ) {
        for (name, link) in &mut self.0 {
            let addresses = link.seen.with_own_address(probed(name));
            if let Err(error) = link.listen(name, addresses, frames) {
                tracing::debug!(%error, interface = name.as_str(), "cannot watch ARP and NDP for the addresses");
            }
        }
    }

    /// Sends a probe for an address.
    pub(super) fn probe(&mut self, name: &str, address: IpAddr) -> io::Result<()> {
        self.send(name, |announcer, seen| announcer.probe(seen.mac, seen.own.v6, address))
    }

    /// Announces that an address is at the MAC of an interface. A link without ARP, such as a tunnel, needs no
    /// announcement.
    pub(super) fn announce(&mut self, name: &str, address: IpAddr) -> io::Result<()> {
        self.send(name, |announcer, seen| announcer.announce(seen.mac, address))
    }

    fn send(&mut self, name: &str, send: impl FnOnce(&Announcer, &Seen) -> io::Result<()>) -> io::Result<()> {
        let Some(link) = self.0.get_mut(name) else { return Ok(()) };
        let announcer = match link.announcer.take().map_or_else(|| Announcer::open(name), Ok) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
            opened => opened?,
        };
        send(link.announcer.insert(announcer), &link.seen)
    }
}
