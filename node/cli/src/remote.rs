//! Connects to a node on another machine: TLS with certificates on both sides.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use cygnet_base::authority::verify_peer;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_traffic::tls::pem;
use openssl::asn1::Asn1Time;
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{Ssl, SslContext, SslMethod, SslVerifyMode, SslVersion};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

/// Maximum length of an identity file, bytes. Two certificates and a P-256 key take some 2 KiB.
const IDENTITY_BYTES_MAX: usize = 64 * 1024;

/// The remedy for an unusable identity file.
const IDENTITY_REMEDY: &str = "`cygnet access create` on a node makes another one";

/// A node on another machine, and the identity for it.
#[derive(Clone, Debug)]
pub(super) struct RemoteNode {
    pub(super) address: String,
    /// The file that `cygnet access create` has written.
    pub(super) identity: PathBuf,
}

struct Identity {
    certificate: X509,
    key: PKey<Private>,
    authority: X509,
}

impl RemoteNode {
    /// Connects, and verifies that the peer is a node of the cluster.
    pub(super) async fn connect(&self) -> Result<SslStream<TcpStream>, ApiError> {
        let identity = Identity::parse(&self.identity, &read(&self.identity)?)?;
        let failed = |error: &dyn std::fmt::Display, remedy: &str| {
            let error = format!("cannot reach the node at {}: {error}", self.address);
            ApiError::new(ErrorCode::Unreachable, error, remedy)
        };
        let stream = TcpStream::connect(&self.address)
            .await
            .map_err(|error| failed(&error, "is it running, and does its file have [remote]?"))?;
        let internal = |error: ErrorStack| ApiError::new(ErrorCode::Error, error.to_string(), "");
        let ssl = identity.context().and_then(|context| Ssl::new(&context)).map_err(internal)?;
        let mut stream = SslStream::new(ssl, stream).map_err(internal)?;
        let other = "is it a node of the cluster that has made the identity?";
        Pin::new(&mut stream).connect().await.map_err(|error| failed(&error, other))?;
        let shown = stream.ssl().peer_certificate();
        let node = shown.ok_or_else(|| "it shows no certificate".to_owned());
        node.and_then(|shown| verify_peer(&shown, &identity.authority))
            .map_err(|error| failed(&error, other))?;
        Ok(stream)
    }
}

fn read(path: &Path) -> Result<Vec<u8>, ApiError> {
    let mut text = Vec::new();
    let limit = IDENTITY_BYTES_MAX as u64;
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut text));
    read.map(|_| text).map_err(|error| {
        ApiError::new(ErrorCode::Error, format!("cannot read {}: {error}", path.display()), IDENTITY_REMEDY)
    })
}

impl Identity {
    fn parse(path: &Path, text: &[u8]) -> Result<Self, ApiError> {
        let wrong = |what: String| {
            ApiError::new(ErrorCode::Error, format!("{}: {what}", path.display()), IDENTITY_REMEDY)
        };
        let blocks = pem::blocks(text);
        let certificates = X509::stack_from_pem(blocks.as_bytes()).unwrap_or_default();
        let key = PKey::private_key_from_pem_callback(blocks.as_bytes(), |_| Err(ErrorStack::get()));
        let (Ok([certificate, authority]), Ok(key)) = (<[X509; 2]>::try_from(certificates), key) else {
            return Err(wrong("it is no file of `cygnet access create`".to_owned()));
        };
        let now = Asn1Time::days_from_now(0).map_err(|error| wrong(error.to_string()))?;
        if *certificate.not_after() < now {
            return Err(wrong(format!("it has ended on {}", certificate.not_after())));
        }
        Ok(Self { certificate, key, authority })
    }

    fn context(&self) -> Result<SslContext, ErrorStack> {
        let mut builder = SslContext::builder(SslMethod::tls_client())?;
        builder.set_min_proto_version(Some(SslVersion::TLS1_3))?;
        builder.set_certificate(&self.certificate)?;
        builder.set_private_key(&self.key)?;
        let mut store = X509StoreBuilder::new()?;
        store.add_cert(self.authority.clone())?;
        builder.set_cert_store(store.build());
        builder.set_verify(SslVerifyMode::PEER);
        Ok(builder.build())
    }
}
