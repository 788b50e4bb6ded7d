//! Verifies a certificate of this node as a peer would that trusts the top of its chain.
//!
//! The signatures take half of the time that a certificate needs to load, and no handshake depends on the result. So they
//! are verified when it is first needed, which for a start is the review in the background.

use std::sync::OnceLock;

use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::X509VerifyFlags;
use openssl::x509::{X509, X509PurposeId, X509Ref, X509StoreContext};

use super::credentials::Credentials;

pub(super) struct LazyVerification {
    certificate: X509,
    chain: Box<[X509]>,
    anchor: X509,
    purpose: X509PurposeId,
    failure: OnceLock<Option<&'static str>>,
}

impl LazyVerification {
    pub(super) fn new(credentials: &Credentials, chain: &[&X509Ref], purpose: X509PurposeId) -> Self {
        let certificate = &credentials.certificate;
        let chain: Box<[X509]> = chain.iter().map(|member| (*member).to_owned()).collect();
        let anchor = chain.last().or(credentials.issuer.as_ref()).unwrap_or(certificate).clone();
        Self { certificate: certificate.clone(), chain, anchor, purpose, failure: OnceLock::new() }
    }

    /// Why the peer refuses the certificate, apart from names and dates.
    pub(super) fn failure(&self) -> Option<&'static str> {
        if let Some(known) = self.failure.get() {
            return *known;
        }
        // An error of the library, such as a lack of memory, says nothing about the certificate. The next call tries again.
        let failure = self.run().ok()?;
        *self.failure.get_or_init(|| failure)
    }

    pub(super) fn run(&self) -> Result<Option<&'static str>, ErrorStack> {
        let mut input = self.purpose.as_raw().to_be_bytes().to_vec();
        for member in [&self.certificate, &self.anchor].into_iter().chain(&self.chain) {
            input.extend(member.to_der()?);
        }
        super::parsed::verdict(&input, || self.verify())
    }

    fn verify(&self) -> Result<Option<&'static str>, ErrorStack> {
        let mut store = X509StoreBuilder::new()?;
        store.add_cert(self.anchor.clone())?;
        store.set_flags(X509VerifyFlags::PARTIAL_CHAIN | X509VerifyFlags::NO_CHECK_TIME)?;
        store.set_purpose(self.purpose)?;
        let mut others = Stack::new()?;
        for member in &self.chain {
            others.push(member.clone())?;
        }
        let reason = X509StoreContext::new()?.init(&store.build(), &self.certificate, &others, |context| {
            Ok((!context.verify_cert()?).then(|| context.error().error_string()))
        });
        // A wrong signature leaves errors in the thread's queue, where the next failure would find them.
        drop(ErrorStack::get());
        reason
    }
}
