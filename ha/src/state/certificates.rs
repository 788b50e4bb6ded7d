//! Certificates with their private keys that the cluster stores, and that the configuration refers to by name. They
//! are encrypted; only a node with the key of the cluster's authority can decrypt them (`consensus::encryption`).
//!
//! A configuration's entry lists the certificates that it uses ([`PutConfig::certificates`](super::PutConfig)). So
//! concurrent changes can neither remove a needed one, nor apply a configuration that lacks one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prost::Message;

use super::Refusal;
use super::command::{PutCertificate, RemoveCertificate};

/// Maximum stored certificates: as many as there are services. Larger numbers belong in a `names` directory.
pub const CERTIFICATES_MAX: usize = 256;

/// The longest certificate with its chain and its key, bytes of PEM. Three of RSA-4096 with a hundred names have some 12 KiB;
/// all together they are 8 MiB of each snapshot at most, as the history of the configuration.
pub const CERTIFICATE_BYTES_MAX: usize = 32 * 1024;

/// The longest encrypted certificate, with nonce and tag.
pub const ENCRYPTED_CERTIFICATE_MAX: usize = CERTIFICATE_BYTES_MAX + 64;

/// An encrypted certificate with its chain and its key.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptedCertificate {
    /// When it was stored, by the proposer's clock; ms since 1970.
    pub put_ms: u64,
    /// The operator who stored it.
    pub author: String,
    /// The PEM text, encrypted with the name as associated data.
    pub encrypted: Vec<u8>,
}

impl fmt::Debug for EncryptedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "EncryptedCertificate(by {} at {}, {} bytes)",
            self.author,
            self.put_ms,
            self.encrypted.len()
        )
    }
}

/// The stored certificates by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificates {
    changes: u64,
    kept: BTreeMap<String, Arc<EncryptedCertificate>>,
}

/// A certificate in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireCertificate {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    put_ms: u64,
    #[prost(string, tag = "3")]
    author: String,
    #[prost(bytes = "vec", tag = "4")]
    encrypted: Vec<u8>,
}

/// All certificates in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireCertificates {
    #[prost(uint64, tag = "1")]
    changes: u64,
    #[prost(message, repeated, tag = "2")]
    kept: Vec<WireCertificate>,
}

impl Certificates {
    /// Whether no certificate was ever stored. After the first one, a cluster cannot go back to a version without
    /// them.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes == 0
    }

    /// Looks a certificate up by name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<EncryptedCertificate>> {
        self.kept.get(name)
    }

    /// All certificates, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Arc<EncryptedCertificate>)> {
        self.kept.iter().map(|(name, kept)| (name.as_str(), kept))
    }

    /// The first of `names` that is not stored.
    pub(super) fn lacks(&self, names: &[String]) -> Option<String> {
        names.iter().find(|name| !self.kept.contains_key(*name)).cloned()
    }

    /// Stores a certificate. Adding an existing one, or replacing a missing one, is refused.
    pub(super) fn put(&mut self, put: &PutCertificate) -> Result<(), Refusal> {
        let (name, known) = (put.name.clone(), self.kept.contains_key(&put.name));
        match (known, put.replace) {
            (true, false) => return Err(Refusal::CertificateKnown { name }),
            (false, true) => return Err(Refusal::CertificateUnknown { name }),
            (false, false) if self.kept.len() >= CERTIFICATES_MAX => {
                return Err(Refusal::TooManyCertificates);
            }
            _ => {}
        }
        let PutCertificate { author, unix_ms, encrypted, .. } = put.clone();
        self.kept.insert(name, Arc::new(EncryptedCertificate { put_ms: unix_ms, author, encrypted }));
        self.changes += 1;
        Ok(())
    }

    /// Removes a certificate. `used`: the current configuration refers to it, or the one that a rollback would
    /// restore.
    pub(super) fn remove(&mut self, remove: &RemoveCertificate, used: bool) -> Result<(), Refusal> {
        let name = remove.name.clone();
        if used {
            return Err(Refusal::CertificateUsed { name });
        }
        self.kept.remove(&name).map(drop).ok_or(Refusal::CertificateUnknown { name })?;
        self.changes += 1;
        Ok(())
    }

    pub(super) fn to_wire(&self) -> WireCertificates {
        let wire = |(name, kept): (&String, &Arc<EncryptedCertificate>)| {
            let EncryptedCertificate { put_ms, author, encrypted } = EncryptedCertificate::clone(kept);
            WireCertificate { name: name.clone(), put_ms, author, encrypted }
        };
        WireCertificates { changes: self.changes, kept: self.kept.iter().map(wire).collect() }
    }

    /// `None` if a name occurs twice, or there are too many.
    pub(super) fn from_wire(wire: WireCertificates) -> Option<Self> {
        let count = wire.kept.len();
        let whole = count <= CERTIFICATES_MAX && wire.changes >= count as u64 && wire.changes > 0;
        let short = wire.kept.iter().all(|kept| kept.encrypted.len() <= ENCRYPTED_CERTIFICATE_MAX);
        let entry = |WireCertificate { name, put_ms, author, encrypted }| {
            (name, Arc::new(EncryptedCertificate { put_ms, author, encrypted }))
        };
        let kept: BTreeMap<_, _> = wire.kept.into_iter().map(entry).collect();
        (whole && short && kept.len() == count).then_some(Self { changes: wire.changes, kept })
    }
}

#[cfg(test)]
mod tests;
