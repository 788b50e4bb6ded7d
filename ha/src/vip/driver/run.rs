//! The loop of the thread `vip`: feeds events to the core, and executes its orders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::clock::utc;
use cygnet_base::events::EventLog;
use cygnet_base::time::Time;
use cygnet_base::vip::VipSettings;
use cygnet_netlink::network::kernel::{Kernel, Snapshot};
use cygnet_netlink::network::virtual_mac::Before;
use cygnet_netlink::process::scheduling::Urgency;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use super::addresses::Addresses;
use super::advertised::SeenAddresses;
use super::guardian::Guardian;
use super::kernel_state::Sources;
use super::monitor::{self, KernelUpdate, monitor};
use super::other_links::OtherLinks;
use super::peer_link::Link;
use super::port::{Frame, Port};
use super::rehearsal::{self, Stage};
use super::resignation::GuardResignation;
use super::routing::Routing;
use super::spreading::{Heartbeats, Spreading};
use super::steering::Steering;
use super::virtual_macs::{Home, Removal};
use super::{DriverSettings, End, Outputs, Request, kernel};
use crate::vip::VipView;
use crate::vip::core::{Input, MoveReply, Order, RouterId, SavedMove, Sent, VipCore, WireState};
use crate::vip::stamps::Stamps;

/// Frames that wait for the loop, of all interfaces together: at most 2 MB.
const FRAMES_WAITING: usize = 1024;

/// Lists of connections that wait for the loop: one is made at a time for each part of a move.
const LISTS_WAITING: usize = 16;

/// Maximum frames handled before the timers run, so that a flood cannot delay them.
const RECEIVE_BURST: usize = 256;

/// Turns of the runtime that are given to the capture tasks before a timer acts: one in which the sockets are found to be
/// readable, one in which they are read.
const YIELDS: usize = 2;

/// The driver's state for one virtual router.
#[derive(Default)]
pub(super) struct RouterIo {
    /// The router's index in the watcher of its interface.
    pub(super) watched: Option<usize>,
    pub(super) sent: Sent,
    pub(super) announce_failed: bool,
    /// The connections that an earlier process may have left are closed.
    pub(super) tidied: bool,
    /// The resignation that the guard sends if this process is killed.
    pub(super) guard_resignation: GuardResignation,
    /// The timestamps of the signed adverts.
    pub(super) stamps: Stamps,
    /// The link that carries the addresses.
    pub(super) home: Home,
    /// The addresses of a routed router that its election counts as added. They are on no interface of its own.
    pub(super) routed: BTreeSet<IpAddr>,
    /// The router's nf_tables chains, as last known.
    rules: Vec<String>,
}

/// All of the thread's state.
pub(super) struct Driver {
    pub(super) origin: Instant,
    pub(super) events: EventLog,
    pub(super) outputs: Outputs,
    pub(super) station: VipCore,
    pub(super) router_io: BTreeMap<RouterId, RouterIo>,
    pub(super) kernel: Kernel,
    /// The thread that makes kernel requests.
    pub(super) kernel_thread: Handle,
    pub(super) monitor_control: monitor::Order,
    pub(super) update: mpsc::Receiver<KernelUpdate>,
    pub(super) frames: mpsc::Receiver<Frame>,
    pub(super) frame_sender: mpsc::Sender<Frame>,
    /// The last kernel snapshot, with its epoch.
    pub(super) snapshot: Option<(u64, Arc<Snapshot>)>,
    pub(super) sources: Sources,
    pub(super) ports: BTreeMap<String, Port>,
    pub(super) other_links: OtherLinks,
    pub(super) addresses: Addresses,
    pub(super) routing: Routing,
    pub(super) rehearsal: watch::Sender<Stage>,
    pub(super) steering: Steering,
    pub(super) spreading: Spreading,
    pub(super) heartbeats: Heartbeats,
    /// Lists of connections, and the results of rehearsals.
    lists: mpsc::Receiver<Input>,
    pub(super) guardian: Guardian,
    pub(super) heard: SeenAddresses,
    pub(super) link: Link,
    /// Links with virtual MACs that are being removed.
    pub(super) removal: Option<Removal>,
    /// The interfaces' ARP settings before links were created on them.
    pub(super) arp_before: Before,
    /// The reply channels of pending planned move requests.
    replies: BTreeMap<u64, oneshot::Sender<MoveReply>>,
    published: Time,
    changed: bool,
    /// Sockets have failed, and the elections on their interfaces must be notified.
    pub(super) sockets_failed: bool,
}

