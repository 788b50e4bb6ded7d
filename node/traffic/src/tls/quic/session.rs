//! The TLS of one QUIC connection, as `quinn-proto` drives it.

use std::any::Any;
use std::sync::Arc;

use openssl::ssl::NameType;
use parking_lot::{Mutex, MutexGuard};
use quinn_proto::crypto::{
    self, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError, TransportErrorCode};

use super::keys::{self, Secret, Secrets, Suite};
use super::library::Handshake;
use super::{ALPN, APPLICATION, INITIAL, Output};
use crate::tls::client_hello::{Fields, HELLO_MAX, MESSAGE_HEADER, message_length};
use crate::tls::error::TlsError;
use crate::tls::peer::{ClientCertificate, ClientFacts, Verification};
use crate::tls::server::ServerContext;

/// The descriptions of alerts (RFC 8446 section 6).
const UNEXPECTED_MESSAGE: u8 = 10;
const HANDSHAKE_FAILURE: u8 = 40;
const UNRECOGNIZED_NAME: u8 = 112;
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// The results of a complete handshake.
#[derive(Debug, Default)]
pub struct Established {
    /// Empty if the client has sent none.
    pub server_name: String,
    verification: Verification,
    certificate: Option<Box<ClientCertificate>>,
}

impl Established {
    #[must_use]
    pub fn client_facts(&self) -> ClientFacts<'_> {
        ClientFacts { verification: self.verification, certificate: self.certificate.as_deref() }
    }
}

#[derive(Debug)]
pub struct Failed {
    pub error: TlsError,
    /// The server name of the client's hello.
    pub requested: Option<String>,
}

/// The server's side of one handshake. It outlives a connection that fails with its first packet.
#[derive(Default)]
pub struct Acceptor(Mutex<Exchange>);

#[derive(Default)]
struct Exchange {
    /// Taken by the session: the context keeps all sites of its port alive.
    context: Option<ServerContext>,
    result: Option<Result<Established, Failed>>,
}

impl Acceptor {
    /// The default value has no context. It serves for Retry and for refusals, and fails any handshake.
    #[must_use]
    pub fn new(context: &ServerContext) -> Self {
        Self(Mutex::new(Exchange { context: Some(context.clone()), result: None }))
    }

    /// The result, if TLS has come to one.
    pub fn take_result(&self) -> Option<Result<Established, Failed>> {
        self.exchange().result.take()
    }

    fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.0.lock()
    }
}

impl crypto::ServerConfig for Acceptor {
    /// The endpoint supports only version 1.
    fn initial_keys(&self, _version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        Ok(Secrets::initial(id).keys())
    }

    fn retry_tag(&self, _version: u32, original_id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        keys::retry_tag(original_id, packet)
    }

    fn start_session(
        self: Arc<Self>,
        _version: u32,
        parameters: &TransportParameters,
    ) -> Box<dyn crypto::Session> {
        let mut own_parameters = Vec::new();
        parameters.write(&mut own_parameters);
        let context = self.exchange().context.take();
        let progress = Progress {
            acceptor: self,
            state: State::Hello { context, own_parameters, bytes: Vec::new() },
            requested: None,
            verification: Verification::default(),
            suite: None,
            output: Output::default(),
            level: INITIAL,
        };
        Box::new(Session { progress: Some(Box::new(progress)), peer_parameters: None, secrets: None })
    }
}

struct Session {
    /// Freed once the last message of the handshake has been taken.
    progress: Option<Box<Progress>>,
    peer_parameters: Option<Vec<u8>>,
    /// Those of the latest level or key phase.
    secrets: Option<Secrets>,
}

struct Progress {
    acceptor: Arc<Acceptor>,
    state: State,
    requested: Option<String>,
    verification: Verification,
    suite: Option<Suite>,
    output: Output,
    /// The level whose keys were handed out last.
    level: usize,
}

#[allow(clippy::large_enum_variant, reason = "it is in a box already, and only during the handshake")]
enum State {
    /// The hello selects the library's context, so it is collected first.
    Hello {
        context: Option<ServerContext>,
        own_parameters: Vec<u8>,
        bytes: Vec<u8>,
    },
    Running(Handshake),
    Done,
    Failed,
}

impl Progress {
    /// Returns the results once the handshake is complete.
    fn read(
        &mut self,
        input: &[u8],
        peer_parameters: &mut Option<Vec<u8>>,
    ) -> Result<Option<Established>, TlsError> {
        let hello = self.collect_hello(input)?;
        let State::Running(handshake) = &mut self.state else { return Ok(None) };
        let is_done = handshake.advance(hello.as_deref().unwrap_or(input), &mut self.output)?;
        let ssl = handshake.ssl();
        *peer_parameters = handshake.peer_parameters();
        self.suite = ssl.current_cipher().and_then(|cipher| Suite::named(cipher.name()));
        if !is_done {
            return Ok(None);
        }
        let verifies = self.verification != Verification::default();
        let established = Established {
            server_name: ssl.servername(NameType::HOST_NAME).unwrap_or_default().to_owned(),
            verification: self.verification,
            certificate: verifies
                .then(|| ClientCertificate::of(ssl, self.verification))
                .flatten()
                .map(Box::new),
        };
        self.state = State::Done;
        Ok(Some(established))
    }

