//! The start and the end of a flow.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::Service;
use cygnet_ha::time::Time;
use cygnet_netlink::sockets::udp::{Origin, Train};

use super::recent::DATAGRAM_BYTES_MAX;
use super::sockets::{AfterFlow, Peer, SocketId, Sockets};
use super::table::{FlowId, GRAIN, Key};
use super::{Flow, Host, Token, Udp, binds_clients, is_transient};
use crate::balance::{Choice, Pick, refresh};
use crate::ending::{By, End, Phase};
use crate::log::{Kind, Record, Spans};
use crate::plan::{Admin, ServerPlan, ServerState, ServicePlan, SourceAddress};
use crate::proxy::upstream::failure::is_local;
use crate::proxy::upstream::source::connect_from;

/// EMFILE, ENFILE: no descriptor is left; EAGAIN, EADDRINUSE, EADDRNOTAVAIL: no port is.
const USED_UP: [i32; 5] = [24, 23, 11, 98, 99];
/// How often a refused datagram is sent again.
const RETRIES_MAX: u8 = 3;

/// Another attempt to send a datagram.
#[derive(Clone, Copy)]
pub(super) struct Retry {
    number: u8,
    refused_by: usize,
}

impl Udp {
    /// Sends a client's datagrams to its server; the first one of a flow opens it.
    pub(super) fn forward(
        &mut self,
        index: usize,
        key: Key,
        train: Train<'_>,
        retry: Option<Retry>,
        host: &impl Host,
        now: Time,
    ) {
        let Some(Some(listening)) = self.listeners.get_mut(index) else { return };
        let mut known = listening.flows.find(&key);
        if let Some(id) = known
            && listening.flows.get(id).is_some_and(|(_, flow)| flow.is_stranded(&listening.service, now))
        {
            self.finish(index, id, Some(AfterFlow::Close), now);
            known = None;
        }
        let Some(id) = known.or_else(|| self.begin(index, key, retry, host, now)) else { return };
        let Some(Some(listening)) = self.listeners.get_mut(index) else { return };
        let Some((_, flow)) = listening.flows.touch(id, now) else { return };
        let Some(upstream) = self.sockets.upstream(flow.socket) else { return };
        if let Some(observer) = &listening.service.observer {
            train.datagrams().for_each(|bytes| observer.chunk(key.client, flow.server, bytes));
        }
        flow.retries = retry.map_or(0, |retry| retry.number);
        match upstream.send(train) {
            Ok(()) => {
                flow.pending = if train.count() == 1 { self.recent.save(train.bytes) } else { None };
                flow.waiting_since.get_or_insert(now);
                flow.requests = flow.requests.saturating_add(train.count() as u32);
                flow.from_client += train.bytes.len() as u64;
                flow.lease.server().shard(self.worker).to_server.add(train.bytes.len() as u64);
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
        retry: Option<Retry>,
        host: &impl Host,
        now: Time,
    ) -> Option<FlowId> {
        let service = Arc::clone(&self.listeners.get(index)?.as_ref()?.service);
        service.state.shard(self.worker).accepted.add(1);
        if let Some(observer) = &service.observer {
            observer.opened(self.worker, key.client);
        }
        if self.flows >= self.flows_max {
            self.recycle(now);
        }
        let Some(flow) = self.choose(&service, key, retry, host, now) else {
            if let Some(observer) = &service.observer {
                observer.closed(self.worker, key.client, None, 0, 0);
            }
            let end = End::new(By::Server, Phase::Connect);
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
        retry: Option<Retry>,
        host: &impl Host,
        now: Time,
    ) -> Option<Flow> {
        let clients = Arc::clone(&self.clients);
        let mut choice = Choice::begin(service, &clients, (key.client, key.client.ip()), now, self.unix);
        if let Some(retry) = retry {
            choice.skip(retry.refused_by);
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
            match self.connect(server, service, key.client, host, now) {
                Ok(socket) => {
                    server.state.shard(self.worker).connected.add(1);
                    let connected = choice.connected(service, &clients, position, &mut lease, self.unix);
                    if connected.failed_over {
                        service.state.shard(self.worker).failovers.add(1);
                    }
                    return Some(Flow::new(socket, lease, position, now));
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
    /// quarantine, or else ends the oldest flow, and tries once more.
    fn connect(
        &mut self,
        server: &ServerPlan,
        service: &ServicePlan,
        client: SocketAddr,
        host: &impl Host,
        now: Time,
    ) -> io::Result<SocketId> {
        let target = server.address.inet().ok_or(io::ErrorKind::Unsupported)?;
        let origins = [origin(server, service, target, client)?, Origin::Kernel { v6: target.is_ipv6() }];
        let connect = |sockets: &mut Sockets| {
            let connect = |origin| sockets.connect(Peer { target, origin }, host.returned_all_events(), now);
            connect_from(service, origins, connect, |error| host.source_replaced(service, error, now))
        };
        let mut connected = connect(&mut self.sockets);
        if connected.as_ref().is_err_and(is_used_up) {
            if !self.sockets.close_quarantined() {
                self.recycle(now);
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

    /// Evicts a flow for a new one: the oldest of the listener that has the most, so that a flood at one service ends
    /// no idle flow of another. Listeners whose oldest flow expects no more responses are preferred.
    fn recycle(&mut self, now: Time) {
        let oldest = self.listeners.iter().enumerate().filter_map(|(index, listening)| {
            let flows = &listening.as_ref()?.flows;
            let (id, seen) = flows.oldest()?;
            let is_done = flows.get(id).is_some_and(|(_, flow)| flow.is_done(now.since(seen)));
            Some(((is_done, flows.len()), index, id))
        });
        if let Some((_, index, flow)) = oldest.max_by_key(|(worth, ..)| *worth) {
            self.end(index, flow, now);
        }
    }

    /// Handles a server that refuses a flow's datagrams. If it has never responded to this flow, it is
    /// blacklisted like one that refuses a connection. Otherwise it would always have the fewest flows, and
    /// get all clients.
    ///
    /// An unreachable host is blacklisted too. But its path may return in a moment (RFC 1122 section 3.2.2.1), so a flow
    /// with responses stays until it is stranded.
    ///
    /// If the client may go on with another server, that gets the refused datagram, and this attempt is returned.
    pub(super) fn fail(
        &mut self,
        index: usize,
        id: FlowId,
        error: &io::Error,
        host: &impl Host,
        now: Time,
    ) -> Option<Retry> {
        let listening = self.listeners.get(index)?.as_ref()?;
        let (&key, flow) = listening.flows.get(id)?;
        let service = &listening.service;
        let is_unreachable =
            matches!(error.kind(), io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable);
        let may_blacklist = !service.settings.quirks.fixed_blacklist && !is_local(error);
        flow.lease.server().shard(self.worker).failed.add(1);
        if may_blacklist && (flow.responses == 0 || is_unreachable) {
            blacklist(flow.lease.server(), service, now);
        }
        host.failed(service, flow.server, error, now);
        if flow.responses > 0 && is_unreachable {
            return None;
        }
        let retry = next_retry(service, flow, now).filter(|_| may_blacklist);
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
            && let Some((key, flow)) = listening.flows.remove(id)
        {
            let service = &listening.service;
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
            service.state.shard(self.worker).count_end(now.since(flow.begun), end);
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

/// A blacklisted server is worth a retry too: in a rolling restart it is back when the next one stops. But a bound client
/// leaves its own server only for a good one, and waits for its restart unless it is drained.
fn next_retry(service: &ServicePlan, flow: &Flow, now: Time) -> Option<Retry> {
    let (settings, servers) = (&service.settings, service.regular());
    let is_gone = flow.lease.server().has_failed_for(settings.connect_retry)
        || servers.get(flow.server).is_some_and(|own| own.admin != Admin::Ready);
    let may_leave = !binds_clients(service)
        || (is_gone && servers.iter().any(|server| !server.is_away(now, settings.blacklist)));
    let number = flow.retries + 1;
    (may_leave && !settings.stubborn && number <= RETRIES_MAX && usize::from(number) < servers.len())
        .then_some(Retry { number, refused_by: flow.server })
}

/// No test can bring a UDP server back. So its trials begin early, and back off as its outage lasts.
fn blacklist(server: &ServerState, service: &ServicePlan, now: Time) {
    let Service { blacklist, connect_retry, .. } = *service.settings;
    server.blacklist(now, blacklist);
    let Some(outage) = server.outage() else { return };
    // Once its bound clients have left, no trial may come, and an early end would only look like a recovery.
    if connect_retry.is_zero() || (binds_clients(service) && outage >= connect_retry) {
        return;
    }
    server.blacklist_for(now, (outage / 2).max(connect_retry).min(blacklist), blacklist);
}

/// The log record of a flow; `flow` is `None` if no server took the client.
fn record(client: SocketAddr, flow: Option<&Flow>, end: End, now: Time) -> Record {
    let response = flow.filter(|flow| flow.responses > 0).map(|flow| flow.first_response.since(flow.begun));
    let at_once = flow.map(|_| Duration::ZERO);
    Record {
        kind: Kind::Flow,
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
