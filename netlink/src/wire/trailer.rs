//! The authentication trailer that keepalived 2.4 can append to a VRRP advertisement (`auth_hmac`). There is
//! no RFC; this follows keepalived 2.4.2 and later. 2.4.0 and 2.4.1 signed the checksum as well, and are not
//! supported.
//!
//! The trailer proves that the sender knows the key, and tells when the advertisement was made. This exposes
//! forged and replayed advertisements, whatever way they took. It is part of the IP payload, but not of the
//! VRRP message.

use std::fmt;
use std::hint::black_box;
use std::net::IpAddr;
use std::time::Duration;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use thiserror::Error;

/// 28 bytes:
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |   Type (1)    |    Key ID     |         Reserved (0)          |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                Seconds since 1970, UTC                        |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |       Fraction (1/65536 s)    |           Counter             |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |            HMAC-SHA256, its first 16 bytes                    |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// The HMAC covers, in this order: the address family (4 or 6), the version of VRRP, the VRID, a zero, the source address
/// (16 bytes; IPv4 in the first four), the advertisement with its checksum as zero, the trailer with its HMAC as zero.
/// It leaves out the destination, so that all unicast peers get the same trailer.
mod field {
    use std::ops::Range;

    pub(super) const TYPE: usize = 0;
    pub(super) const KEY: usize = 1;
    pub(super) const RESERVED: Range<usize> = 2..4;
    pub(super) const STAMP: Range<usize> = 4..12;
    pub(super) const HMAC: Range<usize> = 12..28;
}

/// The length of the trailer, bytes.
pub const LENGTH: usize = 28;
/// The only type in use.
pub const TYPE: u8 = 1;
/// The shortest key, bytes: keepalived's limit, and the length of the digest (RFC 2104 section 3 discourages less).
pub const KEY_BYTES_MIN: usize = 32;
/// The longest key, bytes: keepalived's limit, and the block of SHA-256 (RFC 2104: a longer one is no stronger).
pub const KEY_BYTES_MAX: usize = 64;

const HMAC_LENGTH: usize = 16;
const DIGEST_LENGTH: usize = 32;
/// The position of the checksum in a VRRP message (RFC 9568 section 5.2, RFC 3768 section 5.1).
const CHECKSUM: std::ops::Range<usize> = 6..8;

/// The reason why a key is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The identifier 0.
    #[error("the identifier 0 is not allowed; use 1 to 255")]
    Id,
    /// The secret is too short or too long; this is its length in bytes.
    #[error("the key has {0} bytes, not {KEY_BYTES_MIN} to {KEY_BYTES_MAX}")]
    Length(usize),
}

/// A key with its identifier. The secret never appears in debug output, and is overwritten when dropped.
#[derive(Clone)]
pub struct Key {
    id: u8,
    secret: Box<[u8]>,
}

impl Key {
    /// A key.
    ///
    /// # Errors
    /// The identifier is not 1..=255, or the secret is not [`KEY_BYTES_MIN`] to [`KEY_BYTES_MAX`] bytes long.
    pub fn new(id: u8, secret: &[u8]) -> Result<Self, KeyError> {
        if id == 0 {
            return Err(KeyError::Id);
        }
        if !(KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&secret.len()) {
            return Err(KeyError::Length(secret.len()));
        }
        Ok(Self { id, secret: secret.into() })
    }

    /// The secret, for configuration files only.
    #[must_use]
    pub fn secret(&self) -> &[u8] {
        &self.secret
    }

    /// The identifier, 1..=255, which is sent in clear text.
    #[must_use]
    pub fn id(&self) -> u8 {
        self.id
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
            && self.secret.len() == other.secret.len()
            && openssl::memcmp::eq(&self.secret, &other.secret)
    }
}

impl Eq for Key {}

impl Drop for Key {
    fn drop(&mut self) {
        self.secret.fill(0);
        // Keeps the compiler from removing the overwrite, as the bytes are never read afterwards.
        black_box(&self.secret);
    }
}

/// The time of an advertisement, in the format of the trailer: seconds since 1970 (32 bits), 1/65536 s (16),
/// a counter (16). It increases with each advertisement of a sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stamp(pub u64);

