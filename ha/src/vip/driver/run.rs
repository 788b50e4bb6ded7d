//! The loop of the thread `vip`: feeds events to the core, and passes its orders to the parts of the driver.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::clock::utc;
use cygnet_base::events::Fault;
use cygnet_base::time::Time;
use cygnet_netlink::process::alarm::Alarm;
use cygnet_netlink::process::scheduling::Urgency;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};

use super::addresses::Addresses;
use super::adverts::Adverts;
use super::channels::{DriverSettings, End, Request, ThreadChannels};
use super::context::Context;
use super::guardian::Guardian;
use super::interfaces::Interfaces;
use super::kernel::KernelClient;
use super::lists::Lists;
use super::monitor::{KernelUpdate, Monitor};
use super::pacing::Pacing;
use super::peer_link::PeerLink;
use super::port::Frame;
use super::publisher::{Publisher, ViewSources};
use super::rehearsal::Rehearsals;
use super::resignation::Resignations;
use super::routing::Routing;
use super::spreading::{Heartbeats, Spreading};
use super::steering::{Steering, watch_ruleset};
use super::{conflicts, leftovers, support};
use crate::vip::core::{
    Input, MoveReply, Order, RouterId, SavedMove, UPDATE_INTERVAL, VipCore, VirtualRouter,
};
use crate::vip::peers::message::PeerMessage;

const NO_SNAPSHOT: Fault = Fault::alert(
    "vip",
    "this node cannot query the kernel for links and addresses",
    "it is retried; see `dmesg`",
);

/// Lists of connections that wait for the loop: one is made at a time for each part of a move.
const LISTS_WAITING: usize = 16;

/// Maximum frames handled before the timers run, so that a flood cannot delay them.
const RECEIVE_BURST: usize = 256;

/// Turns of the runtime that are given to the capture tasks before a timer acts: one in which the sockets are found to be
/// readable, one in which they are read.
const YIELDS: usize = 2;

/// The thread wakes at multiples of this time, so that the timers of many routers share a pass.
const RESOLUTION: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The handle's settings no longer count.
    Stopping,
}

/// Connects the core with the parts of the driver.
pub(super) struct Driver {
    context: Context,
    channels: ThreadChannels,
    frames: mpsc::Receiver<Frame>,
    kernel_updates: mpsc::Receiver<KernelUpdate>,
    ruleset_changes: Arc<Notify>,
    alarm: Alarm,
    /// Lists of connections, and the results of rehearsals.
    task_results: mpsc::Receiver<Input>,
    /// The reply channels of pending planned moves, by ticket.
    replies: BTreeMap<u64, oneshot::Sender<MoveReply>>,
    adverts: Adverts,
    resignations: Resignations,
    addresses: Addresses,
    routing: Routing,
    rehearsals: Rehearsals,
    steering: Steering,
    lists: Lists,
    spreading: Spreading,
    heartbeats: Heartbeats,
    peer_link: PeerLink,
    publisher: Publisher,
    pacing: Pacing,
}

