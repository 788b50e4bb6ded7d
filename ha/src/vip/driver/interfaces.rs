//! The interfaces of all virtual routers: their state for the core, their sockets, and the frames that arrive there.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use cygnet_base::clock::utc;
use cygnet_base::events::{EventLog, Severity};
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, PRIORITY_OWNER, VipSettings};
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::wire::probe::ClaimKind;
use tokio::sync::mpsc;

use super::conflicts;
use super::kernel_state::{self, Seen, Sources};
use super::other_links::OtherLinks;
use super::port::{Destinations, Frame, Port};
use super::spread_location::locate;
use crate::vip::core::{Input, InterfaceState, RouterId, VipCore, VirtualRouter, WireState};
use crate::vip::peers::message::PeerStatus;
use crate::vip::peers::move_message::Hop;
use crate::vip::watch::{WatchEvent, WatchSettings, claim};

/// Frames that wait for the loop, of all interfaces together: at most 2 MB.
const FRAMES_WAITING: usize = 1024;

pub(super) struct Interfaces {
    /// The interfaces that carry adverts, by name.
    ports: BTreeMap<String, Port>,
    other_links: OtherLinks,
    sources: Sources,
    /// Each router's index in the watcher of its interface.
    watched: BTreeMap<RouterId, usize>,
    frames: mpsc::Sender<Frame>,
    /// Sockets have failed or recovered, and the core does not know it yet.
    has_socket_change: bool,
    events: EventLog,
}

impl Interfaces {
    /// `preferred`: the addresses to use as the source of adverts. Also returns the queue of received frames.
    pub(super) fn new(preferred: Vec<IpAddr>, events: EventLog) -> (Self, mpsc::Receiver<Frame>) {
        let (frames, received) = mpsc::channel(FRAMES_WAITING);
        let interfaces = Self {
            ports: BTreeMap::new(),
            other_links: OtherLinks::default(),
            sources: Sources { preferred, ..Sources::default() },
            watched: BTreeMap::new(),
            frames,
            has_socket_change: false,
            events,
        };
        (interfaces, received)
    }

    /// The interface of a router's adverts.
    pub(super) fn port(&self, settings: &VipSettings) -> Option<&Port> {
        self.ports.get(&settings.interface)
    }

    /// The index of that interface.
    pub(super) fn index(&self, settings: &VipSettings) -> Option<u32> {
        self.port(settings)?.seen.index
    }

    /// The last known state of the interface on which a router has an address.
    pub(super) fn of_address(&self, settings: &VipSettings, address: IpAddr) -> Option<&Seen> {
        match settings.interface_of(address) {
            name if name == settings.interface => self.ports.get(name).map(|port| &port.seen),
            name => self.other_links.seen(name),
        }
    }

    /// Brings the interfaces, their watchers and their sockets in line with the settings and the kernel.
    pub(super) fn update(&mut self, now: Time, routers: &[VirtualRouter], snapshot: &Snapshot) {
        let settings = || routers.iter().map(VirtualRouter::settings);
        self.sources.virtual_addresses = settings().flat_map(VipSettings::all_addresses).collect();
        let owned = settings().filter(|settings| settings.priority == PRIORITY_OWNER);
        self.sources.owned = owned.flat_map(|settings| &settings.addresses).copied().collect();
        // An address that has left the settings is removed from its interface a moment later.
        let named =
            settings().flat_map(|settings| settings.interfaces.values().chain(&settings.track_interfaces));
        self.other_links.update(&named.map(String::as_str).collect(), snapshot, &self.sources);
        let names: BTreeSet<String> = settings().map(|settings| settings.interface.clone()).collect();
        self.ports.retain(|name, _| names.contains(name));
        self.watched.clear();
        for name in names {
            let mut watched = Vec::new();
            let mut destinations = BTreeSet::new();
            for router in
                routers.iter().filter(|router| router.settings().interface == name && !router.is_leaving())
            {
                // A router that has just begun to watch resigns after it has removed its addresses.
                if router.settings().mode == Mode::Hold || router.holder().is_ours() {
                    destinations.insert(Destinations::of(router.settings()));
                }
                self.watched.insert(router.id(), watched.len());
                watched.push(WatchSettings::of(router.settings()));
            }
            let port = self.ports.entry(name).or_insert_with_key(|name| Port::new(name));
            port.update(kernel_state::interface(snapshot, &port.name, &port.seen, &self.sources));
            let own = kernel_state::own_addresses(snapshot, port.seen.index, &self.sources);
            port.watch(own, watched, destinations);
            open(port, now, &self.frames, &self.events);
        }
        self.listen_for_responses(routers, snapshot);
    }