impl Driver {
    /// Must be called within the runtime of the thread. `kernel_thread`: of [`kernel::thread`].
    pub(super) fn new(
        settings: DriverSettings,
        outputs: Outputs,
        urgency: Urgency,
        kernel_thread: Handle,
    ) -> io::Result<Self> {
        let kernel = kernel::connect(&kernel_thread)?;
        let monitor_control = monitor::Order::default();
        let (report, update) = mpsc::channel(1);
        kernel_thread.spawn(monitor(monitor_control.clone(), report));
        let (frame_sender, frames) = mpsc::channel(FRAMES_WAITING);
        let succeeds = settings.succeeds.is_some();
        let (list_sender, lists) = mpsc::channel(LISTS_WAITING);
        let rehearsal = rehearsal::start(list_sender.clone());
        let steering = Steering::open(settings.guard.is_some(), succeeds, list_sender, settings.connections);
        let mut driver = Self {
            origin: Instant::now(),
            events: settings.events,
            outputs,
            station: VipCore::new(settings.send_message.is_some(), settings.succeeds, random()),
            router_io: BTreeMap::new(),
            kernel,
            kernel_thread,
            monitor_control,
            update,
            frames,
            frame_sender,
            snapshot: None,
            sources: Sources { preferred: settings.own_fixed, ..Sources::default() },
            ports: BTreeMap::new(),
            other_links: OtherLinks::default(),
            addresses: Addresses::default(),
            routing: Routing::default(),
            rehearsal,
            steering,
            spreading: Spreading::default(),
            heartbeats: Heartbeats::new()?,
            lists,
            guardian: Guardian::new(settings.guard, urgency, succeeds),
            heard: SeenAddresses::default(),
            link: Link::new(settings.send_message),
            removal: None,
            arp_before: Before::new(),
            replies: BTreeMap::new(),
            published: Time::ZERO,
            changed: true,
            sockets_failed: false,
        };
        let keeps = driver.steering.keeps();
        driver.input(keeps);
        Ok(driver)
    }

    /// Runs until the stop, or until every handle is dropped.
    pub(super) async fn run(mut self) {
        // Settings from before the thread ran count as a change.
        self.outputs.settings.mark_changed();
        self.outputs.ready.mark_changed();
        self.outputs.cluster.mark_changed();
        while self.turn(false).await.is_continue() {}
        if *self.outputs.stop.borrow() == Some(End::Cedes) {
            self.outputs.ceded_moves.send_replace(self.station.save_moves(self.now()));
            self.steering.finish_job().await;
            // The guard stays for as long as the rules do: an address without them resets other nodes' connections.
            return self.spreading.cede((self.guardian.cede(), self.outputs.has_rules)).await;
        }
        // A stop may overtake the first settings, and hooks need the last role for each address.
        if self.station.routers().is_empty() && self.outputs.settings.has_changed().unwrap_or_default() {
            self.configure();
        }
        let spread: Vec<_> = self.station.spread_addresses().collect();
        self.input(Input::Stop);
        self.input(Input::Time);
        while !self.station.has_ended(self.now()) {
            // Does not break any more.
            let _ = self.turn(true).await;
        }
        self.remove_unadopted(&spread).await;
        self.guard_spread_addresses();
        self.steering.close_tunnel().await;
        self.end_routes().await;
        self.end_links().await;
        self.guardian.end();
        self.changed = true;
        self.publish(self.now());
    }

