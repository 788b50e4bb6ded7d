//! Parses and validates `[[acme]]`, and the certificates that depend on it.

use std::net::IpAddr;

use super::tls;
use crate::document::section::{Section, UniqueValues};
use crate::document::tables;
use crate::keys::ACME;
use crate::model::local_names::is_local;
use crate::model::{Authority, Certificate, ClusterConfig, LETS_ENCRYPT, TlsListen};
use crate::text::problem::{Fault, Report};

/// Maximum number of authorities.
pub const AUTHORITIES_MAX: usize = 4;

/// Reads all authorities.
pub(crate) fn authorities(root: &Section<'_>, report: &mut Report<'_>) -> Vec<Authority> {
    let (mut all, mut taken) = (Vec::<Authority>::new(), UniqueValues::default());
    // The tables have no names, so messages number them.
    for section in root.tables(report, "acme", "", AUTHORITIES_MAX) {
        let mut authority = Authority::default();
        let is_valid = tables::read(ACME, &section, report, &mut authority);
        authority.tls = tls::own_tls(&section, report).flatten();
        if is_valid {
            taken.claim(&section, report, "directory", &authority.directory);
        }
        if is_valid && all.first().is_some_and(|first| first.keys != authority.keys) {
            let fault = Fault::new("differs from the first [[acme]]", "give all authorities the same `keys`");
            section.fault(report, "keys", fault);
        }
        if section.has("dns") && section.has("rfc2136") {
            section.fault(
                report,
                "rfc2136",
                Fault::new("`dns` and `rfc2136` are both set", "remove one of them"),
            );
        }
        all.push(authority);
    }
    all
}

/// Applies [`assign_issuers`] to all services. `sections` are those of the services.
pub(crate) fn assign_issuers_of_services<'s, 'd: 's>(
    cluster: &mut ClusterConfig,
    sections: impl IntoIterator<Item = &'s Section<'d>>,
    report: &mut Report<'_>,
) {
    let authorities = cluster.authorities().into_owned();
    for (section, service) in sections.into_iter().zip(&mut cluster.services) {
        if let Some(Err(fault)) = service.tls.as_mut().map(|tls| assign_issuers(tls, &authorities)) {
            section.fault(report, if section.has("names") { "names" } else { "tls" }, fault);
        }
    }
}

/// Leaves the local names of an ACME certificate to the cluster's own authority, unless a private one can take them.
/// Fails if no authority could issue the other names.
pub(crate) fn assign_issuers(tls: &mut TlsListen, authorities: &[Authority]) -> Result<(), Fault> {
    let Certificate::Acme(names) = &tls.certificate else { return Ok(()) };
    if authorities.iter().any(Authority::is_public) && !authorities.iter().any(|it| it.can_validate(names)) {
        tls.local_names = names.iter().filter(|name| is_local(name)).cloned().collect();
    }
    let ordered = tls.ordered_names();
    if ordered.is_empty() && !tls.local_names.is_empty() {
        return Ok(());
    }
    obstacle(&ordered, authorities).map_or(Ok(()), Err)
}

fn obstacle(names: &[String], authorities: &[Authority]) -> Option<Fault> {
    if names.is_empty() {
        let remedy = "write certificate = \"acme:mail.example.org,imap.example.org\"";
        return Some(Fault::new("there are no names to order a certificate for", remedy));
    }
    if !authorities.iter().any(|authority| authority.can_validate(names)) {
        let remedy = "add `rfc2136` or `dns` to [[acme]], or name a certificate in `certificate`";
        return Some(Fault::new("a certificate for a wildcard name needs the dns-01 challenge", remedy));
    }
    let refuses_addresses = |it: &Authority| it.directory == LETS_ENCRYPT && it.profile.is_none();
    let address = names.iter().find(|name| name.parse::<IpAddr>().is_ok())?;
    authorities.iter().all(refuses_addresses).then(|| {
        let what =
            format!("Let's Encrypt issues a certificate for the address {address} only with a profile");
        Fault::new(what, "add profile = \"shortlived\" to [[acme]], or name a certificate in `certificate`")
    })
}
