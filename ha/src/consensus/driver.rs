//! The raft thread: it gives a [`Node`] its clock, its disk and its connections, and does what the node wants.
//!
//! One turn: take what waits in the inbox, let the node turn, do what comes of it. When that fails, or panics, the node is given up
//! with an event; the thread stays to say so, and traffic goes on.

mod secrets;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Instant;

use tokio::sync::oneshot;

use self::secrets::Secrets;
use super::core::{AppliedEntry, Core};
use super::credentials;
use super::handle::Applied;
use super::keeper::remember_members;
use super::node::{Effects, Node, NodeSettings, Notification, Outgoing, Response};
use super::shared::{Input, Member, Order, Published, Reply, Shared};
use super::store::redb::RedbStore;
use crate::state::chronicle::BATCH_EVENTS_MAX;
use crate::state::{MemberRecord, Outcome, Standing, State};
use crate::time::Time;

/// Orders taken in one turn, so that a flood cannot keep the clock from ticking.
const ORDERS_PER_TURN: usize = 256;

/// Where the configurations that a node had to give up are kept, in the state directory.
const DISCARDED_FILE: &str = "discarded.toml";

/// Why nothing can be agreed on while another process of this node has the log.
const AWAY: &str = "a new process of this node is taking the log over; try again in a moment";