    /// Makes the captures receive the responses to probes.
    fn listen_for_responses(&mut self, routers: &[VirtualRouter], snapshot: &Snapshot) {
        let mut targets: Vec<(&str, IpAddr)> = Vec::new();
        for settings in routers.iter().map(VirtualRouter::settings) {
            let addresses = conflicts::probed(settings, snapshot).into_iter();
            targets.extend(addresses.map(|address| (settings.interface_of(address), address)));
        }
        let on = |name: &str| -> Vec<IpAddr> {
            targets.iter().filter(|(interface, _)| *interface == name).map(|(_, address)| *address).collect()
        };
        for (name, port) in &mut self.ports {
            port.listen_for_responses(on(name));
        }
        let on_other = |name: &str| if self.ports.contains_key(name) { Vec::new() } else { on(name) };
        self.other_links.listen_for_responses(on_other, &self.frames);
    }

    /// Whether [`Interfaces::states`] has changed without an update.
    pub(super) fn has_socket_change(&self) -> bool {
        self.has_socket_change
    }

    /// The state of each router's interface.
    pub(super) fn states(&mut self, routers: &[VirtualRouter], snapshot: Option<&Snapshot>) -> Vec<Input> {
        self.has_socket_change = false;
        let input = |router: &VirtualRouter| {
            Some(Input::Interface { router: router.id(), interface: self.state(router, snapshot)? })
        };
        routers.iter().filter_map(input).collect()
    }

    fn state(&self, router: &VirtualRouter, snapshot: Option<&Snapshot>) -> Option<InterfaceState> {
        let settings = router.settings();
        let port = self.port(settings)?;
        let destinations = Destinations::of(settings);
        let adverts = port.interface(&destinations);
        let unadvertised = settings.all_addresses().find(|address| address.is_ipv4() != settings.is_ipv4());
        let second_source = port.sources(&destinations).and_then(|sources| sources.get(1).copied());
        let own = |address: IpAddr| self.of_address(settings, address)?.own.of(address.is_ipv4());
        let (location, missing_hop) = snapshot
            .filter(|_| router.vip().is_spread())
            .map(|snapshot| locate(settings, adverts.source, own, snapshot))
            .unwrap_or_default();
        Some(InterfaceState {
            adverts,
            second_source: second_source.or_else(|| port.seen.own.of(unadvertised?.is_ipv4())),
            mac: port.seen.mac,
            other_macs: self.other_links.macs(settings),
            probed: snapshot.map(|snapshot| conflicts::probed(settings, snapshot)).unwrap_or_default(),
            other_links: self.other_links.states(settings),
            hops: self.hops(settings),
            location,
            missing_hop,
        })
    }

    /// This node on each link whose addresses do not share the link of a router's adverts.
    fn hops(&self, settings: &VipSettings) -> Vec<Hop> {
        let mut links = BTreeSet::new();
        let others = settings.all_addresses().filter(|address| !settings.shares_advert_link(*address));
        let first_of_link =
            others.filter(|address| links.insert((settings.interface_of(*address), address.is_ipv4())));
        let hop = |serves: IpAddr| {
            let seen = self.of_address(settings, serves)?;
            Some(Hop { serves, address: seen.own.of(serves.is_ipv4())?, mac: seen.mac })
        };
        first_of_link.filter_map(hop).collect()
    }

    // Receiving.

    /// Passes a frame to the watcher of its interface. Returns what the core must know, such as a valid advert.
    pub(super) fn receive(&mut self, now: Time, frame: &Frame, core: &VipCore) -> Vec<Input> {
        if let Some(inputs) = self.receive_claim(frame, core.routers()) {
            return inputs;
        }
        let port = self.ports.get_mut(&*frame.interface).filter(|port| port.generation == frame.generation);
        let Some(port) = port else { return Vec::new() };
        port.watcher.clock(now, utc());
        let received = port.watcher.packet(now, frame.source_mac, &frame.bytes);
        let mut inputs = self.watch_inputs(&frame.interface, received.events, core);
        if let Some((watched, address, mac)) = received.answered
            && let Some(router) = self.find(&frame.interface, watched, core)
        {
            inputs.push(Input::Claimed { router, address, mac });
        }
        if let Some(valid) = received.valid
            && let Some(router) = self.find(&frame.interface, valid.router, core)
        {
            inputs.push(Input::Advert { router, source: valid.source, message: valid.message });
        }
        inputs
    }

    /// The inputs for an ARP or NDP packet that concerns no watcher; `None` for any other frame.
    fn receive_claim(&self, frame: &Frame, routers: &[VirtualRouter]) -> Option<Vec<Input>> {
        let (address, mac) = claim(frame.source_mac, &frame.bytes).ok()?;
        let name = &*frame.interface;
        let router = routers.iter().find(|router| {
            let settings = router.settings();
            !router.is_leaving() && settings.has_address(address) && settings.interface_of(address) == name
        });
        let is_watched = router
            .is_some_and(|it| it.settings().interface == name && it.settings().addresses.contains(&address));
        Some(match (router.map(VirtualRouter::id), ClaimKind::of(&frame.bytes)) {
            (Some(router), ClaimKind::Unsolicited) if !is_watched => {
                vec![Input::Claimed { router, address, mac }]
            }
            (_, ClaimKind::Unsolicited) => return None,
            (_, ClaimKind::ProxyResponse) => Vec::new(),
            (Some(router), ClaimKind::Response) => vec![Input::AddressResponse { router, address, mac }],
            (None, ClaimKind::Response) if self.sources.virtual_addresses.contains(&address) => Vec::new(),
            (None, ClaimKind::Response) => vec![Input::ProxyResponse(mac)],
        })
    }

