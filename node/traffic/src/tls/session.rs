//! The TLS of one connection.

use std::fmt;

use cygnet_netlink::tls::ssl::{Channel, TlsFailure};
use openssl::ssl::{ErrorCode, NameType, Ssl};

use super::acme::ACME_TLS;
use super::client::ClientContext;
use super::client_hello::{self, Fields, HELLO_MAX, Message};
use super::error::TlsError;
use super::peer::{ClientCertificate, ClientFacts, Verification};
use super::peer_chain::PeerChain;
use super::scratch::{INPUT_LEN, Input, Scratch};
use super::server::ServerContext;
use super::wire::Wire;

/// How much a session may hold because its reader takes nothing, bytes from the wire. A caller that reads
/// the socket only after it has taken everything never gets near this limit.
pub const LEFT_MAX: usize = 2 * INPUT_LEN;
/// The most plain bytes of a record (RFC 8446 section 5.1), and the most that a record adds to them in any
/// offered cipher or in TLS 1.0 to 1.2 (header, IV, MAC, padding).
const RECORD_PLAIN: usize = 1 << 14;
const RECORD_OVERHEAD: usize = 96;

/// The state of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handshake {
    /// Data may flow.
    Done,
    /// More input from the peer is needed.
    NeedsInput,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// This many plain bytes; there may be more, so read again.
    Bytes(usize),
    /// The input from the wire is used up.
    NeedsInput,
    /// The peer has sent close_notify. An end of the connection without it is a truncation.
    Closed,
}

/// The result of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsInfo {
    /// For example `TLSv1.3`.
    pub protocol: &'static str,
    /// The library's name, for example `TLS_AES_128_GCM_SHA256`.
    pub cipher: &'static str,
    /// The host name that the client requested, or that we requested.
    pub server_name: Option<String>,
    /// The protocol above TLS.
    pub alpn: Option<Vec<u8>>,
    /// Whether an earlier session was resumed, without an exchange of certificates.
    pub resumed: bool,
    /// The subject of the peer's certificate, if it sent one: `CN=alice, O=Example`.
    pub peer: Option<String>,
}

enum State {
    /// A server before the ClientHello is complete. Nothing is allocated for clients that only connect.
    Hello(ServerContext),
    Running(Channel),
}

/// The TLS of one connection, as server or as client. See the [module](super) for its use.
pub struct Session {
    state: State,
    /// Input that is not yet consumed: an incomplete hello, or the rest of a short read.
    left: Input,
    /// Session tickets that are sent with the first data.
    held: Vec<u8>,
    /// Whether the handshake is complete.
    handshake_done: bool,
    /// Whether we have sent a flight. Then the peer does not wait for what the last step of the handshake
    /// writes.
    has_sent_flight: bool,
    /// The error that ended the session. After it no call reaches the library.
    broken: Option<Box<TlsError>>,
    closed: bool,
    /// The client's server name, until the handshake is complete. The library may fail before it has read it.
    requested: Option<String>,
    /// How the peer is verified. Towards a server, only its `content` is set.
    verification: Verification,
    client_certificate: Option<Box<ClientCertificate>>,
    server_chain: Option<PeerChain>,
}

impl Session {
    /// A session in the role of the server.
    ///
    /// # Errors
    /// Never fails at present.
    pub fn accept(context: &ServerContext) -> Result<Self, TlsError> {
        Ok(Self::new(State::Hello(context.clone())))
    }

    /// A session in the role of the client. `name` is a host name or an address: it is requested, and the
    /// certificate must have it.
    ///
    /// # Errors
    /// The library refuses the name, or has no memory.
    pub fn connect(context: &ClientContext, name: Option<&str>) -> Result<Self, TlsError> {
        Self::connect_offering(context, name, None)
    }

    /// Like [`Self::connect`], and offers the ALPN protocol that was negotiated with our own client.
    ///
    /// # Errors
    /// The library refuses the name or the protocol, or has no memory.
    pub fn connect_offering(
        context: &ClientContext,
        name: Option<&str>,
        alpn: Option<&[u8]>,
    ) -> Result<Self, TlsError> {
        // The digest comes first: if the files change in between, the chain is only verified once more.
        let digest = context.digest();
        let mut session = Self::new(State::Running(Channel::new(context.ssl(name, alpn)?)?));
        session.verification.content = digest;
        Ok(session)
    }

