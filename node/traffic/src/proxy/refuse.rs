//! Refusing clients, and reporting it. Clients decide how often that happens, so these events are details for
//! `cygnet events` on this node; alerts come from the conditions behind them.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use cygnet_ha::events::{CLIENT_REFUSED, Severity};
use cygnet_ha::time::Time;

use super::connect::{more, subject};
use super::connection::{Connection, Outcome};
use super::local::Local;
use super::slots::Key;
use super::trace;
use super::worker::Worker;
use crate::balance::NoServer;
use crate::plan::{ServicePlan, Start};

/// The shortest time between two events about refused clients of the same service.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The same for clients whom the configuration does not admit.
const UNWELCOME_INTERVAL: Duration = Duration::from_secs(60);
/// The answer of an HTTP service when no server takes the connection (RFC 9110 section 15.6.4).
const NO_SERVER: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Type: text/plain\r\n\
    Content-Length: 38\r\n\r\nno server is available at this moment\n";

impl Connection {
    /// Refuses a client because no server takes it. `obstacle` is the error that kept this node from trying
    /// one.
    pub(super) fn refuse(
        &mut self,
        why: &NoServer,
        obstacle: Option<&io::Error>,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        let server = self.service.servers.get(self.position as usize);
        let start = server.and_then(|server| server.source.as_ref().ok().copied());
        let obstacle = obstacle.map(|error| (error, start));
        report_refusal(&self.service, &local.worker, local.now, self.peer, why, obstacle);
        self.course.blame_refusal(why, obstacle.is_some());
        let is_unwelcome = why.denied || why.rate_limited.is_some();
        if is_unwelcome || !self.service.http.as_ref().is_some_and(|http| http.is_strict()) {
            return Some(Outcome::Refused);
        }
        let mut layers = self.layers.take().unwrap_or_default();
        let mut buffers = local.layer_buffers.take().unwrap_or_default();
        if self.service.is_logged {
            let got = match self.up.take_kept() {
                Some(first) => buffers.recall(&first),
                // What cannot be read cannot be told.
                None => layers.client.read(&mut self.client, &mut buffers, false).unwrap_or_default(),
            };
            let (request, answer) = (&buffers.plain[..got.count], (503, NO_SERVER.len()));
            if request.is_empty() && layers.client.tls.is_none() {
                local.traces.owes(key, answer);
            } else {
                trace::tell_unserved(self, Some(&layers), request, answer, key, local);
            }
            if got.ended {
                self.up.end_of_input();
            }
        }
        let outcome = self.end_with(NO_SERVER, &mut layers, &mut buffers, key, local);
        buffers.scratch.clear();
        local.layer_buffers = Some(buffers);
        self.layers = Some(layers);
        outcome
    }
}

/// Why a connection could not be started. The kernel has one error for an address that does not exist and for
/// one without a free port, but the remedies differ.
pub(super) fn cause(error: &io::Error, start: Option<Start>) -> String {
    let address = start.and_then(Start::address);
    let is_there = address.is_none_or(|address| UdpSocket::bind((address, 0)).is_ok());
    if error.kind() != io::ErrorKind::AddrNotAvailable || !is_there {
        return error.to_string();
    }
    "no port is free towards this server, for each connection that its client closes first keeps one for a minute: set \
     net.ipv4.tcp_tw_reuse = 1 with sysctl, and widen net.ipv4.ip_local_port_range or name more addresses in `source`"
        .to_owned()
}

/// The client's address; one of a Unix socket has none.
fn client(peer: SocketAddr) -> String {
    let ip = peer.ip().to_canonical();
    if ip.is_unspecified() { "a client".to_owned() } else { format!("client {ip}") }
}

/// `obstacle` is an error of this node, with the source that the connection should have had.
pub(super) fn report_refusal(
    service: &ServicePlan,
    worker: &Worker,
    now: Time,
    peer: SocketAddr,
    why: &NoServer,
    obstacle: Option<(&io::Error, Option<Start>)>,
) {
    service.state.shard(worker.index).refused.add(1);
    if why.denied || why.rate_limited.is_some() {
        // As it should be, and for as long as they go on trying.
        if let Some(held_back) = service.state.refusals.pass(now, UNWELCOME_INTERVAL) {
            let what = format!("refused {}{}", client(peer), more(held_back));
            worker.events.record_kind(
                Severity::Info,
                &subject(service),
                CLIENT_REFUSED,
                what,
                why.to_string(),
            );
        }
        return;
    }
    if obstacle.is_some() {
        service.state.refused_locally.set(now);
    } else if why.is_full() || why.queue.is_some() {
        service.state.refused_full.set(now);
    }
    if let Some(held_back) = service.state.refusals.pass(now, REPORT_INTERVAL) {
        let what = format!("refused {}{}: no server is left", client(peer), more(held_back));
        let why = match obstacle {
            Some((error, start)) => format!("{why}: {}", cause(error, start)),
            None => why.to_string(),
        };
        worker.events.record_kind(Severity::Warning, &subject(service), CLIENT_REFUSED, what, why);
    }
}

impl Worker {
    /// Reports a client that is refused for what it sent, or for an error of ours.
    pub(super) fn refused(&self, service: &ServicePlan, peer: SocketAddr, reason: &str, now: Time) {
        if let Some(held_back) = service.state.refusals.pass(now, REPORT_INTERVAL) {
            let what = format!("refused {}{}", client(peer), more(held_back));
            self.events.record_kind(Severity::Warning, &subject(service), CLIENT_REFUSED, what, reason);
        }
    }

    /// Reports a failed TLS handshake with a client.
    pub(super) fn report_failed_handshake(
        &self,
        service: &ServicePlan,
        client: SocketAddr,
        reason: &str,
        now: Time,
    ) {
        if let Some(held_back) = service.state.refusals.pass(now, REPORT_INTERVAL) {
            let what = format!("no TLS with {}{}", client.ip(), more(held_back));
            self.events.record_kind(Severity::Info, &subject(service), CLIENT_REFUSED, what, reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_ports_are_used_up_the_remedy_is_named_and_not_where_the_address_is_missing() {
        let error = io::Error::from(io::ErrorKind::AddrNotAvailable);
        let at = |address: [u8; 4]| Some(Start::At(address.into()));
        for start in [None, Some(Start::Kernel), at([127, 0, 0, 1])] {
            let why = cause(&error, start);
            assert!(
                why.contains("net.ipv4.tcp_tw_reuse = 1") && why.contains("ip_local_port_range"),
                "{why}"
            );
        }
        // An address of a documentation network, so on no interface.
        assert_eq!(cause(&error, at([192, 0, 2, 1])), error.to_string());
        let other = io::Error::from(io::ErrorKind::PermissionDenied);
        assert_eq!(cause(&other, at([127, 0, 0, 1])), other.to_string());
    }
}
