//! Selects, for each name of a service, the best of the certificates that ACME has issued. Pure.
//!
//! A service usually has one certificate for all its names. While names move between services, or while the authority
//! refuses some, it presents several.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::KeyType;

/// A certificate is about to expire if it does so before the services have been refreshed twice, seconds.
pub(super) const EXPIRY_MARGIN_S: i64 = 10;
/// Maximum number of names below a wildcard that keep their certificates while the wildcard has none.
const BELOW_WILDCARD_MAX: usize = 100;

/// A certificate that a service with ACME may present. Times are seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The names, in lower case.
    pub names: Vec<String>,
    pub key_type: KeyType,
    pub obtained: i64,
    pub not_after: i64,
    /// Whether it comes from an authority for trials, which no client trusts.
    pub is_staging: bool,
    /// The certificate with its chain and key; `None` if this node cannot decrypt the key.
    pub pem: Option<PrivatePem>,
}

impl IssuedCertificate {
    fn is_accepted(&self, now: i64) -> bool {
        self.not_after >= now && !self.is_staging
    }
}

/// The certificates for some names of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Not empty.
    pub names: Vec<String>,
    pub preferred: Arc<IssuedCertificate>,
    /// For clients without ECDSA.
    pub rsa: Option<Arc<IssuedCertificate>>,
}

impl Assignment {
    pub(super) fn certificates(&self) -> impl Iterator<Item = &Arc<IssuedCertificate>> {
        std::iter::once(&self.preferred).chain(&self.rsa)
    }
}

/// Certificates by their names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CertificateIndex {
    /// By the parent domain of a name, and then by its first label.
    domains: BTreeMap<String, BTreeMap<String, Vec<Arc<IssuedCertificate>>>>,
}

impl FromIterator<Arc<IssuedCertificate>> for CertificateIndex {
    fn from_iter<I: IntoIterator<Item = Arc<IssuedCertificate>>>(certificates: I) -> Self {
        let mut index = Self::default();
        for certificate in certificates {
            for (label, parent) in certificate.names.iter().map(|name| split(name)) {
                let labels = index.domains.entry(parent.to_owned()).or_default();
                let known = labels.entry(label.to_owned()).or_default();
                if !known.contains(&certificate) {
                    known.push(Arc::clone(&certificate));
                }
            }
        }
        index
    }
}

/// The first label of a name, and its parent domain.
fn split(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or((name, ""))
}

impl CertificateIndex {
    /// The certificates that are valid for a name.
    pub(super) fn covering(&self, name: &str) -> Vec<&Arc<IssuedCertificate>> {
        let (label, parent) = split(name);
        let Some(labels) = self.domains.get(parent) else { return Vec::new() };
        labels.get(label).into_iter().chain(labels.get("*")).flatten().collect()
    }

    /// The names with a certificate that a wildcard covers.
    fn below(&self, wildcard: &str) -> Vec<String> {
        let (_, parent) = split(wildcard);
        let labels = self.domains.get(parent).into_iter().flat_map(BTreeMap::keys);
        labels.take(BELOW_WILDCARD_MAX).map(|label| format!("{label}.{parent}")).collect()
    }

    /// The best certificates for a name that clients accept, one for each type of key.
    #[must_use]
    pub fn accepted(&self, name: &str, now: i64) -> Vec<Arc<IssuedCertificate>> {
        let name = [name.to_owned()];
        let assignments = self.assign(&name, &Self::default(), now);
        let own = assignments.iter().filter(|assignment| assignment.names == name);
        own.flat_map(Assignment::certificates).filter(|it| it.is_accepted(now)).cloned().collect()
    }

    /// Groups the `wanted` names by their best certificate, and leaves out those that have none. `formers` were presented
    /// before, and may come from files. The first group is the one for clients without a server name.
    #[must_use]
    pub fn assign(&self, wanted: &[String], formers: &Self, now: i64) -> Vec<Assignment> {
        let best = |name: &str, key_type: Option<KeyType>| {
            let current = self.covering(name).into_iter().map(|it| (it, true));
            let all = current.chain(formers.covering(name).into_iter().map(|it| (it, false)));
            let usable =
                all.filter(|(it, _)| it.pem.is_some() && key_type.is_none_or(|only| only == it.key_type));
            let best = usable.max_by_key(|(it, is_current)| {
                let quality = (it.not_after >= now, !it.is_staging, it.not_after > now + EXPIRY_MARGIN_S);
                let is_own = it.names.iter().all(|name| wanted.contains(name));
                (quality, *is_current, is_own, it.key_type == KeyType::Ecdsa, it.obtained, it.names.len())
            });
            best.map(|(it, _)| Arc::clone(it))
        };
        let is_served = |name: &str| best(name, None).is_some_and(|it| it.is_accepted(now));
        let mut names: BTreeSet<String> = wanted.iter().cloned().collect();
        for wildcard in wanted.iter().filter(|name| name.starts_with('*') && !is_served(name)) {
            let below = self.below(wildcard).into_iter().chain(formers.below(wildcard));
            names.extend(below.filter(|name| is_served(name)));
        }
        let mut groups: Vec<Assignment> = Vec::new();
        for name in names {
            let Some(preferred) = best(&name, None) else { continue };
            let rsa = best(&name, Some(KeyType::Rsa)).filter(|rsa| {
                *rsa != preferred && rsa.not_after >= now && rsa.is_staging == preferred.is_staging
            });
            match groups.iter_mut().find(|group| group.preferred == preferred && group.rsa == rsa) {
                Some(group) => group.names.push(name),
                None => groups.push(Assignment { names: vec![name], preferred, rsa }),
            }
        }
        groups.sort_by_key(|group| {
            let has_address = group.names.iter().any(|name| name.parse::<IpAddr>().is_ok());
            Reverse((group.preferred.not_after >= now, has_address, group.names.len()))
        });
        groups
    }
}