impl Driver {
    /// Must be called within the runtime of the thread. `kernel_thread`: of [`super::kernel::thread`].
    pub(super) fn new(
        settings: DriverSettings,
        channels: ThreadChannels,
        urgency: Urgency,
        kernel_thread: &Handle,
    ) -> io::Result<Self> {
        let kernel = KernelClient::connect(kernel_thread.clone())?;
        let (monitor, kernel_updates) = Monitor::start(kernel_thread);
        let (interfaces, frames) = Interfaces::new(settings.own_fixed, settings.events.clone());
        let (result_sender, task_results) = mpsc::channel(LISTS_WAITING);
        let has_predecessor = settings.succeeds.is_some();
        let steering = Steering::open(settings.guard.is_some(), has_predecessor);
        let context = Context {
            core: VipCore::new(settings.send_message.is_some(), settings.succeeds, rand::random::<u64>()),
            interfaces,
            monitor,
            kernel,
            guardian: Guardian::new(settings.guard, urgency, has_predecessor),
            events: settings.events,
            cluster: channels.cluster.clone(),
            origin: Instant::now(),
        };
        let mut driver = Self {
            context,
            channels,
            frames,
            kernel_updates,
            ruleset_changes: watch_ruleset(kernel_thread),
            alarm: Alarm::new()?,
            task_results,
            replies: BTreeMap::new(),
            adverts: Adverts::default(),
            resignations: Resignations::default(),
            addresses: Addresses::default(),
            routing: Routing::default(),
            rehearsals: Rehearsals::start(result_sender.clone()),
            steering,
            lists: Lists::new(settings.connections, result_sender),
            spreading: Spreading::default(),
            heartbeats: Heartbeats::new()?,
            peer_link: PeerLink::new(settings.send_message),
            publisher: Publisher::new(),
            pacing: Pacing::new(),
        };
        driver.input(driver.steering.can_keep_connections());
        Ok(driver)
    }

    /// Runs until the stop, or until every handle is dropped.
    pub(super) async fn run(mut self) {
        // Settings from before the thread ran count as a change.
        self.channels.settings.mark_changed();
        self.channels.ready.mark_changed();
        self.channels.cluster.mark_changed();
        while self.turn(Phase::Running).await.is_continue() {}
        let end = *self.channels.stop.borrow();
        match end {
            Some(End::Cede) => self.cede().await,
            Some(End::Resign) | None => self.resign().await,
        }
    }

    /// Leaves the addresses and their rules to the new process of an upgrade.
    async fn cede(mut self) {
        self.channels.ceded_moves.send_replace(self.context.core.save_moves(self.context.now()));
        self.steering.finish_job().await;
        // The guard stays for as long as the rules do: an address without them resets other nodes' connections.
        self.spreading.cede((self.context.guardian.cede(), self.channels.has_rules)).await;
    }

    /// Gives the addresses up, and removes all that this process has put into the kernel.
    async fn resign(mut self) {
        // A stop may overtake the first settings, and hooks need the last role for each address.
        if self.context.core.routers().is_empty() && self.channels.settings.has_changed().unwrap_or_default()
        {
            self.configure();
        }
        let spread: Vec<_> = self.context.core.spread_addresses().collect();
        self.input(Input::Stop);
        self.input(Input::Time);
        while !self.context.core.has_ended(self.context.now()) {
            // Does not break any more.
            let _ = self.turn(Phase::Stopping).await;
        }
        self.spreading.remove_unadopted(&spread, &self.context).await;
        self.spreading.update_guard(&mut self.context);
        self.steering.close_tunnel().await;
        self.routing.remove_all(&mut self.context).await;
        self.addresses.macs_mut().remove_all(&mut self.context).await;
        self.context.guardian.end();
        self.publisher.mark_changed();
        self.publish(self.context.now());
    }