    fn new(state: State) -> Self {
        Self {
            state,
            left: Input::default(),
            held: Vec::new(),
            handshake_done: false,
            has_sent_flight: false,
            broken: None,
            closed: false,
            requested: None,
            verification: Verification::default(),
            client_certificate: None,
            server_chain: None,
        }
    }

    /// Continues the handshake with all input in the scratch; a client's first step needs none. The scratch's
    /// output has to be sent, also after an error.
    ///
    /// # Errors
    /// The handshake has failed.
    pub fn handshake(&mut self, scratch: &mut Scratch) -> Result<Handshake, TlsError> {
        self.check()?;
        if self.handshake_done {
            return Ok(Handshake::Done);
        }
        if matches!(self.state, State::Hello(_)) && !self.begin(scratch)? {
            return Ok(Handshake::NeedsInput);
        }
        let mark = scratch.output.len();
        let has_sent_flight = self.has_sent_flight;
        let outcome = self.with_input(scratch, |channel, wire| match channel.handshake(wire) {
            Ok(()) => {
                // In TLS 1.3, tickets are delayed until the first data, which saves a write and a packet. Up
                // to TLS 1.2 they are in the same flight as the server's Finished, which the client waits
                // for.
                let version = channel.ssl().version_str();
                if has_sent_flight && channel.ssl().is_server() && version == "TLSv1.3" {
                    wire.hold_from(mark);
                }
                #[cfg(not(feature = "fast-tls"))]
                cygnet_netlink::tls::ssl::forget_exchange(channel.ssl_mut());
                Ok(Handshake::Done)
            }
            Err(failure) if failure.code == ErrorCode::WANT_READ => {
                #[cfg(not(feature = "fast-tls"))]
                cygnet_netlink::tls::ssl::end_with_certificate(channel.ssl_mut());
                Ok(Handshake::NeedsInput)
            }
            Err(failure) => Err(TlsError::of_failure(channel.ssl(), &failure, false)),
        })?;
        self.has_sent_flight |= scratch.output.len() > mark;
        self.handshake_done = outcome == Ok(Handshake::Done);
        if self.handshake_done {
            self.requested = None;
        }
        if let State::Running(channel) = &self.state
            && self.handshake_done
        {
            let ssl = channel.ssl();
            if !ssl.is_server() {
                self.server_chain = Some(PeerChain::of(ssl, self.verification.content));
            } else if self.verification != Verification::default() {
                self.client_certificate = ClientCertificate::of(ssl, self.verification).map(Box::new);
            }
        }
        self.settle(outcome)
    }

    /// The first step of a server: waits for the complete ClientHello, and creates the library's session from
    /// the context for the requested name. Returns whether the hello is complete.
    fn begin(&mut self, scratch: &mut Scratch) -> Result<bool, TlsError> {
        let State::Hello(context) = &self.state else { return Ok(true) };
        let gathered = !self.left.is_empty();
        if gathered {
            self.left.append(scratch.input.unread());
            scratch.input.clear();
        }
        let bytes = if gathered { self.left.unread() } else { scratch.input.unread() };
        let whole = match client_hello::message(bytes) {
            Message::Incomplete if bytes.len() < HELLO_MAX => {
                if !gathered {
                    self.left.append(scratch.input.unread());
                    scratch.input.clear();
                }
                return Ok(false);
            }
            Message::Incomplete => return self.settle(Err(TlsError::HelloTooLong)),
            // The library finds the right alert for bytes that cannot be parsed here.
            Message::NotTls => None,
            Message::Whole(message) => Some(message),
        };
        let fields = whole.as_deref().and_then(Fields::parse);
        let name = fields.as_ref().and_then(Fields::host_name);
        self.requested = name;
        let (ssl, verification) = context.ssl(self.requested.as_deref(), fields.as_ref())?;
        self.verification = verification;
        self.state = State::Running(Channel::new(ssl)?);
        Ok(true)
    }

    /// Decrypts into `plain`, as much as fits. Takes all of the scratch's input: the rest stays in the session for the
    /// next call, which needs no new input. Call it until the result is not [`ReadOutcome::Bytes`].
    ///
    /// # Errors
    /// Why the session failed; bytes that were decrypted before are returned first.
    pub fn read(&mut self, scratch: &mut Scratch, plain: &mut [u8]) -> Result<ReadOutcome, TlsError> {
        if self.closed {
            scratch.input.clear();
            return Ok(ReadOutcome::Closed);
        }
        self.check()?;
        if !self.handshake_done {
            return Err(TlsError::NotReady);
        }
        if self.left.is_empty() && scratch.input.is_empty() && !self.pending() {
            return Ok(ReadOutcome::NeedsInput);
        }
        let (taken, end) = self.with_input(scratch, |channel, wire| fill(channel, wire, plain))?;
        match end {
            Some(Ok(())) => self.closed = true,
            Some(Err(error)) if taken == 0 => return self.settle(Err(error)),
            // The bytes that were decrypted before the error are returned first.
            Some(Err(error)) => self.broken = Some(Box::new(error)),
            None => {}
        }
        Ok(match taken {
            0 if self.closed => ReadOutcome::Closed,
            0 => ReadOutcome::NeedsInput,
            taken => ReadOutcome::Bytes(taken),
        })
    }

