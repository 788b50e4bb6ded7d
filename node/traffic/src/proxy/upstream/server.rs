//! An established connection to a server, with its share of the server's limit.

use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::model::Service;
use rustix::net::sockopt::set_socket_keepalive;

use crate::balance;
use crate::plan::{Lease, ServerShard, ServerState, ServicePlan, ServiceShard};
use crate::proxy::io::socket::{Socket, set_keepalive_time};
use crate::proxy::io::stream::Stream;
use crate::proxy::io::timeouts::TICK;
use crate::proxy::worker_local::WorkerLocal;

pub(crate) struct ServerConnection {
    pub(crate) stream: Stream,
    /// `None` once the server has closed or failed: the client may stay much longer.
    lease: Option<Lease>,
    position: u32,
    /// The tick at which the client's sticky entry is due to be refreshed.
    refresh_at: u32,
}

impl ServerConnection {
    pub(crate) fn new(
        stream: Stream,
        lease: Lease,
        position: u32,
        service: &ServicePlan,
        local: &WorkerLocal,
    ) -> Self {
        Self { stream, lease: Some(lease), position, refresh_at: next_refresh(service, local) }
    }

    /// The stream and the lease, for an owner that keeps them for different times.
    pub(crate) fn into_parts(self) -> (Stream, Option<Lease>) {
        (self.stream, self.lease)
    }

    /// The server's position in the service.
    pub(crate) fn position(&self) -> u32 {
        self.position
    }

    /// The server, as long as this connection counts against its limit.
    pub(crate) fn leased(&self) -> Option<&Arc<ServerState>> {
        self.lease.as_ref().map(Lease::server)
    }

    /// This worker's counters of the service and of the server.
    pub(crate) fn shards<'s>(
        &self,
        service: &'s ServicePlan,
        local: &WorkerLocal,
    ) -> (&'s ServiceShard, &'s ServerShard) {
        let server = &service.servers[self.position as usize];
        (service.state.shard(local.worker.index), server.state.shard(local.worker.index))
    }

    /// Adds relayed bytes to the server's counters.
    pub(crate) fn count(&self, up: u64, down: u64, service: &ServicePlan, local: &WorkerLocal) {
        // Bytes may still flow after the lease is released, if the server has shut down only its direction.
        let server = self.leased().unwrap_or_else(|| &service.servers[self.position as usize].state);
        server.shard(local.worker.index).count_bytes(up, down);
    }

    /// Refreshes the client's sticky entry if that is due, so that it does not expire during a long connection.
    pub(crate) fn keep_sticky(&mut self, sticky_key: IpAddr, service: &ServicePlan, local: &WorkerLocal) {
        if local.timeouts.now() >= self.refresh_at {
            self.refresh_at = next_refresh(service, local);
            refresh_sticky(sticky_key, self.position, service, local);
        }
    }

    /// Stops counting the connection against the server's limit, and leaves the socket open.
    pub(crate) fn release(&mut self, sticky_key: IpAddr, service: &ServicePlan, local: &WorkerLocal) {
        if self.lease.take().is_some() {
            refresh_sticky(sticky_key, self.position, service, local);
        }
    }

    /// Closes the socket, and then releases the lease.
    pub(crate) fn close(self, sticky_key: IpAddr, service: &ServicePlan, local: &WorkerLocal) {
        let Self { stream, mut lease, position, .. } = self;
        drop(stream);
        if lease.take().is_some() {
            refresh_sticky(sticky_key, position, service, local);
        }
    }
}

/// Applies the service's `keepalive` to a connection to a server.
///
/// That takes four system calls, and most connections end long before their first probe. So one that serves a single
/// client waits until the worker's periodic visit finds it.
pub(crate) fn start_keepalive(socket: &Socket, settings: &Service) {
    // Only a Unix socket refuses these options, and its peer cannot vanish.
    let _ = match settings.keepalive_time {
        Some(time) => set_keepalive_time(socket.fd(), time),
        None if settings.keepalive => set_socket_keepalive(socket.fd(), true),
        None => Ok(()),
    };
}

fn next_refresh(service: &ServicePlan, local: &WorkerLocal) -> u32 {
    let ticks_per_second = 1_000 / TICK.as_millis() as u32;
    let ticks =
        service.sticky.map_or(u32::MAX, |sticky| sticky.refresh.saturating_mul(ticks_per_second).max(1));
    local.timeouts.now().saturating_add(ticks)
}

fn refresh_sticky(sticky_key: IpAddr, position: u32, service: &ServicePlan, local: &WorkerLocal) {
    if service.sticky.is_some() {
        let worker = &local.worker;
        balance::refresh(service, &worker.clients, sticky_key, position as usize, worker.clock.unix());
    }
}