    /// Waits for the next event, and handles it. Breaks at the stop, and when every handle is dropped.
    async fn turn(&mut self, stops: bool) -> ControlFlow<()> {
        // Normally another router's advert wakes the thread earlier.
        let looks = self.station.poll_interval().map(|look| self.now() + look);
        let planned = looks.into_iter().fold(self.deadline(), Ord::min);
        let deadline = self.instant(planned);
        tokio::select! {
            biased;
            _ = self.outputs.stop.changed(), if !stops => return ControlFlow::Break(()),
            done = self.addresses.next() => {
                let answer = self.address_changed(done);
                self.process_inputs(self.now(), answer);
                if self.addresses.is_busy() && self.now() < planned {
                    // More address changes are pending, so the timers and views are not updated after each one.
                    return ControlFlow::Continue(());
                }
            }
            done = self.steering.next() => self.rules_changed(done),
            finished = self.spreading.next() => self.on_spread(finished),
            compared = self.routing.next() => self.on_routes_compared(compared),
            changed = self.outputs.settings.changed(), if !stops => match changed {
                Ok(()) => self.configure(),
                Err(_) => return ControlFlow::Break(()),
            },
            changed = self.outputs.ready.changed(), if !stops => match changed {
                Ok(()) => self.readiness(),
                Err(_) => return ControlFlow::Break(()),
            },
            changed = self.outputs.cluster.changed(), if !stops => match changed {
                Ok(()) => self.set_peers(),
                Err(_) => return ControlFlow::Break(()),
            },
            Some(update) = self.update.recv() => self.update(update),
            Some(notice_hash) = self.link.deaths.recv() => self.input(Input::DeathNotice(notice_hash)),
            Some((from, message)) = self.outputs.words.recv() => self.on_message(from, &message),
            Some(asked) = self.outputs.asked.recv() => self.on_request(asked),
            Some(listed) = self.lists.recv() => self.input(listed),
            Some(frame) = self.frames.recv() => {
                self.report_wait(planned);
                self.receive(frame);
            }
            Some(heartbeat) = self.heartbeats.next() => self.input(heartbeat),
            () = tokio::time::sleep_until(deadline) => {}
        }
        self.report_wait(planned);
        if self.station.kept_waiting(self.now(), planned) {
            // Adverts that arrived during a stall are handled before a timer finds the holder silent.
            self.receive_queued(self.frames.len());
        }
        self.run_timers().await;
        ControlFlow::Continue(())
    }

    fn report_wait(&mut self, planned: Time) {
        let now = self.now();
        self.ports.values_mut().for_each(|port| port.watcher.kept_waiting(now, planned));
    }

    pub(super) fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    /// A time of the cores on the runtime's clock.
    pub(super) fn instant(&self, time: Time) -> tokio::time::Instant {
        tokio::time::Instant::from_std(self.origin + Duration::from_nanos(time.0))
    }

    /// The next deadline of any timer.
    fn deadline(&self) -> Time {
        let ports = self.ports.values().filter_map(Port::poll_timeout);
        let sockets_failed = self.sockets_failed.then_some(self.published);
        ports
            .chain(self.guardian.poll_timeout())
            .chain(sockets_failed)
            .chain([self.published + self.station.update_interval()])
            .fold(self.station.poll_timeout(), Ord::min)
    }

    /// Feeds an input to the core, and executes its orders.
    pub(super) fn input(&mut self, input: Input) {
        self.input_at(self.now(), input);
    }

    fn input_at(&mut self, now: Time, input: Input) {
        // Before anything is dealt with: if the guard may have taken our addresses away, the holders must know why they are gone.
        let frozen = self.guardian.lapsed(now).map(Input::Frozen);
        self.process_inputs(now, frozen.into_iter().chain([input]));
    }

    /// Feeds the inputs to the core, and executes its orders until none is pending.
    fn process_inputs(&mut self, now: Time, inputs: impl IntoIterator<Item = Input>) {
        let mut orders = VecDeque::new();
        for input in inputs {
            orders.extend(self.station.input(now, input));
        }
        loop {
            let answer = match orders.pop_front() {
                Some(order) => self.execute_order(order),
                None if self.addresses.can_begin() => self.begin_change(),
                None => return,
            };
            if let Some(answer) = answer {
                orders.extend(self.station.input(self.now(), answer));
            }
        }
    }

