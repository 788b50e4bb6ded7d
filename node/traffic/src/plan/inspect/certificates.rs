//! Finds the TLS settings of a configuration that clients or servers would refuse, before it is applied.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::clock::unix_s;
use cygnet_base::names::FirstNames;
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::host_patterns::HostMap;
use cygnet_config::model::{Certificate, ClusterConfig, Server, Service, TlsListen};
use cygnet_config::{CLUSTER_FILE, Problem};

use crate::plan::files::tls::served_names;
use crate::tls::{ContextError, Flaw, FlawKind, KeptCertificates, Review, ServerContext, TicketKeys};

/// Judges the certificates of the services whose TLS or names differ from those in `running`. Blocks on files, and skips
/// those that this machine cannot read.
#[must_use]
pub fn certificate_findings(
    config: &ClusterConfig,
    running: &ClusterConfig,
    kept: &Arc<KeptCertificates>,
) -> Vec<Finding> {
    let served = served_names(config);
    let present = Present::of(running);
    let all = config.services.iter().filter_map(|it| Some((it.name.as_str(), it.tls.as_ref()?)));
    let changed = all.filter(|(name, tls)| {
        present.tls.get(name) != Some(tls) || served.get(name) != present.served.get(name)
    });
    let findings_of = |&(service, tls): &(&str, &TlsListen)| -> Vec<Finding> {
        let names = served.get(service).cloned().unwrap_or_default();
        let Review { flaws, notes, .. } = judge(tls, names.clone(), kept).unwrap_or_default();
        let problem =
            |what, remedy| Problem::new(CLUSTER_FILE, format!("service[{service}].tls"), what, remedy);
        let mut findings = Vec::new();
        for flaw in flaws.into_iter().filter(|flaw| flaw.kind != FlawKind::NotIssued) {
            let is_harm = present.loses_clients(&flaw, service, &names, kept);
            let cause = if is_harm { Cause::CertificateRefused } else { Cause::CertificateFlaw };
            findings.push(Finding::new(cause, problem(flaw.what, flaw.remedy)));
        }
        let notes = notes.into_iter().map(|(what, remedy)| problem(what, remedy));
        findings.extend(notes.map(|note| Finding::new(Cause::CertificateFlaw, note)));
        findings
    };
    let known = running.services_by_name();
    let is_new =
        |site: &&Service| known.get(site.name.as_str()).is_none_or(|old| missing_server_name(old).is_none());
    let unnamed = config.services.iter().filter(is_new).filter_map(missing_server_name);
    crate::plan::files::parallel::map(&changed.collect::<Vec<_>>(), findings_of)
        .into_iter()
        .flatten()
        .chain(unnamed.map(|problem| Finding::new(Cause::CertificateFlaw, problem)))
        .collect()
}

/// The TLS of the running services.
struct Present<'c> {
    tls: HashMap<&'c str, &'c TlsListen>,
    served: HashMap<&'c str, Vec<String>>,
    /// The service that has each host name.
    owners: HashMap<String, &'c str>,
}

impl<'c> Present<'c> {
    fn of(running: &'c ClusterConfig) -> Self {
        let tls: HashMap<_, _> =
            running.services.iter().filter_map(|it| Some((it.name.as_str(), it.tls.as_ref()?))).collect();
        let served = served_names(running);
        let with_tls = served.iter().filter(|(service, _)| tls.contains_key(*service));
        let owners =
            with_tls.flat_map(|(service, names)| names.iter().map(|name| (name.clone(), *service))).collect();
        Self { tls, served, owners }
    }

    /// Whether a new flaw of a service with these `names` concerns clients that accept their certificate now.
    fn loses_clients(
        &self,
        flaw: &Flaw,
        service: &str,
        names: &[String],
        kept: &Arc<KeptCertificates>,
    ) -> bool {
        let mut by_owner: HashMap<&str, Vec<Option<&String>>> = HashMap::new();
        if names.is_empty() {
            by_owner.insert(service, vec![None]);
        }
        for name in names {
            if let Some(owner) = self.owners.get(name) {
                by_owner.entry(owner).or_default().push(Some(name));
            }
        }
        by_owner.into_iter().any(|(owner, names)| {
            let served = self.served.get(owner).cloned().unwrap_or_default();
            let review = self.tls.get(owner).and_then(|tls| judge(tls, served, kept));
            review.is_some_and(|review| names.into_iter().any(|name| flaw.is_worse_for(name, &review.flaws)))
        })
    }
}

/// Finds a server of a site that gets a host name in its requests, and none in its handshakes.
fn missing_server_name(site: &Service) -> Option<Problem> {
    let host = site.site.as_ref()?.names.iter().find(|name| name.parse::<IpAddr>().is_err())?;
    let is_unnamed =
        |server: &&Server| server.tls.as_ref().is_some_and(|tls| tls.name.is_none() && !tls.name_from_host);
    let server = site.servers.iter().find(is_unnamed)?;
    let key = format!("site[{}].server[{}].tls", site.name, server.name);
    let what =
        format!("the server gets no server name (SNI), so one with virtual hosts may refuse {host} with 421");
    Some(Problem::new(CLUSTER_FILE, key, what, "write name_from_host = true, or a `name`"))
}

/// `None` if the files cannot be loaded.
fn judge(tls: &TlsListen, names: Vec<String>, kept: &Arc<KeptCertificates>) -> Option<Review> {
    let refused = |names, what, remedy: &str| {
        let file = tls.certificate.to_string();
        let flaw = Flaw { kind: FlawKind::Refused, file, names, what, remedy: remedy.to_owned() };
        Some(Review { flaws: vec![flaw], ..Review::default() })
    };
    let has_own_rules = tls.verifies_clients() || tls.ciphers.is_some() || tls.groups.is_some();
    if let (Certificate::Acme(ordered), None) = (&tls.certificate, &tls.names) {
        let ordered = HostMap::new(ordered.iter().map(|name| (name.as_str(), ())));
        let lacking: Vec<String> =
            names.iter().filter(|name| ordered.host(name.as_bytes()).is_none()).cloned().collect();
        if !lacking.is_empty() {
            let what =
                format!("clients of {} refuse the certificate {}", FirstNames(&lacking), tls.certificate);
            return refused(lacking, what, "add these names to it");
        }
        if !has_own_rules {
            return Some(Review::default());
        }
    }
    let loaded = ServerContext::new(tls, &Arc::new(TicketKeys::random().ok()?), kept);
    match loaded.and_then(|(context, _)| context.check_dates().map(|()| context)) {
        Ok(context) => {
            let is_ordered = matches!((&tls.certificate, &tls.names), (Certificate::Acme(_), None));
            context.set_served_names(if is_ordered { Vec::new() } else { names });
            Some(context.review(unix_s()))
        }
        Err(error @ (ContextError::Expired { .. } | ContextError::NotYetValid { .. })) => {
            refused(Vec::new(), error.to_string(), "no running node accepts it as a new certificate")
        }
        Err(error @ ContextError::Setting { .. }) => refused(Vec::new(), error.to_string(), "correct it"),
        Err(_) => None,
    }
}
