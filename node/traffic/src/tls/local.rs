//! Certificates for local names, such as `localhost`. Each node signs its own with the cluster's authority, so they need
//! no quorum and no storage, and a client that trusts that authority accepts all nodes.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use cygnet_ha::consensus::PrivatePem;
use cygnet_ha::consensus::authority::Authority;
use openssl::error::ErrorStack;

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
}

impl LocalIssuer {
    /// Sets the authority, which never changes.
    pub fn set_authority(&self, authority: Authority) {
        self.authority.get_or_init(|| authority);
    }

    /// The lifetime of the current certificate for these names; `None` if this node has none.
    #[must_use]
    pub fn lifetime(&self, names: &[String]) -> Option<Lifetime> {
        self.issued().get(names).map(|(_, lifetime)| *lifetime)
    }

    /// The certificate and key for these names, renewed if that is due at `now`; `None` without the authority's key.
    pub(super) fn certificate(&self, names: &[String], now: i64) -> Option<PrivatePem> {
        let mut issued = self.issued();
        // A certificate begins in the future if the clock was set back.
        let is_fresh = |it: &Lifetime| (it.begins..it.ends - LOCAL_RENEWAL_MARGIN).contains(&now);
        if !issued.get(names).is_some_and(|(_, lifetime)| is_fresh(lifetime))
            && let Ok(new) = issue(self.authority.get()?, names)
        {
            if issued.len() >= CACHED_MAX {
                issued.clear();
            }
            issued.insert(names.to_vec(), new);
        }
        issued.get(names).map(|(pem, _)| pem.clone())
    }

    fn issued(&self) -> MutexGuard<'_, HashMap<Vec<String>, (PrivatePem, Lifetime)>> {
        self.issued.lock().unwrap_or_else(PoisonError::into_inner)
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
    use cygnet_ha::clock::unix_s;
    use cygnet_ha::consensus::authority::{user, verify_peer};
    use openssl::x509::X509;

    use super::*;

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
