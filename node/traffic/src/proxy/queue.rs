//! Clients for whom all servers are full: they wait until a connection ends, as long as the service allows.
//!
//! Each worker keeps its own clients in the order of their tickets. [`crate::plan::Queue`] says whose turn it
//! is over all workers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{RecvFlags, recv};

use super::connection::{Connection, Outcome, Stage};
use super::engine::Engine;
use super::local::Local;
use super::reactor::Ready;
use super::slots::Key;
use crate::balance::{NoServer, QueueEnd};
use crate::plan::{Bell, Plan, Queue};

/// The most clients that are asked in a row whether there is a place for them, where servers are not the same
/// for all clients.
const ASKED_MAX: usize = 256;

/// The clients of one worker that wait.
pub(super) struct Waiting {
    bell: Arc<dyn Bell>,
    /// One for each service that has any.
    rooms: Vec<Room>,
    /// The plan among whose servers they choose.
    generation: u64,
}

struct Room {
    queue: Arc<Queue>,
    /// By ticket; the lowest first.
    clients: VecDeque<(u64, Key)>,
    /// Its first client has just come. A place may have become free before that was known.
    is_news: bool,
}

impl Waiting {
    pub(super) fn new(bell: Arc<dyn Bell>) -> Self {
        Self { bell, rooms: Vec::new(), generation: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rooms.is_empty()
    }

    fn add(&mut self, worker: usize, queue: &Arc<Queue>, ticket: u64, key: Key) {
        let known = self.rooms.iter().position(|room| Arc::ptr_eq(&room.queue, queue));
        let position = known.unwrap_or_else(|| {
            let (clients, is_news) = (VecDeque::new(), false);
            self.rooms.push(Room { queue: Arc::clone(queue), clients, is_news });
            self.rooms.len() - 1
        });
        let room = &mut self.rooms[position];
        // Nearly always the last place: only a client whose server has failed comes back to its own.
        let place = room.clients.partition_point(|(earlier, _)| *earlier < ticket);
        room.clients.insert(place, (ticket, key));
        if place == 0 {
            room.is_news = true;
            queue.show(worker, Some(ticket), &self.bell);
        }
    }

    fn remove(&mut self, worker: usize, queue: &Arc<Queue>, ticket: u64) {
        let Some(position) = self.rooms.iter().position(|room| Arc::ptr_eq(&room.queue, queue)) else {
            return;
        };
        let clients = &mut self.rooms[position].clients;
        if let Ok(place) = clients.binary_search_by_key(&ticket, |(ticket, _)| *ticket) {
            clients.remove(place);
            queue.leave();
            queue.show(worker, clients.front().map(|(ticket, _)| *ticket), &self.bell);
        }
        if clients.is_empty() {
            self.rooms.swap_remove(position);
        }
    }
}

impl Connection {
    /// Has the client wait for a place, or refuses it if too many wait already.
    pub(super) fn wait(&mut self, mut why: NoServer, key: Key, local: &mut Local) -> Option<Outcome> {
        if self.has_left() {
            return Some(Outcome::Aborted);
        }
        let (service, now) = (Arc::clone(&self.service), local.now);
        let queue = service.state.queue();
        let Some(choice) = &mut self.choice else { return Some(Outcome::Refused) };
        let Some((ticket, since)) = choice.enter(queue, service.settings.queue, now) else {
            why.queue = Some(QueueEnd::Full);
            return self.overflow(&why, key, local);
        };
        let left = service.settings.queue_timeout.saturating_sub(now.since(since));
        self.stage = Stage::Waiting;
        local.waiting.add(local.worker.index, queue, ticket, key);
        local.timeouts.set(key.index(), Some(left.max(Duration::from_millis(1))));
        None
    }

    /// Forgets a client that does not wait any more, for whatever reason.
    pub(super) fn stop_waiting(&mut self, local: &mut Local) {
        if self.stage != Stage::Waiting {
            return;
        }
        self.stage = Stage::New;
        if let Some(ticket) = self.choice.as_ref().and_then(|choice| choice.ticket()) {
            local.waiting.remove(local.worker.index, self.service.state.queue(), ticket);
        }
    }

