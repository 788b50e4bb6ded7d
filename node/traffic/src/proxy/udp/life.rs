//! The start and the end of a flow.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::udp::{Origin, Train};

use super::flow::{Flow, RESPONSE_TIMEOUT, Unanswered};
use super::recent::DATAGRAM_BYTES_MAX;
use super::sockets::{AfterFlow, Peer, SocketId, Sockets};
use super::table::{FlowId, FlowKind, FlowTable, GRAIN, Key};
use super::{Host, Token, Udp, is_transient};
use crate::availability::{Evidence, ServerFailure};
use crate::balance::{Choice, NoServer, Pick, may_retry_datagram, refresh};
use crate::ending::{By, End, Phase};
use crate::log::{Kind, Record, Spans};
use crate::outcome::{ClientResult, FailureCause, Outcome};
use crate::plan::{Role, ServerPlan, ServicePlan, SourceAddress};
use crate::proxy::reporting::outcomes;
use crate::proxy::upstream::failure::is_local;
use crate::proxy::upstream::source::connect_from;

/// EMFILE, ENFILE: no descriptor is left; EAGAIN, EADDRINUSE, EADDRNOTAVAIL: no port is.
const USED_UP: [i32; 5] = [24, 23, 11, 98, 99];
/// How often a refused datagram is sent again.
const RETRIES_MAX: u8 = 3;

/// The start of a flow that continues an earlier one at another server.
#[derive(Clone, Copy, Default)]
pub(super) struct Continuation {
    /// How often the current datagram has been refused, and by which server last.
    retries: u8,
    refused_by: Option<usize>,
    /// The server that the flow returns to now.
    preferred: Option<usize>,
    home: Option<usize>,
}

impl Udp {
    /// Sends a client's datagrams to its server; the first one of a flow opens it.
    pub(super) fn forward(
        &mut self,
        index: usize,
        key: Key,
        train: Train<'_>,
        mut continuation: Option<Continuation>,
        host: &impl Host,
        now: Time,
    ) {
        let Some(Some(listening)) = self.listeners.get_mut(index) else { return };
        let mut known = listening.flows.find(&key);
        if let Some(id) = known
            && let Some((_, flow)) = listening.flows.get(id)
        {
            let service = &listening.service;
            if flow.returns_home(service, now) {
                continuation.get_or_insert_default().preferred = flow.home;
                self.end(index, id, now);
                known = None;
            } else if flow.is_stranded(service, now) {
                continuation.get_or_insert_default().home = flow.next_home(service);
                self.finish(index, id, Some(AfterFlow::Close), now);
                known = None;
            }
        }
        let Some(id) = known.or_else(|| self.begin(index, key, continuation, host, now)) else { return };
        let Some(Some(listening)) = self.listeners.get_mut(index) else { return };
        let Some((_, flow)) = listening.flows.touch(id, now) else { return };
        let Some(upstream) = self.sockets.upstream(flow.socket) else { return };
        if let Some(observer) = &listening.service.observer {
            train.datagrams().for_each(|bytes| observer.chunk(key.client, flow.server, bytes));
        }
        flow.retries = continuation.map_or(0, |it| it.retries);
        match upstream.send(train) {
            Ok(()) => {
                flow.pending = if train.count() == 1 { self.recent.save(train.bytes) } else { None };
                flow.waiting_since.get_or_insert(now);
                flow.requests = flow.requests.saturating_add(train.count() as u32);
                flow.from_client += train.bytes.len() as u64;
                flow.lease.server().shard(self.worker).to_server.add(train.bytes.len() as u64);
                let kind = flow.kind();
                listening.flows.set_kind(id, kind, now);
            }
            Err(error) if is_transient(&error) => {}
            Err(error) => {
                // The error is usually about an earlier datagram, and has kept these from being sent.
                if let Some(retry) = self.fail(index, id, &error, host, now) {
                    self.forward(index, key, train, Some(retry), host, now);
                }
            }
        }
    }

