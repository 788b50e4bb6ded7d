//! Remembers the intermediate CAs that clients have sent. OpenSSL's tickets lack them, and a resumed session could not be
//! verified again without them. They are not trusted, and only complete a chain.

use std::sync::LazyLock;

use arc_swap::ArcSwap;
use openssl::error::ErrorStack;
use openssl::x509::{X509, X509Ref, X509VerifyResult};

/// The newest first.
static KNOWN: LazyLock<ArcSwap<Vec<X509>>> = LazyLock::new(ArcSwap::default);

/// Remembers the CAs of a client's full handshake.
#[cfg(not(feature = "fast-tls"))]
pub(super) fn learn(ssl: &openssl::ssl::SslRef) {
    /// Only chains that have passed a handshake count, so strangers cannot fill the list.
    const KNOWN_MAX: usize = 64;
    for issuer in ssl.verified_chain().into_iter().flatten().skip(1) {
        if !KNOWN.load().iter().any(|known| known == issuer) {
            KNOWN.rcu(|known| {
                let older = known.iter().take(KNOWN_MAX - 1).cloned();
                std::iter::once(issuer.to_owned()).chain(older).collect::<Vec<_>>()
            });
        }
    }
}

/// Adds the known CAs above a certificate that is alone.
pub(super) fn complete(certificates: &[X509]) -> Vec<X509> {
    let mut chain = certificates.to_vec();
    let known = KNOWN.load();
    while certificates.len() == 1
        && let Some(last) = chain.last()
        && let Some(issuer) = known.iter().find(|issuer| !chain.contains(issuer) && has_signed(issuer, last))
    {
        chain.push(issuer.clone());
    }
    chain
}

/// A CA may keep its name when it gets a new key.
fn has_signed(issuer: &X509Ref, subject: &X509Ref) -> bool {
    let is_signed = issuer.issued(subject) == X509VerifyResult::OK
        && issuer.public_key().and_then(|key| subject.verify(&key)).unwrap_or(false);
    // A wrong signature leaves errors in the thread's queue, where the next failure would find them.
    drop(ErrorStack::get());
    is_signed
}
