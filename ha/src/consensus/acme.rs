//! The records of ACME, as the rest of the node reads and writes them.

use std::sync::Arc;

use tokio::sync::watch;

use super::handle::{Committed, Handle, ProposeError};
use crate::state::{AcmeRecords, Kind, PutAcme};

impl Handle {
    /// The committed records, and a notification when they change.
    #[must_use]
    pub fn acme_records(&self) -> watch::Receiver<Arc<AcmeRecords>> {
        self.shared.acme.subscribe()
    }

    /// Writes or deletes a record. Returns when this node has applied the change.
    ///
    /// # Errors
    /// The record has another revision, or the change was not committed in time.
    pub async fn put_acme(&self, put: PutAcme) -> Result<Committed, ProposeError> {
        self.propose(Kind::PutAcme(put)).await
    }

    /// Encrypts a private key for the record `name`. Needs no quorum.
    ///
    /// # Errors
    /// This node does not have the key of the cluster's authority.
    pub fn seal_acme(&self, name: &str, secret: &[u8]) -> Result<Vec<u8>, ProposeError> {
        self.cipher()?.encrypt_acme(name, secret).map_err(|error| ProposeError::Stopped(error.to_string()))
    }

    /// Decrypts a private key of the record `name`; `None` if this node cannot.
    #[must_use]
    pub fn open_acme(&self, name: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        self.cipher().ok()?.decrypt_acme(name, encrypted)
    }
}
