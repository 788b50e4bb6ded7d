//! The salted password hashes that `htpasswd` and `mkpasswd` write: bcrypt, SHA-crypt and Apache's MD5.
//!
//! `sha-crypt` only computes the digest, because its parser refuses salts that `crypt` accepts, such as `my_salt`. No maintained
//! crate has Apache's MD5.

use base64::engine::general_purpose::NO_PAD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};
use openssl::error::ErrorStack;
use openssl::hash::{MessageDigest, hash};
use sha_crypt::{Params, sha256_crypt, sha512_crypt};

/// Some clients leave out the padding, and some tools set the unused bits of a salt.
const LENIENT: GeneralPurposeConfig = NO_PAD.with_decode_allow_trailing_bits(true);
pub(super) static BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    LENIENT.with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
static BCRYPT64: GeneralPurpose = GeneralPurpose::new(&alphabet::BCRYPT, LENIENT);
const CRYPT64: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The highest cost that `htpasswd` offers. One hash then takes about ten seconds.
const COST_MAX: u32 = 17;
/// Maximum rounds of SHA-crypt: about as slow as the highest cost of bcrypt.
const ROUNDS_MAX: u32 = 10_000_000;
/// bcrypt ignores the rest of a password.
const BCRYPT_KEY_MAX: usize = 72;

/// The fixed rounds of Apache's MD5.
const APR1_ROUNDS: u32 = 1000;

/// The cost of new hashes: some 60 ms.
const COST: u32 = 10;

const DAMAGED: &str = "has a damaged hash";
const TOO_SLOW: &str = "has a hash that takes too long to verify";

#[derive(PartialEq, Eq)]
pub(super) enum PasswordHash {
    Bcrypt { cost: u32, salt: [u8; 16], digest: [u8; 23] },
    Crypt { scheme: Scheme, salt: Box<[u8]>, encoded: Box<[u8]> },
}

/// The members of the family that descends from FreeBSD's MD5-crypt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Apr1,
    Sha256(Params),
    Sha512(Params),
}

impl PasswordHash {
    /// The error completes the sentence "line 3 ...".
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        match text.strip_prefix('$').and_then(|text| text.split_once('$')) {
            Some(("2a" | "2b" | "2y", rest)) => Self::parse_bcrypt(rest),
            Some(("apr1", rest)) => Self::parse_crypt(Scheme::Apr1, rest),
            Some(("5", rest)) => Self::parse_sha_crypt(Scheme::Sha256, rest),
            Some(("6", rest)) => Self::parse_sha_crypt(Scheme::Sha512, rest),
            _ => Err("is not a user with a hash in bcrypt, SHA-crypt or apr1"),
        }
    }

    fn parse_bcrypt(text: &str) -> Result<Self, &'static str> {
        let (cost, rest) = text.split_once('$').filter(|(_, rest)| rest.len() == 53).ok_or(DAMAGED)?;
        let cost = cost.parse().ok().filter(|cost| *cost >= 4).ok_or(DAMAGED)?;
        let (mut salt, mut digest) = ([0; 16], [0; 23]);
        BCRYPT64.decode_slice(&rest.as_bytes()[..22], &mut salt).map_err(|_| DAMAGED)?;
        BCRYPT64.decode_slice(&rest.as_bytes()[22..], &mut digest).map_err(|_| DAMAGED)?;
        if cost > COST_MAX { Err(TOO_SLOW) } else { Ok(Self::Bcrypt { cost, salt, digest }) }
    }

    fn parse_sha_crypt(scheme: fn(Params) -> Scheme, text: &str) -> Result<Self, &'static str> {
        let (rounds, rest) = match text.strip_prefix("rounds=").and_then(|rest| rest.split_once('$')) {
            Some((rounds, rest)) => (rounds.parse().map_err(|_| DAMAGED)?, rest),
            None => (Params::RECOMMENDED_ROUNDS, text),
        };
        // The specification raises fewer rounds to its minimum.
        let params = Params::new(rounds.max(Params::ROUNDS_MIN)).ok().filter(|_| rounds <= ROUNDS_MAX);
        Self::parse_crypt(scheme(params.ok_or(TOO_SLOW)?), rest)
    }

    fn parse_crypt(scheme: Scheme, text: &str) -> Result<Self, &'static str> {
        let is_complete =
            |(salt, encoded): &(&str, &str)| salt.len() <= 16 && encoded.len() == scheme.encoded_length();
        let (salt, encoded) = text.split_once('$').filter(is_complete).ok_or(DAMAGED)?;
        Ok(Self::Crypt { scheme, salt: salt.as_bytes().into(), encoded: encoded.as_bytes().into() })
    }

    /// Computes the hash of `password`, which takes milliseconds to seconds, and compares it.
    pub(super) fn verify(&self, password: &[u8]) -> bool {
        match self {
            Self::Bcrypt { cost, salt, digest } => {
                openssl::memcmp::eq(&bcrypt_digest(*cost, *salt, password)[..digest.len()], digest)
            }
            Self::Crypt { scheme, salt, encoded } => scheme
                .hash(password, salt)
                .is_ok_and(|digest| openssl::memcmp::eq(&scheme.encode(&digest), encoded)),
        }
    }
}

