//! Parses and validates `[service.tls]` and `[service.server.tls]`.

use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{self, HOST_VARIABLE, SERVER_TLS, TLS};
use crate::model::{Certificate, TlsConnect, TlsListen};
use crate::text::problem::{Fault, Report};
use crate::values::sorted;

/// Maximum number of ALPN protocols.
pub const ALPN_MAX: usize = 16;
/// Longest name of an ALPN protocol, in bytes (RFC 7301: its length is one byte).
pub const ALPN_BYTES_MAX: usize = 255;

/// `[service.tls]`.
pub(crate) fn tls(service: &Section<'_>, report: &mut Report<'_>) -> Option<Option<TlsListen>> {
    let Some(section) = service.optional_table(report, "tls")? else { return Some(None) };
    listen(&section, report, None).map(Some)
}

/// `[site.tls]`, which may be absent. By default the certificate is ordered by ACME for the site's `names`.
pub(crate) fn site_tls(site: &Section<'_>, report: &mut Report<'_>, names: &[String]) -> Option<TlsListen> {
    let default = Certificate::Acme(sorted(names.to_vec()));
    if site.is_true("tls") {
        return Some(TlsListen::new(default));
    }
    match site.optional_table(report, "tls")? {
        Some(section) => listen(&section, report, Some(default)),
        None => Some(TlsListen::new(default)),
    }
}

/// `default` stands for a missing `certificate`, and for `"acme"` without names.
fn listen(section: &Section<'_>, report: &mut Report<'_>, default: Option<Certificate>) -> Option<TlsListen> {
    let unnamed = Certificate::Acme(Vec::new());
    let mut tls = TlsListen::new(unnamed.clone());
    section.refuse_unknown(report, &keys::names(TLS));
    let expected = TLS.iter().filter(|key| default.is_none() || section.has(key.name));
    let is_valid = tables::read_values(expected, section, report, &mut tls);
    if let Some(default) = default.filter(|_| tls.certificate == unnamed) {
        tls.certificate = default;
    }
    if !section.has("client_required") {
        tls.client_required = tls.names_client_authorities();
    }
    tls.alpn = alpn(section, report);
    if is_valid {
        refuse_contradictions(section, report, &tls);
    }
    is_valid.then_some(tls)
}

fn refuse_contradictions(section: &Section<'_>, report: &mut Report<'_>, tls: &TlsListen) {
    if let Certificate::Cluster(name) = &tls.certificate {
        for key in ["key", "chain"].into_iter().filter(|key| section.has(key)) {
            let what = format!("the cluster stores certificate {name} with its key and its chain");
            section.fault(report, key, Fault::new(what, "remove it, or name a file in `certificate`"));
        }
    }
    if let Certificate::Acme(_) = &tls.certificate {
        for key in ["key", "chain", "ocsp"].into_iter().filter(|key| section.has(key)) {
            let what = "a file does not follow the renewals of an ACME certificate";
            section.fault(report, key, Fault::new(what, "remove it, or name a file in `certificate`"));
        }
    }
    if tls.client_required && !tls.names_client_authorities() && tls.names.is_none() {
        let what = "there is no CA to verify client certificates, so every client would be refused";
        let remedy = "add client_authorities = \"/etc/cygnet/clients.crt\"";
        section.fault(report, "client_required", Fault::new(what, remedy));
    }
    if tls.client_revocations.is_some() && !tls.verifies_clients() {
        let what = "clients are not asked for a certificate, so the lists would be ignored";
        section.fault(
            report,
            "client_revocations",
            Fault::new(what, "add `client_authorities`, or remove it"),
        );
    }
    if tls.newest.is_some_and(|newest| newest < tls.oldest) {
        let what = "`newest` is an older TLS version than `oldest`";
        section.fault(report, "newest", Fault::new(what, "write \"1.3\", or remove it"));
    }
}

pub(super) fn alpn(section: &Section<'_>, report: &mut Report<'_>) -> Vec<String> {
    let count = section.list("alpn").len();
    if count > ALPN_MAX {
        let what = format!("{count} protocols, and {ALPN_MAX} is the limit");
        section.fault(report, "alpn", Fault::new(what, "list only the protocols that the servers support"));
    }
    section.each(report, "alpn", ALPN_MAX, |value| match value.as_str() {
        Some(name) if (1..=ALPN_BYTES_MAX).contains(&name.len()) => Ok(name.to_owned()),
        _ => Err(Fault::new("not a valid protocol name", "write alpn = [\"h2\", \"http/1.1\"]")),
    })
}

/// The table `tls` of a health check, a hook or an ACME authority.
pub(crate) fn own_tls(owner: &Section<'_>, report: &mut Report<'_>) -> Option<Option<TlsConnect>> {
    let tls = server_tls(owner, report)?;
    if tls.as_ref().is_some_and(|tls| tls.name_from_host) {
        owner.fault(
            report,
            "tls",
            Fault::new(
                "\"{host}\" or `name_from_host` has no effect without a client",
                "write a fixed `name` instead",
            ),
        );
    }
    Some(tls)
}

/// `[service.server.tls]`.
pub(crate) fn server_tls(server: &Section<'_>, report: &mut Report<'_>) -> Option<Option<TlsConnect>> {
    let Some(section) = server.optional_table(report, "tls")? else { return Some(None) };
    let mut tls = TlsConnect::default();
    let is_valid = tables::read(SERVER_TLS, &section, report, &mut tls);
    let follows_host = section.text("name") == Some(HOST_VARIABLE);
    if follows_host && !tls.name_from_host {
        section.fault(
            report,
            "name_from_host",
            Fault::new("this contradicts `name`", "remove one of the two"),
        );
    }
    if tls.insecure && tls.authorities.is_some() {
        let what = "`insecure` turns verification off, so `authorities` would be ignored";
        section.fault(report, "insecure", Fault::new(what, "remove one of the two"));
    }
    if tls.revocations.is_some() && !section.has("authorities") {
        let what = "the CAs that issue these lists are not named";
        section.fault(report, "revocations", Fault::new(what, "add `authorities`, or remove it"));
    }
    is_valid.then_some(Some(tls))
}
