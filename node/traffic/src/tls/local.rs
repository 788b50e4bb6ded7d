//! Certificates for local names, such as `localhost`. Each node signs its own with the cluster's authority, so they need
//! no quorum, and a client that trusts that authority accepts all nodes.

use std::collections::HashMap;
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use cygnet_base::authority::Authority;
use cygnet_base::secrets::PrivatePem;
use openssl::base64::encode_block;
use openssl::error::ErrorStack;
use openssl::sha::Sha256;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::acme::{new_ecdsa_key, subject_alternative_names};
use super::expiry::Lifetime;

/// The prefix of the names of a local certificate, where the status shows the file of another one.
pub const LOCAL_CERTIFICATE_PREFIX: &str = "local:";
/// A certificate is renewed this many seconds before it expires.
pub const LOCAL_RENEWAL_MARGIN: i64 = 120 * 86_400;
const LIFETIME_DAYS: i64 = 365;
/// Maximum number of cached certificates; more than the services of one configuration need.
const CACHED_MAX: usize = 2 * cygnet_config::SERVICES_MAX;

/// Issues and renews the local certificates of this node. Handshakes do not use it.
#[derive(Default)]
pub struct LocalIssuer {
    authority: OnceLock<Authority>,
    issued: Mutex<HashMap<Vec<String>, (PrivatePem, Lifetime)>>,
    has_unsaved: AtomicBool,
}

/// A local certificate with its key, as a node stores it. A browser's exception holds for only one certificate.
#[derive(Clone, Serialize, Deserialize)]
pub struct SavedCertificate {
    names: Vec<String>,
    pem: String,
    begins: i64,
    ends: i64,
    /// Reveals damage or another authority, without the cost of parsing.
    checksum: String,
}

impl SavedCertificate {
    fn checksum_for(&self, authority: &Authority) -> String {
        let mut hash = Sha256::new();
        hash.update(authority.certificate.signature().as_slice());
        hash.update(
            format!("{} {} {} {}", self.names.join(","), self.begins, self.ends, self.pem).as_bytes(),
        );
        encode_block(&hash.finish())
    }
}

impl LocalIssuer {
    /// Sets the authority, which never changes.
    pub fn set_authority(&self, authority: Authority) {
        self.authority.get_or_init(|| authority);
    }

    /// Continues with the certificates of an earlier process that are intact, unexpired, and from this authority.
    pub fn restore(&self, saved: Vec<SavedCertificate>, now: i64) {
        let Some(authority) = self.authority.get() else { return };
        let usable =
            saved.into_iter().filter(|it| now < it.ends && it.checksum == it.checksum_for(authority));
        for SavedCertificate { names, pem, begins, ends, .. } in usable.take(CACHED_MAX) {
            self.issued.lock().insert(names, (PrivatePem::new(pem.into_bytes()), Lifetime { begins, ends }));
        }
    }

    /// All certificates, if one was issued since the last call.
    pub fn take_unsaved(&self) -> Option<Vec<SavedCertificate>> {
        let authority = self.authority.get()?;
        if !self.has_unsaved.swap(false, Ordering::Relaxed) {
            return None;
        }
        let mut all = Vec::new();
        for (names, (pem, lifetime)) in self.issued.lock().iter() {
            let mut saved = SavedCertificate {
                names: names.clone(),
                pem: String::from_utf8_lossy(pem.as_bytes()).into_owned(),
                begins: lifetime.begins,
                ends: lifetime.ends,
                checksum: String::new(),
            };
            saved.checksum = saved.checksum_for(authority);
            all.push(saved);
        }
        Some(all)
    }

    /// The lifetime of the current certificate for these names; `None` if this node has none.
    #[must_use]
    pub fn lifetime(&self, names: &[String]) -> Option<Lifetime> {
        self.issued.lock().get(names).map(|(_, lifetime)| *lifetime)
    }

    /// The certificate and key for these names, renewed if that is due at `now`; `None` without the authority's key.
    pub(super) fn certificate(&self, names: &[String], now: i64) -> Option<PrivatePem> {
        let mut issued = self.issued.lock();
        // A certificate begins in the future if the clock was set back.
        let is_fresh = |it: &Lifetime| (it.begins..it.ends - LOCAL_RENEWAL_MARGIN).contains(&now);
        if !issued.get(names).is_some_and(|(_, lifetime)| is_fresh(lifetime))
            && let Ok(new) = issue(self.authority.get()?, names)
        {
            if issued.len() >= CACHED_MAX {
                issued.clear();
            }
            issued.insert(names.to_vec(), new);
            self.has_unsaved.store(true, Ordering::Relaxed);
        }
        issued.get(names).map(|(pem, _)| pem.clone())
    }
}

impl fmt::Debug for LocalIssuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalIssuer").finish_non_exhaustive()
    }
}

fn issue(authority: &Authority, names: &[String]) -> Result<(PrivatePem, Lifetime), ErrorStack> {
    let key = new_ecdsa_key()?;
    let names = subject_alternative_names(names.iter().map(String::as_str));
    let certificate = authority.sign_service(&key, &names, LIFETIME_DAYS)?;
    let pem = [certificate.to_pem()?, key.private_key_to_pem_pkcs8()?].concat();
    Ok((PrivatePem::new(pem), Lifetime::of_one(&certificate)?))
}

#[cfg(test)]
mod tests {
    use cygnet_base::authority::{user, verify_peer};
    use cygnet_base::clock::unix_s;
    use openssl::x509::X509;

    use super::*;

    #[test]
    fn a_saved_certificate_is_used_again_unless_it_is_damaged_or_from_another_authority() {
        let names = ["localhost".to_owned()];
        let start = |authority: &Authority, saved: &[SavedCertificate]| {
            let issuer = LocalIssuer::default();
            issuer.set_authority(authority.clone());
            issuer.restore(saved.to_vec(), unix_s());
            (issuer.certificate(&names, unix_s()).unwrap(), issuer.take_unsaved())
        };
        let authority = Authority::create("demo").unwrap();
        let (first, saved) = start(&authority, &[]);
        let mut saved = saved.unwrap();
        let (second, unsaved) = start(&authority, &saved);
        assert!(second == first && unsaved.is_none());
        assert_ne!(start(&Authority::create("demo").unwrap(), &saved).0, first);
        saved[0].pem.truncate(100);
        assert!(start(&authority, &saved).1.is_some());
    }

    #[test]
    fn a_certificate_is_kept_until_its_renewal_is_due_and_grants_nothing_in_the_cluster() {
        let (issuer, names, now) = (LocalIssuer::default(), ["localhost".to_owned()], unix_s());
        assert!(issuer.certificate(&names, now).is_none());
        let authority = Authority::create("demo").unwrap();
        issuer.set_authority(authority.clone());
        let first = issuer.certificate(&names, now).unwrap();
        let due = issuer.lifetime(&names).unwrap().ends - LOCAL_RENEWAL_MARGIN;
        assert_eq!(issuer.certificate(&names, due - 1).unwrap(), first);
        let second = issuer.certificate(&names, due).unwrap();
        assert_ne!(second, first);
        assert_ne!(issuer.certificate(&names, now - 2 * 86_400).unwrap(), second);
        let certificate = X509::from_pem(first.as_bytes()).unwrap();
        assert!(certificate.verify(&authority.certificate.public_key().unwrap()).unwrap());
        assert!(verify_peer(&certificate, &authority.certificate).is_err());
        assert!(user(&certificate).is_none());
    }
}
