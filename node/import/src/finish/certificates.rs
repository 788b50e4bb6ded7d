//! Looks at the certificates that the finished draft names. The old proxies start with an expired one, and Cygnet does not.

use std::collections::HashMap;
use std::path::Path;

use cygnet_traffic::tls::pem::blocks;
use openssl::asn1::Asn1Time;
use openssl::x509::X509;

use crate::draft::{Draft, Item, Table};
use crate::input::Files;
use crate::input::files::hidden_by_unit;
use crate::report::Notes;

/// Maximum number of unreadable certificates that get a step each.
const NAMED_MAX: usize = 5;
const CERTBOT: &str = "Replace certbot: `--nginx` stops working with nginx, `--standalone` needs port 80, and each renews on \
    one node only. After the change-over, write certificate = \"acme:NAME\" in place of the files in /etc/letsencrypt, \
    and Cygnet renews it (docs/web/acme.md).";

pub(crate) fn check(draft: &mut Draft, files: &Files, notes: &mut Notes) {
    let (mut certificates, mut unreadable) = (HashMap::new(), Vec::new());
    for service in draft.cluster.services() {
        let Some(Item::Table(tls)) = service.item("tls") else { continue };
        for path in tls.texts("certificate") {
            let certificate = certificates.entry(path).or_insert_with(|| {
                let pem = files.read_uncounted(&files.resolve(path, Path::new("")));
                let certificate = pem.ok().and_then(|pem| X509::from_pem(blocks(&pem).as_bytes()).ok());
                unreadable.extend(certificate.is_none().then(|| path.to_owned()));
                certificate
            });
            certificate.iter().for_each(|certificate| report_expiry(certificate, path, service, notes));
        }
    }
    let uses_certbot = certificates.keys().any(|path| path.starts_with("/etc/letsencrypt/"));
    let hidden = certificates.keys().filter_map(|path| hidden_by_unit(path)).min();
    if uses_certbot {
        draft.step(CERTBOT);
    }
    if let Some(directory) = hidden {
        draft.step(format!(
            "Move the certificates in {directory} below /etc/cygnet, and correct their paths: the systemd unit hides {directory}."
        ));
    }
    let advice = "cannot be read here. Run `cygnet config check` on each node: none starts without";
    if unreadable.len() > NAMED_MAX {
        draft.step(format!(
            "{} and {} more certificates {advice} them.",
            unreadable[0],
            unreadable.len() - 1
        ));
    } else {
        unreadable.iter().for_each(|path| draft.step(format!("{path} {advice} it.")));
    }
}

fn report_expiry(certificate: &X509, path: &str, service: &Table, notes: &mut Notes) {
    let end = certificate.not_after();
    if let Some(source) = service.sources.first()
        && Asn1Time::days_from_now(0).is_ok_and(|now| end < now)
    {
        notes.broken(
            *source,
            format!("{path} expired on {end}, and Cygnet refuses the file with it: renew it"),
        );
    }
}
