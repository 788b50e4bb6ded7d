//! Encrypts the secrets in the log: AES-256-GCM under a key derived from the authority's private key by HKDF-SHA-256
//! (RFC 5869). A copy of the log alone, as on a witness, does not reveal them. Every node with traffic has the
//! authority's key (see [`super::credentials`]).

use cygnet_base::authority::Authority;
use cygnet_netlink::tls::ssl::{TICKET_KEY_LEN, TicketKey};
use openssl::error::ErrorStack;
use openssl::md::Md;
use openssl::pkey::Id;
use openssl::pkey_ctx::PkeyCtx;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};

/// Octets of a nonce of GCM (NIST SP 800-38D, 8.2): drawn at random, for some thousand keys a year.
const NONCE: usize = 12;
/// Octets of GCM's authentication tag.
const TAG: usize = 16;
/// The HKDF label, so that each purpose gets its own key.
const TICKETS: &[u8] = b"cygnet session ticket keys 1";
const CERTIFICATES: &[u8] = b"cygnet certificates 1";
const ACME: &[u8] = b"cygnet acme 1";
const FILES: &[u8] = b"cygnet files 1";

/// Encrypts and decrypts ticket keys, certificates with their private keys, and the files of configurations.
pub(super) struct SecretCipher {
    tickets: [u8; 32],
    certificates: [u8; 32],
    acme: [u8; 32],
    files: [u8; 32],
    cluster: String,
}

impl SecretCipher {
    /// Derives the keys from the cluster's authority.
    pub(super) fn new(authority: &Authority, cluster: &str) -> Result<Self, ErrorStack> {
        let secret = authority.secret()?;
        let derive = |purpose: &[u8]| {
            let mut context = PkeyCtx::new_id(Id::HKDF)?;
            context.derive_init()?;
            context.set_hkdf_md(Md::sha256())?;
            context.set_hkdf_key(&secret)?;
            context.set_hkdf_salt(cluster.as_bytes())?;
            context.add_hkdf_info(purpose)?;
            let mut key = [0; 32];
            context.derive(Some(&mut key))?;
            Ok::<_, ErrorStack>(key)
        };
        let (tickets, certificates) = (derive(TICKETS)?, derive(CERTIFICATES)?);
        Ok(Self {
            tickets,
            certificates,
            acme: derive(ACME)?,
            files: derive(FILES)?,
            cluster: cluster.to_owned(),
        })
    }

    /// Encrypts a ticket key, with its number as associated data.
    pub(super) fn encrypt(&self, number: u64, key: &TicketKey) -> Result<Vec<u8>, ErrorStack> {
        encrypt(&self.tickets, &self.associated_data(TICKETS, &number.to_be_bytes()), key.as_bytes())
    }

    /// Decrypts a ticket key; `None` if it is damaged, or of another authority or number.
    pub(super) fn decrypt(&self, number: u64, encrypted: &[u8]) -> Option<TicketKey> {
        let key = decrypt(&self.tickets, &self.associated_data(TICKETS, &number.to_be_bytes()), encrypted)?;
        Some(TicketKey::from_bytes(<[u8; TICKET_KEY_LEN]>::try_from(key.as_slice()).ok()?))
    }

    /// Encrypts a certificate and its key, with the name as associated data.
    pub(super) fn encrypt_certificate(&self, name: &str, pem: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        encrypt(&self.certificates, &self.associated_data(CERTIFICATES, name.as_bytes()), pem)
    }

    /// Decrypts a certificate; `None` if it is damaged, or of another authority or name.
    pub(super) fn decrypt_certificate(&self, name: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        decrypt(&self.certificates, &self.associated_data(CERTIFICATES, name.as_bytes()), encrypted)
    }

    /// Encrypts a private key of ACME, bound to the name of its record.
    pub(super) fn encrypt_acme(&self, name: &str, secret: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        encrypt(&self.acme, &self.associated_data(ACME, name.as_bytes()), secret)
    }

    /// Decrypts such a key; `None` if it belongs to another record or cluster, or is damaged.
    pub(super) fn decrypt_acme(&self, name: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        decrypt(&self.acme, &self.associated_data(ACME, name.as_bytes()), encrypted)
    }