    /// Whether a read would return something without new input.
    #[must_use]
    pub fn has_buffered_input(&self) -> bool {
        !self.left.is_empty() || self.pending()
    }

    fn pending(&self) -> bool {
        matches!(&self.state, State::Running(channel) if channel.ssl().pending() > 0)
    }

    /// Encrypts all of `plain`. Many records make one output, so larger writes are better: 256 KiB is best.
    ///
    /// # Errors
    /// Why the session failed.
    pub fn write(&mut self, scratch: &mut Scratch, plain: &[u8]) -> Result<(), TlsError> {
        self.check()?;
        let State::Running(channel) = &mut self.state else { return Err(TlsError::NotReady) };
        if !self.handshake_done {
            return Err(TlsError::NotReady);
        }
        let records = plain.len() / RECORD_PLAIN + 1;
        scratch.output.reserve(plain.len() + records * RECORD_OVERHEAD + self.held.len());
        let mut wire =
            Wire { input: &mut Input::default(), output: &mut scratch.output, held: &mut self.held };
        let mut rest = plain;
        let mut outcome = Ok(());
        while !rest.is_empty() {
            match channel.write(&mut wire, rest) {
                Ok(written) => rest = &rest[written..],
                Err(failure) => {
                    outcome = Err(TlsError::of_failure(channel.ssl(), &failure, true));
                    break;
                }
            }
        }
        self.settle(outcome)
    }

    /// Sends close_notify. Not after an error, nor during a handshake: there the library has sent its alert.
    pub fn close(&mut self, scratch: &mut Scratch) {
        let State::Running(channel) = &mut self.state else { return };
        if self.broken.is_some() || !self.handshake_done {
            return;
        }
        channel.close(&mut Wire {
            input: &mut Input::default(),
            output: &mut scratch.output,
            held: &mut self.held,
        });
    }

    /// Whether the handshake was the validation of a tls-alpn-01 challenge. Such a client has not passed the
    /// service's rules for client certificates, so its connection must end.
    #[must_use]
    pub fn is_acme_validation(&self) -> bool {
        matches!(&self.state, State::Running(channel) if channel.ssl().selected_alpn_protocol() == ACME_TLS.get(1..))
    }

    /// The TLS version and the client's server name (SNI); each is empty if unknown.
    #[must_use]
    pub fn version_and_name(&self) -> (&'static str, &str) {
        match &self.state {
            State::Hello(_) => ("", ""),
            State::Running(channel) => {
                let ssl = channel.ssl();
                (ssl.version_str(), ssl.servername(NameType::HOST_NAME).unwrap_or_default())
            }
        }
    }

    /// The server name of a client whose handshake is incomplete, or has failed.
    pub(crate) fn requested_name(&self) -> Option<&str> {
        self.requested.as_deref()
    }

    /// The protocol that ALPN has selected.
    #[must_use]
    pub fn alpn(&self) -> Option<&[u8]> {
        match &self.state {
            State::Hello(_) => None,
            State::Running(channel) => channel.ssl().selected_alpn_protocol(),
        }
    }

    /// The negotiated parameters; useful once the handshake is complete.
    #[must_use]
    pub fn info(&self) -> TlsInfo {
        let ssl = match &self.state {
            State::Hello(_) => None,
            State::Running(channel) => Some(channel.ssl()),
        };
        TlsInfo {
            protocol: ssl.map_or("", |ssl| ssl.version_str()),
            cipher: ssl.and_then(|ssl| ssl.current_cipher()).map_or("", |cipher| cipher.name()),
            server_name: ssl.and_then(|ssl| ssl.servername(NameType::HOST_NAME)).map(str::to_owned),
            alpn: self.alpn().map(<[u8]>::to_vec),
            resumed: ssl.is_some_and(openssl::ssl::SslRef::session_reused),
            peer: ssl
                .and_then(openssl::ssl::SslRef::peer_certificate)
                .map(|shown| subject(shown.subject_name())),
        }
    }

