//! Adverts and announcements: from the wire to the core, and from the core to the wire.

use std::io;

use cygnet_base::clock::utc;
use cygnet_base::events::Severity;
use cygnet_netlink::wire::Message;

use super::port::{Advert, Destinations, Frame, Port};
use super::run::Driver;
use super::survey::open;
use crate::vip::core::{Input, Router, RouterId};
use crate::vip::watch::WatchEvent;

impl Driver {
    /// Passes a received frame to the watcher, and a valid advert on to the election.
    pub(super) fn receive(&mut self, frame: Frame) {
        if self.receive_claim(&frame) {
            return;
        }
        let now = self.now();
        let Some(port) = self.ports.get_mut(&*frame.interface) else { return };
        if port.generation != frame.generation {
            return;
        }
        port.watcher.clock(now, utc());
        let heard = port.watcher.packet(now, frame.source_mac, &frame.bytes);
        self.emit_event(&frame.interface, heard.events);
        if let Some((watched, address, mac)) = heard.answered
            && let Some(router) = self.find(&frame.interface, watched)
        {
            self.input(Input::Claimed { router, address, mac });
        }
        if let Some(valid) = heard.valid
            && let Some(router) = self.find(&frame.interface, valid.router)
        {
            self.input(Input::Advert { router, source: valid.source, message: valid.message });
        }
    }

    /// The virtual router that the watcher of an interface knows by this index.
    fn find(&self, interface: &str, watched: usize) -> Option<RouterId> {
        let on = |id: &RouterId| {
            self.station.router(*id).is_some_and(|router| router.settings().interface == interface)
        };
        let known = self.router_io.iter().filter(|(_, router_io)| router_io.watched == Some(watched));
        known.map(|(id, _)| *id).find(on)
    }

    /// Records the watcher's events.
    fn emit_event(&mut self, interface: &str, events: Vec<WatchEvent>) {
        for event in events {
            let router = event.router().and_then(|watched| self.find(interface, watched));
            self.input(Input::Watched { interface: interface.to_owned(), router, event });
        }
    }

    /// Reopens failed sockets, and runs the watchers' timers.
    pub(super) fn poll_ports(&mut self) {
        let now = self.now();
        let mut events = Vec::new();
        let due = |port: &&mut Port| port.poll_timeout().is_some_and(|due| due <= now);
        for port in self.ports.values_mut().filter(due) {
            let before = port.error().map(str::to_owned);
            open(port, now, &self.frame_sender, &self.events);
            self.sockets_failed |= port.error() != before.as_deref();
            events.push((port.name.clone(), port.watcher.timeout(now)));
        }
        events.into_iter().for_each(|(interface, events)| self.emit_event(&interface, events));
        if self.sockets_failed {
            self.notify_link_state();
        }
    }

    pub(super) fn announce(&mut self, id: RouterId) {
        let Some(router) = self.station.router(id).filter(|router| !router.settings().routed) else { return };
        let settings = router.settings();
        let Some(port) = self.ports.get(&settings.interface) else { return };
        let announce = |address| match settings.interface_of(address) {
            name if name == settings.interface => port.announce(address, settings.mac_of(address)),
            name => self.other_links.announce(name, address),
        };
        // Tries each address, and reports the first failure.
        let unheld: Vec<_> = router.holder().unheld().collect();
        let failures = settings
            .all_addresses()
            .filter(|address| !unheld.contains(address))
            .map(announce)
            .filter_map(Result::err);
        let failed = failures.fold(None, |first, error| first.or(Some(error)));
        let router_io = self.router_io.entry(id).or_default();
        if let (Some(error), false) = (&failed, router_io.announce_failed) {
            let what = "the address could not be announced to its neighbours";
            let subject = format!("vip {}", settings.name);
            self.events.record(Severity::Warning, &subject, what, error.to_string());
        }
        router_io.announce_failed = failed.is_some();
    }

    /// Sends an advert; from the virtual MAC if it `claims` the address. Returns the result for the core.
    pub(super) fn send(&mut self, id: RouterId, advert: &Message, claims: bool) -> Option<Input> {
        let now = self.now();
        let settings = self.station.router(id)?.settings();
        let port = self.ports.get(&settings.interface)?;
        let router_io = self.router_io.entry(id).or_default();
        let auth = settings.auth.as_ref().and_then(|auth| auth.signs_with().map(|key| (key, auth.freshness)));
        let signing = auth.map(|(key, freshness)| (key, router_io.stamps.next(utc(), freshness)));
        let (advert, mac) = (Advert { message: advert, signing }, settings.mac().filter(|_| claims));
        match port.send(&Destinations::of(settings), &advert, mac) {
            Ok(true) => {
                (router_io.sent.count, router_io.sent.last) = (router_io.sent.count + 1, Some(now));
                Some(Input::Sent(id))
            }
            Ok(false) => None,
            Err(error) => Some(Input::NotSent { router: id, why: explain_send_error(&error) }),
        }
    }

    /// Reopens the sockets of a router whose adverts cannot be sent.
    pub(super) fn reopen(&mut self, id: RouterId) {
        let now = self.now();
        let Some(settings) = self.station.router(id).map(Router::settings) else { return };
        let Some(port) = self.ports.get_mut(&settings.interface) else { return };
        port.close(&Destinations::of(settings));
        open(port, now, &self.frame_sender, &self.events);
        self.sockets_failed = true;
    }
}

/// Explains a send error, with the remedy if one is known.
fn explain_send_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            format!("{error}; a firewall of this host drops it: let IP protocol 112 out")
        }
        _ => error.to_string(),
    }
}
