//! The certificates that a configuration needs. Pure.
//!
//! A service has one certificate for all its names. While the authority refuses that, its other names get fallbacks:
//!
//! ```text
//! a, b, c, d --refused: d--> a, b, c --refused, without a name--> a, b  and  c
//! ```
//!
//! Each of them is retried by itself, and its success ends those below it. A name that fails is left out of the next level,
//! so only one order spends validations on it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use cygnet_config::model::{Authority, ClusterConfig, Endpoint, Service};

use super::ledger::Ledger;
use super::record::{Renewal, digest, renewal_id};
use crate::shared::ability::vips_of;

/// The longest `Retry-After` that is obeyed, seconds: the longest window of the rate limits of Let's Encrypt.
pub(super) const RETRY_AFTER_MAX: i64 = 7 * 86_400;

/// The authorities and the certificates of a configuration.
#[derive(Clone, Debug, Default)]
pub(super) struct Demand {
    pub(super) authorities: Vec<Authority>,
    /// The configured ones, and then the fallbacks.
    pub(super) certificates: Vec<Wanted>,
    /// The index of each certificate, by its id.
    positions: BTreeMap<String, usize>,
    /// The number of configured certificates that have each name.
    uses: BTreeMap<String, i64>,
    /// The end of each `Retry-After` that holds for all certificates, by directory.
    pub(super) blocked: BTreeMap<String, i64>,
    /// Whether http-01 is tried before tls-alpn-01, because only port 80 has a service that can respond.
    pub(super) prefers_http: bool,
    /// The digest of the settings that decide whether an order can succeed.
    pub(super) settings: String,
}

#[derive(Clone, Debug)]
pub(super) struct Wanted {
    /// The name of its record.
    pub(super) id: String,
    pub(super) names: Vec<String>,
    pub(super) services: Vec<String>,
    /// The virtual address whose holder renews it.
    pub(super) vip: Option<String>,
    /// Whether it serves some names of a failing certificate.
    pub(super) is_fallback: bool,
}

impl Demand {
    pub(super) fn of(cluster: &ClusterConfig) -> Self {
        let (services, referrers) = (cluster.services_by_name(), cluster.referrers());
        let vips = |user: &&str| match services.get(*user) {
            Some(service) => vips_of(cluster, &referrers, service),
            // The challenge for the page's certificate may arrive at any address.
            None => cluster.vips.iter().map(|vip| vip.name.clone()).collect(),
        };
        let (authorities, (tls, http)) = (cluster.authorities().into_owned(), responders(cluster));
        let settings = digest(&format!("{authorities:?} {tls} {http}"));
        let mut demand = Self { authorities, prefers_http: http && !tls, settings, ..Self::default() };
        for (names, users) in cluster.acme_certificates() {
            for name in &names {
                *demand.uses.entry(name.clone()).or_default() += 1;
            }
            let vip = users.iter().flat_map(vips).next();
            let services = users.into_iter().map(str::to_owned).collect();
            demand.add(Wanted { id: renewal_id(&names), names, services, vip, is_fallback: false });
        }
        demand
    }

    fn add(&mut self, wanted: Wanted) {
        if let Entry::Vacant(position) = self.positions.entry(wanted.id.clone()) {
            position.insert(self.certificates.len());
            self.certificates.push(wanted);
        }
    }

    /// Derives what follows from the failures of all certificates. `uses_refusals`: whether the other nodes do so too.
    pub(super) fn follow(&mut self, ledger: &Ledger, now: i64) {
        self.blocked.clear();
        for (directory, until) in ledger.renewals().flat_map(|(_, it)| &it.failures.blocked_for_all) {
            if (now + 1..=now + RETRY_AFTER_MAX).contains(until) {
                let latest = self.blocked.entry(directory.clone()).or_default();
                *latest = (*latest).max(*until);
            }
        }
        while let Some(fallback) = self.certificates.pop_if(|wanted| wanted.is_fallback) {
            self.positions.remove(&fallback.id);
        }
        let (mut newest, mut next) = (None, 0);
        while let Some(parent) = self.certificates.get(next) {
            next += 1;
            let Some(renewal) = ledger.renewal(&parent.id).filter(|it| it.failures.attempts > 0) else {
                continue;
            };
            let parts = match self.refused_names(renewal) {
                Some(refused) => without(&parent.names, &refused),
                None if parent.is_fallback || expiry(renewal).is_some_and(|at| at > now) => continue,
                None => former_parts(&parent.names, newest.get_or_insert_with(|| newest_by_name(ledger))),
            };
            let parent = parent.clone();
            for names in parts {
                self.add(Wanted { id: renewal_id(&names), names, is_fallback: true, ..parent.clone() });
            }
        }
    }

