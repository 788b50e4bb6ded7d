//! One interface: its sockets, its watcher, and its capture task.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{VipSettings, families};
use cygnet_netlink::process::privilege::Privilege;
use cygnet_netlink::sockets::advert::{AdvertSocket, group_of};
use cygnet_netlink::sockets::announce::Announcer;
use cygnet_netlink::sockets::capture::{Capture, FRAME_MAX};
use cygnet_netlink::wire::trailer::{Key, Stamp};
use cygnet_netlink::wire::{Mac, Message};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::kernel_state::{Own, Seen};
use crate::vip::holder::{AdvertInterface, Link};
use crate::vip::watch::{WatchSettings, Watcher};

/// Sockets that could not be opened, or failed, are opened again after this time.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// After an error of the capture socket: a broken one must not spin.
const CAPTURE_ERROR_PAUSE: Duration = Duration::from_millis(100);

/// The frames of an interface that are read within [`BUDGET_WINDOW`]: 50,000 a second. The thread is scheduled before
/// the data path, so a flood must not make it busy; the kernel drops the excess.
const BUDGET: u32 = 500;

/// See [`BUDGET`]. Well below the shortest time within which a router may miss adverts (36 ms).
const BUDGET_WINDOW: Duration = Duration::from_millis(10);

/// A captured frame.
pub(super) struct Frame {
    pub(super) interface: Arc<str>,
    /// Distinguishes frames of a closed socket from those of the current one.
    pub(super) generation: u64,
    pub(super) source_mac: Mac,
    pub(super) bytes: Vec<u8>,
}

/// An encoded advert.
#[derive(Debug)]
pub(super) struct EncodedAdvert {
    pub(super) source: IpAddr,
    pub(super) destination: IpAddr,
    pub(super) bytes: Vec<u8>,
}

/// An advert to send.
#[derive(Clone, Copy)]
pub(super) struct Advert<'a> {
    pub(super) message: &'a Message,
    /// VRRP: the signing key and the timestamp.
    pub(super) signing: Option<(&'a Key, Stamp)>,
}

/// The destinations of a virtual router's adverts: the multicast group of each of its families, or unicast peers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destinations {
    /// Whether it is IPv4, for each family.
    families: Vec<bool>,
    /// The unicast peers; empty for multicast.
    peers: Vec<IpAddr>,
}

impl Destinations {
    pub(super) fn of(settings: &VipSettings) -> Self {
        let peers = settings.peers.clone();
        let has_peers =
            |is_ipv4: &bool| peers.is_empty() || peers.iter().any(|peer| peer.is_ipv4() == *is_ipv4);
        Self { families: families(&settings.addresses).filter(has_peers).collect(), peers }
    }
}

/// The sockets of an interface, for as long as it has one index.
#[derive(Default)]
struct Sockets {
    capture: Option<Listener>,
    /// One socket for each source address.
    adverts: BTreeMap<IpAddr, AdvertSocket>,
    announcer: Option<Announcer>,
}

/// The capture socket and the task that reads it; both end with this value.
pub(super) struct Listener {
    pub(super) capture: Arc<Capture>,
    task: JoinHandle<()>,
}

impl Listener {
    /// Starts to read the capture of an interface. The frames of a [`Port`] have a `generation` above 0.
    pub(super) fn start(
        capture: Capture,
        interface: Arc<str>,
        generation: u64,
        frames: &mpsc::Sender<Frame>,
    ) -> Self {
        let capture = Arc::new(capture);
        let task = tokio::spawn(listen(Arc::clone(&capture), interface, generation, frames.clone()));
        Self { capture, task }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// One interface with virtual addresses.
pub(super) struct Port {
    pub(super) name: Arc<str>,
    pub(super) seen: Seen,
    pub(super) generation: u64,
    pub(super) watcher: Watcher,
    /// The watcher's current settings.
    watched: (Vec<IpAddr>, Vec<WatchSettings>),
    /// The addresses whose responses to probes are captured.
    probed: Vec<IpAddr>,
    recipients: BTreeSet<Destinations>,
    sockets: Sockets,
    error: Option<String>,
    reopen: Option<Time>,
}

impl Port {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            seen: Seen { index: None, mac: Mac::default(), link: Link::Unknown, own: Own::default() },
            generation: 0,
            watcher: Watcher::new(Vec::new(), Vec::new()),
            watched: (Vec::new(), Vec::new()),
            probed: Vec::new(),
            recipients: BTreeSet::new(),
            sockets: Sockets::default(),
            error: None,
            reopen: None,
        }
    }

    /// Sets the routers to watch on this interface, and the destinations of our adverts.
    pub(super) fn watch(
        &mut self,
        own: Vec<IpAddr>,
        routers: Vec<WatchSettings>,
        recipients: BTreeSet<Destinations>,
    ) {
        self.recipients = recipients;
        let wanted = (own, routers);
        if self.watched != wanted {
            self.watcher.configure(wanted.0.clone(), wanted.1.clone());
            self.watched = wanted;
            if let Some(Listener { capture, .. }) = &self.sockets.capture {
                self.watch_neighbours(capture);
            }
        }
    }

