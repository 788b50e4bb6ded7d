//! Looks at the certificates that the finished draft names. The old proxies start with an expired one, and Cygnet does not.

use std::path::Path;

use openssl::asn1::Asn1Time;
use openssl::x509::X509;

use crate::draft::Item;
use crate::{Draft, Files, Notes, Table};

pub(crate) fn check(draft: &mut Draft, files: &mut Files, notes: &mut Notes) {
    let mut steps = Vec::new();
    for service in ["service", "site"].iter().flat_map(|kind| draft.cluster.tables(kind)) {
        let Some(Item::Table(tls)) = service.item("tls") else { continue };
        for path in tls.texts("certificate") {
            let pem = files.read_bytes(&files.resolve(path, Path::new("")));
            match pem.ok().and_then(|pem| X509::from_pem(&pem).ok()) {
                Some(certificate) => report_expiry(&certificate, path, service, notes),
                None => steps.push(format!(
                    "{path} cannot be read here. Run `cygnet config check` on each node: none starts without it."
                )),
            }
        }
    }
    steps.iter().for_each(|step| draft.step(step));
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
