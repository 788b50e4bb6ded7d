use openssl::asn1::Asn1Time;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::ssl::{ErrorCode, Ssl, SslContext, SslMethod, SslVerifyMode};
use openssl::x509::X509;

use super::{Channel, TlsFailure, Wire, server};

/// The bytes in both directions that one side has sent and the other has not read.
#[derive(Default)]
struct Memory {
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Wire for Memory {
    fn read(&mut self, into: &mut [u8]) -> usize {
        let count = into.len().min(self.input.len());
        into[..count].copy_from_slice(&self.input[..count]);
        self.input.drain(..count);
        count
    }

    fn write(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
    }
}

/// A client and a server, each with its own buffers.
struct Pair([(Channel, Memory); 2]);

impl Pair {
    fn new(of_server: &SslContext) -> Self {
        let mut of_client = SslContext::builder(SslMethod::tls_client()).unwrap();
        of_client.set_verify(SslVerifyMode::NONE);
        let mut client = Ssl::new(&of_client.build()).unwrap();
        client.set_connect_state();
        let sessions = [client, server(of_server).unwrap()];
        Self(sessions.map(|ssl| (Channel::new(ssl).unwrap(), Memory::default())))
    }

    /// Lets each side send one flight. Returns whether both handshakes are complete.
    fn step(&mut self) -> bool {
        let mut done = true;
        for from in [0, 1] {
            let (channel, memory) = &mut self.0[from];
            match channel.handshake(memory) {
                Ok(()) => {}
                Err(TlsFailure { code: ErrorCode::WANT_READ, .. }) => done = false,
                Err(failure) => panic!("{failure:?}"),
            }
            let flight = std::mem::take(&mut memory.output);
            self.0[1 - from].1.input.extend(flight);
        }
        done
    }

    /// Sends `plain` from one side to the other, and returns what arrives.
    fn pass(&mut self, from: usize, plain: &[u8]) -> Vec<u8> {
        let (channel, memory) = &mut self.0[from];
        assert_eq!(channel.write(memory, plain).unwrap(), plain.len());
        let records = std::mem::take(&mut memory.output);
        let (channel, memory) = &mut self.0[1 - from];
        memory.input.extend(records);
        let mut got = vec![0; plain.len() + 1];
        let count = channel.read(memory, &mut got).unwrap();
        got.truncate(count);
        got
    }
}

/// A server context that accepts these groups for key exchange, whatever the machine's openssl.cnf says.
fn context(groups: &str) -> SslContext {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
    let key = PKey::from_ec_key(EcKey::generate(&group).unwrap()).unwrap();
    let mut certificate = X509::builder().unwrap();
    certificate.set_not_before(&Asn1Time::days_from_now(0).unwrap()).unwrap();
    certificate.set_not_after(&Asn1Time::days_from_now(1).unwrap()).unwrap();
    certificate.set_pubkey(&key).unwrap();
    certificate.sign(&key, MessageDigest::sha256()).unwrap();
    let mut context = SslContext::builder(SslMethod::tls_server()).unwrap();
    context.set_groups_list(groups).unwrap();
    context.set_certificate(&certificate.build()).unwrap();
    context.set_private_key(&key).unwrap();
    context.build()
}

#[test]
fn interleaved_sessions_of_a_thread_do_not_mix_data() {
    let context = context("X25519:P-256");
    let mut pairs: Vec<Pair> = (0..5).map(|_| Pair::new(&context)).collect();
    // All handshakes are in progress at the same time; one ends there.
    pairs.iter_mut().for_each(|pair| assert!(!pair.step()));
    drop(pairs.pop());
    let mut steps = 0;
    while pairs.iter_mut().map(Pair::step).filter(|done| !done).count() > 0 {
        steps += 1;
        assert!(steps < 10, "no end of the handshakes");
    }
    for (number, pair) in pairs.iter_mut().enumerate() {
        let text = format!("this is for {number}");
        for from in [0, 1] {
            assert_eq!(pair.pass(from, text.as_bytes()), text.as_bytes());
        }
    }
}

#[test]
#[cfg(not(feature = "fast-tls"))]
fn session_continues_after_its_key_exchange_secrets_are_freed() {
    for group in ["X25519", "P-256"] {
        let mut pair = Pair::new(&context(group));
        while !pair.step() {}
        let there = |pair: &mut Pair| {
            let keys = super::exchanged(pair.0[1].0.ssl_mut());
            keys.iter().flatten().filter(|key| key.public_key_to_der().is_ok()).count()
        };
        assert_eq!(there(&mut pair), 2, "the library has them: {group}");
        super::forget_exchange(pair.0[1].0.ssl_mut());
        assert_eq!(there(&mut pair), 0, "{group}");
        assert_eq!(
            (pair.pass(0, b"question"), pair.pass(1, b"answer")),
            (b"question".to_vec(), b"answer".to_vec())
        );
    }
}