    /// Also captures the responses to probes for these addresses.
    pub(super) fn listen_for_responses(&mut self, addresses: Vec<IpAddr>) {
        let probed = self.seen.with_own_address(addresses);
        if self.probed != probed {
            self.probed = probed;
            self.sockets.capture.iter().for_each(|listener| self.watch_neighbours(&listener.capture));
        }
    }

    /// Also captures ARP and NDP claims for the addresses. A failure affects nothing else.
    fn watch_neighbours(&self, capture: &Capture) {
        let addresses = self.watched.1.iter().flat_map(|router| router.addresses.iter().copied());
        let mut all = self.probed.clone();
        all.extend(addresses.filter(|address| !self.probed.contains(address)));
        if let Err(error) = capture.watch_neighbours(&all) {
            tracing::warn!(%error, interface = &*self.name, "cannot watch ARP and NDP for the addresses");
        }
    }

    /// The source addresses for these destinations, one for each family. `None` if a family has none; no adverts are
    /// sent then, because hosts that miss them over one family would take the addresses.
    pub(super) fn sources(&self, recipients: &Destinations) -> Option<Vec<IpAddr>> {
        let source = |is_ipv4: &bool| {
            let peers = recipients.peers.iter().filter(|peer| peer.is_ipv4() == *is_ipv4).copied();
            self.seen.own.towards(&peers.collect::<Vec<_>>(), *is_ipv4)
        };
        recipients
            .families
            .iter()
            .map(source)
            .collect::<Option<Vec<_>>>()
            .filter(|sources| !sources.is_empty())
    }

    /// The first source address, which identifies this node.
    pub(super) fn source(&self, recipients: &Destinations) -> Option<IpAddr> {
        self.sources(recipients)?.first().copied()
    }

    /// The state of link, source and sockets for an election with these destinations.
    pub(super) fn interface(&self, recipients: &Destinations) -> AdvertInterface {
        let source = self.source(recipients);
        AdvertInterface { link: self.seen.link, source, socket_error: self.error.clone() }
    }

