//! What is sealed in the log, opened for the rest of the program.

use std::sync::atomic::Ordering;

use cygnet_netlink::ssl::TicketKey;

use crate::consensus::certificates::{CertificateSet, PrivatePem};
use crate::consensus::seal::Sealer;
use crate::consensus::shared::Shared;
use crate::consensus::tickets::TicketSet;
use crate::events::Severity;
use crate::state::{SealedKey, State};

const SUBJECT: &str = "cluster";
const NO_TICKETS: &str = "the keys of session tickets cannot be opened here; this node goes on with its own";
const NO_KEY: &str = "authority.key is missing in the state directory, or is not that of the cluster; remove \
                      this node from the cluster and join it again";

pub(super) struct Secrets {
    /// None where this node has no key of the authority: on a witness, and where links are plain.
    sealer: Option<Sealer>,
    /// Certificates are kept that this node cannot open.
    certificates_closed: bool,
}

impl Secrets {
    pub(super) fn new(shared: &Shared) -> Self {
        let settings = &shared.settings;
        let current = settings.security.as_ref().map(|security| security.current());
        let signer = current.as_ref().and_then(|current| current.credentials.signer.as_ref());
        let sealer = signer.and_then(|signer| {
            let tell = |error: &openssl::error::ErrorStack| {
                settings.events.record(Severity::Alert, SUBJECT, NO_TICKETS, error.to_string());
            };
            Sealer::new(signer, &settings.cluster).inspect_err(tell).ok()
        });
        Self { sealer, certificates_closed: false }
    }

    /// A new key for session tickets, sealed.
    pub(super) fn seal(&self, number: u64) -> Option<Vec<u8>> {
        let sealer = self.sealer.as_ref()?;
        let sealed = TicketKey::random().and_then(|key| sealer.seal(number, &key));
        sealed.inspect_err(|error| tracing::warn!(%error, "no ticket key was made")).ok()
    }

    /// The keys that this node can open. Without the one in use there is no sense in the others: tickets are sealed with a key that
    /// every node knows, or with the node's own.
    pub(super) fn tickets(&self, shared: &Shared, state: &State) -> TicketSet {
        let keyring = state.tickets();
        let open = |key: &SealedKey| self.sealer.as_ref()?.open(key.number, &key.sealed);
        let others = keyring.next().into_iter().chain(keyring.previous()).filter_map(open).collect();
        let set = TicketSet { current: keyring.current().and_then(open), others };
        let closed = keyring.current().is_some() && set.current.is_none();
        if closed && !shared.tickets_closed.swap(closed, Ordering::Relaxed) {
            report_sealed(shared, NO_TICKETS);
        }
        shared.tickets_closed.store(closed, Ordering::Relaxed);
        set
    }

    /// The certificates that the nodes keep.
    pub(super) fn certificates(&mut self, shared: &Shared, state: &State) -> CertificateSet {
        let sealer = self.sealer.as_ref();
        let open = |name: &str, sealed: &[u8]| sealer?.open_certificate(name, sealed).map(PrivatePem::new);
        let kept = state.certificates().iter();
        let set: CertificateSet =
            kept.map(|(name, kept)| (name.to_owned(), open(name, &kept.sealed))).collect();
        let closed = set.values().any(Option::is_none);
        if closed && !std::mem::replace(&mut self.certificates_closed, closed) {
            let what =
                "certificates of the cluster cannot be opened here; services that need them do not listen";
            report_sealed(shared, what);
        }
        self.certificates_closed = closed;
        set
    }
}

/// A witness needs none of them.
fn report_sealed(shared: &Shared, what: &str) {
    if shared.own().is_some_and(|own| !own.witness) {
        shared.settings.events.record(Severity::Alert, SUBJECT, what, NO_KEY);
    }
}
