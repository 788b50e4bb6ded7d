//! The file of a backup. It is stored data, so every later release opens each format that was ever written.
//!
//! ```text
//!   cygnet backup 1 plain\n       JSON                               SHA-256
//!   cygnet backup 1 encrypted\n   salt | nonce | GCM tag | JSON      SHA-256
//! ```
//! The digest covers all that precedes it, and ends every format. So damage is told apart from a wrong passphrase, and
//! from a newer format. Encryption is AES-256-GCM with a key from scrypt (RFC 7914), both by OpenSSL.

use cygnet_daemon::types::backup::Backup;
use openssl::error::ErrorStack;
use openssl::sha::sha256;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};

const MAGIC: &[u8] = b"cygnet backup ";
const PLAIN: &[u8] = b"cygnet backup 1 plain\n";
const ENCRYPTED: &[u8] = b"cygnet backup 1 encrypted\n";

const SALT: usize = 16;
const NONCE: usize = 12;
const TAG: usize = 16;
const DIGEST: usize = 32;

/// The costs N, r and p of scrypt. They take 64 MiB, which a small machine can spare beside its node.
const COSTS: (u64, u64, u64) = (1 << 16, 8, 2);
const MEMORY_MAX: u64 = 128 << 20;

/// Why a file cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unopened {
    NoBackup,
    Damaged,
    TooNew,
    NeedsPassphrase,
    WrongPassphrase,
    /// A passphrase was given for a plain file. Someone may have put that in the place of the encrypted one.
    NotEncrypted,
    OutOfMemory,
}

pub(super) fn encode(backup: &Backup, passphrase: Option<&str>) -> anyhow::Result<Vec<u8>> {
    let json = serde_json::to_vec(backup)?;
    let mut file = match passphrase {
        None => [PLAIN, &json].concat(),
        Some(passphrase) => {
            let (mut salt, mut nonce, mut tag) = ([0; SALT], [0; NONCE], [0; TAG]);
            openssl::rand::rand_bytes(&mut salt)?;
            openssl::rand::rand_bytes(&mut nonce)?;
            let key = derive_key(passphrase, &salt)?;
            let text = encrypt_aead(Cipher::aes_256_gcm(), &key, Some(&nonce), ENCRYPTED, &json, &mut tag)?;
            [ENCRYPTED, &salt, &nonce, &tag, &text].concat()
        }
    };
    let digest = sha256(&file);
    file.extend(digest);
    Ok(file)
}

/// Whether a file that begins with these bytes may be a backup.
pub(super) fn has_magic(start: &[u8]) -> bool {
    start.starts_with(MAGIC)
}

pub(super) fn decode(file: &[u8], passphrase: Option<&str>) -> Result<Backup, Unopened> {
    if !has_magic(file) {
        return Err(Unopened::NoBackup);
    }
    let (content, digest) = file.split_last_chunk::<DIGEST>().ok_or(Unopened::Damaged)?;
    if sha256(content) != *digest {
        return Err(Unopened::Damaged);
    }
    let parse = |json: &[u8]| serde_json::from_slice(json).map_err(|_| Unopened::Damaged);
    match (content.strip_prefix(PLAIN), content.strip_prefix(ENCRYPTED), passphrase) {
        (Some(json), _, None) => parse(json),
        (Some(_), _, Some(_)) => Err(Unopened::NotEncrypted),
        (_, Some(sealed), Some(passphrase)) => parse(&decrypt(sealed, passphrase)?),
        (_, Some(_), None) => Err(Unopened::NeedsPassphrase),
        (None, None, _) => Err(Unopened::TooNew),
    }
}

fn decrypt(sealed: &[u8], passphrase: &str) -> Result<Vec<u8>, Unopened> {
    let (salt, rest) = sealed.split_at_checked(SALT).ok_or(Unopened::Damaged)?;
    let (nonce, rest) = rest.split_at_checked(NONCE).ok_or(Unopened::Damaged)?;
    let (tag, text) = rest.split_at_checked(TAG).ok_or(Unopened::Damaged)?;
    let key = derive_key(passphrase, salt).map_err(|_| Unopened::OutOfMemory)?;
    decrypt_aead(Cipher::aes_256_gcm(), &key, Some(nonce), ENCRYPTED, text, tag)
        .map_err(|_| Unopened::WrongPassphrase)
}

fn derive_key(passphrase: &str, salt: &[u8]) -> Result<[u8; 32], ErrorStack> {
    let (n, r, p) = COSTS;
    let mut key = [0; 32];
    openssl::pkcs5::scrypt(passphrase.as_bytes(), salt, n, r, p, MEMORY_MAX, &mut key)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup() -> Backup {
        Backup { cluster: "a secret name".into(), version: 7, ..Backup::default() }
    }

    fn with_digest(content: &[u8]) -> Vec<u8> {
        [content, &sha256(content)].concat()
    }

    #[test]
    fn an_encrypted_backup_opens_only_with_its_passphrase() {
        let file = encode(&backup(), Some("right")).unwrap();
        assert!(!file.windows(6).any(|part| part == b"secret"));
        assert!(decode(&file, Some("right")) == Ok(backup()));
        assert_eq!(decode(&file, Some("wrong")).err(), Some(Unopened::WrongPassphrase));
        assert_eq!(decode(&file, None).err(), Some(Unopened::NeedsPassphrase));
        let plain = encode(&backup(), None).unwrap();
        assert_eq!(decode(&plain, Some("right")).err(), Some(Unopened::NotEncrypted));
    }

    #[test]
    fn each_changed_byte_and_each_cut_is_noticed() {
        for passphrase in [None, Some("right")] {
            let file = encode(&backup(), passphrase).unwrap();
            for at in 0..file.len() {
                let expected = Some(if at < MAGIC.len() { Unopened::NoBackup } else { Unopened::Damaged });
                let mut changed = file.clone();
                changed[at] ^= 1;
                assert_eq!(decode(&changed, passphrase).err(), expected, "byte {at}");
                assert_eq!(decode(&file[..at], passphrase).err(), expected, "cut at {at}");
            }
        }
    }

    #[test]
    fn a_file_with_a_right_digest_may_still_be_too_short_or_too_new() {
        for length in 0..SALT + NONCE + TAG {
            let file = with_digest(&[ENCRYPTED, &vec![0; length]].concat());
            assert_eq!(decode(&file, Some("right")).err(), Some(Unopened::Damaged));
        }
        assert_eq!(decode(&with_digest(b"cygnet backup 2 plain\n{}"), None).err(), Some(Unopened::TooNew));
    }
}