    /// Executes one order. Returns its result if that is available at once.
    fn execute_order(&mut self, order: Order) -> Option<Input> {
        match order {
            Order::AddAddress { router, address } => self.addresses.add(router, address),
            Order::RemoveAddress { router, address } => self.addresses.remove(router, address),
            Order::Release(address) => self.guardian.release(address),
            Order::Announce(router) => self.announce(router),
            Order::ProbeAddress { router, address, finds_proxies } => {
                self.probe_address(router, address, finds_proxies);
            }
            Order::SendAdvert { router, advert, claims } => return self.send(router, &advert, claims),
            Order::RequestSnapshot => self.monitor_control.again.notify_one(),
            Order::Reopen(router) => self.reopen(router),
            Order::RegisterResignation(router) => self.register_resignation(router),
            Order::Event { severity, subject, kind, what, why } => {
                self.events.record_kind(severity, &subject, kind, what, why);
            }
            Order::SendMessage { to, message } => {
                return self.link.send_message(to, message, self.heartbeats.own_key());
            }
            Order::SendHeartbeat(heartbeat) => self.heartbeats.send(&heartbeat),
            Order::Reply { ticket, reply } => {
                // The caller may be gone.
                let _ = self.replies.remove(&ticket).map(|asker| asker.send(reply));
            }
            Order::Rules { router, change } => return self.change_rules(router, change),
            Order::List { router, transfer, close } => self.list(router, transfer, close),
            Order::Close(flows) => super::steering::drop_flows(flows),
            // Without a handle, no caller has connections.
            Order::ResetConnections => {
                return self.outputs.resets_due.send(true).is_err().then_some(Input::ConnectionsReset);
            }
            Order::Spread(layouts) => return self.spread(layouts),
            Order::ListSpread { vip, addresses, close } => self.list_spread(vip, addresses, close),
        }
        None
    }

    /// Handles a request from the handle.
    fn on_request(&mut self, asked: Request) {
        match asked {
            Request::MoveRequest { what, reply } => {
                let ticket = self.replies.last_key_value().map_or(0, |(last, _)| last + 1);
                self.replies.insert(ticket, reply);
                self.input(Input::Move { ticket, request: what });
            }
            // The caller may be gone.
            Request::Left { limit, reply } => {
                drop(reply.send(self.station.remaining_connections(self.now(), limit)))
            }
            Request::Arm { reply } => {
                self.guardian.arm();
                // The caller may be gone.
                let _ = reply.send(());
            }
            Request::Pause(is_paused) => self.input(Input::Upgrading(is_paused)),
            Request::ConnectionsReset => self.input(Input::ConnectionsReset),
            Request::Settle(moves) => self.settle(moves),
            Request::Announce => self.input(Input::Announce),
        }
    }

    /// Handles the end of the predecessor process. Until then this process sends no election messages: its guard has
    /// no death notice that could be sent by mistake, and the port for notices is not free yet. Nor does its guard
    /// know the addresses: if this process fails earlier, they still belong to the predecessor.
    pub(super) fn settle(&mut self, moves: Vec<SavedMove>) {
        if !self.station.has_predecessor() {
            return;
        }
        self.guardian.arm();
        let moved = moves
            .iter()
            .filter(|saved| saved.has_rules())
            .flat_map(|saved| &saved.addresses)
            .copied()
            .collect();
        self.input(Input::InheritMoves(moves));
        self.open_rules(moved);
        self.input(Input::PredecessorEnded);
        self.set_peers();
        // From now on an address that we have not added counts as stale.
        self.monitor_control.again.notify_one();
    }

    fn readiness(&mut self) {
        let readiness = self.outputs.ready.borrow_and_update().clone();
        self.input(Input::Ready(readiness));
    }

