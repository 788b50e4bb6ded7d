//! The handshake with AWS-LC, which has an interface for QUIC.

use cygnet_netlink::tls::ssl::quic;
use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslRef};

use super::Output;
use crate::tls::error::TlsError;

pub(super) struct Handshake(Ssl);

impl Handshake {
    pub(super) fn new(mut ssl: Ssl, own_parameters: Vec<u8>) -> Result<Self, ErrorStack> {
        quic::begin(&mut ssl, &own_parameters)?;
        Ok(Self(ssl))
    }

    pub(super) fn ssl(&self) -> &SslRef {
        &self.0
    }

    pub(super) fn peer_parameters(&self) -> Option<Vec<u8>> {
        quic::peer_parameters(&self.0).map(<[u8]>::to_vec)
    }

    /// Passes the client's next bytes to the library. Returns whether the handshake is complete.
    pub(super) fn advance(&mut self, input: &[u8], output: &mut Output) -> Result<bool, TlsError> {
        let (produced, result) = quic::advance(&mut self.0, input);
        for item in produced {
            match item {
                quic::Output::Secret { level, is_own: true, bytes } => {
                    output.own_secrets[level] = Some(bytes.into())
                }
                quic::Output::Secret { level, bytes, .. } => output.peer_secrets[level] = Some(bytes.into()),
                quic::Output::Messages { level, bytes } => output.messages[level].extend(bytes),
                quic::Output::Alert(alert) => output.alert = Some(alert),
            }
        }
        match result {
            Ok(()) => Ok(true),
            Err(failure) if failure.code == ErrorCode::WANT_READ => Ok(false),
            Err(failure) => Err(TlsError::of_failure(&self.0, &failure, false)),
        }
    }
}
