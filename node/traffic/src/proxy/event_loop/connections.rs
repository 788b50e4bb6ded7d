//! A worker's connections with their requests, and the delivery of events to them.

use std::sync::atomic::Ordering;

use super::entry::Entry;
use crate::plan::{Plan, ServicePlan};
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::limits::capacity::Permit;
use crate::proxy::quic::stack::Quic;
use crate::proxy::reporting::stage::Termination;
use crate::proxy::requests::handle::Signal;
use crate::proxy::requests::table::ExchangeTable;
use crate::proxy::tcp::client::Client;
use crate::proxy::tcp::connection::Connection;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::requester::Requester;

#[derive(Default)]
pub(super) struct Connections {
    pub(super) table: Slots<Entry>,
    pub(super) exchanges: ExchangeTable,
    /// `None` until a plan has HTTP/3.
    pub(super) quic: Option<Box<Quic>>,
}

impl Connections {
    /// Starts to serve a client that was just accepted.
    pub(super) fn admit(&mut self, client: Client, permit: Permit, local: &mut WorkerLocal) {
        let worker = &local.worker;
        client.service.state.shard(worker.index).accepted.add(1);
        worker.counters.accepted.fetch_add(1, Ordering::Relaxed);
        worker.counters.connections.fetch_add(1, Ordering::Relaxed);
        let key = self.table.insert(Entry::Tcp(Connection::new(client, permit)));
        self.drive_tcp(key, local, Connection::start);
        self.limit_handshakes(local);
    }

    /// Calls a handler of a connection, and closes the connection if that returns a termination.
    pub(super) fn drive(
        &mut self,
        key: Key,
        local: &mut WorkerLocal,
        handler: impl FnOnce(
            &mut Entry,
            Option<&mut Quic>,
            &mut ExchangeTable,
            &mut WorkerLocal,
        ) -> Option<Termination>,
    ) {
        // An event may be older than the end of its connection; then the key matches nothing.
        let Some(entry) = self.table.get(key) else { return };
        if let Some(termination) = handler(entry, self.quic.as_deref_mut(), &mut self.exchanges, local) {
            return self.end(key, termination, local);
        }
        local.responses.record(key, entry.backlog(&mut self.exchanges), local.now);
        if local.responses.is_overdrawn() {
            self.limit_responses(local);
        }
    }

    /// Like [`Self::drive`], for an event that only a connection over TCP has.
    pub(super) fn drive_tcp(
        &mut self,
        key: Key,
        local: &mut WorkerLocal,
        handler: impl FnOnce(&mut Connection, Key, &mut ExchangeTable, &mut WorkerLocal) -> Option<Termination>,
    ) {
        self.drive(key, local, |entry, _, exchanges, local| handler(entry.tcp_mut()?, key, exchanges, local));
    }

    /// Closes connections if the unread responses of the node exceed their budget.
    pub(super) fn limit_responses(&mut self, local: &mut WorkerLocal) {
        for key in local.responses.select_evictions(local.now) {
            if let Some(connection) = self.table.get(key) {
                connection.report_eviction(key, &self.exchanges, local);
            }
            self.end(key, Termination::Aborted, local);
        }
    }

    pub(super) fn on_client_event(&mut self, key: Key, ready: Ready, local: &mut WorkerLocal) {
        self.drive(key, local, |entry, quic, exchanges, local| match entry {
            Entry::Tcp(connection) => connection.on_client_event(ready, key, exchanges, local),
            Entry::Quic(connection) => connection.advance(key, quic?.transport(), exchanges, local),
        });
    }

    pub(super) fn on_server_event(&mut self, key: Key, ready: Ready, local: &mut WorkerLocal) {
        self.drive_tcp(key, local, |connection, key, exchanges, local| {
            connection.on_server_event(ready, key, exchanges, local)
        });
    }

    /// Handles the expiry of a connection's timeout. A retry selects among the servers of `plan`.
    pub(super) fn on_timeout(&mut self, key: Key, plan: &Plan, local: &mut WorkerLocal) {
        self.drive(key, local, |entry, _, exchanges, local| match entry {
            Entry::Tcp(connection) => connection.on_timeout(plan, key, exchanges, local),
            Entry::Quic(connection) => connection.on_timeout(key, exchanges, local),
        });
    }

    /// Records an event of a request, and lets its client's connection continue.
    pub(super) fn signal(&mut self, exchange: Key, signal: Signal, local: &mut WorkerLocal) {
        let Some(owner) = self.exchanges.signal(exchange, signal) else { return };
        self.drive(owner.connection, local, |entry, _, exchanges, local| match entry {
            Entry::Tcp(connection) => connection.on_exchange(owner, exchanges, local),
            Entry::Quic(connection) => {
                connection.on_exchange(owner, exchanges, local);
                None
            }
        });
    }

    /// Closes a connection.
    pub(super) fn end(&mut self, key: Key, termination: Termination, local: &mut WorkerLocal) {
        let Some(entry) = self.table.remove(key) else { return };
        local.responses.release(key);
        match entry {
            Entry::Tcp(connection) => connection.end(key, termination, &mut self.exchanges, local),
            Entry::Quic(connection) => {
                if let Some(quic) = &mut self.quic {
                    connection.end(key, termination, quic.transport(), &mut self.exchanges, local);
                }
            }
        }
        let before = local.worker.counters.connections.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(before > 0, "each connection is counted when it is admitted");
    }

    /// The service in whose queue a client waits.
    pub(super) fn service_of(&mut self, requester: Requester) -> Option<&ServicePlan> {
        match requester {
            Requester::Connection(key) => Some(self.table.get(key)?.service()),
            Requester::Exchange(key) => self.exchanges.service_of(key),
        }
    }

    /// Offers a free server to a client in a queue. Returns whether it has left that queue.
    pub(super) fn offer_server(&mut self, requester: Requester, local: &mut WorkerLocal) -> bool {
        match requester {
            Requester::Connection(key) => {
                let Some(connection) = self.table.get(key).and_then(Entry::tcp_mut) else { return false };
                let left = connection.try_dequeue(key, &mut self.exchanges, local);
                if let Some(Some(termination)) = left {
                    self.end(key, termination, local);
                }
                left.is_some()
            }
            Requester::Exchange(key) => {
                let Some(owner) = self.exchanges.owner_of(key) else { return false };
                let Some(entry) = self.table.get(owner.connection) else { return false };
                let has_left = entry.try_dequeue(key, &mut self.exchanges, local);
                if has_left {
                    self.signal(key, Signal::Wake, local);
                }
                has_left
            }
        }
    }

    /// The clients whose requests are balanced.
    pub(super) fn http_clients(&self) -> impl Iterator<Item = (Key, &Entry)> {
        self.table.iter().filter(|(_, entry)| entry.service().balances_requests())
    }

    /// Closes the oldest handshakes when there are too many.
    fn limit_handshakes(&mut self, local: &mut WorkerLocal) {
        while let Some(key) = local.handshakes.pop_excess() {
            if self.table.get(key).is_some_and(|connection| connection.is_in_handshake()) {
                self.end(key, Termination::Aborted, local);
            }
        }
    }
}
