//! Passes certificates and pending challenges to the data path.

use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_base::events::Severity;
use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::Authority;
use cygnet_traffic::tls::{IssuedCertificate, KeptCertificates};

use super::client::open;
use super::ledger::Ledger;
use super::record::{Challenge, ChallengeKind, Issued, SealedKey};
use crate::shared::context::NodeContext;

/// The certificates of all records. `decrypt` gets the name of a record with one of its certificates.
pub fn issued_certificates(
    ledger: &Ledger,
    mut decrypt: impl FnMut(&str, &Issued) -> Option<PrivatePem>,
) -> Vec<IssuedCertificate> {
    let mut all = Vec::new();
    for (id, renewal) in ledger.renewals() {
        all.extend(renewal.certificates.iter().map(|(key_type, issued)| IssuedCertificate {
            names: renewal.names.clone(),
            key_type: *key_type,
            obtained: issued.obtained,
            not_after: issued.chain.not_after,
            is_staging: Authority::is_staging(&issued.directory),
            pem: decrypt(id, issued),
        }));
    }
    all
}

pub(super) struct Publisher {
    node: Arc<NodeContext>,
    kept: Arc<KeptCertificates>,
    /// The generation of the ledger that the data path has.
    generation: u64,
    /// The keys of the certificates that the data path has, in the order of the ledger.
    published: Vec<SealedKey>,
    challenges: Vec<Challenge>,
    /// The decrypted certificates by their keys; `None` for one that this node cannot decrypt.
    opened: BTreeMap<SealedKey, Option<PrivatePem>>,
}

impl Publisher {
    pub(super) fn new(node: Arc<NodeContext>, kept: Arc<KeptCertificates>) -> Self {
        Self {
            node,
            kept,
            generation: 0,
            published: Vec::new(),
            challenges: Vec::new(),
            opened: BTreeMap::new(),
        }
    }

    pub(super) fn update(&mut self, ledger: &Ledger) {
        let is_witness = self.node.vips.is_none();
        if !is_witness && std::mem::replace(&mut self.generation, ledger.generation()) != ledger.generation()
        {
            self.update_certificates(ledger);
            self.update_challenges(ledger);
        }
    }

    fn update_certificates(&mut self, ledger: &Ledger) {
        // Most writes are about the progress of an order. Each certificate has a key of its own.
        let keys =
            || ledger.renewals().flat_map(|(_, it)| it.certificates.values()).map(|issued| &issued.key);
        if keys().eq(&self.published) {
            return;
        }
        self.published = keys().cloned().collect();
        let mut opened = BTreeMap::new();
        let issued = issued_certificates(ledger, |id, issued| {
            let pem = self.opened.get(&issued.key).cloned().unwrap_or_else(|| self.decrypt(id, issued));
            opened.insert(issued.key.clone(), pem.clone());
            pem
        });
        self.kept.acme.replace_issued(issued);
        self.opened = opened;
    }

    fn decrypt(&self, id: &str, issued: &Issued) -> Option<PrivatePem> {
        let key = open(&self.node.log, id, &issued.key).inspect_err(|error| {
            self.node.events.record(
                Severity::Alert,
                "node",
                "an ACME certificate cannot be used",
                &*error.reason,
            );
        });
        Some(PrivatePem::new([issued.chain.pem.as_bytes(), b"\n", &key.ok()?].concat()))
    }

    fn update_challenges(&mut self, ledger: &Ledger) {
        let orders = ledger.renewals().filter_map(|(_, renewal)| renewal.order.as_ref());
        let challenges: Vec<Challenge> = orders.flat_map(|order| order.challenges.clone()).collect();
        if challenges == self.challenges {
            return;
        }
        let of = |kind| challenges.iter().filter(move |challenge| challenge.kind == kind);
        let acme = &self.kept.acme;
        acme.http_challenges.replace(of(ChallengeKind::Http).map(|it| (&*it.token, &*it.key_authorization)));
        let by_name = of(ChallengeKind::TlsAlpn).map(|it| (&*it.name, &*it.key_authorization));
        if let Err(error) = acme.replace_tls_challenges(by_name) {
            self.node.events.record(
                Severity::Warning,
                "node",
                "this node cannot respond to tls-alpn-01",
                error.to_string(),
            );
        }
        self.challenges = challenges;
    }
}