    /// Waits for the next event, and handles it. Breaks at the stop, and when every handle is dropped.
    async fn turn(&mut self, phase: Phase) -> ControlFlow<()> {
        let planned = self.pacing.deferred_pass().unwrap_or_else(|| self.next_wake_up());
        let wake_up = planned.round_up(RESOLUTION);
        let is_running = phase == Phase::Running;
        tokio::select! {
            biased;
            _ = self.channels.stop.changed(), if is_running => return ControlFlow::Break(()),
            result = self.addresses.next() => {
                let input = self.addresses.on_result(result, &mut self.context);
                self.process_inputs(self.context.now(), input);
                if self.addresses.is_busy() && self.context.now() < planned {
                    // More address changes are pending, so the timers and views are not updated after each one.
                    return ControlFlow::Continue(());
                }
            }
            ended = self.steering.next() => {
                let input = self.steering.on_ended(ended, &self.lists, &mut self.context);
                self.inputs(input);
            }
            finished = self.spreading.next() => {
                let inputs = self.spreading.on_finished(finished, &self.context);
                self.inputs(inputs);
            }
            compared = self.routing.next() => self.routing.on_compared(compared, &self.context),
            changed = self.channels.settings.changed(), if is_running => match changed {
                Ok(()) => self.configure(),
                Err(_) => return ControlFlow::Break(()),
            },
            Ok(()) = self.channels.fitness.changed() => self.set_fitness(),
            changed = self.channels.ready.changed(), if is_running => match changed {
                Ok(()) => self.set_readiness(),
                Err(_) => return ControlFlow::Break(()),
            },
            changed = self.channels.cluster.changed(), if is_running => match changed {
                Ok(()) => self.set_peers(),
                Err(_) => return ControlFlow::Break(()),
            },
            Some(update) = self.kernel_updates.recv() => self.on_kernel_update(update),
            () = self.ruleset_changes.notified() => self.steering.on_ruleset_changed(),
            Some(notice_hash) = self.peer_link.deaths.recv() => self.input(Input::DeathNotice(notice_hash)),
            Some((from, message)) = self.channels.messages.recv() => self.on_message(from, &message),
            Some(request) = self.channels.requests.recv() => self.on_request(request),
            Some(result) = self.task_results.recv() => self.input(result),
            Some(frame) = self.frames.recv() => {
                self.context.interfaces.on_wake_up(self.context.now(), planned);
                self.on_frame(&frame);
            }
            Some(heartbeat) = self.heartbeats.next() => self.input(heartbeat),
            () = self.alarm.until(self.context.origin + wake_up.since(Time::ZERO)) => {}
        }
        let now = self.context.now();
        self.context.interfaces.on_wake_up(now, planned);
        if self.context.core.kept_waiting(now, planned) {
            // Adverts that arrived during a stall are handled before a timer finds the holder silent.
            self.receive_queued(self.frames.len());
        }
        if !self.pacing.defers_pass(now, self.has_backlog()) {
            self.run_timers().await;
            self.pacing.on_pass(now, self.context.now());
        }
        ControlFlow::Continue(())
    }

    fn has_backlog(&self) -> bool {
        self.addresses.is_busy()
            || self.steering.is_busy()
            || !self.channels.messages.is_empty()
            || !self.task_results.is_empty()
            || !self.frames.is_empty()
    }

    // Inputs and orders.

    /// Feeds an input to the core, and executes its orders.
    fn input(&mut self, input: Input) {
        self.input_at(self.context.now(), input);
    }

    fn inputs(&mut self, inputs: impl IntoIterator<Item = Input>) {
        inputs.into_iter().for_each(|input| self.input(input));
    }

    fn input_at(&mut self, now: Time, input: Input) {
        // If the guard may have taken our addresses away, the holders must first know why they are gone.
        let frozen = self.context.guardian.lapsed(now).map(Input::Frozen);
        self.process_inputs(now, frozen.into_iter().chain([input]));
    }

    /// Feeds the inputs to the core, and executes its orders until none is pending.
    fn process_inputs(&mut self, now: Time, inputs: impl IntoIterator<Item = Input>) {
        let mut orders = VecDeque::new();
        for input in inputs {
            orders.extend(self.context.core.input(now, input));
        }
        loop {
            let result = match orders.pop_front() {
                Some(order) => self.execute(order),
                None if self.addresses.can_begin() => {
                    self.addresses.begin(&mut self.routing, &mut self.context)
                }
                None => return,
            };
            if let Some(result) = result {
                orders.extend(self.context.core.input(self.context.now(), result));
            }
        }
    }