/// Makes a bcrypt hash with a random salt.
///
/// # Errors
/// The password is empty or too long for bcrypt, or there are no random numbers.
pub fn hash_password(password: &[u8]) -> Result<String, String> {
    if !(1..=BCRYPT_KEY_MAX).contains(&password.len()) {
        return Err(format!("the password has {} bytes, not 1 to {BCRYPT_KEY_MAX}", password.len()));
    }
    let mut salt = [0; 16];
    openssl::rand::rand_bytes(&mut salt).map_err(|error| error.to_string())?;
    let digest = bcrypt_digest(COST, salt, password);
    // The same algorithm as `$2b$`, which Apache does not verify on every platform.
    Ok(format!("$2y${COST}${}{}", BCRYPT64.encode(salt), BCRYPT64.encode(&digest[..23])))
}

fn bcrypt_digest(cost: u32, salt: [u8; 16], password: &[u8]) -> [u8; 24] {
    let key: Vec<u8> = password.iter().copied().chain([0]).take(BCRYPT_KEY_MAX).collect();
    bcrypt::bcrypt(cost, salt, &key)
}

/// FreeBSD's MD5-crypt, with Apache's prefix.
fn apr1_digest(password: &[u8], salt: &[u8]) -> Result<Vec<u8>, ErrorStack> {
    let md5 = |parts: &[&[u8]]| hash(MessageDigest::md5(), &parts.concat());
    let alternate = md5(&[password, salt, password])?;
    let stretched: Vec<u8> = alternate.iter().copied().cycle().take(password.len()).collect();
    let bits = (0..usize::BITS).map(|shift| password.len() >> shift).take_while(|rest| *rest > 0);
    let by_length: Vec<u8> = bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }).collect();
    let mut digest = md5(&[password, b"$apr1$", salt, &stretched, &by_length])?;
    for round in 0..APR1_ROUNDS {
        let (first, last) = if round % 2 == 1 { (password, &*digest) } else { (&*digest, password) };
        let salt = if round % 3 == 0 { &[] } else { salt };
        let middle = if round % 7 == 0 { &[] } else { password };
        digest = md5(&[first, salt, middle, last])?;
    }
    Ok(digest.to_vec())
}

impl Scheme {
    fn encoded_length(self) -> usize {
        match self {
            Self::Apr1 => 22,
            Self::Sha256(_) => 43,
            Self::Sha512(_) => 86,
        }
    }

    fn hash(self, password: &[u8], salt: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        match self {
            Self::Apr1 => apr1_digest(password, salt),
            Self::Sha256(params) => Ok(sha256_crypt(password, salt, params).to_vec()),
            Self::Sha512(params) => Ok(sha512_crypt(password, salt, params).to_vec()),
        }
    }

    /// Encodes a digest in the order of bytes that the scheme prescribes.
    fn encode(self, digest: &[u8]) -> Vec<u8> {
        let rotated = |step: usize, turns: usize| {
            (0..step).flat_map(move |at| (0..3).map(move |nth| at + (nth + at * turns) % 3 * step))
        };
        let order: Vec<usize> = match self {
            Self::Apr1 => vec![0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11],
            Self::Sha256(_) => rotated(10, 2).chain([31, 30]).collect(),
            Self::Sha512(_) => rotated(21, 1).chain([63]).collect(),
        };
        let characters = order.chunks(3).flat_map(|group| {
            let bits = group.iter().fold(0, |bits, at| bits << 8 | usize::from(digest[*at]));
            (0..=group.len()).map(move |nth| CRYPT64[bits >> (6 * nth) & 63])
        });
        characters.collect()
    }
}