    /// Encrypts a file of a configuration, bound to its digest.
    pub(super) fn encrypt_file(&self, digest: &str, content: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        encrypt(&self.files, &self.associated_data(FILES, digest.as_bytes()), content)
    }

    /// Decrypts such a file; `None` if it is damaged, or of another authority or digest.
    pub(super) fn decrypt_file(&self, digest: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        decrypt(&self.files, &self.associated_data(FILES, digest.as_bytes()), encrypted)
    }

    fn associated_data(&self, purpose: &[u8], which: &[u8]) -> Vec<u8> {
        [purpose, which, self.cluster.as_bytes()].concat()
    }
}

fn encrypt(key: &[u8], about: &[u8], secret: &[u8]) -> Result<Vec<u8>, ErrorStack> {
    let (mut nonce, mut tag) = ([0; NONCE], [0; TAG]);
    openssl::rand::rand_bytes(&mut nonce)?;
    let text = encrypt_aead(Cipher::aes_256_gcm(), key, Some(&nonce), about, secret, &mut tag)?;
    Ok([&nonce[..], &text, &tag].concat())
}

fn decrypt(key: &[u8], about: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = encrypted.split_at_checked(NONCE)?;
    let (text, tag) = rest.split_at_checked(rest.len().checked_sub(TAG)?)?;
    decrypt_aead(Cipher::aes_256_gcm(), key, Some(nonce), about, text, tag).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_key_decrypts_only_with_its_number_and_authority() {
        let authority = Authority::create("demo").unwrap();
        let pem = authority.certificate.to_pem().unwrap();
        // The other node loads the authority from its files.
        let there = Authority::from_pem(&pem, &authority.key_pem().unwrap()).unwrap();
        let (here, there) =
            (SecretCipher::new(&authority, "demo").unwrap(), SecretCipher::new(&there, "demo").unwrap());
        let key = TicketKey::random().unwrap();
        let encrypted = here.encrypt(7, &key).unwrap();
        assert_eq!(there.decrypt(7, &encrypted), Some(key.clone()));
        assert_eq!(there.decrypt(8, &encrypted), None);
        let stranger = SecretCipher::new(&Authority::create("demo").unwrap(), "demo").unwrap();
        assert_eq!(stranger.decrypt(7, &encrypted), None);
        assert!(encrypted.len() <= crate::state::keys::ENCRYPTED_KEY_MAX);
        assert!(!encrypted.windows(16).any(|part| key.as_bytes().windows(16).any(|secret| secret == part)));
        assert_ne!(here.encrypt(7, &key).unwrap(), encrypted, "never twice the same");
    }

    #[test]
    fn certificate_decrypts_only_with_its_name_and_authority() {
        let authority = Authority::create("demo").unwrap();
        let cipher = SecretCipher::new(&authority, "demo").unwrap();
        let pem = vec![b'k'; crate::state::certificates::CERTIFICATE_BYTES_MAX];
        let encrypted = cipher.encrypt_certificate("shop", &pem).unwrap();
        assert_eq!(cipher.decrypt_certificate("shop", &encrypted), Some(pem));
        assert_eq!(cipher.decrypt_certificate("shop2", &encrypted), None);
        let stranger = SecretCipher::new(&Authority::create("demo").unwrap(), "demo").unwrap();
        assert_eq!(stranger.decrypt_certificate("shop", &encrypted), None);
        assert!(encrypted.len() <= crate::state::certificates::ENCRYPTED_CERTIFICATE_MAX);
        // Each use has a key of its own.
        let ticket = cipher.encrypt(7, &TicketKey::random().unwrap()).unwrap();
        assert_eq!(cipher.decrypt_certificate("shop", &ticket), None);
    }

    #[test]
    fn truncated_or_modified_ciphertext_is_rejected() {
        let cipher = SecretCipher::new(&Authority::create("demo").unwrap(), "demo").unwrap();
        let encrypted = cipher.encrypt(1, &TicketKey::random().unwrap()).unwrap();
        for length in 0..encrypted.len() {
            assert_eq!(cipher.decrypt(1, &encrypted[..length]), None);
        }
        for at in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[at] ^= 1;
            assert_eq!(cipher.decrypt(1, &changed), None);
        }
    }
}
