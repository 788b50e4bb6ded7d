//! The stage before a server is selected. Its steps run in this order, each only if the service needs it:
//!
//! 1. read the PROXY protocol header of a proxy in front;
//! 2. route by the server name (SNI) and the protocols (ALPN) in the ClientHello;
//! 3. complete the TLS handshake;
//! 4. respond to the request for an http-01 challenge, while one is pending;
//! 5. read the name by which the client is sticky.
//!
//! An incomplete handshake costs the servers nothing. All steps together must finish within [`HANDSHAKE_TIMEOUT`].

use std::sync::Arc;

use cygnet_config::model::StickyBy;

use super::client::Client;
use crate::access::may_pass;
use crate::challenges::FirstRequest;
use crate::clients::identity::{FIRST_BYTES_MAX, Identity, address_of, identify};
use crate::ending::{By, Phase};
use crate::outcome::Outcome;
use crate::plan::Routes;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::proxy_protocol::{self, Parsed};
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::Socket;
use crate::proxy::io::stream::HANDSHAKE_TIMEOUT;
use crate::proxy::reporting::failures::{Failed, Protocol};
use crate::proxy::reporting::stage::{Close, Step, Termination};
use crate::proxy::reporting::{events, outcomes};
use crate::proxy::requests::client::ClientState;
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::client_hello::{self, Hello};
use crate::tls::{self, HandshakeFailure, Session, TlsError};

/// The fatal alert `unrecognized_name`, unencrypted (RFC 8446 sections 5.1 and 6; RFC 6066 section 3).
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

pub(super) struct Handshake {
    expects: Expects,
    /// Bytes that were read and not consumed. The next step, and finally the server, gets them first.
    input: Vec<u8>,
    /// The server name that the client was routed by, for the log.
    server_name: Option<String>,
}

#[derive(Clone, Copy)]
enum Expects {
    ProxyHeader,
    ServerName,
    Tls,
    Challenge,
    StickyName,
}

pub(super) enum Progress {
    /// The handshake needs more input, or has failed.
    Incomplete(Step),
    /// `early_data` has been read from the client and belongs to the server.
    Done { early_data: Vec<u8> },
}

/// Why a step did not complete.
enum Interrupted {
    WouldBlock,
    /// The client has closed its connection.
    Closed,
    /// The client is refused, and that has been reported.
    Refused,
    /// TLS cannot begin for this reason. An alert may wait in the client's stream.
    NoTls(Outcome, String),
    /// The same after an error in the TLS handshake.
    Tls(TlsError),
    /// The client validates an ACME challenge, and gets this response; empty for tls-alpn-01.
    Validation(Vec<u8>),
}

impl Handshake {
    /// Whether anything has to be read from this client before a server is selected.
    pub(super) fn is_needed(client: &Client) -> bool {
        let service = &client.service;
        let has_sticky_name =
            service.settings.sticky_by != StickyBy::Address && service.settings.sticky.is_some();
        service.tls.is_some()
            || service.routes.is_some()
            || has_sticky_name
            || checks_proxy_header(client)
            || may_validate(client)
    }

    /// Returns `None`, and reports the client as refused, if the service's TLS is unusable.
    pub(super) fn start(client: &mut Client, key: Key, local: &mut WorkerLocal) -> Option<Self> {
        if client.service.routes.is_none()
            && let Err(reason) = start_tls(client)
        {
            client.report_refusal(Outcome::Certificate, &reason, local);
            client.record(Outcome::Certificate, local);
            return None;
        }
        local.handshakes.begin(key);
        local.timeouts.set(key.index(), Some(HANDSHAKE_TIMEOUT));
        // The first bytes have usually arrived, because the listener uses `TCP_DEFER_ACCEPT`.
        client.stream.socket.mark_ready(Ready::READ);
        let expects = if checks_proxy_header(client) { Expects::ProxyHeader } else { Expects::ServerName };
        Some(Self { expects, input: Vec::new(), server_name: None })
    }

