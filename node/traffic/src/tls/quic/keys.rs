//! The keys that protect QUIC's packets and their headers (RFC 9001 section 5), and the records of TLS 1.3.

use bytes::BytesMut;
use quinn_proto::crypto::{CryptoError, HeaderKey, KeyPair, Keys, PacketKey};
use ring::{aead, hkdf};
use zeroize::Zeroizing;

pub(super) const TAG_LEN: usize = 16;
const SAMPLE_LEN: usize = 16;
/// The sample begins behind the longest packet number.
const SAMPLE_OFFSET: usize = 4;

/// The constants of version 1 (sections 5.2 and 5.8).
const INITIAL_SALT: [u8; 20] = [
    0x38, 0x76, 0x2c, 0xf7, 0xf5, 0x59, 0x34, 0xb3, 0x4d, 0x17, 0x9a, 0xe6, 0xa4, 0xc8, 0x0c, 0xad, 0xcc,
    0xbb, 0x7f, 0x0a,
];
const RETRY_KEY: [u8; 16] = 0xbe0c_690b_9f66_575a_1d76_6b54_e368_c84e_u128.to_be_bytes();
const RETRY_NONCE: [u8; aead::NONCE_LEN] =
    [0x46, 0x15, 0x99, 0xd3, 0x5d, 0x63, 0x2b, 0xf2, 0x23, 0x98, 0x25, 0xbb];

/// Why deriving and using a key cannot fail.
const FIXED_LENGTHS: &str = "the suite defines all lengths";

/// A cipher suite of TLS 1.3.
#[derive(Clone, Copy)]
pub(super) struct Suite {
    aead: &'static aead::Algorithm,
    header: &'static aead::quic::Algorithm,
    hkdf: hkdf::Algorithm,
}

static AES_128: Suite =
    Suite { aead: &aead::AES_128_GCM, header: &aead::quic::AES_128, hkdf: hkdf::HKDF_SHA256 };

impl Suite {
    pub(super) fn named(name: &str) -> Option<Self> {
        let (aead, header, hkdf) = match name {
            "TLS_AES_128_GCM_SHA256" => return Some(AES_128),
            "TLS_AES_256_GCM_SHA384" => (&aead::AES_256_GCM, &aead::quic::AES_256, hkdf::HKDF_SHA384),
            "TLS_CHACHA20_POLY1305_SHA256" => {
                (&aead::CHACHA20_POLY1305, &aead::quic::CHACHA20, hkdf::HKDF_SHA256)
            }
            _ => return None,
        };
        Some(Self { aead, header, hkdf })
    }
}

struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// HKDF-Expand-Label (RFC 8446 section 7.1).
fn expand(key: &hkdf::Prk, label: &str, length: usize) -> Zeroizing<Vec<u8>> {
    const PREFIX: &[u8] = b"tls13 ";
    let info = [&[0, length as u8, (PREFIX.len() + label.len()) as u8], PREFIX, label.as_bytes(), &[0]];
    let mut output = Zeroizing::new(vec![0; length]);
    key.expand(&info, Length(length)).and_then(|it| it.fill(&mut output)).expect(FIXED_LENGTHS);
    output
}

/// The traffic secret of one direction.
pub(super) struct Secret {
    pub(super) suite: Suite,
    pub(super) bytes: Zeroizing<Vec<u8>>,
}

impl Secret {
    fn expand(&self, label: &str, length: usize) -> Zeroizing<Vec<u8>> {
        expand(&hkdf::Prk::new_less_safe(self.suite.hkdf, &self.bytes), label, length)
    }

    fn cipher(&self, key_label: &str, iv_label: &str) -> Cipher {
        let mut iv = [0; aead::NONCE_LEN];
        iv.copy_from_slice(&self.expand(iv_label, aead::NONCE_LEN));
        Cipher::new(self.suite.aead, &self.expand(key_label, self.suite.aead.key_len()), iv)
    }

    #[cfg(not(feature = "fast-tls"))]
    pub(super) fn record_key(&self) -> Cipher {
        self.cipher("key", "iv")
    }

    fn packet_key(&self) -> Box<dyn PacketKey> {
        Box::new(self.cipher("quic key", "quic iv"))
    }

    fn header_key(&self) -> Box<dyn HeaderKey> {
        let key = self.expand("quic hp", self.suite.header.key_len());
        Box::new(HeaderProtection(
            aead::quic::HeaderProtectionKey::new(self.suite.header, &key).expect(FIXED_LENGTHS),
        ))
    }
}

/// The secrets of both directions.
pub(super) struct Secrets {
    pub(super) own: Secret,
    pub(super) peer: Secret,
}

