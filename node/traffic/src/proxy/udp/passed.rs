//! The flows that an upgrade passes to the new process, each with its socket, so that its server sees the same source.
//!
//! Only one process reads the sockets at any time. The old one stops and passes all flows on, and only then does the new one
//! begin. Meanwhile the datagrams wait in the kernel.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use cygnet_base::time::Time;
use serde::{Deserialize, Serialize};

use super::flow::Flow;
use super::sockets::Sockets;
use super::table::Key;
use super::{Host, Listening, Token};
use crate::plan::ServicePlan;

/// A flow on its way to the new process.
#[derive(Debug)]
pub struct PassedFlow {
    pub state: FlowState,
    /// Connected to the flow's server.
    pub socket: OwnedFd,
}

/// Later versions read this form, so fields are only added, and keep their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowState {
    /// The inode of the listening socket to which the kernel delivers the client's datagrams.
    pub(crate) listener: u64,
    client: SocketAddr,
    to: Option<SocketAddr>,
    /// The name of the server, and the address that the socket is connected to.
    server: String,
    target: SocketAddr,
    /// Whether the socket has `UDP_GRO`.
    coalesces: bool,
    idle: Duration,
    progress: Progress,
}

/// The counters of a flow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) age: Duration,
    pub(super) response_time: Duration,
    pub(super) to_client: u64,
    pub(super) from_client: u64,
    pub(super) requests: u32,
    pub(super) responses: u32,
}

/// Takes the flows of a listener with their sockets.
pub(super) fn take(
    listening: Listening,
    sockets: &mut Sockets,
    host: &impl Host,
    now: Time,
) -> Vec<PassedFlow> {
    let listener = listening.socket.inode().unwrap_or_default();
    let mut passed = Vec::with_capacity(listening.flows.len());
    for (_, key, seen, flow) in listening.flows.iter() {
        let Some(socket) = sockets.take(flow.socket) else { continue };
        host.unwatch(socket.upstream.as_fd());
        let state = FlowState {
            listener,
            client: key.client,
            to: key.to,
            server: listening.service.servers[flow.server].name.to_string(),
            target: socket.target,
            coalesces: socket.coalesces,
            idle: now.since(seen),
            progress: flow.progress(now),
        };
        passed.push(PassedFlow { state, socket: socket.upstream.into() });
    }
    passed
}

/// Gives the listener at `index` its flows, and returns how many it could take. A flow ends if its server is gone.
pub(super) fn resume(
    mut flows: Vec<PassedFlow>,
    (index, listening): (usize, &mut Listening),
    sockets: &mut Sockets,
    host: &impl Host,
    now: Time,
) -> usize {
    debug_assert_eq!(listening.flows.len(), 0, "the listener has not been read yet");
    // The table keeps the flows in the order of their last use.
    flows.sort_by_key(|flow| Reverse(flow.state.idle));
    let service = &listening.service;
    let port = service.has_same_port.then_some(listening.at.port());
    for PassedFlow { state, socket } in flows {
        let Some(server) = find_server(service, &state, port) else { continue };
        // The flow exists already, so no limit of the server refuses it.
        let Some(lease) = service.servers[server].state.reserve(0) else { continue };
        let Ok(id) = sockets.adopt(socket.into(), state.target, state.coalesces, now) else { continue };
        let is_watched = sockets.upstream(id).is_some_and(|it| host.watch(it.as_fd(), Token(id.0)).is_ok());
        let mut flow = Flow::resume(&state.progress, id, lease, server, now);
        flow.is_data = service.is_data_port(server, port);
        let key = Key { client: state.client, to: state.to };
        let seen = now - state.idle.min(now.since(Time::ZERO));
        match is_watched.then(|| listening.flows.insert(key, seen, flow)).flatten() {
            Some(flow) => sockets.set_owner(id, (index, flow)),
            None => sockets.close(id),
        }
    }
    listening.flows.len()
}

/// The position of the server at the flow's target. Several may have that address, and then the name decides.
fn find_server(service: &ServicePlan, state: &FlowState, port: Option<u16>) -> Option<usize> {
    let at_target = service.servers.iter().enumerate().filter(|(_, server)| {
        server.address.inet().is_some_and(|address| server.target(address, port) == state.target)
    });
    at_target.min_by_key(|(_, server)| *server.name != *state.server).map(|(position, _)| position)
}
