//! The certificates that a configuration needs. Pure.

use cygnet_config::model::{Authority, ClusterConfig, Endpoint, Service};

use super::ledger::Ledger;
use super::record::{Renewal, digest, renewal_id};
use crate::shared::ability::vips_of;

/// The authorities and the certificates of a configuration.
#[derive(Clone, Debug, Default)]
pub(super) struct Demand {
    pub(super) authorities: Vec<Authority>,
    pub(super) certificates: Vec<Wanted>,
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
    /// Whether it only serves those names of a failing certificate that had one before.
    pub(super) is_fallback: bool,
}

impl Demand {
    pub(super) fn of(cluster: &ClusterConfig) -> Self {
        let vips = |user: &&str| match cluster.services.iter().find(|service| service.name == *user) {
            Some(service) => vips_of(cluster, service),
            // The challenge for the page's certificate may arrive at any address.
            None => cluster.vips.iter().map(|vip| vip.name.clone()).collect(),
        };
        let wanted = |(names, users): (Vec<String>, Vec<&str>)| Wanted {
            id: renewal_id(&names),
            names,
            vip: users.iter().flat_map(vips).next(),
            services: users.into_iter().map(str::to_owned).collect(),
            is_fallback: false,
        };
        let (authorities, (tls, http)) = (cluster.authorities().into_owned(), responders(cluster));
        Self {
            settings: digest(&format!("{authorities:?} {tls} {http}")),
            certificates: cluster.acme_certificates().into_iter().map(wanted).collect(),
            prefers_http: http && !tls,
            authorities,
        }
    }

    /// Adds the certificates that stand in for failing ones, so that a new name that cannot be validated does not
    /// let the other names of its service expire.
    pub(super) fn update_fallbacks(&mut self, ledger: &Ledger, now: i64) {
        self.certificates.retain(|wanted| !wanted.is_fallback);
        let fallbacks: Vec<Wanted> =
            self.certificates.iter().filter_map(|it| it.fallback(ledger, now)).collect();
        for fallback in fallbacks {
            if self.wanted(&fallback.id).is_none() {
                self.certificates.push(fallback);
            }
        }
    }

    pub(super) fn authority(&self, directory: &str) -> Option<&Authority> {
        self.authorities.iter().find(|authority| authority.directory == directory)
    }

    pub(super) fn wanted(&self, id: &str) -> Option<&Wanted> {
        self.certificates.iter().find(|wanted| wanted.id == id)
    }
}

impl Wanted {
    fn fallback(&self, ledger: &Ledger, now: i64) -> Option<Self> {
        let expiry = |renewal: &Renewal| renewal.certificates.values().map(|it| it.chain.not_after).max();
        ledger
            .renewal(&self.id)
            .filter(|own| own.failures.attempts > 0 && expiry(own).is_none_or(|at| at <= now))?;
        let shared_names = |(_, former): (&str, &Renewal)| {
            let names: Vec<String> =
                self.names.iter().filter(|it| former.names.contains(it)).cloned().collect();
            Some((expiry(former)?, names)).filter(|(_, names)| (1..self.names.len()).contains(&names.len()))
        };
        let (_, names) = ledger.renewals().filter_map(shared_names).max()?;
        let (services, vip) = (self.services.clone(), self.vip.clone());
        Some(Self { id: renewal_id(&names), names, services, vip, is_fallback: true })
    }
}

/// Whether a service responds to tls-alpn-01 on port 443, and whether one responds to http-01 on port 80.
pub(super) fn responders(cluster: &ClusterConfig) -> (bool, bool) {
    let is_on =
        |service: &Service, port| service.listeners().filter_map(Endpoint::inet).any(|at| at.port() == port);
    let routes_to_tls = |service: &Service| {
        let is_target = |other: &Service| service.routes.iter().any(|route| route.service == other.name);
        cluster.services.iter().any(|other| is_target(other) && other.tls.is_some())
    };
    let tls = |service: &Service| is_on(service, 443) && (service.tls.is_some() || routes_to_tls(service));
    let http =
        |service: &Service| is_on(service, 80) && service.http.as_ref().is_some_and(|http| !http.lenient);
    (cluster.services.iter().any(tls), cluster.services.iter().any(http))
}
