//! The events that workers record about clients and servers. Traffic decides how often they occur, so each kind is
//! rate-limited. They are details for `cygnet events` on this node; alerts come from the conditions behind them.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use cygnet_base::events::{CLIENT_REFUSED, Severity};
use cygnet_base::names::{server_label, server_with_address};
use cygnet_base::time::Time;

use crate::balance::NoServer;
use crate::http::fastcgi::DroppedLines;
use crate::plan::{ServerPlan, ServicePlan, SourceAddress};
use crate::proxy::worker_shared::WorkerShared;
use crate::tls::TlsError;

/// The shortest time between two events about the same server, or about refused clients of the same service.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two events about clients that an access list or `client_rate` denies.
const DENIED_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time between two events about a service's source address.
const SOURCE_INTERVAL: Duration = Duration::from_secs(10);

/// A service logs the standard error of its scripts this often in the long run, and this many times at once.
const STDERR_INTERVAL: Duration = Duration::from_millis(100);
const STDERR_BURST: u32 = 100;

pub(crate) const FLOWS_FULL: &str = "the table of UDP flows is full, and its flows are in use";

fn subject(service: &ServicePlan) -> String {
    format!("service {}", service.name)
}

/// The suffix that counts the events which the rate limit has suppressed.
fn more(suppressed: u64) -> String {
    if suppressed == 0 { String::new() } else { format!(" (and {suppressed} more)") }
}

/// Why a connection could not be started. The kernel has one error for an address that does not exist and for
/// one without a free port, but the remedies differ.
fn cause(error: &io::Error, start: Option<SourceAddress>) -> String {
    let address = start.and_then(SourceAddress::address);
    let is_there = address.is_none_or(|address| UdpSocket::bind((address, 0)).is_ok());
    if error.kind() != io::ErrorKind::AddrNotAvailable || !is_there {
        return error.to_string();
    }
    "no source port is free for this server, because a connection that its client closes first blocks one for a minute: set \
     net.ipv4.tcp_tw_reuse = 1 with sysctl, and widen net.ipv4.ip_local_port_range or name more addresses in `source`"
        .to_owned()
}

/// Names a client by its address. A client of a Unix socket has none.
fn client(peer: SocketAddr) -> String {
    let ip = peer.ip().to_canonical();
    if ip.is_unspecified() { "a client".to_owned() } else { format!("client {ip}") }
}