    /// Executes one order. Returns its result if that is available at once.
    fn execute(&mut self, order: Order) -> Option<Input> {
        let context = &mut self.context;
        match order {
            Order::AddAddress { router, address } => self.addresses.add(router, address),
            Order::RemoveAddress { router, address } => self.addresses.remove(router, address),
            Order::Release(address) => context.guardian.release(address),
            Order::Announce(router) => self.adverts.announce(router, context),
            Order::ProbeAddress { router, address, finds_proxies } => {
                context.interfaces.probe(context.core.router(router)?.settings(), address, finds_proxies);
            }
            Order::SendAdvert { router, advert, claims } => {
                return self.adverts.send(router, &advert, claims, context);
            }
            Order::RequestSnapshot => context.monitor.request_snapshot(),
            Order::Reopen(router) => {
                context.interfaces.reopen(context.now(), context.core.router(router)?.settings());
            }
            Order::RegisterResignation(router) => {
                self.resignations.register(router, self.adverts.next_stamp(router), context);
            }
            Order::Event { severity, subject, kind, what, why } => {
                context.events.record_kind(severity, &subject, kind, what, why);
            }
            Order::SendMessage { to, message } => {
                return self.peer_link.send_message(to, message, self.heartbeats.own_key());
            }
            Order::SendHeartbeat(heartbeat) => self.heartbeats.send(&heartbeat),
            // The caller may be gone.
            Order::Reply { ticket, reply } => drop(self.replies.remove(&ticket)?.send(reply)),
            Order::Rules { router, change } => {
                let kept_routes =
                    |context: &mut Context| self.routing.kept_routes(self.addresses.macs(), context);
                return self.steering.change(router, change, kept_routes, context);
            }
            Order::List { router, move_id, close } => self.lists.list(router, move_id, close, context),
            Order::Close(flows) => self.lists.close(flows),
            // Without a handle, no caller has connections.
            Order::ResetConnections => {
                return self.channels.resets_due.send(true).is_err().then_some(Input::ConnectionsReset);
            }
            Order::Spread(layouts) => return self.spreading.apply(layouts, &mut self.heartbeats, context),
            Order::ListSpread { vip, addresses, close } => self.lists.list_spread(vip, addresses, close),
        }
        None
    }

    // The handle.

    fn on_request(&mut self, request: Request) {
        match request {
            Request::Move { what, reply } => {
                let ticket = self.replies.last_key_value().map_or(0, |(last, _)| last + 1);
                self.replies.insert(ticket, reply);
                self.input(Input::Move { ticket, request: what });
            }
            Request::RemainingConnections { limit, reply } => {
                // The caller may be gone.
                let _ = reply.send(self.context.core.remaining_connections(self.context.now(), limit));
            }
            Request::Arm { reply } => {
                self.context.guardian.arm();
                // The caller may be gone.
                let _ = reply.send(());
            }
            Request::Upgrading(is_upgrading) => self.input(Input::Upgrading(is_upgrading)),
            Request::ConnectionsReset => self.input(Input::ConnectionsReset),
            Request::PredecessorEnded(moves) => self.on_predecessor_ended(moves),
            Request::FlowsClosed => self.input(Input::FlowsClosed),
            Request::Announce => self.input(Input::Announce),
        }
    }

    fn configure(&mut self) {
        let wanted = Arc::clone(&self.channels.settings.borrow_and_update());
        let wanted = support::supported_settings(&wanted, &self.context.events);
        let addresses_of =
            |router: &VirtualRouter| (router.id(), Vec::from_iter(router.settings().all_addresses()));
        let before: Vec<_> = self.context.core.routers().iter().map(addresses_of).collect();
        self.input(Input::Configure(wanted));
        for (id, mut addresses) in before {
            let Some(router) = self.context.core.router(id) else { continue };
            addresses.retain(|address| !router.settings().has_address(*address));
            self.steering.forget(addresses, &self.context);
        }
        for router in self.context.core.routers().iter().filter(|router| router.holder().is_inheriting()) {
            self.lists.keep_existing(router.id());
        }
        self.apply_snapshot();
        self.context.monitor.request_snapshot();
    }

    fn set_readiness(&mut self) {
        let readiness = self.channels.ready.borrow_and_update().clone();
        self.input(Input::Ready(readiness));
    }

