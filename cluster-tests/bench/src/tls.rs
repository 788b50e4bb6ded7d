//! The TLS client of the load: one key exchange, one cipher, so that every contender has the same to do.

use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use cygnet_lab::identity::NAME;
use cygnet_netlink::tls::resumption::Resumption;
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslMethod, SslOptions, SslSessionCacheMode, SslStream, SslVerifyMode,
    SslVersion,
};
use openssl::x509::X509;

use super::workload::Handshake;

/// The group that browsers prefer, and P-256 for Pen, which knows no other.
pub(super) const GROUPS: &str = "X25519:P-256";
pub(super) const CIPHERS_13: &str = "TLS_AES_128_GCM_SHA256";
const CIPHERS_12: &str = "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-AES128-GCM-SHA256";
/// `SSL_OP_IGNORE_UNEXPECTED_EOF` of openssl/ssl.h from 3.0 on. 1.1.1 has no such flag, and needs none.
const IGNORE_UNEXPECTED_EOF: u64 = 1 << 7;

/// Opens TLS connections.
#[derive(Clone)]
pub(super) struct Client {
    context: SslContext,
}

impl Client {
    /// A client for handshakes of this kind. It does not verify certificates; [`presented`] does that once.
    pub(super) fn new(handshake: Handshake) -> Result<Self> {
        let version = match handshake {
            Handshake::Full13 | Handshake::Resumed13 => SslVersion::TLS1_3,
            Handshake::Resumed12 => SslVersion::TLS1_2,
        };
        let mut builder = SslContextBuilder::new(SslMethod::tls_client())?;
        builder.set_min_proto_version(Some(version))?;
        builder.set_max_proto_version(Some(version))?;
        builder.set_groups_list(GROUPS)?;
        cygnet_netlink::tls::ssl::set_ciphersuites(&mut builder, CIPHERS_13)?;
        builder.set_cipher_list(CIPHERS_12)?;
        builder.set_verify(SslVerifyMode::NONE);
        builder.set_session_cache_mode(SslSessionCacheMode::OFF);
        // Pen closes without close_notify; the length of the response shows that nothing is missing.
        builder.set_options(SslOptions::from_bits_truncate(IGNORE_UNEXPECTED_EOF));
        builder.set_read_ahead(true); // fewer reads on our side
        Ok(Self { context: builder.build() })
    }

    /// A connection that offers only HTTP/2, before its handshake.
    pub(super) fn for_http2(&self) -> Result<Ssl> {
        let mut ssl = Ssl::new(&self.context)?;
        ssl.set_hostname(NAME)?;
        ssl.set_alpn_protos(b"\x02h2")?;
        Ok(ssl)
    }

    /// A full handshake over `stream`, which selects HTTP/2.
    pub(super) fn connect_http2(&self, stream: TcpStream) -> Result<SslStream<TcpStream>> {
        let stream = handshake_with(self.for_http2()?, stream)?;
        ensure!(stream.ssl().selected_alpn_protocol() == Some(b"h2"), "the proxy has not selected HTTP/2");
        Ok(stream)
    }

    /// A full handshake over `stream`.
    pub(super) fn connect(&self, stream: TcpStream) -> Result<SslStream<TcpStream>> {
        let stream = handshake_with(Ssl::new(&self.context)?, stream)?;
        ensure!(!stream.ssl().session_reused(), "resumed, where a full handshake was meant");
        Ok(stream)
    }
}

/// A handshake that resumes; an error when the server prefers a full one.
pub(super) fn resume(session: &Resumption, stream: TcpStream) -> Result<SslStream<TcpStream>> {
    let stream = handshake_with(session.offer()?, stream)?;
    ensure!(stream.ssl().session_reused(), "a full handshake, where a resumed one was meant");
    Ok(stream)
}

fn handshake_with(mut ssl: Ssl, stream: TcpStream) -> Result<SslStream<TcpStream>> {
    ssl.set_hostname(NAME)?;
    let mut stream = SslStream::new(ssl, stream)?;
    stream.connect().context("TLS handshake")?;
    Ok(stream)
}

/// Whether the server has shown `certificate`.
pub(super) fn presented(stream: &SslStream<TcpStream>, certificate: &X509) -> Result<()> {
    let shown = stream.ssl().peer_certificate().context("no certificate")?;
    ensure!(shown.to_der()? == certificate.to_der()?, "another certificate than the configured one");
    Ok(())
}
