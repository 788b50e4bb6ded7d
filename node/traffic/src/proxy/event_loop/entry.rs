//! An entry in a worker's table of connections, over TCP or QUIC. Both kinds share one set of keys, by which requests,
//! timeouts and the log know their clients.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::access::bans::BanList;
use crate::ending::{By, Phase};
use crate::outcome::Outcome;
use crate::plan::ServicePlan;
use crate::proxy::io::slots::Key;
use crate::proxy::limits::response_budget::Backlog;
use crate::proxy::reporting::events;
use crate::proxy::reporting::failures::{Failed, Protocol};
use crate::proxy::requests::client::{ClientFacts, Transferred};
use crate::proxy::requests::table::ExchangeTable;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::{quic, tcp};

pub(super) enum Entry {
    Tcp(tcp::connection::Connection),
    Quic(Box<quic::connection::Connection>),
}

impl Entry {
    pub(super) fn tcp(&self) -> Option<&tcp::connection::Connection> {
        if let Self::Tcp(connection) = self { Some(connection) } else { None }
    }

    pub(super) fn tcp_mut(&mut self) -> Option<&mut tcp::connection::Connection> {
        if let Self::Tcp(connection) = self { Some(connection) } else { None }
    }

    pub(super) fn quic(&self) -> Option<&quic::connection::Connection> {
        if let Self::Quic(connection) = self { Some(connection) } else { None }
    }

    pub(super) fn service(&self) -> &Arc<ServicePlan> {
        match self {
            Self::Tcp(connection) => &connection.client().service,
            Self::Quic(connection) => &connection.client.service,
        }
    }

    pub(super) fn peer(&self) -> SocketAddr {
        match self {
            Self::Tcp(connection) => connection.client().peer,
            Self::Quic(connection) => connection.client.peer,
        }
    }

    /// Costs a system call for TCP.
    pub(super) fn local_ip(&self) -> Option<IpAddr> {
        match self {
            Self::Tcp(connection) => connection.client().local_ip(),
            Self::Quic(connection) => connection.client.local_ip(),
        }
    }

    pub(super) fn transferred(&self) -> Transferred {
        match self {
            Self::Tcp(connection) => connection.client().transferred(),
            Self::Quic(connection) => connection.client.transferred,
        }
    }

    pub(super) fn is_banned(&self, bans: &BanList) -> bool {
        bans.refuses(self.peer().ip()) || self.quic().is_some_and(|it| bans.refuses(it.latest_address().ip()))
    }

    pub(super) fn is_in_handshake(&self) -> bool {
        match self {
            Self::Tcp(connection) => connection.is_in_handshake(),
            Self::Quic(connection) => connection.is_in_handshake(),
        }
    }

    /// Makes a client whose requests are balanced leave with its next response, or after it was idle for `grace`.
    pub(super) fn reconnect(&mut self, grace: Duration, key: Key, local: &mut WorkerLocal) {
        match self {
            Self::Tcp(connection) => connection.reconnect(grace, key, local),
            Self::Quic(connection) => connection.reconnect(grace, key, local),
        }
    }

    pub(super) fn keep_sticky(&mut self, key: Key, exchanges: &ExchangeTable, local: &WorkerLocal) {
        match self {
            Self::Tcp(connection) => connection.keep_sticky(key, exchanges, local),
            Self::Quic(connection) => connection.keep_sticky(key, exchanges, local),
        }
    }

    /// Offers a free server to one of the client's requests. Returns whether that has left its queue.
    pub(super) fn try_dequeue(
        &self,
        exchange: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> bool {
        match self {
            Self::Tcp(connection) => exchanges.try_dequeue(exchange, connection.client(), local),
            Self::Quic(connection) => exchanges.try_dequeue(exchange, &connection.client, local),
        }
    }

    pub(super) fn backlog(&self, exchanges: &mut ExchangeTable) -> Backlog {
        match self {
            Self::Tcp(connection) => connection.backlog(exchanges),
            Self::Quic(connection) => connection.backlog(),
        }
    }

    /// Records that the connection is to end for its unread responses. Any client can provoke that, so it counts as the
    /// client's timeout, and as no failure of the node or of a server.
    pub(super) fn report_eviction(&mut self, key: Key, exchanges: &ExchangeTable, local: &WorkerLocal) {
        let lifecycle = match self {
            Self::Tcp(connection) => connection.lifecycle(),
            Self::Quic(connection) => &mut connection.client.lifecycle,
        };
        lifecycle.blame(By::ClientTimeout, Phase::Data);
        let site = exchanges.site_of(key).unwrap_or(self.service());
        let reason = "the memory for unread responses is used up, and this client has left the most unread";
        events::client_refused(site, &local.worker, local.now, self.peer(), reason);
        let protocol = if self.quic().is_some() { Protocol::Http3 } else { Protocol::Tcp };
        local.failures.record(&Failed::new(self.peer(), site, protocol, Outcome::Left), reason, local.now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quic_makes_no_entry_larger() {
        assert_eq!(size_of::<Entry>(), size_of::<tcp::connection::Connection>());
    }
}