    pub(super) fn advance(&mut self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Progress {
        let termination = match local.with_buffers(|buffers, local| self.run_steps(client, buffers, local)) {
            Ok(()) if client.is_proxy_header_forbidden() && proxy_protocol::has_signature(&self.input) => {
                return Progress::Incomplete(client.refuse_proxy_header(local));
            }
            Ok(()) => {
                if client.service.is_logged {
                    local.log.on_handshake(key, local.now, self.server_name.take());
                }
                return Progress::Done { early_data: std::mem::take(&mut self.input) };
            }
            Err(Interrupted::WouldBlock) => return Progress::Incomplete(Step::Continue),
            Err(Interrupted::NoTls(outcome, reason)) => {
                client.record(outcome, local);
                events::client_tls_failed(&client.service, &local.worker, local.now, client.peer, &reason);
                self.report_failure(outcome, By::Proxy, &reason, client, key, local);
                // The client gets the alert, and time to read it.
                return Progress::Incomplete(Step::Close(Close::Flush));
            }
            Err(Interrupted::Tls(error)) => {
                let outcome = outcomes::of_tls_error(&error);
                client.record(outcome, local);
                let site = client.requested_site();
                site.state.tls_failures[HandshakeFailure::of(&error) as usize].add(1);
                events::client_tls_failed(site, &local.worker, local.now, client.peer, &error.to_string());
                let by = if matches!(error, TlsError::Alert(_)) { By::Client } else { By::Proxy };
                self.report_failure(outcome, by, &error.explain_for_client(), client, key, local);
                return Progress::Incomplete(Step::Close(Close::Flush));
            }
            Err(Interrupted::Validation(response)) => {
                return Progress::Incomplete(Step::Close(Close::Respond(response.into())));
            }
            Err(Interrupted::Closed) => {
                self.report_incomplete(By::Client, client, key, local);
                Termination::Closed
            }
            Err(Interrupted::Refused) => Termination::Refused,
        };
        // The log names no TLS version for a client that did not get through.
        client.stream.discard_tls();
        Progress::Incomplete(Step::End(termination))
    }

    /// Reports a client that has closed its connection, or is silent, after it has named a server. Many clients refuse a
    /// certificate in this way. Those that only connect, as monitors do, have not failed.
    pub(super) fn report_incomplete(&self, by: By, client: &mut Client, key: Key, local: &mut WorkerLocal) {
        if client.stream.tls().and_then(Session::requested_name).is_none() {
            return;
        }
        let reason = match by {
            By::ClientTimeout => "the client has not completed the TLS handshake in time",
            _ => "the client has closed the connection during the TLS handshake, without an alert",
        };
        self.report_failure(Outcome::Left, by, reason, client, key, local);
    }

    /// Keeps and logs a failed TLS handshake. The connection belongs to the site that the client has named from now on.
    fn report_failure(
        &self,
        outcome: Outcome,
        by: By,
        reason: &str,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) {
        client.lifecycle.blame(by, Phase::Request);
        if let Some(site) = client.server_name().and_then(|name| client.service.find_site(name)).cloned() {
            site.state.shard(local.worker.index).accepted.add(1);
            client.service = site;
        }
        let name = client.server_name().or(self.server_name.as_deref());
        let host = name.unwrap_or_default().as_bytes();
        let failed = Failed { protocol: Protocol::Tls, host, ..client.failed(outcome, None) };
        local.failures.record(&failed, reason, local.now);
        if client.service.is_logged {
            local.log.on_handshake_failure(key, name, reason);
        }
    }

    fn run_steps(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        local: &WorkerLocal,
    ) -> Result<(), Interrupted> {
        loop {
            self.expects = match self.expects {
                Expects::ProxyHeader => {
                    self.read_proxy_header(client, buffers, local)?;
                    Expects::ServerName
                }
                Expects::ServerName => {
                    if client.service.routes.is_some() {
                        self.route(client, buffers, local)?;
                    }
                    Expects::Tls
                }
                Expects::Tls => {
                    if client.stream.tls().is_some() {
                        self.accept_tls(client, buffers)?;
                        buffers.scratch.clear();
                    }
                    Expects::Challenge
                }
                Expects::Challenge => {
                    self.respond_to_validation(client, buffers)?;
                    Expects::StickyName
                }
                Expects::StickyName => return self.read_sticky_name(client, buffers),
            };
        }
    }

    /// Requires a header from the peers in `accept_proxy`, and refuses a header from any other peer.
    fn read_proxy_header(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        local: &WorkerLocal,
    ) -> Result<(), Interrupted> {
        let is_trusted = may_pass(client.service.fronts.as_ref(), client.peer);
        let reason = loop {
            match proxy_protocol::parse(&self.input) {
                Parsed::Incomplete => {
                    self.read_more(client, &mut buffers.plain[..proxy_protocol::PARSED_MAX])?;
                }
                Parsed::Missing if !is_trusted => return Ok(()),
                Parsed::Invalid(_) | Parsed::Complete(..) if !is_trusted => {
                    break proxy_protocol::UNTRUSTED.to_owned();
                }
                Parsed::Missing => {
                    break "it is listed in `accept_proxy`, but sends no PROXY protocol header".to_owned();
                }
                Parsed::Invalid(why) => break format!("invalid PROXY protocol header: {why}"),
                Parsed::Complete(length, addresses) => {
                    self.input.drain(..length);
                    client.set_proxied(addresses.map(|addresses| (addresses.source, addresses.destination)));
                    return if client.deny_if_banned(local) { Err(Interrupted::Refused) } else { Ok(()) };
                }
            }
        };
        client.report_refusal(Outcome::Invalid, &reason, local);
        Err(Interrupted::Refused)
    }

    /// Reads the ClientHello, and hands the client to the service of the first route that matches.
    fn route(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        local: &WorkerLocal,
    ) -> Result<(), Interrupted> {
        let (is_tls, name, offered) = loop {
            match client_hello::peek(&self.input) {
                Hello::Incomplete => self.read_more(client, &mut buffers.plain[..client_hello::HELLO_MAX])?,
                Hello::NotTls => break (false, None, Vec::new()),
                Hello::Hello { server_name, alpn } => break (true, server_name, alpn),
            }
        };
        let service = &client.service;
        let routes = service.routes.as_ref().filter(|_| is_tls);
        let routed =
            routes.and_then(|routes| routes.service(name.as_deref().unwrap_or_default(), &offered)).cloned();
        let has_only_routes = service.servers.is_empty() && !service.settings.dummy;
        // A client that stays with this service is checked when its server is selected.
        let denial = (routed.is_some() || has_only_routes).then(|| client.denial(local.now)).flatten();
        if let Some(why) = denial.as_ref().filter(|_| service.abuse.is_none()) {
            client.deny(why, local);
            return Err(Interrupted::Refused);
        }
        let reads_requests = is_tls && routed.as_ref().unwrap_or(service).http.is_some();
        let front = (reads_requests && denial.is_none()).then(|| Arc::clone(service));
        if let Some(routed) = routed.filter(|_| denial.is_none()) {
            service.state.shard(local.worker.index).routed.add(1);
            routed.state.shard(local.worker.index).accepted.add(1);
            client.take_route(routed);
        } else if has_only_routes && is_tls {
            // If the socket fails here, the closing stage finds out.
            let _ = client.stream.send_raw(&UNRECOGNIZED_NAME, true);
            let compared = if routes.is_some_and(Routes::has_protocols) { Some(&offered[..]) } else { None };
            return Err(Interrupted::NoTls(Outcome::Handshake, why_unrouted(name.as_deref(), compared)));
        } else if has_only_routes && service.http.is_none() {
            let reason = "the client does not use TLS, and the service has only TLS routes";
            events::client_tls_failed(service, &local.worker, local.now, client.peer, reason);
            local.failures.record(&client.failed(Outcome::Invalid, None), reason, local.now);
            return Err(Interrupted::Refused);
        }
        if let Some(front) = front {
            client.set_routed_by(front);
        }
        self.server_name = name.filter(|_| client.service.is_logged);
        start_tls(client).map_err(|reason| Interrupted::NoTls(Outcome::Certificate, reason))
    }

    fn accept_tls(&mut self, client: &mut Client, buffers: &mut Buffers) -> Result<(), Interrupted> {
        let (stream, scratch) = (&mut client.stream, &mut buffers.scratch);
        if !self.input.is_empty() {
            let input = std::mem::take(&mut self.input);
            let count = input.len().min(scratch.space().len());
            scratch.space()[..count].copy_from_slice(&input[..count]);
            scratch.filled(count);
        }
        loop {
            stream.flush().map_err(|_| Interrupted::Closed)?;
            if stream.pending() > 0 {
                return Err(Interrupted::WouldBlock);
            }
            if !scratch.has_input() {
                let count = recv(&mut stream.socket, scratch.space())?;
                scratch.filled(count);
            }
            match stream.handshake_step(scratch) {
                Ok(tls::Handshake::Done) => return Ok(()),
                Ok(tls::Handshake::NeedsInput) => {}
                Err(error) => {
                    if error == TlsError::UnrecognizedName {
                        // If the socket fails here, the closing stage finds out.
                        let _ = stream.send_raw(&UNRECOGNIZED_NAME, true);
                    }
                    return Err(Interrupted::Tls(error));
                }
            }
        }
    }

    /// Serves an authority before the service's rules and servers are involved. Other clients go on with their bytes.
    fn respond_to_validation(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
    ) -> Result<(), Interrupted> {
        if client.stream.tls().is_some_and(Session::is_acme_validation) {
            return Err(Interrupted::Validation(Vec::new()));
        }
        while may_validate(client) {
            match client.service.challenges.first_request(&self.input) {
                FirstRequest::Incomplete if client.stream.tls().is_some() => {
                    self.decrypt_more(client, buffers)?;
                }
                FirstRequest::Incomplete => self.read_more(client, &mut buffers.plain[..FIRST_BYTES_MAX])?,
                FirstRequest::Other => break,
                FirstRequest::Challenge(response) => return Err(Interrupted::Validation(response)),
            }
        }
        Ok(())
    }

    /// Finds the name that `sticky_by` selects. A client without such a name is sticky by its address.
    fn read_sticky_name(&mut self, client: &mut Client, buffers: &mut Buffers) -> Result<(), Interrupted> {
        let settings = &client.service.settings;
        let by = if settings.sticky.is_some() { settings.sticky_by } else { StickyBy::Address };
        if let (StickyBy::TlsName, Some(session)) = (by, client.stream.tls()) {
            if let Some(name) = session.info().server_name {
                client.set_sticky_key(address_of(by, &name.to_lowercase()));
            }
            return Ok(());
        }
        loop {
            match identify(by, &self.input) {
                Identity::Incomplete if client.stream.tls().is_some() => {
                    self.decrypt_more(client, buffers)?;
                }
                Identity::Incomplete => self.read_more(client, &mut buffers.plain[..FIRST_BYTES_MAX])?,
                Identity::Unnamed => return Ok(()),
                Identity::Named(key) => {
                    client.set_sticky_key(key);
                    return Ok(());
                }
            }
        }
    }

    /// Appends bytes from the socket to the input, at most as many as `buffer` holds.
    fn read_more(&mut self, client: &mut Client, buffer: &mut [u8]) -> Result<(), Interrupted> {
        let count = recv(&mut client.stream.socket, buffer)?;
        self.input.extend_from_slice(&buffer[..count]);
        Ok(())
    }

    /// Appends decrypted bytes to the input.
    fn decrypt_more(&mut self, client: &mut Client, buffers: &mut Buffers) -> Result<(), Interrupted> {
        if !client.stream.may_have_input() {
            return Err(Interrupted::WouldBlock);
        }
        let read = client.stream.read(buffers, false).map_err(|_| Interrupted::Closed)?;
        if read.count == 0 {
            return Err(if read.eof { Interrupted::Closed } else { Interrupted::WouldBlock });
        }
        self.input.extend_from_slice(&buffers.plain[..read.count]);
        Ok(())
    }
}

/// Why no route matches. `offered` has the client's protocols, if a route compares them.
fn why_unrouted(name: Option<&str>, offered: Option<&[Vec<u8>]>) -> String {
    // A client's protocol names are arbitrary bytes, up to 16 KiB of them.
    const SHOWN_BYTES_MAX: usize = 100;
    let Some(offered) = offered else {
        return match name {
            Some(name) => format!("no route matches the server name {name}"),
            None => "the client sends no server name (SNI), and the service has only routes".to_owned(),
        };
    };
    let mut protocols = offered.join(&b',');
    protocols.truncate(SHOWN_BYTES_MAX);
    let name = name.map_or_else(
        || "a client without a server name".to_owned(),
        |name| format!("the server name {name}"),
    );
    format!("no route matches {name} with the protocols (ALPN) [{}]", protocols.escape_ascii())
}

/// Whether to wait for a PROXY protocol header. An untrusted peer is only checked here if the protocol has the client
/// speak first; otherwise the relay checks its first bytes.
fn checks_proxy_header(client: &Client) -> bool {
    let service = &client.service;
    service
        .fronts
        .as_ref()
        .is_some_and(|list| may_pass(Some(list), client.peer) || service.client_speaks_first())
}

/// Whether the client may be an authority that validates an http-01 challenge.
fn may_validate(client: &Client) -> bool {
    let service = &client.service;
    service.http.as_ref().is_some_and(|http| http.is_strict()) && !service.challenges.is_empty()
}

/// Creates the client's TLS session, if its service terminates TLS.
fn start_tls(client: &mut Client) -> Result<(), String> {
    if let Some(context) = &client.service.tls {
        let context = context.as_ref().map_err(ToString::to_string)?;
        client.stream.start_tls(Session::accept(context).map_err(|error| error.to_string())?);
    }
    Ok(())
}

/// Reads at least one byte.
fn recv(socket: &mut Socket, buffer: &mut [u8]) -> Result<usize, Interrupted> {
    if !socket.ready().any(Ready::READ) {
        return Err(Interrupted::WouldBlock);
    }
    match socket.recv_to_end(buffer) {
        Ok(None) => Err(Interrupted::WouldBlock),
        Ok(Some(0)) | Err(_) => Err(Interrupted::Closed),
        Ok(Some(count)) => Ok(count),
    }
}
