//! Translates the TLS options of a `bind` line.

use super::{Listener, certificates};
use crate::draft::Table;
use crate::haproxy::read::Version;
use crate::haproxy::translation::Translation;

/// Each version as HAProxy's values and flags name it, and as Cygnet does.
const VERSIONS: [(&str, &str, &str); 4] = [
    ("TLSv1.0", "tlsv10", "1.0"),
    ("TLSv1.1", "tlsv11", "1.1"),
    ("TLSv1.2", "tlsv12", "1.2"),
    ("TLSv1.3", "tlsv13", "1.3"),
];
/// The position of TLS 1.2, which is the oldest version by default.
const DEFAULT_OLDEST: usize = 2;

pub(super) fn translate(
    cx: &mut Translation<'_>,
    listener: &Listener<'_>,
    is_http: bool,
    is_for_sites: bool,
) -> Table {
    let options = &listener.options;
    let mut tls = Table::new(options.source("ssl"));
    certificates::add(cx, options, is_for_sites, &mut tls);
    if let Some(source) = options.source("strict-sni")
        && !is_for_sites
    {
        cx.notes.open(source, "a client with an unknown server name gets the default certificate");
    }
    if let Some(verify) = listener.verification() {
        let (file, source) = options.get("ca-verify-file").or(options.get("ca-file")).unzip();
        if let Some((other, line)) = options.get("ca-file").filter(|(other, _)| Some(*other) != file) {
            let consequence =
                format!("the clients of {other} are refused, until you add it to `client_authorities`");
            cx.notes.broken(line, consequence);
        }
        let path = cx.absolute(file.unwrap_or_default(), "ca-base");
        let key =
            if cx.locate(&path).is_dir() { "client_authorities_directory" } else { "client_authorities" };
        tls.set(key, path, source);
        if let Some((lists, source)) = options.get("crl-file") {
            tls.set("client_revocations", cx.absolute(lists, "ca-base"), [source]);
        }
        tls.set("client_required", verify != "optional", options.source("verify"));
    }
    add_versions(listener, &mut tls);
    for (option, key) in [("ciphers", "ciphers"), ("ciphersuites", "ciphersuites"), ("curves", "groups")] {
        let global =
            cx.config.global.last(&format!("ssl-default-bind-{option}")).map(|line| (line.word(1), line.id));
        if let Some((list, source)) = options.get(option).or(global) {
            tls.set(key, list, [source]);
        }
    }
    if let Some((curve, source)) = options.get("ecdhe")
        && tls.get("groups").is_none()
    {
        tls.set("groups", curve, [source]);
    }
    if let Some(source) = options.source("prefer-client-ciphers") {
        tls.set("prefer_own_order", false, [source]);
    }
    let offers_http2 = cx.config.version >= Version(2, 8) && !options.has("no-alpn");
    match options.get("alpn") {
        Some(("h2,http/1.1", _)) if is_http => {}
        Some((protocols, source)) => {
            _ = tls.set("alpn", protocols.split(',').collect::<Vec<_>>(), [source]);
        }
        None if is_http && !offers_http2 => _ = tls.set("alpn", vec!["http/1.1"], None),
        None => {}
    }
    tls
}

fn add_versions(listener: &Listener<'_>, tls: &mut Table) {
    let options = &listener.options;
    let bound = |key| {
        let forced = VERSIONS.iter().position(|(_, flag, _)| options.has(&format!("force-{flag}")));
        let named =
            options.value(key).map(|name| VERSIONS.iter().position(|(own, ..)| *own == name).unwrap_or(0));
        forced.or(named)
    };
    let is_allowed = |at: &usize| !options.has(&format!("no-{}", VERSIONS[*at].1));
    let oldest = bound("ssl-min-ver").or((DEFAULT_OLDEST..VERSIONS.len()).find(is_allowed));
    let newest = bound("ssl-max-ver").or((0..VERSIONS.len()).rfind(is_allowed));
    if let Some(oldest) = oldest.filter(|oldest| *oldest != DEFAULT_OLDEST) {
        tls.set("oldest", VERSIONS[oldest].2, options.source("ssl-min-ver"));
    }
    if let Some(newest) = newest.filter(|newest| *newest != VERSIONS.len() - 1) {
        tls.set("newest", VERSIONS[newest].2, options.source("ssl-max-ver"));
    }
}