    fn set_fitness(&mut self) {
        let fitness = self.channels.fitness.borrow_and_update().clone();
        self.input(Input::Fitness(fitness));
    }

    fn set_peers(&mut self) {
        if self.context.core.has_predecessor() {
            // The predecessor process still represents the node.
            return;
        }
        let Some(cluster) = self.channels.cluster.borrow_and_update().clone() else { return };
        self.routing.invalidate();
        let inputs = self.peer_link.set_cluster(&cluster, &mut self.context);
        self.inputs(inputs);
    }

    /// Handles the end of the predecessor process. Until then this process sends no election messages: its guard has
    /// no death notice that could be sent by mistake, and the port for notices is not free yet. Nor does its guard
    /// know the addresses: if this process fails earlier, they still belong to the predecessor.
    fn on_predecessor_ended(&mut self, moves: Vec<SavedMove>) {
        if !self.context.core.has_predecessor() {
            return;
        }
        self.context.guardian.arm();
        let moved = moves
            .iter()
            .filter(|saved| saved.has_rules())
            .flat_map(|saved| &saved.addresses)
            .copied()
            .collect();
        self.input(Input::InheritMoves(moves));
        self.steering.on_predecessor_ended(&moved, &mut self.context);
        self.input(Input::PredecessorEnded);
        self.set_peers();
        // From now on an address that we have not added counts as stale.
        self.context.monitor.request_snapshot();
    }

    // The network.

    /// Handles a peer's message, and ignores a malformed one.
    fn on_message(&mut self, from: u64, bytes: &[u8]) {
        let Some(message) = PeerMessage::decode(bytes) else { return };
        if let Some(status) = &message.status {
            self.context.interfaces.on_peer_status(self.context.now(), status, &self.context.core);
            self.heartbeats.set_key(from, &status.heartbeat_key);
        }
        self.input(Input::PeerMessage { from, message: Box::new(message) });
    }

    fn on_frame(&mut self, frame: &Frame) {
        let inputs = self.context.interfaces.receive(self.context.now(), frame, &self.context.core);
        self.inputs(inputs);
    }

    /// Handles up to `most` queued frames.
    fn receive_queued(&mut self, most: usize) {
        for _ in 0..most {
            let Ok(frame) = self.frames.try_recv() else { return };
            self.on_frame(&frame);
        }
    }

    // The kernel's links and addresses.

    fn on_kernel_update(&mut self, update: KernelUpdate) {
        let (epoch, snapshot) = match update {
            KernelUpdate::Failed(error) => return self.context.events.raise(&NO_SNAPSHOT, error),
            KernelUpdate::Snapshot { epoch, snapshot } => (epoch, snapshot),
        };
        self.context.events.resolve(&NO_SNAPSHOT);
        if self.addresses.is_busy() || !self.context.monitor.is_current(epoch) {
            // The snapshot may lack a change of ours.
            return self.context.monitor.request_snapshot();
        }
        let is_cut_off = self.peer_link.is_cut_off(&snapshot);
        self.context.monitor.set_snapshot(epoch, snapshot);
        self.input(Input::CutOff(is_cut_off));
        self.apply_snapshot();
    }

    /// Brings the interfaces and the core in line with the settings and the last snapshot.
    fn apply_snapshot(&mut self) {
        let Some(snapshot) = self.context.monitor.snapshot().cloned() else { return };
        self.routing.invalidate();
        self.context.interfaces.update(self.context.now(), self.context.core.routers(), &snapshot);
        self.input(Input::OwnMacs(conflicts::own_macs(&snapshot)));
        self.rehearsals.request(self.context.core.routers(), &snapshot);
        self.report_interfaces();
        self.addresses.remove_leftovers(leftovers::on_loopback(
            &snapshot,
            self.steering.is_busy(),
            &self.context,
        ));
        let routers: Vec<RouterId> = self.context.core.routers().iter().map(VirtualRouter::id).collect();
        for id in routers {
            if self.addresses.is_busy() || !self.context.monitor.has_current_snapshot() {
                self.context.monitor.request_snapshot();
                break;
            }
            let input = self.addresses.look_up(id, &snapshot, &self.context);
            self.inputs(input);
            self.addresses.remove_leftovers(leftovers::beside_virtual_mac(id, &snapshot, &self.context));
            if let Some(router) = self.context.core.router(id) {
                self.lists.close_orphans(router, &snapshot);
            }
        }
        self.addresses.macs_mut().remove_unwanted(&snapshot, &mut self.context);
    }

