//! A listening socket with its flows.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::flows;
use cygnet_netlink::sockets::udp::Listener;

use super::flow::{Flow, Unanswered};
use super::host::{Host, Token};
use super::passed::{FlowState, PassedFlow};
use super::sockets::Sockets;
use super::table::{FlowId, FlowTable, GRAIN, Key};
use crate::balance::refresh;
use crate::clients::ClientTable;
use crate::plan::ServicePlan;
use crate::proxy::io::cursor::Cursor;

/// A listening address.
#[derive(Debug)]
pub(super) struct Listening {
    pub(super) at: SocketAddr,
    pub(super) socket: Listener,
    pub(super) service: Arc<ServicePlan>,
    pub(super) flows: FlowTable<Flow>,
    /// The flows that are visited next.
    cursor: Cursor,
}

impl Listening {
    pub(super) fn new(at: SocketAddr, socket: Listener, service: Arc<ServicePlan>) -> Self {
        Self { at, socket, service, flows: FlowTable::default(), cursor: Cursor::default() }
    }

    /// The addresses and ports in the datagrams of a flow. A listener on `[::]` has IPv4 addresses in their mapped form.
    pub(super) fn on_the_wire(&self, key: &Key) -> flows::Flow {
        let client = SocketAddr::new(key.client.ip().to_canonical(), key.client.port());
        let service = SocketAddr::new(key.to.unwrap_or(self.at).ip().to_canonical(), self.at.port());
        flows::Flow::udp(client, service)
    }

    /// Samples some flows, and keeps their sticky entries from expiring. Under Pen's rules those do expire.
    pub(super) fn visit_flows(
        &mut self,
        clients: &ClientTable,
        unix: u32,
        worker: usize,
        now: Time,
        unanswered: &mut Vec<Unanswered>,
    ) {
        let service = &self.service;
        let renews = service.sticky.is_some() && !service.settings.quirks.remembers_attempts;
        for (key, flow) in self.flows.next_part(&mut self.cursor) {
            unanswered.extend(flow.sample(key.client, service, worker, now));
            if renews {
                refresh(service, clients, key.client.ip(), flow.server, unix);
            }
        }
    }

    /// The oldest flow, if it was idle for too long. Never early: the table may have missed datagrams for up to
    /// its grain.
    pub(super) fn expired(&self, now: Time) -> Option<FlowId> {
        let limit = self.service.settings.idle_timeout?;
        let (flow, seen) = self.flows.oldest()?;
        (now.since(seen) >= limit + GRAIN).then_some(flow)
    }

    /// Gives the flows up, with their sockets.
    pub(super) fn pass_on(self, sockets: &mut Sockets, host: &impl Host, now: Time) -> Vec<PassedFlow> {
        let listener = self.socket.inode().unwrap_or_default();
        let mut passed = Vec::with_capacity(self.flows.len());
        for (_, key, seen, flow) in self.flows.iter() {
            let Some(socket) = sockets.take(flow.socket) else { continue };
            host.unwatch(socket.upstream.as_fd());
            let state = FlowState {
                listener,
                client: key.client,
                to: key.to,
                server: self.service.servers[flow.server].name.to_string(),
                target: socket.target,
                coalesces: socket.coalesces,
                idle: now.since(seen),
                progress: flow.progress(now),
            };
            passed.push(PassedFlow { state, socket: socket.upstream.into() });
        }
        passed
    }

    /// Continues the flows of the previous process, and returns how many go on. `index`: the position of this listener.
    /// A flow ends if its server is gone, or its client is refused now.
    pub(super) fn resume(
        &mut self,
        mut flows: Vec<PassedFlow>,
        index: usize,
        sockets: &mut Sockets,
        host: &impl Host,
        now: Time,
    ) -> usize {
        debug_assert_eq!(self.flows.len(), 0, "the listener has not been read yet");
        // The table keeps the flows in the order of their last use.
        flows.sort_by_key(|flow| Reverse(flow.state.idle));
        let service = &self.service;
        let port = service.has_same_port.then_some(self.at.port());
        for PassedFlow { state, socket } in flows {
            let Some(server) = find_server(service, &state, port) else { continue };
            if service.refuses(state.client, Some(server)) {
                continue;
            }
            // The flow exists already, so no limit of the server refuses it.
            let Some(lease) = service.servers[server].state.reserve(0) else { continue };
            let Ok(id) = sockets.adopt(socket.into(), state.target, state.coalesces, now) else { continue };
            let is_watched =
                sockets.upstream(id).is_some_and(|it| host.watch(it.as_fd(), Token(id.0)).is_ok());
            let mut flow = Flow::resume(&state.progress, id, lease, server, now);
            flow.is_data = service.is_data_port(server, port);
            let key = Key { client: state.client, to: state.to };
            let seen = now - state.idle.min(now.since(Time::ZERO));
            let kind = flow.kind();
            match is_watched.then(|| self.flows.insert(key, seen, flow)).flatten() {
                Some(flow) => {
                    self.flows.set_kind(flow, kind, seen);
                    sockets.set_owner(id, (index, flow));
                }
                None => sockets.close(id),
            }
        }
        self.flows.len()
    }
}

/// The position of the server at the flow's target. Several may have that address, and then the name decides.
fn find_server(service: &ServicePlan, state: &FlowState, port: Option<u16>) -> Option<usize> {
    let at_target = service.servers.iter().enumerate().filter(|(_, server)| {
        server.address.inet().is_some_and(|address| server.target(address, port) == state.target)
    });
    at_target.min_by_key(|(_, server)| *server.name != *state.server).map(|(position, _)| position)
}