    /// Starts the library if this input completes the hello, and then returns all bytes so far.
    fn collect_hello(&mut self, input: &[u8]) -> Result<Option<Vec<u8>>, TlsError> {
        let State::Hello { context, own_parameters, bytes } = &mut self.state else { return Ok(None) };
        bytes.extend_from_slice(input);
        let Some(length) = message_length(bytes) else { return Ok(None) };
        if length > HELLO_MAX {
            return Err(TlsError::HelloTooLong);
        }
        let Some(message) = bytes.get(MESSAGE_HEADER..length) else { return Ok(None) };
        let fields =
            Fields::parse(message).ok_or_else(|| TlsError::NotTls("an invalid ClientHello".to_owned()))?;
        self.requested = fields.host_name();
        // The library would accept a client that offers no protocol at all.
        let ssl = match context.as_ref().filter(|_| fields.offers_protocol(ALPN)) {
            Some(context) => context.quic_ssl(self.requested.as_deref(), &fields)?,
            None => None,
        };
        let Some((ssl, verification)) = ssl else {
            self.output.alert = Some(NO_APPLICATION_PROTOCOL);
            return Err(TlsError::Handshake("the client or its site has no HTTP/3".to_owned()));
        };
        let hello = std::mem::take(bytes);
        self.verification = verification;
        self.state = State::Running(Handshake::new(ssl, std::mem::take(own_parameters))?);
        Ok(Some(hello))
    }

    /// Advances to the next level, if both of its secrets are known.
    fn next_secrets(&mut self) -> Option<Secrets> {
        let secret = |of: &[Option<_>; 3]| {
            Some(Secret { suite: self.suite?, bytes: of.get(self.level + 1)?.clone()? })
        };
        let secrets =
            Secrets { own: secret(&self.output.own_secrets)?, peer: secret(&self.output.peer_secrets)? };
        self.level += 1;
        Some(secrets)
    }
}

fn alert(description: u8) -> TransportError {
    TransportError { code: TransportErrorCode::crypto(description), frame: None, reason: String::new() }
}

impl crypto::Session for Session {
    fn read_handshake(&mut self, input: &[u8]) -> Result<bool, TransportError> {
        // A client has no message to send after its Finished (RFC 9001 sections 4.4 and 6).
        let progress =
            self.progress.as_mut().filter(|progress| !matches!(progress.state, State::Done | State::Failed));
        let progress = progress.ok_or_else(|| alert(UNEXPECTED_MESSAGE))?;
        match progress.read(input, &mut self.peer_parameters) {
            Ok(None) => Ok(false),
            Ok(Some(established)) => {
                progress.acceptor.exchange().result = Some(Ok(established));
                Ok(true)
            }
            Err(error) => {
                let own =
                    if error == TlsError::UnrecognizedName { UNRECOGNIZED_NAME } else { HANDSHAKE_FAILURE };
                let description = progress.output.alert.unwrap_or(own);
                progress.state = State::Failed;
                progress.acceptor.exchange().result =
                    Some(Err(Failed { error, requested: progress.requested.take() }));
                Err(alert(description))
            }
        }
    }

    fn write_handshake(&mut self, into: &mut Vec<u8>) -> Option<Keys> {
        let progress = self.progress.as_mut()?;
        into.append(&mut progress.output.messages[progress.level]);
        if progress.level == APPLICATION && matches!(progress.state, State::Done) {
            self.progress = None;
            return None;
        }
        Some(self.secrets.insert(progress.next_secrets()?).keys())
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        self.secrets.as_mut().map(Secrets::update)
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        let read = |mut bytes| TransportParameters::read(Side::Server, &mut bytes);
        Ok(self.peer_parameters.as_deref().map(read).transpose()?)
    }

    fn is_handshaking(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| !matches!(progress.state, State::Done))
    }

    fn initial_keys(&self, id: &ConnectionId, _side: Side) -> Keys {
        Secrets::initial(id).keys()
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        None
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        None
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        None
    }

    fn early_data_accepted(&self) -> Option<bool> {
        None
    }

    /// Only clients get a Retry.
    fn is_valid_retry(&self, _: &ConnectionId, _: &[u8], _: &[u8]) -> bool {
        false
    }

    fn export_keying_material(
        &self,
        _: &mut [u8],
        _: &[u8],
        _: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        Err(ExportKeyingMaterialError)
    }
}
