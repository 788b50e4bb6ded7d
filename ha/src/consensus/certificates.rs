//! Certificates with their private keys that the cluster stores, decrypted for the rest of the node.

use std::sync::Arc;

use cygnet_base::clock::unix_ms;
use cygnet_base::secrets::PrivatePem;

use super::encryption::SecretCipher;
use super::handle::{Committed, Handle, ProposeError};
use super::shared::Shared;
use crate::state::certificates::CERTIFICATE_BYTES_MAX;
use crate::state::{Certificates, CommandError, Kind, PutCertificate, RemoveCertificate};

impl Handle {
    /// The stored certificates, encrypted.
    #[must_use]
    pub fn certificates(&self) -> Arc<Certificates> {
        Arc::clone(&self.shared.published.load().certificates)
    }

    /// Encrypts a certificate with its key and stores it in the cluster; `replace` overwrites the one of this name.
    /// Returns when the change is applied here.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn put_certificate(
        &self,
        name: &str,
        pem: &PrivatePem,
        replace: bool,
        author: &str,
    ) -> Result<Committed, ProposeError> {
        let (size, limit) = (pem.as_bytes().len(), CERTIFICATE_BYTES_MAX);
        if size > limit {
            let what = "the certificate with its chain and its key";
            return Err(ProposeError::Invalid(CommandError::TooLong { what, size, limit }));
        }
        let encrypted = self
            .cipher()?
            .encrypt_certificate(name, pem.as_bytes())
            .map_err(|error| ProposeError::Stopped(error.to_string()))?;
        let (name, author, unix_ms) = (name.to_owned(), author.to_owned(), unix_ms());
        self.propose(Kind::PutCertificate(PutCertificate { name, encrypted, replace, author, unix_ms })).await
    }

    /// The cluster's authority; `None` if this node does not have its key.
    #[must_use]
    pub fn authority(&self) -> Option<cygnet_base::authority::Authority> {
        self.shared.settings.security.as_ref()?.current().credentials.signer.clone()
    }

    pub(super) fn cipher(&self) -> Result<SecretCipher, ProposeError> {
        self.shared.cipher()
    }

    /// Removes a stored certificate that the configuration does not use.
    ///
    /// # Errors
    /// As [`Handle::put_certificate`].
    pub async fn remove_certificate(&self, name: &str) -> Result<Committed, ProposeError> {
        self.propose(Kind::RemoveCertificate(RemoveCertificate { name: name.to_owned() })).await
    }
}

impl Shared {
    pub(super) fn cipher(&self) -> Result<SecretCipher, ProposeError> {
        let Some(security) = &self.settings.security else { return Err(ProposeError::NoSecret) };
        let current = security.current();
        let Some(signer) = &current.credentials.signer else { return Err(ProposeError::Locked) };
        SecretCipher::new(signer, &self.settings.cluster)
            .map_err(|error| ProposeError::Stopped(error.to_string()))
    }
}