    fn report_interfaces(&mut self) {
        let snapshot = self.context.monitor.snapshot().map(Arc::as_ref);
        let inputs = self.context.interfaces.states(self.context.core.routers(), snapshot);
        self.inputs(inputs);
    }

    // Timers.

    /// When the loop wakes up without an event. This visits all virtual routers.
    fn next_wake_up(&self) -> Time {
        // Normally another router's advert wakes the thread earlier.
        let next_poll = self.context.core.poll_interval().map(|interval| self.context.now() + interval);
        next_poll.into_iter().fold(self.deadline(), Ord::min)
    }

    /// The next deadline of any timer.
    fn deadline(&self) -> Time {
        let Context { core, interfaces, guardian, .. } = &self.context;
        let published = self.publisher.published();
        // A time in the past, so that the core learns of the change at once.
        let socket_change = interfaces.has_socket_change().then_some(published);
        let timers = [
            interfaces.poll_timeout(),
            guardian.poll_timeout(),
            socket_change,
            self.steering.poll_timeout(),
            self.routing.is_stale().then_some(published + UPDATE_INTERVAL),
            self.publisher.poll_timeout(),
        ];
        timers.into_iter().flatten().fold(core.poll_timeout(), Ord::min)
    }

    /// Handles the received frames, and then the timers that are due.
    async fn run_timers(&mut self) {
        let mut now = self.context.now();
        if self.deadline() <= now {
            for _ in 0..YIELDS {
                tokio::task::yield_now().await;
            }
            self.receive_queued(RECEIVE_BURST);
            let inputs = self.context.interfaces.poll(self.context.now(), &self.context.core);
            self.inputs(inputs);
            if self.context.interfaces.has_socket_change() {
                self.report_interfaces();
            }
            now = self.context.now();
        }
        // No decision is made with an outdated record, whichever event came first.
        if self.channels.fitness.has_changed().unwrap_or(false) {
            self.set_fitness();
        }
        if self.peer_link.clock.set(now, utc()).is_some() {
            self.input(Input::ClockSet);
        }
        self.steering.poll(&mut self.context);
        // Timers that became due since then wait until newer frames are handled.
        self.input_at(now, Input::Time);
        self.forget_ended_routers();
        if !self.addresses.is_busy() {
            self.routing.poll(self.addresses.macs(), &mut self.context);
        }
        self.poll_guard();
        self.publish(now);
    }

    fn forget_ended_routers(&mut self) {
        let core = &self.context.core;
        self.adverts.forget_ended(core);
        self.resignations.forget_ended(core);
        self.addresses.forget_ended(core);
        self.lists.forget_ended(core);
    }

    /// Runs after the timers, so that a process that was frozen gives way before it renews its lease.
    fn poll_guard(&mut self) {
        let held = self.context.core.routers().iter().filter(|router| router.holder().is_ours());
        let interval = held.map(|router| router.settings().interval).max();
        self.spreading.update_guard(&mut self.context);
        let now = self.context.now();
        self.context.guardian.check(now, interval, &self.context.events);
    }

    fn publish(&mut self, now: Time) {
        let sources = ViewSources {
            adverts: &self.adverts,
            routing: &self.routing,
            steering: &self.steering,
            spreading: &self.spreading,
        };
        self.publisher.publish(now, &sources, &self.channels, &mut self.context);
    }
}

#[cfg(test)]
mod tests;