    fn begin(
        &mut self,
        index: usize,
        key: Key,
        continuation: Option<Continuation>,
        host: &impl Host,
        now: Time,
    ) -> Option<FlowId> {
        let listening = self.listeners.get(index)?.as_ref()?;
        let service = Arc::clone(&listening.service);
        let port = service.has_same_port.then_some(listening.at.port());
        service.state.shard(self.worker).accepted.add(1);
        if let Some(observer) = &service.observer {
            observer.opened(self.worker, key.client);
        }
        let mut end = End::new(By::Server, Phase::Connect);
        let flow = if host.is_banned(key.client) {
            host.refused(&service, key.client, &NoServer::banned(), now);
            None
        } else if continuation.is_none() && self.flows >= self.flows_max && !self.make_room(&service, now) {
            host.lacks_room(&service, key.client, now);
            end.by = By::Exhausted;
            None
        } else {
            self.choose(&service, key, port, continuation, host, now)
        };
        let Some(flow) = flow else {
            if let Some(observer) = &service.observer {
                observer.closed(self.worker, key.client, None, 0, 0);
            }
            service.state.shard(self.worker).count_end(Duration::ZERO, end);
            if service.is_logged {
                self.log_records.push((service, record(key.client, None, end, now)));
            }
            return None;
        };
        let socket = flow.socket;
        let id = self.listeners.get_mut(index)?.as_mut()?.flows.insert(key, now, flow)?;
        self.sockets.set_owner(socket, (index, id));
        self.flows += 1;
        Some(id)
    }

    /// Starts a flow to a server that can be reached, as far as that is known without sending anything.
    fn choose(
        &mut self,
        service: &ServicePlan,
        key: Key,
        port: Option<u16>,
        continuation: Option<Continuation>,
        host: &impl Host,
        now: Time,
    ) -> Option<Flow> {
        let clients = Arc::clone(&self.clients);
        let client = (key.client, key.client.ip());
        let mut choice = match continuation {
            None => Choice::begin(service, &clients, client, now, self.unix),
            Some(Continuation { preferred, .. }) => {
                // `client_rate` has counted and admitted the first flow.
                let rate_limited = false;
                Choice::for_request(service, &clients, client, preferred, rate_limited, self.unix)
            }
        };
        choice.set_port(port);
        if let Some(server) = continuation.and_then(|it| it.refused_by) {
            choice.skip(server);
        }
        loop {
            let Pick { server: position, mut lease, .. } =
                match choice.next(service, &clients, now, self.unix) {
                    Ok(pick) => pick,
                    Err(why) => {
                        host.refused(service, key.client, &why, now);
                        return None;
                    }
                };
            let server = service.servers.get(position)?;
            let is_data = service.is_data_port(position, port);
            match self.connect(server, service, key.client, port, host, now) {
                Ok(socket) => {
                    let shard = server.state.shard(self.worker);
                    let counter = if is_data { &shard.data_flows } else { &shard.connected };
                    counter.add(1);
                    let has_failed_over =
                        choice.connected(service, &clients, position, &mut lease, self.unix);
                    if has_failed_over {
                        service.state.shard(self.worker).failovers.add(1);
                    }
                    let home = continuation.and_then(|it| it.home).filter(|home| *home != position);
                    let mut flow = Flow::new(socket, lease, position, now);
                    flow.is_data = is_data;
                    flow.home = home;
                    return Some(flow);
                }
                Err(error) => {
                    server.state.shard(self.worker).failed.add(1);
                    host.failed(service, position, &error, now);
                    if is_used_up(&error) {
                        return None;
                    }
                }
            }
        }
    }

    /// Returns a connected and registered socket. If descriptors or ports are used up, it closes a socket in
    /// quarantine, or else ends a flow that is not in use, and tries once more.
    fn connect(
        &mut self,
        server: &ServerPlan,
        service: &ServicePlan,
        client: SocketAddr,
        port: Option<u16>,
        host: &impl Host,
        now: Time,
    ) -> io::Result<SocketId> {
        let target = server.target(server.address.inet().ok_or(io::ErrorKind::Unsupported)?, port);
        let origins = [origin(server, service, target, client)?, Origin::Kernel { v6: target.is_ipv6() }];
        let connect = |sockets: &mut Sockets| {
            let connect = |origin| sockets.connect(Peer { target, origin }, host.returned_all_events(), now);
            connect_from(service, origins, connect, |error| host.source_replaced(service, error, now))
        };
        let mut connected = connect(&mut self.sockets);
        if connected.as_ref().is_err_and(is_used_up) {
            if !self.sockets.close_quarantined() {
                self.make_room(service, now);
                self.sockets.close_quarantined();
            }
            connected = connect(&mut self.sockets);
        }
        let (id, is_new) = connected?;
        if is_new
            && let Some(upstream) = self.sockets.upstream(id)
            && let Err(error) = host.watch(upstream.as_fd(), Token(id.0))
        {
            self.sockets.close(id);
            return Err(error);
        }
        Ok(id)
    }