impl Secrets {
    /// The secrets of a server for the ID that a client has chosen.
    pub(super) fn initial(id: &[u8]) -> Self {
        let root = hkdf::Salt::new(AES_128.hkdf, &INITIAL_SALT).extract(id);
        let length = hkdf::KeyType::len(&AES_128.hkdf);
        let secret = |label| Secret { suite: AES_128, bytes: expand(&root, label, length) };
        Self { own: secret("server in"), peer: secret("client in") }
    }

    pub(super) fn keys(&self) -> Keys {
        Keys {
            header: KeyPair { local: self.own.header_key(), remote: self.peer.header_key() },
            packet: self.packet_keys(),
        }
    }

    /// Advances to the secrets of the next key phase (section 6.1), and returns its keys.
    pub(super) fn update(&mut self) -> KeyPair<Box<dyn PacketKey>> {
        for secret in [&mut self.own, &mut self.peer] {
            secret.bytes = secret.expand("quic ku", secret.bytes.len());
        }
        self.packet_keys()
    }

    fn packet_keys(&self) -> KeyPair<Box<dyn PacketKey>> {
        KeyPair { local: self.own.packet_key(), remote: self.peer.packet_key() }
    }
}

/// The integrity tag of a Retry packet.
pub(super) fn retry_tag(original_id: &[u8], packet: &[u8]) -> [u8; TAG_LEN] {
    let pseudo_packet = [&[original_id.len() as u8], original_id, packet].concat();
    let mut tag = [0; TAG_LEN];
    tag.copy_from_slice(
        Cipher::new(AES_128.aead, &RETRY_KEY, RETRY_NONCE).seal(0, &pseudo_packet, &mut []).as_ref(),
    );
    tag
}

pub(super) struct Cipher {
    key: aead::LessSafeKey,
    iv: [u8; aead::NONCE_LEN],
}

impl Cipher {
    fn new(algorithm: &'static aead::Algorithm, key: &[u8], iv: [u8; aead::NONCE_LEN]) -> Self {
        Self { key: aead::LessSafeKey::new(aead::UnboundKey::new(algorithm, key).expect(FIXED_LENGTHS)), iv }
    }

    fn nonce(&self, number: u64) -> aead::Nonce {
        let mut nonce = self.iv;
        for (byte, other) in nonce[4..].iter_mut().zip(number.to_be_bytes()) {
            *byte ^= other;
        }
        aead::Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&self, number: u64, header: &[u8], payload: &mut [u8]) -> aead::Tag {
        let tag = self.key.seal_in_place_separate_tag(self.nonce(number), aead::Aad::from(header), payload);
        tag.expect("a packet is far below the cipher's limit")
    }
}

impl PacketKey for Cipher {
    fn encrypt(&self, number: u64, packet: &mut [u8], header_length: usize) {
        let (header, rest) = packet.split_at_mut(header_length);
        let (payload, tag) = rest.split_at_mut(rest.len() - TAG_LEN);
        tag.copy_from_slice(self.seal(number, header, payload).as_ref());
    }

    fn decrypt(&self, number: u64, header: &[u8], payload: &mut BytesMut) -> Result<(), CryptoError> {
        let length = self.key.open_in_place(self.nonce(number), aead::Aad::from(header), payload)?.len();
        payload.truncate(length);
        Ok(())
    }

    fn tag_len(&self) -> usize {
        TAG_LEN
    }

    /// The lowest limits of the three ciphers (section 6.6).
    fn confidentiality_limit(&self) -> u64 {
        1 << 23
    }

    fn integrity_limit(&self) -> u64 {
        1 << 36
    }
}

struct HeaderProtection(aead::quic::HeaderProtectionKey);

impl HeaderProtection {
    /// Section 5.4.1. The caller has checked that the packet is long enough for the sample.
    fn toggle(&self, number_at: usize, packet: &mut [u8], is_protected: bool) {
        let mask = self.0.new_mask(&packet[number_at + SAMPLE_OFFSET..][..SAMPLE_LEN]).expect(FIXED_LENGTHS);
        let before = packet[0];
        let is_long = before & 0x80 != 0;
        packet[0] ^= mask[0] & if is_long { 0x0f } else { 0x1f };
        let plain = if is_protected { packet[0] } else { before };
        let number_length = usize::from(plain & 0x03) + 1;
        for (byte, mask) in packet[number_at..][..number_length].iter_mut().zip(&mask[1..]) {
            *byte ^= mask;
        }
    }
}

impl HeaderKey for HeaderProtection {
    fn decrypt(&self, number_at: usize, packet: &mut [u8]) {
        self.toggle(number_at, packet, true);
    }

    fn encrypt(&self, number_at: usize, packet: &mut [u8]) {
        self.toggle(number_at, packet, false);
    }

    fn sample_size(&self) -> usize {
        SAMPLE_LEN
    }
}