    /// The names that every authority and challenge has failed with; `None` if no failure was about names.
    fn refused_names<'r>(&self, renewal: &'r Renewal) -> Option<BTreeSet<&'r String>> {
        let refusals = renewal.failures.refusals.iter().filter(|it| self.authority(&it.directory).is_some());
        refusals.map(|refusal| refusal.names.iter().collect::<BTreeSet<_>>()).reduce(|all, one| &all & &one)
    }

    pub(super) fn authority(&self, directory: &str) -> Option<&Authority> {
        self.authorities.iter().find(|authority| authority.directory == directory)
    }

    /// The authorities that get orders for these names. One for staging does only for lack of another.
    pub(super) fn authorities_for(&self, names: &[String]) -> Vec<&Authority> {
        let is_staging = self.has_only_staging(names);
        let is_used =
            |it: &&Authority| it.can_validate(names) && Authority::is_staging(&it.directory) == is_staging;
        self.authorities.iter().filter(is_used).collect()
    }

    pub(super) fn has_only_staging(&self, names: &[String]) -> bool {
        self.authorities.iter().all(|it| Authority::is_staging(&it.directory) || !it.can_validate(names))
    }

    /// The greatest number of configured certificates that share one of these names.
    pub(super) fn sharing(&self, names: &[String]) -> i64 {
        names.iter().filter_map(|name| self.uses.get(name).copied()).max().unwrap_or(1)
    }

    pub(super) fn wanted(&self, id: &str) -> Option<&Wanted> {
        self.certificates.get(*self.positions.get(id)?)
    }
}

/// The names that remain without the `refused` ones. If those are unknown, each half may be free of them.
fn without(names: &[String], refused: &BTreeSet<&String>) -> Vec<Vec<String>> {
    let rest: Vec<String> = names.iter().filter(|name| !refused.contains(name)).cloned().collect();
    match rest.len() {
        count if count == 0 || names.len() == 1 => Vec::new(),
        count if count < names.len() => vec![rest],
        count => rest.chunks(count.div_ceil(2)).map(<[String]>::to_vec).collect(),
    }
}

/// The groups of `names` that had a certificate together before. An authority that limits new certificates still renews
/// those.
fn former_parts(names: &[String], newest: &BTreeMap<&str, &Renewal>) -> Vec<Vec<String>> {
    let formers = names.iter().filter_map(|name| newest.get(name.as_str()));
    let shared = formers
        .map(|former| names.iter().filter(|it| former.names.contains(it)).cloned().collect::<Vec<_>>());
    shared.filter(|part| part.len() < names.len()).collect()
}

/// The record with the latest expiry for each name.
fn newest_by_name(ledger: &Ledger) -> BTreeMap<&str, &Renewal> {
    let mut issued: Vec<&Renewal> =
        ledger.renewals().map(|(_, it)| it).filter(|it| expiry(it).is_some()).collect();
    issued.sort_by_key(|renewal| expiry(renewal));
    let mut newest = BTreeMap::new();
    for renewal in issued {
        newest.extend(renewal.names.iter().map(|name| (name.as_str(), renewal)));
    }
    newest
}

fn expiry(renewal: &Renewal) -> Option<i64> {
    renewal.certificates.values().map(|issued| issued.chain.not_after).max()
}

/// Whether a service responds to tls-alpn-01 on port 443, and whether one responds to http-01 on port 80.
pub(super) fn responders(cluster: &ClusterConfig) -> (bool, bool) {
    let is_on = |service: &Service, port: u16| {
        service.listeners().filter_map(Endpoint::range).any(|at| at.ports().contains(&port))
    };
    let services = cluster.services_by_name();
    let terminates_validations = |service: &Service| {
        for route in &service.routes {
            if !route.alpn.is_empty() && !route.alpn.iter().any(|protocol| protocol == "acme-tls/1") {
                continue;
            }
            if services.get(&*route.service).is_some_and(|target| target.tls.is_some()) {
                return true;
            }
            if route.names.is_empty() {
                // This route passes all validations to another ACME client.
                return false;
            }
        }
        service.tls.is_some()
    };
    let tls = |service: &Service| is_on(service, 443) && terminates_validations(service);
    let http =
        |service: &Service| is_on(service, 80) && service.http.as_ref().is_some_and(|http| !http.lenient);
    (cluster.services.iter().any(tls), cluster.services.iter().any(http))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_route_that_takes_all_validations_keeps_them_from_the_service() {
        let responds = |route: &str| {
            let text = format!(
                "[[service]]\nname = 'front'\nlisten = ['192.0.2.1:443']\nservers = ['10.1.0.1:80']\n\
                 tls = {{ certificate = '/a.pem', key = '/a.key' }}\nroute = [{{ {route}, service = 'other' }}]\n\
                 [[service]]\nname = 'other'\nservers = ['10.1.0.2:443']"
            );
            responders(&cygnet_config::parse_cluster(&text, "c").unwrap()).0
        };
        assert!(responds("alpn = ['xmpp-client']"));
        assert!(responds("alpn = ['acme-tls/1'], names = ['other.example.org']"));
        assert!(!responds("alpn = ['acme-tls/1']"));
    }
}