impl Stamp {
    /// The stamp for this time since 1970, UTC. The seconds wrap around in 2106, and comparisons take that
    /// into account.
    #[must_use]
    pub fn at(utc: Duration) -> Self {
        let seconds = u64::from(utc.as_secs() as u32);
        let fraction = (u64::from(utc.subsec_nanos()) << 16) / 1_000_000_000;
        Self(seconds << 32 | fraction << 16)
    }

    /// The next greater stamp.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }

    /// Whether this stamp is later than `other`, by serial number arithmetic (RFC 1982).
    #[must_use]
    pub fn is_after(self, other: Self) -> bool {
        self.0.wrapping_sub(other.0) as i64 > 0
    }

    /// How many seconds the stamp is ahead of this time since 1970, UTC. Negative if it is behind.
    #[must_use]
    pub fn ahead_s(self, utc: Duration) -> i32 {
        ((self.0 >> 32) as u32).wrapping_sub(utc.as_secs() as u32) as i32
    }
}

/// The trailer of an advertisement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailer {
    /// The identifier of the signing key. 0 is never valid.
    pub key: u8,
    /// When the advertisement was made.
    pub stamp: Stamp,
    hmac: [u8; HMAC_LENGTH],
}

impl Trailer {
    /// Reads a trailer. `None`: the type is not 1, or reserved bits are set. The HMAC is not checked here: see
    /// [`Trailer::verify`].
    #[must_use]
    pub fn parse(bytes: &[u8; LENGTH]) -> Option<Self> {
        if bytes[field::TYPE] != TYPE || bytes[field::RESERVED] != [0; 2] {
            return None;
        }
        Some(Self {
            key: bytes[field::KEY],
            stamp: Stamp(u64::from_be_bytes(std::array::from_fn(|i| bytes[field::STAMP.start + i]))),
            hmac: std::array::from_fn(|i| bytes[field::HMAC.start + i]),
        })
    }

    /// The bytes that follow the advertisement.
    #[must_use]
    pub fn emit(&self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        bytes[field::TYPE] = TYPE;
        bytes[field::KEY] = self.key;
        bytes[field::STAMP].copy_from_slice(&self.stamp.0.to_be_bytes());
        bytes[field::HMAC].copy_from_slice(&self.hmac);
        bytes
    }

    /// Signs the advertisement `message`, which is sent from `source`. The signature does not cover its
    /// checksum.
    ///
    /// # Errors
    /// OpenSSL's own.
    pub fn sign(key: &Key, stamp: Stamp, source: IpAddr, message: &[u8]) -> Result<Self, ErrorStack> {
        let mut trailer = Self { key: key.id, stamp, hmac: [0; HMAC_LENGTH] };
        trailer.hmac = trailer.digest(key, source, message)?;
        Ok(trailer)
    }

    /// Whether this trailer was made for `message` from `source` with this key. The comparison takes constant
    /// time. Also false if OpenSSL fails.
    #[must_use]
    pub fn verify(&self, key: &Key, source: IpAddr, message: &[u8]) -> bool {
        self.key == key.id
            && self
                .digest(key, source, message)
                .is_ok_and(|expected| openssl::memcmp::eq(&expected, &self.hmac))
    }

    fn digest(&self, key: &Key, source: IpAddr, message: &[u8]) -> Result<[u8; HMAC_LENGTH], ErrorStack> {
        let (version, vrid) = (message.first().map_or(0, |first| first >> 4), message.get(1).copied());
        let mut address = [0; 16];
        let family = match source {
            IpAddr::V4(v4) => {
                address[..4].copy_from_slice(&v4.octets());
                4
            }
            IpAddr::V6(v6) => {
                address = v6.octets();
                6
            }
        };
        let mut signed = vec![family, version, vrid.unwrap_or_default(), 0];
        signed.extend_from_slice(&address);
        let at = signed.len();
        signed.extend_from_slice(message);
        if let Some(checksum) = signed.get_mut(at + CHECKSUM.start..at + CHECKSUM.end) {
            checksum.fill(0);
        }
        signed.extend_from_slice(&Self { hmac: [0; HMAC_LENGTH], ..*self }.emit());
        let key = PKey::hmac(&key.secret)?;
        let mut digest = [0; DIGEST_LENGTH];
        Signer::new(MessageDigest::sha256(), &key)?.sign_oneshot(&mut digest, &signed)?;
        Ok(std::array::from_fn(|i| digest[i]))
    }
}

#[cfg(test)]
mod tests;
