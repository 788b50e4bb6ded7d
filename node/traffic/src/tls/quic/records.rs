//! The handshake with OpenSSL, which had no interface for QUIC before version 3.5.
//!
//! The library speaks ordinary TLS 1.3 into memory. Its key log yields the secrets, with which this module adds and
//! removes the records. A custom extension carries the transport parameters.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::OnceLock;

use bytes::BytesMut;
use cygnet_netlink::tls::ssl::end_with_certificate;
use data_encoding::HEXLOWER_PERMISSIVE;
use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{ErrorCode, ExtensionContext, Ssl, SslContextBuilder, SslOptions, SslRef};
use parking_lot::Mutex;
use quinn_proto::crypto::PacketKey;
use zeroize::Zeroizing;

use super::keys::{Cipher, Secret, Suite, TAG_LEN};
use super::{APPLICATION, HANDSHAKE, INITIAL, Output};
use crate::tls::error::TlsError;

const EXTENSION_TRANSPORT_PARAMETERS: u16 = 0x39;
const RECORD_ALERT: u8 = 21;
const RECORD_HANDSHAKE: u8 = 22;
const RECORD_PROTECTED: u8 = 23;
const RECORD_HEADER_LEN: usize = 5;
const RECORD_MAX: usize = 1 << 14;
const MESSAGE_FINISHED: u8 = 20;

/// What the library's callbacks exchange with the handshake.
#[derive(Default)]
struct Notes {
    own_parameters: Vec<u8>,
    peer_parameters: Option<Vec<u8>>,
    own_secrets: [Option<Zeroizing<Vec<u8>>>; 3],
    peer_secrets: [Option<Zeroizing<Vec<u8>>>; 3],
}

fn notes_index() -> Result<Index<Ssl, Mutex<Notes>>, ErrorStack> {
    static INDEX: OnceLock<Index<Ssl, Mutex<Notes>>> = OnceLock::new();
    if let Some(index) = INDEX.get() {
        return Ok(*index);
    }
    let index = Ssl::new_ex_index()?;
    Ok(*INDEX.get_or_init(|| index))
}

fn with_notes<T>(ssl: &SslRef, change: impl FnOnce(&mut Notes) -> T) -> Option<T> {
    let notes = ssl.ex_data(notes_index().ok()?)?;
    Some(change(&mut notes.lock()))
}

/// Adds the callbacks to a context that serves only QUIC.
pub(in crate::tls) fn prepare(context: &mut SslContextBuilder) -> Result<(), ErrorStack> {
    // RFC 9001 section 8.4.
    context.clear_options(SslOptions::ENABLE_MIDDLEBOX_COMPAT);
    context.set_keylog_callback(|ssl, line| {
        with_notes(ssl, |notes| notes.read_key_log(line));
    });
    context.add_custom_ext(
        EXTENSION_TRANSPORT_PARAMETERS,
        ExtensionContext::CLIENT_HELLO | ExtensionContext::TLS1_3_ENCRYPTED_EXTENSIONS,
        |ssl, _, _| {
            // The stream lends its session to no other caller, and by now a resumption is known.
            end_with_certificate(ssl);
            Ok(with_notes(ssl, |notes| notes.own_parameters.clone()))
        },
        |ssl, _, data, _| {
            with_notes(ssl, |notes| notes.peer_parameters = Some(data.to_vec()));
            Ok(())
        },
    )
}

impl Notes {
    /// A line has the name of a secret, the client's random number, and the secret.
    fn read_key_log(&mut self, line: &str) {
        let mut words = line.split(' ');
        let slot = match words.next() {
            Some("SERVER_HANDSHAKE_TRAFFIC_SECRET") => &mut self.own_secrets[HANDSHAKE],
            Some("CLIENT_HANDSHAKE_TRAFFIC_SECRET") => &mut self.peer_secrets[HANDSHAKE],
            Some("SERVER_TRAFFIC_SECRET_0") => &mut self.own_secrets[APPLICATION],
            Some("CLIENT_TRAFFIC_SECRET_0") => &mut self.peer_secrets[APPLICATION],
            _ => return,
        };
        *slot =
            words.nth(1).and_then(|hex| HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()).map(Zeroizing::new);
    }
}

#[derive(Default)]
struct Wire {
    input: VecDeque<u8>,
    output: Vec<u8>,
}

impl Read for Wire {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.input.read(into) }
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The key of the records in one direction, with the number of the next one.
struct RecordKey {
    cipher: Cipher,
    number: u64,
}

impl RecordKey {
    fn new(suite: Option<Suite>, secret: Option<&Zeroizing<Vec<u8>>>) -> Option<Self> {
        Some(Self { cipher: Secret { suite: suite?, bytes: secret?.clone() }.record_key(), number: 0 })
    }