    /// Ends a flow to make room for a new one of `service`. Returns false if all flows are in use.
    fn make_room(&mut self, service: &ServicePlan, now: Time) -> bool {
        let is_overdue = |(_, seen): &(FlowId, Time)| now.since(*seen) >= RESPONSE_TIMEOUT;
        let replaces_any = service.settings.quirks.replaces_active_flows;
        let spare = self
            .find_flow(|flows| flows.oldest_of(FlowKind::Answered))
            .or_else(|| self.find_flow(|flows| flows.oldest_of(FlowKind::Waiting).filter(is_overdue)))
            .or_else(|| self.find_flow(|flows| flows.oldest().filter(|_| replaces_any)));
        let Some((index, flow)) = spare else { return false };
        self.end(index, flow, now);
        true
    }

    /// The flow that `find` selects at the listener with the most flows, so that a flood pays for its own room.
    fn find_flow(
        &self,
        find: impl Fn(&FlowTable<Flow>) -> Option<(FlowId, Time)>,
    ) -> Option<(usize, FlowId)> {
        let found = self.listeners.iter().enumerate().filter_map(|(index, listening)| {
            let flows = &listening.as_ref()?.flows;
            Some((flows.len(), index, find(flows)?.0))
        });
        found.max_by_key(|(count, ..)| *count).map(|(_, index, flow)| (index, flow))
    }

    /// Handles an error of a flow's socket, usually from ICMP.
    ///
    /// If the client may go on with another server, that gets the refused datagram, and this attempt is returned.
    pub(super) fn fail(
        &mut self,
        index: usize,
        id: FlowId,
        error: &io::Error,
        host: &impl Host,
        now: Time,
    ) -> Option<Continuation> {
        let listening = self.listeners.get(index)?.as_ref()?;
        let (&key, flow) = listening.flows.get(id)?;
        let service = &listening.service;
        let server = &service.servers[flow.server];
        let failure = ServerFailure::of(error);
        let is_closed_port = flow.is_data && !is_local(error);
        let is_evidence = !service.settings.quirks.fixed_blacklist && !is_local(error) && !is_closed_port;
        if is_evidence {
            service.report(flow.server, Evidence::Failed(failure), now);
        }
        if !is_closed_port {
            server.state.shard(self.worker).failed.add(1);
            host.failed(service, flow.server, error, now);
        }
        // The path to a host may return in a moment (RFC 1122 section 3.2.2.1), so such a flow stays until it is stranded.
        let is_unreachable =
            matches!(error.kind(), io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable);
        if flow.responses > 0 && (is_unreachable || flow.facts(now).waits_for_restart(service, server)) {
            return None;
        }
        let retry = if is_evidence { next_retry(service, flow, now) } else { None };
        if retry.is_none() && !is_closed_port {
            let result = ClientResult::Failed(FailureCause::Silence);
            service.sample(key.client.ip(), result, Some(flow.server), self.worker);
            self.unanswered.push(Unanswered {
                service: Arc::clone(service),
                client: key.client,
                server: flow.server,
                error: Some(error.kind()),
            });
        }
        let pending = flow.pending;
        self.finish(index, id, Some(AfterFlow::Close), now);
        if retry.is_some()
            && let Some(datagram) = pending.and_then(|saved| self.recent.get(saved))
        {
            let copy = &mut [0; DATAGRAM_BYTES_MAX][..datagram.len()];
            copy.copy_from_slice(datagram);
            self.forward(index, key, Train::new(copy, None), retry, host, now);
        }
        retry
    }

    pub(super) fn count_idle(&self, index: usize) {
        if let Some(Some(listening)) = self.listeners.get(index) {
            listening.service.state.shard(self.worker).idle.add(1);
        }
    }