pub(super) struct Driver {
    shared: Arc<Shared>,
    node: Node<RedbStore, Reply>,
    /// What the node wants, as far as it is not done.
    effects: Effects<Reply>,
    applied: Box<dyn Applied>,
    secrets: Secrets,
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
        // Closes the database before anybody is told.
        drop(driver);
        let _ = ended.send(());
    })?;
    Ok(end)
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, core: Core<RedbStore>, applied: Box<dyn Applied>) -> Self {
        // For the first greetings, which do not wait until the state is taken over.
        shared.set_epoch(core.epoch());
        shared.last.store(core.last(), Ordering::Relaxed);
        let settings = &shared.settings;
        let listed = settings.members.iter().map(record).collect();
        let drawn = RandomState::new().hash_one(settings.id) >> 1;
        let directory = settings.state_dir.display().to_string();
        let settings = NodeSettings {
            directory,
            ..NodeSettings::new(settings.id, listed, drawn, settings.events.life())
        };
        let node = Node::new(settings, core, shared.now());
        Self { node, effects: Effects::default(), applied, secrets: Secrets::new(&shared), shared }
    }

    fn run(&mut self, orders: &Receiver<(usize, Order)>) {
        self.begin();
        loop {
            self.shared.turned();
            let wait = self.node.due().since(self.shared.now());
            let mut next = match orders.recv_timeout(wait) {
                Ok(order) => Some(order),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let began = Instant::now();
            self.node.update(self.shared.surroundings());
            let mut taken = 0;
            while let Some((size, order)) = next {
                self.shared.inbox_taken(size);
                if matches!(order, Order::Stop) {
                    return self.guarded(|driver| driver.node.save());
                }
                self.obey(order);
                taken += 1;
                next = if taken < ORDERS_PER_TURN { orders.try_recv().ok() } else { None };
            }
            self.turn();
            self.take(Input::Busy(began.elapsed()));
        }
    }

    fn begin(&mut self) {
        self.node.update(self.shared.surroundings());
        self.guarded(|driver| driver.node.begin(driver.shared.now()));
        self.turn();
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Take(input) => self.take(input),
            Order::SoftWaiting | Order::Stop => {}
            Order::Suspend { reply } => {
                self.guarded(|driver| driver.node.suspend(AWAY, driver.shared.now()));
                self.turn();
                let _ = reply.send(());
            }
            Order::Resume { core, reply } => {
                self.guarded(|driver| driver.node.resume(*core, driver.shared.now()));
                self.turn();
                let _ = reply.send(());
            }
        }
    }

    fn take(&mut self, input: Input) {
        self.guarded(|driver| driver.node.take(input, driver.shared.now()));
    }

    fn turn(&mut self) {
        if let Some((facts, dropped)) = self.shared.take_offered() {
            self.take(Input::Clients { facts, dropped });
        }
        let now = self.shared.now();
        let step = |driver: &mut Self| {
            driver.effects = driver.node.turn(now);
            driver.carry_out(now);
            driver.effects.again
        };
        while self.guarded(step) {}
    }

    /// A panic ends this node's part in the agreement, and nothing else.
    fn guarded<T: Default>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
            let left = std::mem::take(&mut self.effects.answers);
            self.node.crashed(&format!("internal error: {}", text.unwrap_or_default()), left);
            T::default()
        })
    }

    fn carry_out(&mut self, now: Time) {
        if let Some(epoch) = self.effects.epoch {
            self.shared.set_epoch(epoch);
        }
        for Outgoing { to, frame, if_lost } in std::mem::take(&mut self.effects.frames) {
            if let (false, Some(lost)) = (self.shared.send(to, frame), if_lost) {
                self.node.take(lost, now);
            }
        }
        let applied = std::mem::take(&mut self.effects.applied);
        self.hand_on(&applied);
        if let Some(members) = self.effects.members.take() {
            self.shared.set_members(members.iter().map(Member::from).collect());
            remember_members(&self.shared);
        }
        std::mem::take(&mut self.effects.events).into_iter().for_each(|told| self.record(told));
        if !self.effects.again || !self.effects.answers.is_empty() {
            // Whoever gets an answer may look at the status next.
            let view = self.node.view(now);
            self.shared.last.store(view.last, Ordering::Relaxed);
            self.shared.view.store(view);
        }
        for Response { to, result } in self.effects.answers.drain(..) {
            // Who asked may have gone away.
            let _ = to.send(result);
        }
        if let Some(after) = self.effects.events_after {
            let events = &self.shared.settings.events;
            self.node.take(Input::Events(events.next_shared(after, BATCH_EVENTS_MAX)), now);
        }
        let after = self.effects.seal_after;
        if let Some((after, sealed)) = after.and_then(|after| Some((after, self.secrets.seal(after + 1)?))) {
            self.node.take(Input::TicketKey { after, sealed }, now);
        }
    }

    /// The rest of the program gets what was agreed on.
    fn hand_on(&mut self, entries: &[AppliedEntry]) {
        let Some(state) = self.node.state() else { return };
        let (restored, applied) = (self.effects.restored, &mut self.applied);
        let is_published = |entry: &AppliedEntry| {
            !matches!(
                entry.outcome,
                Outcome::Clients(_) | Outcome::Refused(_) | Outcome::Repeated(_) | Outcome::Events { new: 0 }
            )
        };
        if restored || self.effects.members.is_some() || entries.iter().any(is_published) {
            // Whoever learns of the result may ask for it at once.
            publish(&self.shared, state);
        }
        if restored {
            applied.certificates(self.secrets.certificates(&self.shared, state));
            applied.restored(state);
            applied.tickets(&self.secrets.tickets(&self.shared, state));
        }
        for entry in entries {
            match &entry.outcome {
                Outcome::Config { .. } | Outcome::Confirmed { .. } | Outcome::Returned { .. } => {
                    applied.config(state);
                }
                Outcome::Server { .. } => applied.servers(state),
                Outcome::Names { .. } => applied.names(state),
                Outcome::TicketKeyAnnounced { .. } | Outcome::TicketKeyUsed { .. } => {
                    applied.tickets(&self.secrets.tickets(&self.shared, state));
                }
                Outcome::Certificates { .. } => {
                    applied.certificates(self.secrets.certificates(&self.shared, state));
                }
                Outcome::Clients(facts) if !facts.is_empty() => applied.clients(facts),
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
fn record(member: &Member) -> MemberRecord {
    MemberRecord {
        id: member.id,
        name: member.name.clone(),
        address: member.address,
        // They come when every node knows of such.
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
        chronicle: Arc::clone(state.chronicle()),
        certificates: Arc::clone(state.certificates()),
        newest_ticket_key: state.tickets().newest(),
        level: state.level(),
    };
    shared.published.store(Arc::new(published));
}