    fn seal(&mut self, messages: &[u8]) -> Vec<u8> {
        let mut record = record(RECORD_PROTECTED, &[messages, &[RECORD_HANDSHAKE], &[0; TAG_LEN]].concat());
        self.cipher.encrypt(self.number, &mut record, RECORD_HEADER_LEN);
        self.number += 1;
        record
    }

    /// Returns the inner type, and leaves the content in `body`. The library adds no padding.
    fn open(&mut self, header: &[u8], body: &mut BytesMut) -> Option<u8> {
        self.cipher.decrypt(self.number, header, body).ok()?;
        self.number += 1;
        body.split_off(body.len().checked_sub(1)?).first().copied()
    }
}

fn record(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind, 3, 3], (body.len() as u16).to_be_bytes().as_slice(), body].concat()
}

pub(super) struct Handshake {
    stream: openssl::ssl::SslStream<Wire>,
    /// `None` while the client's messages are those of the level Initial.
    inbound: Option<RecordKey>,
    /// The level of the library's next protected record, and its key once one has come.
    level: usize,
    outbound: Option<RecordKey>,
}

impl Handshake {
    pub(super) fn new(mut ssl: Ssl, own_parameters: Vec<u8>) -> Result<Self, ErrorStack> {
        ssl.set_ex_data(notes_index()?, Mutex::new(Notes { own_parameters, ..Notes::default() }));
        let stream = openssl::ssl::SslStream::new(ssl, Wire::default())?;
        Ok(Self { stream, inbound: None, level: HANDSHAKE, outbound: None })
    }

    pub(super) fn ssl(&self) -> &SslRef {
        self.stream.ssl()
    }

    pub(super) fn peer_parameters(&self) -> Option<Vec<u8>> {
        with_notes(self.ssl(), |notes| notes.peer_parameters.clone())?
    }

    /// Passes the client's next bytes to the library. Returns whether the handshake is complete.
    pub(super) fn advance(&mut self, input: &[u8], output: &mut Output) -> Result<bool, TlsError> {
        for messages in input.chunks(RECORD_MAX) {
            let record = match &mut self.inbound {
                Some(key) => key.seal(messages),
                None => record(RECORD_HANDSHAKE, messages),
            };
            self.stream.get_mut().input.extend(record);
        }
        let result = self.stream.do_handshake();
        let records = std::mem::take(&mut self.stream.get_mut().output);
        let is_readable = self.read_records(&records, output).is_some();
        match result {
            Err(error) if error.code() != ErrorCode::WANT_READ => {
                Err(TlsError::of(self.ssl(), &error, false))
            }
            _ if !is_readable => Err(TlsError::Library("its records cannot be read".to_owned())),
            result => Ok(result.is_ok()),
        }
    }

    /// Takes the new secrets, and sorts the library's messages into their levels.
    fn read_records(&mut self, mut records: &[u8], output: &mut Output) -> Option<()> {
        let suite = self.ssl().current_cipher().and_then(|cipher| Suite::named(cipher.name()));
        with_notes(self.ssl(), |notes| {
            output.own_secrets.clone_from(&notes.own_secrets);
            output.peer_secrets.clone_from(&notes.peer_secrets);
        });
        if self.inbound.is_none() {
            self.inbound = RecordKey::new(suite, output.peer_secrets[HANDSHAKE].as_ref());
        }
        while let Some(header) = records.split_off(..RECORD_HEADER_LEN) {
            let length = u16::from_be_bytes([header[3], header[4]]);
            let mut body = BytesMut::from(records.split_off(..usize::from(length))?);
            let (mut kind, mut level) = (header[0], INITIAL);
            if kind == RECORD_PROTECTED {
                level = self.level;
                if self.outbound.is_none() {
                    self.outbound = RecordKey::new(suite, output.own_secrets[level].as_ref());
                }
                kind = self.outbound.as_mut()?.open(header, &mut body)?;
            }
            match kind {
                RECORD_ALERT => output.alert = body.get(1).copied(),
                RECORD_HANDSHAKE => output.messages[level].extend_from_slice(&body),
                _ => {}
            }
            if level == HANDSHAKE && has_finished(&output.messages[HANDSHAKE]) {
                (self.level, self.outbound) = (APPLICATION, None);
            }
        }
        records.is_empty().then_some(())
    }
}

/// Whether a flight has its Finished message, after which the keys change.
fn has_finished(mut messages: &[u8]) -> bool {
    while let [kind, high, middle, low, rest @ ..] = messages {
        let Some(next) = rest.get(u32::from_be_bytes([0, *high, *middle, *low]) as usize..) else { break };
        if *kind == MESSAGE_FINISHED {
            return true;
        }
        messages = next;
    }
    false
}
