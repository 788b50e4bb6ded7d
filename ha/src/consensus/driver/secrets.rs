//! Decrypts the secrets in the log for the rest of the program.

use std::sync::atomic::Ordering;

use cygnet_base::events::{Fault, Severity};
use cygnet_base::secrets::{CertificateSet, PrivatePem, TicketSet};
use cygnet_netlink::tls::ssl::TicketKey;

use crate::consensus::encryption::SecretCipher;
use crate::consensus::shared::Shared;
use crate::state::{EncryptedKey, State};

const SUBJECT: &str = "cluster";
const NO_TICKETS: Fault = Fault::alert(
    SUBJECT,
    "the keys of session tickets cannot be decrypted; this node uses its own",
    "restore authority.key from another node, and restart",
);
const NO_KEY: &str = "authority.key is missing in the state directory, or is not that of the cluster; remove \
                      this node from the cluster and join it again";

pub(super) struct Secrets {
    /// None where this node has no key of the authority: on a witness, and where links are plain.
    cipher: Option<SecretCipher>,
    /// The cluster stores certificates that this node cannot decrypt.
    certificates_closed: bool,
}

impl Secrets {
    pub(super) fn new(shared: &Shared) -> Self {
        let settings = &shared.settings;
        let current = settings.security.as_ref().map(|security| security.current());
        let signer = current.as_ref().and_then(|current| current.credentials.signer.as_ref());
        let cipher = signer.and_then(|signer| {
            let tell = |error: &openssl::error::ErrorStack| {
                settings.events.raise(&NO_TICKETS, error);
            };
            SecretCipher::new(signer, &settings.cluster).inspect_err(tell).ok()
        });
        Self { cipher, certificates_closed: false }
    }

    /// Generates an encrypted key for session tickets.
    pub(super) fn encrypt(&self, number: u64) -> Option<Vec<u8>> {
        let cipher = self.cipher.as_ref()?;
        let encrypted = TicketKey::random().and_then(|key| cipher.encrypt(number, &key));
        encrypted.inspect_err(|error| tracing::warn!(%error, "no ticket key was made")).ok()
    }

    /// The ticket keys that this node can decrypt. Without the current key the others are useless, and the node uses
    /// its own.
    pub(super) fn tickets(&self, shared: &Shared, state: &State) -> TicketSet {
        let keyring = state.tickets();
        let open = |key: &EncryptedKey| self.cipher.as_ref()?.decrypt(key.number, &key.encrypted);
        let others = keyring.next().into_iter().chain(keyring.previous()).filter_map(open).collect();
        let set = TicketSet { current: keyring.current().and_then(open), others };
        let closed = keyring.current().is_some() && set.current.is_none();
        let needs_keys = closed && shared.own().is_some_and(|own| !own.witness);
        shared.settings.events.set_fault(&NO_TICKETS, needs_keys.then_some(NO_KEY));
        shared.tickets_closed.store(closed, Ordering::Relaxed);
        set
    }

    /// Decrypts the stored certificates.
    pub(super) fn certificates(&mut self, shared: &Shared, state: &State) -> CertificateSet {
        let cipher = self.cipher.as_ref();
        let open =
            |name: &str, encrypted: &[u8]| cipher?.decrypt_certificate(name, encrypted).map(PrivatePem::new);
        let kept = state.certificates().iter();
        let set: CertificateSet =
            kept.map(|(name, kept)| (name.to_owned(), open(name, &kept.encrypted))).collect();
        let closed = set.values().any(Option::is_none);
        if closed && !std::mem::replace(&mut self.certificates_closed, closed) {
            let what =
                "certificates of the cluster cannot be decrypted; services that need them do not listen";
            report_undecryptable(shared, what);
        }
        self.certificates_closed = closed;
        set
    }
}

/// Reports secrets that cannot be decrypted, except on a witness, which needs none.
fn report_undecryptable(shared: &Shared, what: &str) {
    if shared.own().is_some_and(|own| !own.witness) {
        shared.settings.events.record(Severity::Alert, SUBJECT, what, NO_KEY);
    }
}