    /// The virtual router that the watcher of an interface knows by this index.
    fn find(&self, interface: &str, watched: usize, core: &VipCore) -> Option<RouterId> {
        let is_on_interface =
            |id: &RouterId| core.router(*id).is_some_and(|router| router.settings().interface == interface);
        self.watched.iter().filter(|(_, index)| **index == watched).map(|(id, _)| *id).find(is_on_interface)
    }

    fn watch_inputs(&self, interface: &str, events: Vec<WatchEvent>, core: &VipCore) -> Vec<Input> {
        let input = |event: WatchEvent| {
            let router = event.router().and_then(|watched| self.find(interface, watched, core));
            Input::Watched { interface: interface.to_owned(), router, event }
        };
        events.into_iter().map(input).collect()
    }

    /// Passes a peer's sources to the watchers, and its clock offset, with which they check its signed adverts.
    pub(super) fn on_peer_status(&mut self, now: Time, status: &PeerStatus, core: &VipCore) {
        if status.utc_ms == 0 {
            return;
        }
        let utc = utc();
        let ahead_ms = i128::from(status.utc_ms) - i128::try_from(utc.as_millis()).unwrap_or(0);
        for vip in &status.vips {
            let Ok(source) = vip.source.parse() else { continue };
            let interface = core.named(&vip.name).map(|router| &router.settings().interface);
            if let Some(port) = interface.and_then(|interface| self.ports.get_mut(interface)) {
                port.watcher.clock(now, utc);
                port.watcher.clock_of(source, ahead_ms);
                port.watcher.set_peer(source, !vip.watches);
            }
        }
    }

    /// The watcher's record of a router's adverts.
    pub(super) fn wire_state(&self, now: Time, router: &VirtualRouter) -> WireState {
        let watched = self.port(router.settings()).zip(self.watched.get(&router.id()));
        watched.map(|(port, index)| WireState::of(now, &port.watcher, *index)).unwrap_or_default()
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = &Port> {
        self.ports.values()
    }

    // Timers.

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.ports.values().filter_map(Port::poll_timeout).min()
    }

    /// Reopens failed sockets, and runs the watchers' timers.
    pub(super) fn poll(&mut self, now: Time, core: &VipCore) -> Vec<Input> {
        let mut events = Vec::new();
        for port in self.ports.values_mut().filter(|port| port.poll_timeout().is_some_and(|due| due <= now)) {
            let before = port.error().map(str::to_owned);
            open(port, now, &self.frames, &self.events);
            self.has_socket_change |= port.error() != before.as_deref();
            events.push((port.name.clone(), port.watcher.timeout(now)));
        }
        events
            .into_iter()
            .flat_map(|(interface, events)| self.watch_inputs(&interface, events, core))
            .collect()
    }

    /// Notifies the watchers of a wake-up that was planned for `planned`.
    pub(super) fn on_wake_up(&mut self, now: Time, planned: Time) {
        self.ports.values_mut().for_each(|port| port.watcher.kept_waiting(now, planned));
    }

    // Sending.

    /// Sends a gratuitous ARP, or an unsolicited neighbour advertisement.
    pub(super) fn announce(&mut self, settings: &VipSettings, address: IpAddr) -> io::Result<()> {
        match settings.interface_of(address) {
            name if name == settings.interface => {
                self.port(settings).map_or(Ok(()), |port| port.announce(address, settings.mac_of(address)))
            }
            name => self.other_links.announce(name, address),
        }
    }

    /// Sends a probe for an address, and with `finds_proxies` one for this node's own address on that link.
    pub(super) fn probe(&mut self, settings: &VipSettings, address: IpAddr, finds_proxies: bool) {
        let own = self.of_address(settings, address).and_then(|seen| seen.own.of(true));
        let name = settings.interface_of(address);
        for target in std::iter::once(address).chain(own.filter(|_| finds_proxies)) {
            let sent = match self.ports.get(name).filter(|_| name == settings.interface) {
                Some(port) => port.probe(target),
                None => self.other_links.probe(name, target),
            };
            if let Err(error) = sent {
                tracing::debug!(%error, %target, "a probe for a conflict was not sent");
            }
        }
    }

    /// Reopens the sockets of a router whose adverts cannot be sent.
    pub(super) fn reopen(&mut self, now: Time, settings: &VipSettings) {
        let Some(port) = self.ports.get_mut(&settings.interface) else { return };
        port.close(&Destinations::of(settings));
        open(port, now, &self.frames, &self.events);
        self.has_socket_change = true;
    }
}

/// Opens the sockets of an interface, and reports new failures.
fn open(port: &mut Port, now: Time, frames: &mpsc::Sender<Frame>, events: &EventLog) {
    if let Some(error) = port.open(now, frames) {
        let subject = format!("interface {}", port.name);
        let what = "there is no socket for advertisements; retrying every second";
        events.record(Severity::Alert, &subject, what, error);
    }
}