    pub(super) fn end(&mut self, index: usize, id: FlowId, now: Time) {
        self.finish(index, id, None, now);
    }

    /// Ends a flow. `after` says what happens to its socket, if the flow itself does not decide that.
    fn finish(&mut self, index: usize, id: FlowId, after: Option<AfterFlow>, now: Time) {
        if let Some(Some(listening)) = self.listeners.get_mut(index)
            && let Some(seen) = listening.flows.seen(id)
            && let Some((key, mut flow)) = listening.flows.remove(id)
        {
            let service = &listening.service;
            self.unanswered.extend(flow.sample(key.client, service, self.worker, now));
            if after != Some(AfterFlow::Close) {
                refresh(service, &self.clients, key.client.ip(), flow.server, self.unix);
            }
            if let Some(observer) = &service.observer {
                let server = Some(flow.server);
                observer.closed(self.worker, key.client, server, flow.to_client, flow.from_client);
            }
            // An idle timeout is the normal end of a flow.
            let failed = after == Some(AfterFlow::Close);
            let end = if failed { End::new(By::Server, Phase::Data) } else { End::NORMAL };
            service.state.shard(self.worker).count_end(flow.age(now), end);
            outcomes::record(outcome(&flow, end), service, self.worker, now);
            if service.is_logged {
                self.log_records.push((Arc::clone(service), record(key.client, Some(&flow), end, now)));
            }
            self.flows -= 1;
            let silent_since = now.min(seen + GRAIN);
            let is_settled = flow.is_settled();
            self.sockets.retire(
                flow.socket,
                after.unwrap_or(AfterFlow::Quarantine { silent_since, is_settled }),
                now,
            );
        }
    }
}

fn next_retry(service: &ServicePlan, flow: &Flow, now: Time) -> Option<Continuation> {
    let retries = flow.retries + 1;
    // A denied client must not reach a regular server.
    let is_denied = service.role(flow.server) == Role::Abuse;
    if is_denied || retries > RETRIES_MAX || usize::from(retries) >= service.regular {
        return None;
    }
    may_retry_datagram(service, &service.servers[flow.server], now).then(|| Continuation {
        retries,
        refused_by: Some(flow.server),
        preferred: None,
        home: flow.next_home(service),
    })
}

fn outcome(flow: &Flow, end: End) -> Outcome {
    if flow.is_data && end.by == By::Server { Outcome::ClosedPort } else { Outcome::of_end(end.by) }
}

/// The log record of a flow; `flow` is `None` if no server took the client.
fn record(client: SocketAddr, flow: Option<&Flow>, end: End, now: Time) -> Record {
    let response = flow.filter(|flow| flow.responses > 0).map(|flow| flow.response_time);
    let at_once = flow.map(|_| Duration::ZERO);
    Record {
        kind: Kind::Flow { lasted: flow.map_or(Duration::ZERO, |flow| flow.age(now)) },
        id: 0,
        client,
        begun: flow.map_or(now, |flow| flow.begun),
        ended: now,
        spans: Spans { request: None, queue: at_once, connect: at_once, response },
        server: flow.and_then(|flow| u32::try_from(flow.server).ok()),
        retries: 0,
        to_client: flow.map_or(0, |flow| flow.to_client),
        from_client: flow.map_or(0, |flow| flow.from_client),
        end,
        outcome: flow.map(|flow| outcome(flow, end)),
        status: 0,
        tls: "",
    }
}

/// Whether descriptors or ports are used up, so that another server would not help.
fn is_used_up(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|number| USED_UP.contains(&number))
}

/// The source address of a flow. A server without one is never chosen, because the kernel might choose a
/// virtual address.
fn origin(
    server: &ServerPlan,
    service: &ServicePlan,
    target: SocketAddr,
    client: SocketAddr,
) -> io::Result<Origin> {
    let client = client.ip().to_canonical();
    if service.settings.transparent && client.is_ipv6() == target.is_ipv6() {
        return Ok(Origin::Foreign(client));
    }
    match &server.source {
        Ok(SourceAddress::Fixed(address)) => Ok(Origin::Own(*address)),
        Ok(SourceAddress::Kernel) => Ok(Origin::Kernel { v6: target.is_ipv6() }),
        Err(reason) => Err(io::Error::other(reason.to_string())),
    }
}