    /// Handles an event of a client that waits.
    pub(super) fn waiting_client_is(&mut self, ready: Ready) -> Option<Outcome> {
        (ready.any(Ready::ERROR) || self.has_left()).then_some(Outcome::Aborted)
    }

    /// Whether the client has closed its connection. One that has sent something and closed its direction may
    /// still want the answer; with HTTP and TLS nobody does that.
    fn has_left(&self) -> bool {
        if !self.client.ready().any(Ready::END) {
            return false;
        }
        let needs_both = self.service.http.is_some() || self.layers.is_some() || self.up.backlog() > 0;
        let peeked = || recv(self.client.socket(), &mut [0u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        needs_both || peeked().is_ok_and(|(count, _)| count == 0)
    }

    /// Handles the end of the time that a client may wait.
    pub(super) fn waited_too_long(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        self.stop_waiting(local);
        let why = NoServer {
            queue: Some(QueueEnd::TooLong(self.service.settings.queue_timeout)),
            ..NoServer::default()
        };
        self.overflow(&why, key, local)
    }

    /// Sends a client that cannot wait to the emergency server, or refuses it.
    fn overflow(&mut self, why: &NoServer, key: Key, local: &mut Local) -> Option<Outcome> {
        self.choice.iter_mut().for_each(|choice| choice.overflow());
        match self.choose(local) {
            Ok(pick) => self.connect_to(Ok(pick), key, local),
            Err(_) => self.refuse(why, None, key, local),
        }
    }

    /// Connects a client that waits, if there is a place now. `None`: it goes on waiting.
    fn called(&mut self, key: Key, local: &mut Local) -> Option<Option<Outcome>> {
        let chosen = self.choose(local);
        if chosen.as_ref().is_err_and(|why| self.may_wait(why)) {
            return None;
        }
        self.stop_waiting(local);
        Some(self.connect_to(chosen, key, local))
    }

    /// Whether the client may wait for a place, instead of being refused.
    pub(super) fn may_wait(&self, why: &NoServer) -> bool {
        self.service.settings.queue > 0 && why.is_full()
    }
}

impl Engine {
    /// Gives places that have become free to the clients that wait. `all`: also where nobody has called, for a
    /// server may have become usable.
    pub(super) fn call_waiting(&mut self, all: bool) {
        // From the end, because a queue that becomes empty is replaced by the last one.
        for n in (0..self.local.waiting.rooms.len()).rev() {
            let Some(room) = self.local.waiting.rooms.get_mut(n) else { continue };
            let was_called = room.queue.was_called(self.local.worker.index);
            if std::mem::take(&mut room.is_news) || was_called || all {
                let queue = Arc::clone(&room.queue);
                self.call_clients(&queue, was_called);
            }
        }
    }

    /// Asks the clients of one queue in their order, until there is no place.
    fn call_clients(&mut self, queue: &Arc<Queue>, was_called: bool) {
        let (mut place, mut asked, mut is_others_turn) = (0, 0, false);
        while asked < ASKED_MAX {
            let room = self.local.waiting.rooms.iter().find(|room| Arc::ptr_eq(&room.queue, queue));
            let Some((ticket, key)) = room.and_then(|room| room.clients.get(place).copied()) else { break };
            let Some(connection) = self.connections.get(key) else { break };
            let is_strict = connection.service.is_same_for_all();
            if is_strict && !queue.is_first(self.local.worker.index, ticket) {
                is_others_turn = was_called;
                break;
            }
            asked += 1;
            match connection.called(key, &mut self.local) {
                Some(outcome) => outcome.into_iter().for_each(|outcome| self.end(key, outcome)),
                // Nor is there a place for the others.
                None if is_strict => return,
                None => place += 1,
            }
        }
        // There may be more places than the one that was taken here.
        if is_others_turn || asked > place {
            queue.call();
        }
    }

    /// Has the clients that wait choose among the servers of the current plan.
    pub(super) fn renew_waiting(&mut self, plan: &Plan) {
        if std::mem::replace(&mut self.local.waiting.generation, plan.generation) == plan.generation {
            return;
        }
        let keys = self.local.waiting.rooms.iter().flat_map(|room| &room.clients).map(|(_, key)| *key);
        for key in keys.collect::<Vec<_>>() {
            self.connections.get(key).into_iter().for_each(|connection| connection.renew(plan));
        }
    }
}