/// Counts and reports a client that no server takes. `local_error` has prevented a connect from the given source.
pub(crate) fn no_server(
    service: &ServicePlan,
    worker: &WorkerShared,
    now: Time,
    peer: SocketAddr,
    why: &NoServer,
    local_error: Option<(&io::Error, Option<SourceAddress>)>,
) {
    service.state.shard(worker.index).refused.add(1);
    if why.denied || why.rate_limited.is_some() {
        // Denials are intended, and go on for as long as the client keeps trying.
        if let Some(suppressed) = service.state.refusals.pass(now, DENIED_INTERVAL) {
            let what = format!("{} was refused{}", client(peer), more(suppressed));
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
    if let Some(suppressed) = service.state.refusals.pass(now, REPORT_INTERVAL) {
        let what = format!("{} was refused{}: no server is left", client(peer), more(suppressed));
        let why = match local_error {
            Some((error, start)) => format!("{why}: {}", cause(error, start)),
            None => why.to_string(),
        };
        worker.events.record_kind(Severity::Warning, &subject(service), CLIENT_REFUSED, what, why);
    }
}

/// Reports a client that is refused for what it sent, or for an error on this node.
pub(crate) fn client_refused(
    service: &ServicePlan,
    worker: &WorkerShared,
    now: Time,
    peer: SocketAddr,
    reason: &str,
) {
    client_affected(service, worker, now, peer, "was refused", reason);
}

/// Like [`client_refused`], with another `effect` on the client.
pub(crate) fn client_affected(
    service: &ServicePlan,
    worker: &WorkerShared,
    now: Time,
    peer: SocketAddr,
    effect: &str,
    reason: &str,
) {
    if let Some(suppressed) = service.state.refusals.pass(now, REPORT_INTERVAL) {
        let what = format!("{} {effect}{}", client(peer), more(suppressed));
        worker.events.record_kind(Severity::Warning, &subject(service), CLIENT_REFUSED, what, reason);
    }
}

/// Reports a client that has lost its connection, flow or request, because it would now be refused.
pub(crate) fn client_disconnected(
    service: &ServicePlan,
    worker: &WorkerShared,
    now: Time,
    peer: SocketAddr,
    reason: &str,
) {
    if let Some(suppressed) = service.state.disconnect_reports.pass(now, REPORT_INTERVAL) {
        let what = format!("{} was disconnected{}", client(peer), more(suppressed));
        worker.events.record_kind(Severity::Info, &subject(service), CLIENT_REFUSED, what, reason);
    }
}

pub(crate) fn server_distrusted(service: &ServicePlan, worker: &WorkerShared, now: Time, reason: &str) {
    if let Some(suppressed) = service.state.disconnect_reports.pass(now, REPORT_INTERVAL) {
        let what = format!("a connection to a server was closed{}", more(suppressed));
        let why = format!("its certificate is no longer accepted: {reason}");
        worker.events.record(Severity::Warning, &subject(service), what, why);
    }
}

pub(crate) fn client_tls_failed(
    service: &ServicePlan,
    worker: &WorkerShared,
    now: Time,
    peer: SocketAddr,
    reason: &str,
) {
    if let Some(suppressed) = service.state.refusals.pass(now, REPORT_INTERVAL) {
        let what = format!("TLS with {} failed{}", peer.ip(), more(suppressed));
        worker.events.record_kind(Severity::Info, &subject(service), CLIENT_REFUSED, what, reason);
    }
}

pub(crate) fn server_blacklisted(
    service: &ServicePlan,
    server: &ServerPlan,
    worker: &WorkerShared,
    now: Time,
    error: &io::Error,
) {
    if let Some(suppressed) = server.state.reports.pass(now, REPORT_INTERVAL) {
        let (name, address, duration) = (&server.name, &server.address, service.settings.blacklist);
        let custom = service.observer.as_ref().and_then(|observer| observer.blacklisting(name, error));
        let what = custom.unwrap_or_else(|| {
            format!(
                "server {} gets no new connections for up to {duration:?}",
                server_with_address(name, address)
            )
        });
        worker.events.record_detail(&subject(service), what + &more(suppressed), error.to_string());
        if let Some(observer) = &service.observer {
            observer.blacklisting_recorded();
        }
    }
}

pub(crate) fn server_recovered(service: &ServicePlan, server: &ServerPlan, worker: &WorkerShared) {
    let what =
        format!("server {} accepts connections again", server_with_address(&server.name, &server.address));
    worker.events.record(Severity::Info, &subject(service), what, "");
}

/// Reports a connect that an error on this node has prevented.
pub(crate) fn connect_not_started(
    service: &ServicePlan,
    server: &ServerPlan,
    worker: &WorkerShared,
    now: Time,
    error: &io::Error,
) {
    if let Some(suppressed) = server.state.reports.pass(now, REPORT_INTERVAL) {
        let what = format!(
            "no connection to server {} could be started{}",
            server_label(&server.name, &server.address),
            more(suppressed)
        );
        let why = cause(error, server.source.as_ref().ok().copied());
        worker.events.record_detail(&subject(service), what, why);
    }
}

/// Reports that TLS with a server has failed after the handshake.
pub(crate) fn response_truncated(
    service: &ServicePlan,
    server: &ServerPlan,
    worker: &WorkerShared,
    now: Time,
    error: &TlsError,
) {
    if let Some(suppressed) = server.state.reports.pass(now, REPORT_INTERVAL) {
        let what = format!(
            "a response of server {} was truncated{}",
            server_label(&server.name, &server.address),
            more(suppressed)
        );
        worker.events.record(Severity::Warning, &subject(service), what, format!("TLS: {error}"));
    }
}

/// Reports a request that a server has failed, and that cannot be retried.
pub(crate) fn request_failed(
    service: &ServicePlan,
    server: &ServerPlan,
    worker: &WorkerShared,
    now: Time,
    reason: &str,
) {
    if let Some(suppressed) = server.state.reports.pass(now, REPORT_INTERVAL) {
        let what = format!(
            "a request to server {} failed{}",
            server_label(&server.name, &server.address),
            more(suppressed)
        );
        worker.events.record_detail(&subject(service), what, reason);
    }
}

/// Logs what a script has written to standard error. It is no event: it may have secrets, which viewers must not see.
pub(crate) fn script_stderr(
    service: &ServicePlan,
    server: &ServerPlan,
    now: Time,
    script: &[u8],
    text: &[u8],
) {
    if text.trim_ascii().is_empty() {
        return;
    }
    if let Some(suppressed) = service.state.script_reports.pass_burst(now, STDERR_INTERVAL, STDERR_BURST) {
        let (script, text) = (String::from_utf8_lossy(script), String::from_utf8_lossy(text.trim_ascii()));
        tracing::warn!(
            "{}: script {script:?} on server {} wrote to standard error{}: {text:?}",
            subject(service),
            server.name,
            more(suppressed)
        );
    }
}

/// Logs the header lines of a script that its client does not get. They may have secrets too.
pub(crate) fn script_dropped_lines(
    service: &ServicePlan,
    server: &ServerPlan,
    now: Time,
    script: &[u8],
    DroppedLines { first, count }: &DroppedLines,
) {
    if let Some(suppressed) = service.state.script_reports.pass_burst(now, STDERR_INTERVAL, STDERR_BURST) {
        let (script, first) = (String::from_utf8_lossy(script), String::from_utf8_lossy(first));
        tracing::warn!(
            "{}: script {script:?} on server {} sent a malformed header line, which was dropped{}: {first:?}",
            subject(service),
            server.name,
            more(suppressed + *count as u64 - 1)
        );
    }
}

/// Reports a new UDP flow that is refused because all flows are active.
pub(crate) fn flows_full(service: &ServicePlan, worker: &WorkerShared, now: Time, peer: SocketAddr) {
    service.state.shard(worker.index).refused.add(1);
    service.state.refused_flow.set_coarsely(now);
    client_refused(service, worker, now, peer, FLOWS_FULL);
}

/// Reports that the kernel has chosen the source address, because the configured one is unusable.
pub(crate) fn source_replaced(service: &ServicePlan, worker: &WorkerShared, now: Time, error: &io::Error) {
    if let Some(suppressed) = service.state.source_reports.pass(now, SOURCE_INTERVAL) {
        let what = format!(
            "connections to servers use a source address that the kernel chooses, not that of `source` or `transparent`{}",
            more(suppressed)
        );
        worker.events.record(Severity::Warning, &subject(service), what, error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_is_named_for_exhausted_ports_but_not_for_a_missing_address() {
        let error = io::Error::from(io::ErrorKind::AddrNotAvailable);
        let at = |address: [u8; 4]| Some(SourceAddress::Fixed(address.into()));
        for start in [None, Some(SourceAddress::Kernel), at([127, 0, 0, 1])] {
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