    /// The facts about the client from its handshake.
    #[must_use]
    pub fn client_facts(&self) -> ClientFacts<'_> {
        ClientFacts { verification: self.verification, certificate: self.client_certificate.as_deref() }
    }

    /// The certificates of the server, if we are the client.
    pub(crate) fn server_chain(&self) -> Option<&PeerChain> {
        self.server_chain.as_ref()
    }

    /// Returns the error of a failed session again.
    fn check(&self) -> Result<(), TlsError> {
        self.broken.as_deref().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Remembers an error.
    fn settle<T>(&mut self, outcome: Result<T, TlsError>) -> Result<T, TlsError> {
        if let Err(error) = &outcome {
            self.broken = Some(Box::new(error.clone()));
        }
        outcome
    }

    /// Runs `step` with the scratch's buffers. Takes all input.
    fn with_input<T>(
        &mut self,
        scratch: &mut Scratch,
        step: impl FnOnce(&mut Channel, &mut Wire<'_>) -> T,
    ) -> Result<T, TlsError> {
        let State::Running(channel) = &mut self.state else { return Err(TlsError::NotReady) };
        let gathered = !self.left.is_empty();
        if gathered {
            if self.left.unread().len() + scratch.input.unread().len() > LEFT_MAX {
                return self.settle(Err(TlsError::Backlog));
            }
            if !scratch.input.is_empty() {
                self.left.append(scratch.input.unread());
                scratch.input.clear();
            }
        }
        let input = if gathered { &mut self.left } else { &mut scratch.input };
        let outcome = step(channel, &mut Wire { input, output: &mut scratch.output, held: &mut self.held });
        if gathered {
            if self.left.is_empty() {
                self.left = Input::default(); // gives the memory back
            }
        } else {
            if !scratch.input.is_empty() {
                self.left.append(scratch.input.unread());
            }
            scratch.input.clear();
        }
        Ok(outcome)
    }
}

impl Drop for Session {
    /// A connection without an orderly end must not invalidate its TLS session for resumption.
    fn drop(&mut self) {
        if let State::Running(channel) = &mut self.state
            && self.broken.is_none()
            && self.handshake_done
        {
            channel.set_closed();
        }
    }
}

impl fmt::Debug for Session {
    /// Omits everything that was transferred.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("shaken", &self.handshake_done)
            .field("closed", &self.closed)
            .finish_non_exhaustive()
    }
}

/// Reads until `plain` is full or the input is used up. Returns the number of bytes, and the end if it was
/// reached (`Ok`: an orderly one).
fn fill(
    channel: &mut Channel,
    wire: &mut Wire<'_>,
    plain: &mut [u8],
) -> (usize, Option<Result<(), TlsError>>) {
    let mut taken = 0;
    while taken < plain.len() {
        match channel.read(wire, &mut plain[taken..]) {
            Ok(read) => taken += read,
            Err(TlsFailure { code: ErrorCode::WANT_READ, .. }) => return (taken, None),
            Err(TlsFailure { code: ErrorCode::ZERO_RETURN, .. }) => return (taken, Some(Ok(()))),
            Err(failure) => return (taken, Some(Err(TlsError::of_failure(channel.ssl(), &failure, true)))),
        }
        if wire.input.is_empty() && channel.ssl().pending() == 0 {
            break; // saves a call that would only say so
        }
    }
    (taken, None)
}

/// Formats a name: `CN=alice, O=Example`.
pub(super) fn subject(name: &openssl::x509::X509NameRef) -> String {
    let parts = name.entries().map(|entry| {
        let kind = entry.object().nid().short_name().unwrap_or("?");
        let value = entry.data().to_string().unwrap_or_else(|_| "?".to_owned());
        format!("{kind}={value}")
    });
    parts.collect::<Vec<_>>().join(", ")
}

/// The library's session in the role of a server.
pub(super) fn server_ssl(context: &openssl::ssl::SslContextRef) -> Result<Ssl, openssl::error::ErrorStack> {
    #[cfg_attr(not(feature = "fast-tls"), expect(unused_mut, reason = "only AWS-LC has more to be told"))]
    let mut ssl = cygnet_netlink::tls::ssl::server(context)?;
    #[cfg(feature = "fast-tls")]
    cygnet_netlink::tls::ssl::shed_handshake_config(&mut ssl);
    Ok(ssl)
}
