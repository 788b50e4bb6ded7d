//! The certificates of a peer, kept so that its open connection can be verified by changed CAs and revocation lists.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openssl::base64::{decode_block, encode_block};
use openssl::error::ErrorStack;
use openssl::ssl::SslRef;
use openssl::stack::Stack;
use openssl::x509::store::X509StoreRef;
use openssl::x509::{X509, X509StoreContext};
use serde::{Deserialize, Serialize};

use super::intermediates;

/// Cheap to clone: all clones share one state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(into = "Encoded", try_from = "Encoded")]
pub struct PeerChain(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The peer's own first.
    certificates: Vec<X509>,
    /// The digest of the CAs and lists that have accepted them last.
    verified_by: AtomicU64,
}

/// The form in which an old process passes a chain on.
#[derive(Serialize, Deserialize)]
struct Encoded {
    der_base64: Vec<String>,
    verified_by: u64,
}

impl PeerChain {
    /// The chain of a handshake in which the CAs and lists with this digest have accepted it.
    pub(super) fn of(ssl: &SslRef, verified_by: u64) -> Self {
        let others = ssl.peer_cert_chain().into_iter().flatten().map(ToOwned::to_owned);
        Self::new(ssl.peer_certificate().into_iter().chain(others).collect(), verified_by)
    }

    fn new(certificates: Vec<X509>, verified_by: u64) -> Self {
        Self(Arc::new(Inner { certificates, verified_by: AtomicU64::new(verified_by) }))
    }

    /// Why the CAs and lists with this `digest` refuse the chain. `store` has them, and is needed only if they are new.
    /// An error of the library, such as a lack of memory, says nothing about the chain.
    pub(super) fn refusal<'s>(
        &self,
        digest: u64,
        store: impl FnOnce() -> Option<&'s X509StoreRef>,
    ) -> Option<&'static str> {
        if self.0.verified_by.load(Ordering::Relaxed) == digest {
            return None;
        }
        let refusal = self.verify(store()?).ok()?;
        if refusal.is_none() {
            self.0.verified_by.store(digest, Ordering::Relaxed);
        }
        refusal
    }

    fn verify(&self, store: &X509StoreRef) -> Result<Option<&'static str>, ErrorStack> {
        let certificates = intermediates::complete(&self.0.certificates);
        let Some((own, others)) = certificates.split_first() else { return Ok(None) };
        let mut untrusted = Stack::new()?;
        for other in others {
            untrusted.push(other.clone())?;
        }
        let reason = X509StoreContext::new()?.init(store, own, &untrusted, |context| {
            Ok((!context.verify_cert()?).then(|| context.error().error_string()))
        });
        // A wrong signature leaves errors in the thread's queue, where the next failure would find them.
        drop(ErrorStack::get());
        reason
    }
}

impl From<PeerChain> for Encoded {
    fn from(PeerChain(chain): PeerChain) -> Self {
        let encoded = intermediates::complete(&chain.certificates)
            .into_iter()
            .map_while(|certificate| certificate.to_der().ok());
        Self {
            der_base64: encoded.map(|der| encode_block(&der)).collect(),
            verified_by: chain.verified_by.load(Ordering::Relaxed),
        }
    }
}

impl TryFrom<Encoded> for PeerChain {
    type Error = ErrorStack;

    fn try_from(Encoded { der_base64, verified_by }: Encoded) -> Result<Self, ErrorStack> {
        let certificates = der_base64.iter().map(|text| X509::from_der(&decode_block(text)?));
        Ok(Self::new(certificates.collect::<Result<_, _>>()?, verified_by))
    }
}
