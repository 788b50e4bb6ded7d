//! Ends the connections and requests whose clients or servers a changed plan or file would refuse.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::connections::Connections;
use super::entry::Entry;
use crate::http::rules::Scratch;
use crate::plan::review::{Handshake, Target};
use crate::plan::{AccessVersion, Admitted, Plan, Review, ServicePlan};
use crate::proxy::io::slots::Key;
use crate::proxy::reporting::events;
use crate::proxy::reporting::stage::Termination;
use crate::proxy::requests::client::ClientFacts;
use crate::proxy::requests::handle::Signal;
use crate::proxy::tcp::connection::Connection;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::requester::Requester;

/// The time for reviews in one turn. Most take a microsecond, and that of a certificate takes as long as a handshake.
const TIME_PER_TURN: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
enum Item {
    Connection(Key),
    Request(Key),
}

/// The reviews in progress on one worker.
#[derive(Default)]
pub(super) struct Reviewer {
    version: AccessVersion,
    due: Vec<Item>,
    /// Those that wait for a handshake, which may still use the former CAs, or for the hash of a password.
    next_tick: Vec<Item>,
    scratch: Scratch,
}

impl Reviewer {
    /// Begins to review everything if `plan` or its files are new, and returns whether they are.
    pub(super) fn tick(&mut self, plan: &Plan, connections: &Connections) -> bool {
        self.due.append(&mut self.next_tick);
        let version = plan.access_version();
        if std::mem::replace(&mut self.version, version) == version || !plan.needs_reviews() {
            return false;
        }
        self.due = all_items(connections).collect();
        true
    }

    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Does one turn's work.
    pub(super) fn advance(&mut self, plan: &Plan, connections: &mut Connections, local: &mut WorkerLocal) {
        let until = local.worker.clock.now() + TIME_PER_TURN;
        while let Some(item) = self.due.pop() {
            self.review(item, plan, connections, local);
            if local.worker.clock.now() >= until {
                return;
            }
        }
        self.due.shrink_to_fit();
    }

    fn review(&mut self, item: Item, plan: &Plan, connections: &mut Connections, local: &mut WorkerLocal) {
        if let Item::Connection(key) = item
            && connections.table.peek(key).is_some_and(Entry::is_in_handshake)
        {
            return self.next_tick.push(item);
        }
        if end_if_distrusted(item, plan, connections, local) {
            return;
        }
        let Some((connection, admitted)) = describe(item, plan, connections) else { return };
        let reason = match admitted.review(plan, &mut self.scratch, local.now) {
            Review::Admitted => return,
            Review::Undecided => return self.next_tick.push(item),
            Review::Refused(reason) => reason,
        };
        if let Some(service) =
            admitted.entry.iter().chain(&admitted.front).find_map(|name| plan.service(name))
        {
            events::client_disconnected(service, &local.worker, local.now, admitted.peer, &reason);
        }
        if let Item::Request(key) = item {
            connections.exchanges.fail_as_refused(key, local);
            if !connections.exchanges.is_tunnel(connection) {
                return connections.signal(key, Signal::Wake, local);
            }
        }
        connections.end(connection, Termination::Killed, local);
    }
}

/// Treats a server whose certificate is not accepted any more like one that is down. Returns whether the item has such a server.
fn end_if_distrusted(
    item: Item,
    plan: &Plan,
    connections: &mut Connections,
    local: &mut WorkerLocal,
) -> bool {
    let (refusal, requester) = match item {
        Item::Connection(key) => {
            let connection = connections.table.peek(key).and_then(Entry::tcp);
            (connection.and_then(|connection| connection.server_refusal(plan)), Requester::Connection(key))
        }
        Item::Request(key) => {
            (connections.exchanges.server_refusal(key, plan, &local.requests.pool), Requester::Exchange(key))
        }
    };
    let Some(reason) = refusal else { return false };
    if let Some(service) = connections.service_of(requester) {
        events::server_distrusted(service, &local.worker, local.now, reason);
    }
    match item {
        Item::Connection(key) => connections.drive_tcp(key, local, Connection::abandon_server),
        Item::Request(key) => connections.signal(key, Signal::ServerDown, local),
    }
    true
}

/// Describes all connections and requests for another process, each with the slot of its connection.
pub(super) fn describe_all(plan: &Plan, connections: &Connections) -> Vec<(usize, Admitted)> {
    let described = all_items(connections).filter_map(|item| describe(item, plan, connections));
    described.map(|(connection, admitted)| (connection.index(), admitted)).collect()
}

fn all_items(connections: &Connections) -> impl Iterator<Item = Item> {
    let requests = connections.exchanges.keys().map(Item::Request);
    requests.chain(connections.table.iter().map(|(key, _)| Item::Connection(key)))
}

/// Returns the item's connection, and what has admitted the item, with the names of `plan`.
fn describe(item: Item, plan: &Plan, connections: &Connections) -> Option<(Key, Admitted)> {
    let exchanges = &connections.exchanges;
    let (key, request) = match item {
        Item::Connection(key) => (key, None),
        Item::Request(key) => exchanges.passed(key).map(|request| (request.connection, Some(request)))?,
    };
    let connection = connections.table.peek(key).filter(|connection| !connection.is_in_handshake())?;
    let (service, tcp) = (connection.service(), connection.tcp());
    let tls = match connection {
        Entry::Tcp(connection) => handshake(connection.client()),
        Entry::Quic(connection) => handshake(&connection.client),
    };
    let (entry, target) = match &request {
        Some(request) => (Some(request.site), Target::of(request.service, request.server, plan)),
        // The connection has the service of its server now, and its request has the site.
        None if exchanges.is_tunnel(key) => (None, None),
        None if service.balances_requests() => {
            let site = match &tls {
                Some(tls) => service.site_named(Some(&tls.server_name)),
                None => exchanges.site_of(key).map_or(&**service, Arc::as_ref),
            };
            (Some(site), None)
        }
        None => (Some(&**service), Target::of(service, tcp.and_then(Connection::server_position), plan)),
    };
    let name = |service: &ServicePlan| Some(plan.version_of(service)?.name.to_string());
    let admitted = Admitted {
        peer: connection.peer(),
        proxy: tcp.and_then(|tcp| tcp.client().front()),
        front: tcp.and_then(|tcp| name(tcp.client().routed_from()?)),
        entry: entry.and_then(name),
        tls,
        target,
        request: request.as_ref().map(|request| request.head.to_vec()),
        found: request.into_iter().flat_map(|request| request.found).map(PathBuf::into_os_string).collect(),
    };
    Some((key, admitted))
}

fn handshake(client: &impl ClientFacts) -> Option<Handshake> {
    let chain = client.tls()?.certificate.map(|certificate| certificate.chain.clone());
    Some(Handshake { server_name: client.tls_version_and_name().1.to_owned(), chain })
}
