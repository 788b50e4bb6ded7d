//! The byte stream between two nodes: mutual TLS 1.3, or plain TCP if the operator has chosen it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use arc_swap::ArcSwap;
use cygnet_base::authority::{Who, verify_peer};
use openssl::error::ErrorStack;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslOptions, SslSessionCacheMode, SslVerifyMode, SslVersion};
use openssl::x509::X509;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_openssl::SslStream;

use super::credentials::Credentials;
use super::limits::HANDSHAKE_TIMEOUT;

/// Either kind of stream.
pub(super) trait Bytes: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Bytes for T {}

/// A connection to another node.
pub(super) struct Link {
    pub(super) bytes: Box<dyn Bytes>,
    /// The peer's authenticated identity, or why authentication failed; `None` on a plain link.
    pub(super) who: Option<Result<Who, String>>,
    /// The epoch that our hello has named.
    pub(super) epoch: u64,
}

/// The node's side of every encrypted link. Swapped as a whole when the certificate is renewed.
pub struct Security {
    current: ArcSwap<Current>,
}

pub(super) struct Current {
    pub(super) credentials: Credentials,
    context: SslContext,
}

impl Security {
    /// Builds the TLS context for these credentials.
    ///
    /// # Errors
    /// OpenSSL fails.
    pub fn new(credentials: Credentials) -> Result<Self, ErrorStack> {
        let context = context(Some(&credentials))?;
        Ok(Self { current: ArcSwap::from_pointee(Current { credentials, context }) })
    }

    /// This node's current certificate, key and authority, for use outside the links.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.current.load().credentials.clone()
    }

    pub(super) fn current(&self) -> Arc<Current> {
        self.current.load_full()
    }

    /// Sets the credentials for new connections; established ones continue.
    pub(super) fn replace(&self, credentials: Credentials) -> Result<(), ErrorStack> {
        let context = context(Some(&credentials))?;
        self.current.store(Arc::new(Current { credentials, context }));
        Ok(())
    }
}

/// Builds one context for both directions. The peer's certificate is verified after the handshake, so that a refusal
/// can carry a readable reason. Resumption is off, because it would skip that check.
fn context(credentials: Option<&Credentials>) -> Result<SslContext, ErrorStack> {
    let mut builder = SslContext::builder(SslMethod::tls())?;
    builder.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    builder.set_options(SslOptions::NO_TICKET);
    cygnet_netlink::tls::ssl::set_num_tickets(&mut builder, 0)?;
    builder.set_read_ahead(true);
    builder.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
    if let Some(credentials) = credentials {
        builder.set_certificate(&credentials.certificate)?;
        builder.set_private_key(&credentials.key)?;
        builder.add_extra_chain_cert(credentials.authority.clone())?;
    }
    Ok(builder.build())
}

/// Runs the server side of the handshake.
pub(super) async fn accept(security: Option<&Security>, stream: TcpStream) -> io::Result<Link> {
    let Some(security) = security else { return Ok(Link { bytes: Box::new(stream), who: None, epoch: 0 }) };
    let current = security.current();
    let mut stream = SslStream::new(Ssl::new(&current.context)?, stream)?;
    timeout(HANDSHAKE_TIMEOUT, Pin::new(&mut stream).accept()).await?.map_err(io::Error::other)?;
    Ok(verified(stream, &current.credentials.authority))
}

/// Runs the client side of the handshake.
pub(super) async fn connect(security: Option<&Security>, stream: TcpStream) -> io::Result<Link> {
    let Some(security) = security else { return Ok(Link { bytes: Box::new(stream), who: None, epoch: 0 }) };
    let current = security.current();
    let mut stream = SslStream::new(Ssl::new(&current.context)?, stream)?;
    timeout(HANDSHAKE_TIMEOUT, Pin::new(&mut stream).connect()).await?.map_err(io::Error::other)?;
    Ok(verified(stream, &current.credentials.authority))
}

fn verified(stream: SslStream<TcpStream>, authority: &X509) -> Link {
    let who = match stream.ssl().peer_certificate() {
        Some(certificate) => verify_peer(&certificate, authority),
        None => Err("it shows no certificate".to_owned()),
    };
    Link { bytes: Box::new(stream), who: Some(who), epoch: 0 }
}

/// Connects for a node that has no certificate yet, and trusts the authority with this fingerprint.
pub(super) async fn connect_pinned(fingerprint: [u8; 32], stream: TcpStream) -> io::Result<(Link, X509)> {
    let context = context(None)?;
    let mut stream = SslStream::new(Ssl::new(&context)?, stream)?;
    timeout(HANDSHAKE_TIMEOUT, Pin::new(&mut stream).connect()).await?.map_err(io::Error::other)?;
    let shown = stream.ssl().peer_cert_chain();
    let pinned = |certificate: &&openssl::x509::X509Ref| {
        cygnet_base::authority::fingerprint(certificate).is_ok_and(|found| found == fingerprint)
    };
    let authority = shown.and_then(|chain| chain.iter().find(pinned)).map(ToOwned::to_owned);
    let Some(authority) = authority else {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the node there does not belong to the cluster that made this token; check the address and the token",
        ));
    };
    let link = verified(stream, &authority);
    Ok((link, authority))
}
