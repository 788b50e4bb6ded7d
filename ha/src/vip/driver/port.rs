//! One interface: its sockets, its watcher, and who listens there.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_netlink::advert::{AdvertSocket, group_of};
use cygnet_netlink::announce::Announcer;
use cygnet_netlink::capture::{Capture, FRAME_MAX};
use cygnet_netlink::privilege::Privilege;
use cygnet_netlink::wire::trailer::{Key, Stamp};
use cygnet_netlink::wire::{Mac, Message};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::facts::{Own, Seen};
use super::views::OnTheWire;
use crate::time::Time;
use crate::vip::holder::{Ground, Link};
use crate::vip::watch::{WatchSettings, Watcher};
use crate::vip::{VipSettings, WireView, families};

/// Sockets that could not be opened, or failed, are opened again after this time.
const REOPEN: Duration = Duration::from_secs(1);

/// After an error of the capture socket: a broken one must not spin.
const CAPTURE_REST: Duration = Duration::from_millis(100);

/// The frames of an interface that are read within [`BUDGET_WINDOW`]: 50,000 a second. The thread is scheduled before the data
/// path, so a flood must not make it busy; what is too much is dropped by the kernel, as the flood would have it anyway.
const BUDGET: u32 = 500;

/// See [`BUDGET`]. Well below the shortest time within which a router may miss adverts (36 ms).
const BUDGET_WINDOW: Duration = Duration::from_millis(10);

/// A frame that was heard.
pub(super) struct Frame {
    pub(super) interface: Arc<str>,
    /// Tells frames of a closed socket from those of the present one.
    pub(super) generation: u64,
    pub(super) source_mac: Mac,
    pub(super) bytes: Vec<u8>,
}

/// An advert as it goes out.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) source: IpAddr,
    pub(super) destination: IpAddr,
    pub(super) bytes: Vec<u8>,
}

/// What is to be sent.
#[derive(Clone, Copy)]
pub(super) struct Advert<'a> {
    pub(super) message: &'a Message,
    /// VRRP: signed with this key, as made then.
    pub(super) seal: Option<(&'a Key, Stamp)>,
}

/// To whom a virtual router speaks: to the group of each of its families, or to unicast peers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Speaks {
    /// Whether it is IPv4, for each family.
    families: Vec<bool>,
    /// Nobody: the group.
    peers: Vec<IpAddr>,
}

impl Speaks {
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
    /// One for each source that speaks here.
    adverts: BTreeMap<IpAddr, AdvertSocket>,
    announcer: Option<Announcer>,
}

