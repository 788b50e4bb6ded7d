//! The QUIC part on a worker's event loop: it delivers packets and deadlines to the connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;

use cygnet_base::events::Fault;
use cygnet_netlink::sockets::flows::Flow;

use super::connections::Connections;
use super::entry::Entry;
use crate::plan::Plan;
use crate::proxy::io::slots::Key;
use crate::proxy::quic::connection::{Connection, Packet};
use crate::proxy::quic::endpoint::Delivery;
use crate::proxy::quic::network::Arrival;
use crate::proxy::quic::ports::Port;
use crate::proxy::quic::stack::Quic;
use crate::proxy::reporting::stage::Termination;
use crate::proxy::worker_local::WorkerLocal;

const NOT_RECEIVING: Fault =
    Fault::warning("node", "cannot be received", "restart the node; browsers use TCP meanwhile");

pub(crate) enum QuicCommand {
    /// Receive from this socket.
    Listen(Box<Port>),
    /// Close the sockets at this address, once no connection needs them.
    Unlisten(SocketAddr),
    /// Whether to leave the reading of all sockets to another process, which passes the own packets on.
    Pause(bool),
    /// List the connections to these addresses.
    List(Vec<IpAddr>, SyncSender<Vec<Flow>>),
    /// Close those of the sorted connections that are here, and return their number.
    Close(Vec<Flow>, SyncSender<usize>),
    CloseAll,
}

/// Reads a UDP socket, or with `None` the packets that other workers have passed on.
pub(super) fn receive(port: Option<Key>, connections: &mut Connections, local: &mut WorkerLocal) {
    let Some(Quic { receivers, network, .. }) = connections.quic.as_deref_mut() else { return };
    match port {
        Some(key) => receivers.read_port(key, network, local.now),
        None => receivers.read_forwarded(network),
    }
    let mut arrivals = std::mem::take(&mut network.arrivals);
    for arrival in arrivals.drain(..) {
        deliver(arrival, connections, local);
    }
    if let Some(quic) = &mut connections.quic {
        quic.network.arrivals = arrivals;
    }
}

fn deliver(arrival: Arrival, connections: &mut Connections, local: &mut WorkerLocal) {
    let Some(Quic { network, endpoint, .. }) = connections.quic.as_deref_mut() else { return };
    let (from, length, is_relayed) = (arrival.client, arrival.bytes.len(), arrival.is_relayed);
    match endpoint.handle(arrival, local.worker.stops_at().is_none(), network, local) {
        Some(Delivery::Packet(key, event)) => {
            if let Some(Entry::Quic(connection)) = connections.table.get(key)
                && let Some(termination) =
                    connection.on_packet(Packet { event, from, length, is_relayed }, key, local)
            {
                connections.end(key, termination, local);
            }
        }
        Some(Delivery::Client(admitted)) => {
            local.worker.counters.connections.fetch_add(1, Ordering::Relaxed);
            connections
                .table
                .insert_with(|key| Entry::Quic(Box::new(Connection::new(*admitted, key, endpoint, local))));
            limit_handshakes(connections, local);
        }
        None => {}
    }
}

/// Closes the oldest handshakes when there are too many.
fn limit_handshakes(connections: &mut Connections, local: &mut WorkerLocal) {
    while let Some(key) = connections.quic.as_mut().and_then(|quic| quic.endpoint.handshakes.pop_excess()) {
        if connections.table.peek(key).is_some_and(Entry::is_in_handshake) {
            connections.end(key, Termination::Aborted, local);
        }
    }
}

/// Handles the deadlines that have passed.
pub(super) fn run_timers(connections: &mut Connections, local: &mut WorkerLocal) {
    let now = local.worker.clock.instant(local.now);
    while let Some(key) = connections.quic.as_mut().and_then(|quic| quic.endpoint.next_due(now)) {
        connections.drive(key, local, |entry, quic, _, local| match entry {
            Entry::Quic(connection) => connection.on_deadline(key, &mut quic?.endpoint, local),
            Entry::Tcp(_) => None,
        });
    }
}

pub(super) fn tick(connections: &mut Connections, local: &WorkerLocal) {
    let Some(Quic { network, endpoint, .. }) = connections.quic.as_deref_mut() else { return };
    endpoint.handshakes.prune(|key| !connections.table.peek(key).is_some_and(Entry::is_in_handshake));
    network.ports.prune(endpoint.has_connections(), &local.reactor);
    network.tick(local.worker.index == 0 && local.worker.stops_at().is_none(), local.now);
}

/// Makes the clients reconnect whose site has no HTTP/3 in this plan.
pub(super) fn follow(plan: &Plan, connections: &Connections, local: &mut WorkerLocal) {
    if connections.quic.as_ref().is_some_and(|quic| quic.endpoint.has_connections()) {
        let unfit =
            connections.table.iter().filter(|(_, entry)| entry.quic().is_some_and(|it| !it.fits(plan)));
        unfit.for_each(|(key, _)| local.reconnects.add(key, local.now));
    }
}

pub(super) fn run_command(command: QuicCommand, connections: &mut Connections, local: &mut WorkerLocal) {
    let mut close = |is_affected: &dyn Fn(Flow) -> bool| {
        let keys: Vec<Key> =
            flows(connections).filter(|(_, flow)| is_affected(*flow)).map(|(key, _)| key).collect();
        keys.iter().for_each(|key| connections.end(*key, Termination::Killed, local));
        keys.len()
    };
    // The caller of a query may have given up waiting.
    let result = match command {
        QuicCommand::Close(sorted, reply) => {
            let _ = reply.try_send(close(&|flow| sorted.binary_search(&flow).is_ok()));
            Ok(())
        }
        QuicCommand::CloseAll => {
            close(&|_| true);
            Ok(())
        }
        QuicCommand::List(addresses, reply) => {
            let listed = flows(connections)
                .map(|(_, flow)| flow)
                .filter(|flow| addresses.contains(&flow.service.ip()));
            let _ = reply.try_send(listed.collect());
            Ok(())
        }
        QuicCommand::Listen(_) if local.worker.stops_at().is_some() => Ok(()),
        QuicCommand::Listen(port) => listen(*port, &mut connections.quic, local),
        QuicCommand::Unlisten(address) => {
            connections.quic.iter().for_each(|quic| quic.network.ports.retire(Some(address)));
            Ok(())
        }
        QuicCommand::Pause(is_paused) => connections
            .quic
            .iter_mut()
            .try_for_each(|quic| quic.network.ports.set_paused(is_paused, &local.reactor)),
    };
    if let Err(error) = result {
        local.worker.events.raise_for(&NOT_RECEIVING, "packets of HTTP/3", error);
    }
}

fn listen(port: Port, quic: &mut Option<Box<Quic>>, local: &WorkerLocal) -> io::Result<()> {
    let quic = match quic {
        Some(quic) => quic,
        None => quic.insert(Quic::open(local)?),
    };
    quic.network.ports.add(port, &local.reactor)
}

/// The connections whose handshake is complete.
fn flows(connections: &Connections) -> impl Iterator<Item = (Key, Flow)> {
    connections.table.iter().filter_map(|(key, entry)| {
        let client = &entry.quic().filter(|connection| !connection.is_in_handshake())?.client;
        Some((key, Flow::connection(client.peer, client.local)))
    })
}
