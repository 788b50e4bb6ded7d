//! Any bytes as a client's part of the handshake of QUIC, which passes them to the library in TLS records. No bytes may
//! complete a handshake, because they cannot know its keys.

use std::io::{self, Read, Write};
use std::sync::{Arc, LazyLock};

use cygnet_config::model::TlsListen;
use cygnet_traffic::tls::quic::Acceptor;
use cygnet_traffic::tls::{ServerContext, TicketKeys};
use openssl::asn1::Asn1Time;
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::ssl::{Ssl, SslContext, SslMethod};
use openssl::x509::{X509Builder, X509NameBuilder};
use quinn_proto::Side;
use quinn_proto::crypto::ServerConfig;
use quinn_proto::transport_parameters::TransportParameters;

static CONTEXT: LazyLock<ServerContext> = LazyLock::new(|| {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(&certificate_and_key().expect("a certificate")).expect("a file");
    let listen = TlsListen { quic: true, ..TlsListen::new(file.path().to_owned()) };
    ServerContext::new(&listen, &Arc::new(TicketKeys::random().expect("keys")), &Arc::default())
        .expect("a context")
        .0
});

/// A valid ClientHello, without its record.
pub(crate) static HELLO: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let context = SslContext::builder(SslMethod::tls_client()).expect("a context").build();
    let (mut ssl, mut sent) = (Ssl::new(&context).expect("a session"), Sent::default());
    ssl.set_alpn_protos(b"\x02h3").expect("a protocol");
    assert!(ssl.connect(&mut sent).is_err());
    sent.0.split_off(5)
});

#[derive(Default)]
struct Sent(Vec<u8>);

impl Read for Sent {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl Write for Sent {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn certificate_and_key() -> Result<Vec<u8>, ErrorStack> {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    let key = PKey::from_ec_key(EcKey::generate(&group)?)?;
    let (mut builder, mut name) = (X509Builder::new()?, X509NameBuilder::new()?);
    name.append_entry_by_text("CN", "fuzz.test")?;
    let name = name.build();
    builder.set_subject_name(&name)?;
    builder.set_issuer_name(&name)?;
    builder.set_not_before(&*Asn1Time::days_from_now(0)?)?;
    builder.set_not_after(&*Asn1Time::days_from_now(30)?)?;
    builder.set_pubkey(&key)?;
    builder.sign(&key, MessageDigest::sha256())?;
    Ok([builder.build().to_pem()?, key.private_key_to_pem_pkcs8()?].concat())
}

/// Passes the pieces to a new handshake until one fails. Returns the number of bytes of the server's messages.
pub(crate) fn handshake<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> usize {
    let parameters = TransportParameters::read(Side::Client, &mut &[][..]).expect("all have defaults");
    let (mut session, mut messages) =
        (Arc::new(Acceptor::new(&CONTEXT)).start_session(1, &parameters), Vec::new());
    for piece in pieces {
        let Ok(is_complete) = session.read_handshake(piece) else { break };
        assert!(!is_complete);
        while session.write_handshake(&mut messages).is_some() {}
        let _ = session.transport_parameters();
    }
    assert!(session.is_handshaking());
    messages.len()
}

/// The entry point: the bytes as a hello, as changes to a valid one, and as the messages after it.
pub(crate) fn quic_tls(bytes: &[u8]) {
    let piece = bytes.first().map_or(1, |first| usize::from(*first) + 1);
    handshake(bytes.chunks(piece));
    let mut changed = HELLO.clone();
    for change in bytes.chunks_exact(3).take(4) {
        changed[usize::from(u16::from_be_bytes([change[0], change[1]])) % HELLO.len()] ^= change[2];
    }
    handshake(changed.chunks(piece).chain([bytes]));
    handshake([HELLO.as_slice()].into_iter().chain(bytes.chunks(piece)));
}
