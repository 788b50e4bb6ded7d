//! The status lines of ACME certificates. Pure.

use std::collections::BTreeSet;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_config::model::Page;
use cygnet_traffic::tls::FlawKind;

use crate::base::age::age;
use crate::types::acme::AcmeCertificate;
use crate::types::certificates::CertificateFlaw;
use crate::types::findings::{Findings, Reason, degraded, down, named, note, subject};

/// Lines about more certificates than this are summed up: an unavailable authority affects all of them.
const LINES_MAX: usize = 8;

pub(crate) fn reasons(
    node: &str,
    certificates: &[AcmeCertificate],
    flaws: &[CertificateFlaw],
    found: &mut Findings,
) {
    let lacking = flaws.iter().filter(|it| matches!(it.flaw.kind, FlawKind::NotIssued | FlawKind::Expired));
    let lacking: BTreeSet<&String> = lacking.flat_map(|it| &it.flaw.names).collect();
    let mut lines: Vec<Reason> = Vec::new();
    for certificate in certificates {
        let (kind, reason) = describe(node, certificate, &lacking);
        let about = |subject: &str| Reason { what: format!("{subject}: {}", reason.what), ..reason.clone() };
        for subject in certificate.services.iter().map(|service| subject(service)) {
            found.add_grouped(kind, &subject, about(&subject));
        }
        lines.push(about(&named(&certificate.services)));
    }
    lines.sort_by_key(|line| std::cmp::Reverse(line.verdict));
    if let Some(verdict) = lines.get(LINES_MAX + 1).map(|_| lines[LINES_MAX].verdict) {
        let what = format!("{} more ACME certificates are missing or not renewed", lines.len() - LINES_MAX);
        lines.truncate(LINES_MAX);
        lines.push(Reason { verdict, what, remedy: "cygnet certificate list".to_owned() });
    }
    lines.into_iter().for_each(|line| found.add_line(line));
}

/// `lacking`: the names for which clients get no valid certificate.
fn describe(node: &str, certificate: &AcmeCertificate, lacking: &BTreeSet<&String>) -> (Kind, Reason) {
    let names = FirstNames(&certificate.names);
    let seconds = |seconds: i64| age(seconds.max(0).cast_unsigned() * 1000);
    let next = match certificate.next_attempt_in_s {
        0 => "now".to_owned(),
        wait => format!("in {}", seconds(wait)),
    };
    let ends = format!("ends in {}", seconds(certificate.left_s.unwrap_or(0)));
    let lacking: Vec<&String> = certificate.names.iter().filter(|name| lacking.contains(name)).collect();
    if let Some(error) = &certificate.error {
        let service = certificate.services.first().map_or("", String::as_str);
        let is_page = service == Page::NAME;
        let name = certificate.names.first().filter(|_| is_page).map_or(service, String::as_str);
        let remedy = format!("the next attempt is {next}; after a repair: cygnet certificate renew {name}");
        let reason = match certificate.is_valid() {
            true => degraded(
                format!("the certificate for {names} {ends}, and its renewal has failed: {error}"),
                remedy,
            ),
            false if is_page => degraded(format!("the order for {names} has failed: {error}"), remedy),
            false if !lacking.is_empty() => down(
                format!(
                    "there is no valid certificate for {}, and its order has failed: {error}",
                    FirstNames(&lacking)
                ),
                remedy,
            ),
            false => degraded(
                format!("the order for {names} has failed, and the former certificate stays in use: {error}"),
                remedy,
            ),
        };
        return (Kind::RenewalFailed, reason);
    }
    if let Some(error) = &certificate.replication_error {
        let what = format!("{node} cannot pass the certificate for {names} to the other nodes: {error}");
        return (Kind::RenewalFailed, degraded(what, "correct that; the write is retried"));
    }
    if certificate.lacks_authority {
        let what = format!("the certificate for {names} {ends}, and a staging authority does not renew it");
        return (Kind::CertificateExpiry, degraded(what, "name the production directory in [[acme]]"));
    }
    if certificate.is_valid() {
        let what = format!("the certificate for {names} {ends}, and its renewal waits for a quorum");
        return (Kind::CertificateExpiry, note(what, format!("without one, the holder renews it {next}")));
    }
    let what = if lacking.is_empty() {
        format!("a new certificate for {names} is being ordered")
    } else {
        format!("there is no valid certificate for {} yet; it is being ordered", FirstNames(&lacking))
    };
    (Kind::CertificateMissing, degraded(what, "cygnet certificate list"))
}
