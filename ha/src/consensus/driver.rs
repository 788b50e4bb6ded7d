//! The raft thread: gives a [`Node`] its clock, its disk and its connections, and executes its effects.
//!
//! Each turn drains the inbox, steps the node, and executes the effects. After an error or a panic the node leaves
//! consensus with an event; the thread stays to report that, and traffic goes on.

mod secrets;
#[cfg(test)]
mod tests;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Instant;

use cygnet_base::time::Time;
use tokio::sync::{oneshot, watch};

use self::secrets::Secrets;

use super::core::{AppliedEntry, Core};
use super::handle::Applied;
use super::keeper::remember_members;
use super::node::{Effects, Node, NodeSettings, Notification, Outgoing, Response};
use super::shared::{Input, Member, Order, Published, Reply, Shared};
use super::status::CoreView;
use super::store::redb::RedbStore;
use super::{credentials, removal};
use crate::state::chronicle::BATCH_EVENTS_MAX;
use crate::state::{EntryEffect, MemberRecord, Standing, State};

/// Orders taken in one turn, so that a flood cannot keep the clock from ticking.
const ORDERS_PER_TURN: usize = 256;

/// The file in the state directory that keeps discarded configurations.
const DISCARDED_FILE: &str = "discarded.toml";

pub(super) struct Driver {
    shared: Arc<Shared>,
    node: Node<RedbStore, Reply>,
    /// The effects that are not executed yet.
    effects: Effects<Reply>,
    applied: Box<dyn Applied>,
    secrets: Secrets,
    is_removal_stored: bool,
}