    /// Handles up to `most` queued frames.
    fn receive_queued(&mut self, most: usize) {
        for _ in 0..most {
            let Ok(frame) = self.frames.try_recv() else { return };
            self.receive(frame);
        }
    }

    /// Handles the received frames, and then the timers that are due.
    async fn run_timers(&mut self) {
        let mut now = self.now();
        if self.deadline() <= now {
            for _ in 0..YIELDS {
                tokio::task::yield_now().await;
            }
            self.receive_queued(RECEIVE_BURST);
            self.poll_ports();
            now = self.now();
        }
        let lost = &mut self.outputs.lost;
        if lost.has_changed().unwrap_or(false) {
            let lost = lost.borrow_and_update().clone();
            self.input(Input::Lost(lost));
        }
        if self.link.clock.set(now, utc()).is_some() {
            self.input(Input::ClockSet);
        }
        self.mirror_responses();
        self.check_rules();
        self.keep_tunnel();
        // Timers that became due since then wait until newer frames are handled.
        self.input_at(now, Input::Time);
        self.router_io.retain(|router, _| self.station.router(*router).is_some());
        self.poll_routes();
        self.poll_guard();
        // With the core's time, so that both are due together and need one wake-up.
        self.publish(now);
    }

    /// Runs after the timers, so that a process that was frozen gives way before it renews its lease.
    fn poll_guard(&mut self) {
        let held = self.station.routers().iter().filter(|router| router.holder().is_ours());
        let interval = held.map(|router| router.settings().interval).max();
        self.guard_spread_addresses();
        self.guardian.check(self.now(), interval, &self.events);
    }

    /// Publishes the views: at once after a change, otherwise periodically. Ages and counters wake no task.
    fn publish(&mut self, now: Time) {
        self.changed |= self.station.has_changed();
        if !self.changed && now.since(self.published) < self.station.update_interval() {
            return;
        }
        let has_changed = std::mem::take(&mut self.changed);
        self.published = now;
        // Unsupported addresses are virtual too.
        let configured = self.outputs.settings.borrow();
        let mut known: BTreeSet<IpAddr> = configured.iter().flat_map(VipSettings::all_addresses).collect();
        drop(configured);
        for (id, router_io) in &mut self.router_io {
            let addresses = self.station.router(*id).map(|router| router.settings().all_addresses());
            let rules = addresses.and_then(|addresses| self.steering.rules(addresses));
            router_io.rules = rules.unwrap_or(std::mem::take(&mut router_io.rules));
        }
        let routers = self.station.routers().iter().filter(|router| !router.is_leaving());
        let views = routers.map(|router| {
            let router_io = self.router_io.get(&router.id());
            let watched = router_io.and_then(|router_io| router_io.watched);
            let port = self.ports.get(&router.settings().interface).zip(watched);
            let wire =
                port.map(|(port, watched)| WireState::of(now, &port.watcher, watched)).unwrap_or_default();
            let (sent, rules) =
                router_io.map(|router_io| (router_io.sent, router_io.rules.clone())).unwrap_or_default();
            let mut view = self.station.view(now, router, wire, sent, rules);
            let spread = view.spread.take().map(|spread| self.spreading.complete(&view.name, spread));
            VipView { routes: self.routing.views(router.id()), spread, ..view }
        });
        let views: Arc<Vec<VipView>> = Arc::new(views.collect());
        self.outputs.views.send_if_modified(|current| {
            let before = std::mem::replace(current, Arc::clone(&views));
            has_changed || !before.iter().map(VipView::progress).eq(views.iter().map(VipView::progress))
        });
        for port in self.ports.values() {
            self.heard.remember(port.watcher.seen_addresses());
        }
        let here = |address| {
            let snapshot = self.snapshot.as_ref();
            snapshot.is_some_and(|(_, snapshot)| snapshot.addresses.iter().any(|own| own.address == address))
        };
        self.heard.forget(now, here);
        known.extend(self.heard.addresses());
        if **self.outputs.known.load() != known {
            self.outputs.known.store(Arc::new(known));
        }
    }
}

fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