/// The capture socket and the task that reads it; both end with this value.
struct Listener {
    capture: Arc<Capture>,
    task: JoinHandle<()>,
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
    /// What the watcher was told.
    watched: (Vec<IpAddr>, Vec<WatchSettings>),
    speaks: BTreeSet<Speaks>,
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
            speaks: BTreeSet::new(),
            sockets: Sockets::default(),
            error: None,
            reopen: None,
        }
    }

    /// What is to be heard here, and whether we speak.
    pub(super) fn watch(&mut self, own: Vec<IpAddr>, routers: Vec<WatchSettings>, speaks: BTreeSet<Speaks>) {
        self.speaks = speaks;
        let wanted = (own, routers);
        if self.watched != wanted {
            self.watcher.configure(wanted.0.clone(), wanted.1.clone());
            self.watched = wanted;
            if let Some(Listener { capture, .. }) = &self.sockets.capture {
                self.watch_neighbours(capture);
            }
        }
    }

    /// Also captures ARP and NDP claims for the addresses. A failure affects nothing else.
    fn watch_neighbours(&self, capture: &Capture) {
        let addresses = self.watched.1.iter().flat_map(|router| router.addresses.iter().copied());
        if let Err(error) = capture.watch_neighbours(&addresses.collect::<Vec<_>>()) {
            tracing::warn!(%error, interface = &*self.name, "cannot watch ARP and NDP for the addresses");
        }
    }

    /// Where such adverts come from, one for each family. `None`: one of them has none, and nothing is said: who is silent over
    /// one family would lose its addresses to the hosts that wait for it there.
    pub(super) fn sources(&self, speaks: &Speaks) -> Option<Vec<IpAddr>> {
        let source = |is_ipv4: &bool| {
            let peers = speaks.peers.iter().filter(|peer| peer.is_ipv4() == *is_ipv4).copied();
            self.seen.own.towards(&peers.collect::<Vec<_>>(), *is_ipv4)
        };
        speaks.families.iter().map(source).collect::<Option<Vec<_>>>().filter(|sources| !sources.is_empty())
    }

    /// The first of them, by which this node is known.
    pub(super) fn source(&self, speaks: &Speaks) -> Option<IpAddr> {
        self.sources(speaks)?.first().copied()
    }

    /// What an election whose adverts go there needs to know.
    pub(super) fn ground(&self, speaks: &Speaks) -> Ground {
        let source = self.source(speaks);
        Ground { link: self.seen.link, source, socket_error: self.error.clone() }
    }

    /// Why the sockets cannot be used.
    pub(super) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// What is known of a virtual router by what was heard.
    pub(super) fn on_the_wire(&self, now: Time, router: usize) -> OnTheWire {
        let Some(view) = self.watcher.get(router) else { return OnTheWire::default() };
        let discarded = view.discarded.iter().map(|(reason, count)| ((*reason).to_owned(), *count));
        OnTheWire {
            holder: view.holder.as_ref().map(|holder| (holder.source, holder.priority)),
            heard: view.holder.as_ref().map(|holder| holder.heard),
            rivals: view.rivals.clone(),
            valid: view.valid,
            discarded: discarded.collect(),
            more: WireView::of(now, view, self.watcher.anomalies()),
        }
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

    /// Opens what is missing. Says what newly went wrong.
    pub(super) fn open(&mut self, now: Time, frames: &mpsc::Sender<Frame>) -> Option<String> {
        let index = self.index()?;
        if self.reopen.is_some_and(|due| due > now) {
            return None;
        }
        let before = self.error.take();
        self.reopen = None;
        let opened = self.open_capture(index, frames).and_then(|()| self.open_speaking());
        let error = opened.err()?;
        let text = Privilege::NetRaw.explain(&error);
        self.reopen = Some(now + REOPEN);
        self.error = Some(text.clone());
        (before.as_ref() != Some(&text)).then_some(text)
    }

    fn open_capture(&mut self, index: u32, frames: &mpsc::Sender<Frame>) -> io::Result<()> {
        if self.sockets.capture.is_some() {
            return Ok(());
        }
        let capture = Capture::open(&self.name)?;
        if capture.interface() != index {
            // Replaced at this moment; the next picture of the kernel will say so.
            return Err(io::Error::other("the interface is being replaced"));
        }
        self.generation += 1;
        let capture = Arc::new(capture);
        self.watch_neighbours(&capture);
        let task = listen(Arc::clone(&capture), Arc::clone(&self.name), self.generation, frames.clone());
        self.sockets.capture = Some(Listener { capture, task: tokio::spawn(task) });
        Ok(())
    }

    fn open_speaking(&mut self) -> io::Result<()> {
        if self.speaks.is_empty() {
            self.sockets.announcer = None;
            self.sockets.adverts.clear();
            return Ok(());
        }
        if self.sockets.announcer.is_none() {
            self.sockets.announcer = Some(Announcer::open(&self.name)?);
        }
        let wanted: BTreeSet<IpAddr> =
            self.speaks.iter().filter_map(|speaks| self.sources(speaks)).flatten().collect();
        self.sockets.adverts.retain(|source, _| wanted.contains(source));
        for source in wanted {
            if !self.sockets.adverts.contains_key(&source) {
                self.sockets.adverts.insert(source, AdvertSocket::open(&self.name, source)?);
            }
        }
        Ok(())
    }

    /// Closes the sockets through which such adverts do not leave: [`Port::open`] makes new ones.
    pub(super) fn close(&mut self, speaks: &Speaks) {
        for source in self.sources(speaks).into_iter().flatten() {
            self.sockets.adverts.remove(&source);
        }
        self.sockets.announcer = None;
    }

    /// The adverts as they go out. The checksum may cover the destination. `None`: there is no source, or what is to be signed
    /// cannot be.
    pub(super) fn written(&self, speaks: &Speaks, advert: &Advert<'_>) -> Option<Vec<Written>> {
        let is_other = |peer: &&IpAddr| !self.watched.0.contains(peer) && !self.seen.own.all.contains(peer);
        let peers: Vec<IpAddr> = speaks.peers.iter().filter(is_other).copied().collect();
        let destinations = |source: IpAddr| {
            let of_family = peers.iter().copied().filter(move |peer| peer.is_ipv4() == source.is_ipv4());
            let group = speaks.peers.is_empty().then(|| group_of(source));
            of_family.chain(group).map(move |destination| (source, destination))
        };
        let written = |(source, destination)| {
            let bytes = match (advert.message, advert.seal) {
                (Message::Vrrp(message), Some((key, stamp))) => {
                    message.emit_signed(source, destination, key, stamp).ok()?
                }
                (Message::Vrrp(message), None) => message.emit(source, destination),
                (Message::Carp(message), _) => message.emit().to_vec(),
            };
            Some(Written { source, destination, bytes })
        };
        self.sources(speaks)?.into_iter().flat_map(destinations).map(written).collect()
    }

    /// Sends an advert to the group, or to each peer. `Err`: it could not be sent to anybody although the link is up.
    /// `mac`: from where it goes to the group.
    pub(super) fn send(&self, speaks: &Speaks, advert: &Advert<'_>, mac: Option<Mac>) -> io::Result<bool> {
        let Some(adverts) = self.written(speaks, advert) else { return Ok(false) };
        // One peer beyond a lost route must not silence this node towards the others.
        let mut sent = Ok(false);
        let raw = mac.filter(|_| speaks.peers.is_empty()).zip(self.sockets.announcer.as_ref());
        for Written { source, destination, bytes } in &adverts {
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

    /// Announces that an address is here: at `mac`, or at that of the interface.
    pub(super) fn announce(&self, address: IpAddr, mac: Option<Mac>) -> io::Result<()> {
        match &self.sockets.announcer {
            Some(announcer) => announcer.announce(mac.unwrap_or(self.seen.mac), address),
            None => Ok(()),
        }
    }
}

/// Reads frames into the queue. When it is full the rest waits in the kernel's buffer, and what does not fit there is
/// dropped: adverts come again.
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
                tokio::time::sleep(CAPTURE_REST).await;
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
        assert_eq!(port.poll_timeout(), Some(Time::ZERO + REOPEN));
        port.update(seen(Link::Renamed));
        port.open(Time::ZERO + REOPEN, &frames);
        assert_eq!(port.poll_timeout(), None, "nothing can be done before it has its name again");
        port.update(seen(Link::Up));
        assert_eq!(port.poll_timeout(), Some(Time::ZERO + REOPEN));
    }
}