    /// Why the sockets cannot be used.
    pub(super) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// When [`Port::open`] wants to be called next.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let watcher = self.watcher.poll_timeout();
        self.reopen.filter(|_| self.index().is_some()).into_iter().chain(watcher).min()
    }

    /// The interface for which sockets can be opened: that is done by its name, which it may have lost.
    fn index(&self) -> Option<u32> {
        self.seen.index.filter(|_| self.seen.link != Link::Renamed)
    }

    /// Takes note of the interface, and closes the sockets of one that is gone.
    pub(super) fn update(&mut self, seen: Seen) {
        if seen.index != self.seen.index {
            self.sockets = Sockets::default();
            (self.error, self.reopen) = (None, None);
        }
        self.seen = seen;
    }

    /// Opens the missing sockets. Returns an error only if it is new.
    pub(super) fn open(&mut self, now: Time, frames: &mpsc::Sender<Frame>) -> Option<String> {
        let index = self.index()?;
        if self.reopen.is_some_and(|due| due > now) {
            return None;
        }
        let before = self.error.take();
        self.reopen = None;
        let opened = self.open_capture(index, frames).and_then(|()| self.open_advert_sockets());
        let error = opened.err()?;
        let text = Privilege::NetRaw.explain(&error);
        self.reopen = Some(now + REOPEN_DELAY);
        self.error = Some(text.clone());
        (before.as_ref() != Some(&text)).then_some(text)
    }

    fn open_capture(&mut self, index: u32, frames: &mpsc::Sender<Frame>) -> io::Result<()> {
        if self.sockets.capture.is_some() {
            return Ok(());
        }
        let capture = Capture::open(&self.name)?;
        if capture.interface() != index {
            // The interface was just replaced; the next kernel snapshot will show that.
            return Err(io::Error::other("the interface is being replaced"));
        }
        self.generation += 1;
        self.watch_neighbours(&capture);
        self.sockets.capture =
            Some(Listener::start(capture, Arc::clone(&self.name), self.generation, frames));
        Ok(())
    }

    fn open_advert_sockets(&mut self) -> io::Result<()> {
        if self.recipients.is_empty() {
            self.sockets.announcer = None;
            self.sockets.adverts.clear();
            return Ok(());
        }
        if self.sockets.announcer.is_none() {
            self.sockets.announcer = Some(Announcer::open(&self.name)?);
        }
        let wanted: BTreeSet<IpAddr> =
            self.recipients.iter().filter_map(|recipients| self.sources(recipients)).flatten().collect();
        self.sockets.adverts.retain(|source, _| wanted.contains(source));
        for source in wanted {
            if !self.sockets.adverts.contains_key(&source) {
                self.sockets.adverts.insert(source, AdvertSocket::open(&self.name, source)?);
            }
        }
        Ok(())
    }

    /// Closes the sockets for these destinations after a send error. [`Port::open`] opens new ones.
    pub(super) fn close(&mut self, recipients: &Destinations) {
        for source in self.sources(recipients).into_iter().flatten() {
            self.sockets.adverts.remove(&source);
        }
        self.sockets.announcer = None;
    }

    /// Encodes the advert for each destination, which the checksum may cover. `None` if there is no source, or
    /// signing fails.
    pub(super) fn encode_advert(
        &self,
        recipients: &Destinations,
        advert: &Advert<'_>,
    ) -> Option<Vec<EncodedAdvert>> {
        let is_other = |peer: &&IpAddr| !self.watched.0.contains(peer) && !self.seen.own.all.contains(peer);
        let peers: Vec<IpAddr> = recipients.peers.iter().filter(is_other).copied().collect();
        let destinations = |source: IpAddr| {
            let of_family = peers.iter().copied().filter(move |peer| peer.is_ipv4() == source.is_ipv4());
            let group = recipients.peers.is_empty().then(|| group_of(source));
            of_family.chain(group).map(move |destination| (source, destination))
        };
        let written = |(source, destination)| {
            let bytes = match (advert.message, advert.signing) {
                (Message::Vrrp(message), Some((key, stamp))) => {
                    message.emit_signed(source, destination, key, stamp).ok()?
                }
                (Message::Vrrp(message), None) => message.emit(source, destination),
                (Message::Carp(message), _) => message.emit().to_vec(),
            };
            Some(EncodedAdvert { source, destination, bytes })
        };
        self.sources(recipients)?.into_iter().flat_map(destinations).map(written).collect()
    }

    /// Sends an advert to the group, or to each peer. Fails if no destination was reached although the link is up.
    /// `mac`: the source MAC for multicast.
    pub(super) fn send(
        &self,
        recipients: &Destinations,
        advert: &Advert<'_>,
        mac: Option<Mac>,
    ) -> io::Result<bool> {
        let Some(adverts) = self.encode_advert(recipients, advert) else { return Ok(false) };
        // One peer beyond a lost route must not silence this node towards the others.
        let mut sent = Ok(false);
        let raw = mac.filter(|_| recipients.peers.is_empty()).zip(self.sockets.announcer.as_ref());
        for EncodedAdvert { source, destination, bytes } in &adverts {
            let Some(socket) = self.sockets.adverts.get(source) else { continue };
            let done = match raw {
                Some((mac, announcer)) => announcer.advertise(mac, *source, bytes),
                None => socket.send(*destination, bytes),
            };
            match done {
                Ok(()) => sent = Ok(true),
                Err(error) if !matches!(sent, Ok(true)) => sent = Err(error),
                Err(_) => {}
            }
        }
        sent.or_else(|error| if self.seen.link == Link::Up { Err(error) } else { Ok(false) })
    }

    /// Sends a probe for an address.
    pub(super) fn probe(&self, address: IpAddr) -> io::Result<()> {
        let Seen { mac, own, .. } = &self.seen;
        self.sockets.announcer.as_ref().map_or(Ok(()), |announcer| announcer.probe(*mac, own.v6, address))
    }

    /// Announces that an address is here: at `mac`, or at that of the interface.
    pub(super) fn announce(&self, address: IpAddr, mac: Option<Mac>) -> io::Result<()> {
        match &self.sockets.announcer {
            Some(announcer) => announcer.announce(mac.unwrap_or(self.seen.mac), address),
            None => Ok(()),
        }
    }
}

/// Reads frames into the queue. When it is full they wait in the kernel's buffer, which drops the excess; adverts are
/// repeated anyway.
async fn listen(capture: Arc<Capture>, interface: Arc<str>, generation: u64, frames: mpsc::Sender<Frame>) {
    let mut buffer = vec![0; FRAME_MAX];
    let (mut window, mut left) = (Instant::now(), BUDGET);
    loop {
        if window.elapsed() >= BUDGET_WINDOW {
            (window, left) = (Instant::now(), BUDGET);
        } else if left == 0 {
            tokio::time::sleep_until(window + BUDGET_WINDOW).await;
        }
        left = left.saturating_sub(1);
        match capture.next(&mut buffer).await {
            Ok(frame) => {
                let bytes = frame.bytes.to_vec();
                let (interface, source_mac) = (Arc::clone(&interface), frame.source_mac);
                if frames.send(Frame { interface, generation, source_mac, bytes }).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::debug!(%error, interface = &*interface, "capture");
                tokio::time::sleep(CAPTURE_ERROR_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_error_does_not_keep_the_thread_busy_while_the_interface_has_another_name() {
        let mut port = Port::new("no-such-link");
        let seen = |link| Seen { index: Some(1), mac: Mac::default(), link, own: Own::default() };
        let (frames, _heard) = mpsc::channel(1);
        port.watcher.timeout(Time::ZERO);
        port.update(seen(Link::Up));
        assert!(port.open(Time::ZERO, &frames).is_some(), "there is no such interface");
        assert_eq!(port.poll_timeout(), Some(Time::ZERO + REOPEN_DELAY));
        port.update(seen(Link::Renamed));
        port.open(Time::ZERO + REOPEN_DELAY, &frames);
        assert_eq!(port.poll_timeout(), None, "nothing can be done before it has its name again");
        port.update(seen(Link::Up));
        assert_eq!(port.poll_timeout(), Some(Time::ZERO + REOPEN_DELAY));
    }
}