/// Starts the thread. The receiver resolves when it has ended.
pub(super) fn spawn(
    mut driver: Driver,
    orders: Receiver<(usize, Order)>,
) -> io::Result<oneshot::Receiver<()>> {
    let (ended, end) = oneshot::channel();
    std::thread::Builder::new().name("cygnet-raft".to_owned()).spawn(move || {
        driver.run(&orders);
        driver.shared.ended.store(true, Ordering::Relaxed);
        // Closes the database before signalling that the thread has ended.
        drop(driver);
        let _ = ended.send(());
    })?;
    Ok(end)
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, core: Core<RedbStore>, mut applied: Box<dyn Applied>) -> Self {
        if core.is_incomplete() {
            // The program waits for a first state.
            applied.restored(&State::default());
        }
        // The first hellos need the epoch before the state is published.
        shared.set_epoch(core.epoch());
        shared.last.store(core.last(), Ordering::Relaxed);
        let settings = &shared.settings;
        let listed = settings.members.iter().map(record).collect();
        let drawn = rand::random::<u64>() >> 1;
        let directory = settings.state_dir.display().to_string();
        let is_removed = removal::is_stored(&settings.state_dir);
        // The elections and the connections start before the first turn.
        shared.view.store(Arc::new(CoreView { removed: is_removed, ..CoreView::default() }));
        let settings = NodeSettings {
            is_removed,
            directory,
            ..NodeSettings::new(settings.id, listed, drawn, settings.events.life())
        };
        let node = Node::new(settings, core, shared.now());
        Self {
            node,
            effects: Effects::default(),
            applied,
            secrets: Secrets::new(&shared),
            is_removal_stored: is_removed,
            shared,
        }
    }

    fn run(&mut self, orders: &Receiver<(usize, Order)>) {
        self.begin();
        loop {
            self.shared.mark_turn_finished();
            let wait = self.node.due().since(self.shared.now());
            let mut next = match orders.recv_timeout(self.shared.clock.real(wait)) {
                Ok(order) => Some(order),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let began = Instant::now();
            self.node.update(self.shared.node_context());
            let mut taken = 0;
            while let Some((size, order)) = next {
                self.shared.release_inbox_bytes(size);
                if matches!(order, Order::Stop) {
                    return self.catch_panic(|driver| driver.node.save());
                }
                self.run_order(order);
                taken += 1;
                next = if taken < ORDERS_PER_TURN { orders.try_recv().ok() } else { None };
            }
            self.turn();
            self.take(Input::Busy(began.elapsed()));
        }
    }

    fn begin(&mut self) {
        self.node.update(self.shared.node_context());
        self.catch_panic(|driver| driver.node.begin(driver.shared.now()));
        self.turn();
    }

    fn run_order(&mut self, order: Order) {
        match order {
            Order::Take(input) => self.take(input),
            Order::SoftWaiting | Order::Stop => {}
            Order::CopyState { reply } => {
                let _ = reply.send(self.node.state().filter(|_| !self.effects.is_partial).cloned());
            }
            Order::Suspend { reply } => {
                self.catch_panic(|driver| driver.node.suspend(driver.shared.now()));
                self.turn();
                let _ = reply.send(());
            }
            Order::Resume { core, reply } => {
                self.catch_panic(|driver| driver.node.resume(*core, driver.shared.now()));
                // The other process may have learnt of it.
                if removal::is_stored(&self.shared.settings.state_dir) {
                    self.take(Input::Removed);
                }
                self.turn();
                let _ = reply.send(());
            }
        }
    }

    fn take(&mut self, input: Input) {
        self.catch_panic(|driver| driver.node.take(input, driver.shared.now()));
    }

    fn turn(&mut self) {
        if let Some((records, dropped)) = self.shared.take_offered() {
            self.take(Input::Clients { records, dropped });
        }
        let now = self.shared.now();
        let step = |driver: &mut Self| {
            driver.effects = driver.node.turn(now);
            driver.execute_effects(now);
            driver.effects.again
        };
        while self.catch_panic(step) {}
    }

    /// Runs a step and catches a panic, which ends only this node's part in consensus.
    fn catch_panic<T: Default>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
            let left = std::mem::take(&mut self.effects.answers);
            self.node.crashed(&format!("internal error: {}", text.unwrap_or_default()), left);
            T::default()
        })
    }

    fn execute_effects(&mut self, now: Time) {
        if let Some(epoch) = self.effects.epoch {
            self.shared.set_epoch(epoch);
        }
        for Outgoing { to, frame, if_lost } in std::mem::take(&mut self.effects.frames) {
            if let (false, Some(lost)) = (self.shared.send(to, frame), if_lost) {
                self.node.take(lost, now);
            }
        }
        let applied = std::mem::take(&mut self.effects.applied);
        self.deliver_applied(&applied);
        if let Some(members) = self.effects.members.take() {
            self.shared.set_members(members.iter().map(Member::from).collect());
        }
        if self.node.is_removed() && !self.is_removal_stored {
            self.is_removal_stored = removal::store(&self.shared);
        }
        if std::mem::take(&mut self.effects.stores_members) {
            remember_members(&self.shared);
        }
        std::mem::take(&mut self.effects.events).into_iter().for_each(|told| self.record(told));
        if !self.effects.again || !self.effects.answers.is_empty() {
            // A caller that gets a response may read the status next.
            let view = self.node.view(now);
            self.shared.last.store(view.last, Ordering::Relaxed);
            let leader = view.leader;
            let has_stopped = view.stopped.is_some() && self.shared.view.load().stopped.is_none();
            self.shared.view.store(view);
            if has_stopped {
                self.shared.send_news();
            }
            self.shared.leader.send_if_modified(|known| std::mem::replace(known, leader) != leader);
        }
        for Response { to, result } in self.effects.answers.drain(..) {
            // The caller may be gone.
            let _ = to.send(result);
        }
        if let Some(after) = self.effects.events_after {
            let (events, shared) = (&self.shared.settings.events, Arc::downgrade(&self.shared));
            events.on_next_shared(move || _ = shared.upgrade().map(|shared| shared.input(Input::NewEvents)));
            self.node.take(Input::Events(events.next_shared(after, BATCH_EVENTS_MAX)), now);
        }
        let after = self.effects.generate_key_after;
        if let Some((after, encrypted)) =
            after.and_then(|after| Some((after, self.secrets.encrypt(after + 1)?)))
        {
            self.node.take(Input::TicketKey { after, encrypted }, now);
        }
    }

    /// Passes applied entries on to the rest of the program.
    fn deliver_applied(&mut self, entries: &[AppliedEntry]) {
        let Some(state) = self.node.state() else { return };
        let (restored, applied) = (self.effects.restored, &mut self.applied);
        let is_published = |entry: &AppliedEntry| {
            !matches!(
                entry.outcome,
                EntryEffect::Clients(_)
                    | EntryEffect::Refused(_)
                    | EntryEffect::Repeated(_)
                    | EntryEffect::Events { new: 0 }
            )
        };
        if restored || self.effects.members.is_some() || entries.iter().any(is_published) {
            // A caller that gets the result may read the state at once.
            publish(&self.shared, state);
        }
        if self.effects.is_partial {
            return;
        }
        if restored {
            applied.certificates(self.secrets.certificates(&self.shared, state));
            applied.restored(state);
            applied.tickets(&self.secrets.tickets(&self.shared, state));
        }
        for entry in entries {
            match &entry.outcome {
                EntryEffect::Config { .. } | EntryEffect::Confirmed { .. } | EntryEffect::Returned { .. } => {
                    applied.config(state);
                }
                EntryEffect::Server { .. } => applied.servers(state),
                EntryEffect::Bans { .. } => applied.bans(state),
                EntryEffect::Names { .. } => applied.names(state),
                EntryEffect::TicketKeyAnnounced { .. } | EntryEffect::TicketKeyUsed { .. } => {
                    applied.tickets(&self.secrets.tickets(&self.shared, state));
                }
                EntryEffect::Certificates { .. } => {
                    applied.certificates(self.secrets.certificates(&self.shared, state));
                }
                EntryEffect::Clients(records) if !records.is_empty() => applied.clients(records),
                EntryEffect::ClientsExpired(expiry) => applied.clients_expired(expiry),
                _ => {}
            }
        }
    }

    fn record(&self, told: Notification) {
        let Notification { severity, subject, what, mut why, given_up } = told;
        let directory = &self.shared.settings.state_dir;
        let kept = given_up.filter(|given_up| {
            credentials::write(directory, DISCARDED_FILE, given_up.text.as_bytes()).is_ok()
        });
        if let Some(kept) = kept {
            why.push_str(kept.kept_in);
            why.push_str(&directory.join(DISCARDED_FILE).display().to_string());
        }
        self.shared.settings.events.record(severity, subject, what, why);
    }
}

/// A member as the node's file lists it.
pub(super) fn record(member: &Member) -> MemberRecord {
    MemberRecord {
        id: member.id,
        name: member.name.clone(),
        address: member.address,
        // Further addresses are added once every node supports them.
        more: Vec::new(),
        witness: member.witness,
        standing: Standing::Voter,
        key: Vec::new(),
    }
}

fn publish(shared: &Shared, state: &State) {
    let published = Published {
        configuration: state.configuration().clone(),
        servers: state.servers().clone(),
        members: state.members().clone(),
        profiles: state.profiles().clone(),
        chronicle: Arc::clone(state.chronicle()),
        certificates: Arc::clone(state.certificates()),
        newest_ticket_key: state.tickets().newest(),
    };
    shared.published.store(Arc::new(published));
    send_if_replaced(&shared.acme, state.acme());
    send_if_replaced(&shared.chronicle, state.chronicle());
}

fn send_if_replaced<T>(sender: &watch::Sender<Arc<T>>, new: &Arc<T>) {
    sender.send_if_modified(|known| !Arc::ptr_eq(&std::mem::replace(known, Arc::clone(new)), new));
}
