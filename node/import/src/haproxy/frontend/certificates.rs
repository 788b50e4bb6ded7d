//! Translates `crt` and `crt-list`. HAProxy selects a certificate by the names in it, Cygnet by the name of its file.

use std::collections::BTreeMap;

use cygnet_config::host_patterns;
use openssl::nid::Nid;
use openssl::x509::X509;

use super::Listener;
use crate::draft::Table;
use crate::haproxy::keywords::Options;
use crate::haproxy::translation::Translation;
use crate::report::{Directive, Severity};

/// The files in a directory of certificates that are none.
const COMPANIONS: [&str; 4] = [".key", ".issuer", ".ocsp", ".sctl"];

/// How the options of a `crt-list` begin that can refuse a client.
const RESTRICTIONS: [&str; 6] = ["verify", "ca-", "crl-", "ssl-m", "cipher", "client-sigalgs"];

/// Maximum number of files in the directory `names` of a service.
pub(super) const DIRECTORY_MAX: usize = 4096;

/// Sets the default certificate, and for a service also the others.
pub(super) fn add(cx: &mut Translation<'_>, options: &Options<'_>, is_for_sites: bool, tls: &mut Table) {
    let Some(source) = options.source("ssl") else { return };
    let paths = paths(cx, options, source, &mut tls.gates);
    let default = paths.first().map_or("/etc/cygnet/missing.pem", String::as_str);
    set(cx, default, tls);
    if is_for_sites {
        return cx.draft.step(
            "Make the certificates and keys that the result names readable for the user cygnet on each node.",
        );
    }
    cx.draft.step(format!("Make {default} readable for the user cygnet on each node."));
    if paths.iter().any(|path| path != default) {
        add_names(cx, &paths, source, tls);
    }
}

/// Sets a certificate, with the files beside it.
pub(super) fn set(cx: &Translation<'_>, path: &str, tls: &mut Table) {
    tls.set("certificate", path, None);
    for key in ["key", "ocsp"] {
        if let Some(companion) = companion(cx, path, key) {
            tls.set(key, companion, None);
        } else {
            tls.remove(key);
        }
    }
}

/// The path of the certificate for each name. It is empty if the listener has one certificate for any name.
pub(super) fn by_name(cx: &mut Translation<'_>, listener: &Listener<'_>) -> BTreeMap<String, String> {
    let Some(source) = listener.options.source("ssl") else { return BTreeMap::new() };
    let paths = paths(cx, &listener.options, source, &mut Vec::new());
    if paths.iter().all(|path| *path == paths[0]) && !listener.options.has("strict-sni") {
        BTreeMap::new()
    } else {
        index(cx, &paths, source)
    }
}

/// The certificates in HAProxy's order. A list that restricts clients adds its line to `gates`.
fn paths(
    cx: &mut Translation<'_>,
    options: &Options<'_>,
    source: Directive,
    gates: &mut Vec<Directive>,
) -> Vec<String> {
    let mut paths = Vec::new();
    for (key, named) in options.iter().filter(|(key, _)| matches!(*key, "crt" | "crt-list" | "default-crt")) {
        let named = resolve(cx, named);
        let found = if key == "crt-list" {
            listed(cx, &named, source, gates)
        } else {
            in_directory(cx, named.clone())
        };
        if found.is_empty() {
            cx.notes.lost(source, format!("{named} cannot be read here, so its certificates are missing: import on the load balancer, or correct `certificate`"));
        }
        paths.extend(found);
    }
    paths
}

/// The path of a certificate. A `crt-store` may name it, and the files that go with it.
fn resolve(cx: &mut Translation<'_>, named: &str) -> String {
    let (store, name) = named.strip_prefix('@').and_then(|it| it.split_once('/')).unwrap_or(("", named));
    let stores = cx.config.sections.iter().filter(|it| it.kind() == "crt-store" && it.name() == store);
    let mut loads = stores.flat_map(|store| store.all("load").map(move |load| (store, load)));
    let Some((store, load)) = loads.find(|(_, load)| load.value("alias").or(load.value("crt")) == Some(name))
    else {
        return cx.absolute(named, "crt-base");
    };
    cx.notes.translated(store.head.id);
    cx.notes.translated(load.id);
    let [certificate, key, ocsp] =
        [("crt", "crt-base"), ("key", "key-base"), ("ocsp", "crt-base")].map(|(option, base)| {
            let file = load.value(option)?;
            Some(match store.last(base) {
                Some(base) if !file.starts_with('/') => {
                    cx.notes.translated(base.id);
                    cx.on_node(&format!("{}/{file}", base.word(1).trim_end_matches('/')))
                }
                _ => cx.absolute(file, base),
            })
        });
    let certificate = certificate.unwrap_or_default();
    for (kind, path) in [("key", key), ("ocsp", ocsp)] {
        cx.stored_files.extend(path.map(|path| (format!("{certificate}.{kind}"), path)));
    }
    certificate
}

/// The path of a certificate's `key` or `ocsp`, if it has such a file.
fn companion(cx: &Translation<'_>, certificate: &str, kind: &str) -> Option<String> {
    let beside = format!("{certificate}.{kind}");
    cx.stored_files.get(&beside).cloned().or_else(|| cx.locate(&beside).is_file().then_some(beside))
}

/// The certificates in a directory, or the file itself.
fn in_directory(cx: &Translation<'_>, named: String) -> Vec<String> {
    let last = named.rsplit('/').next().unwrap_or_default();
    let path = cx.locate(&named);
    if path.is_file() || (!path.is_dir() && last.contains('.') && !last.ends_with(".d")) {
        return vec![named];
    }
    let files = cx.files.matching(&format!("{named}/*"), &cx.config.directory).unwrap_or_default();
    let names = files.iter().map(|path| cx.files.name(path));
    names.filter(|name| !COMPANIONS.iter().any(|ending| name.ends_with(ending))).collect()
}

fn listed(
    cx: &mut Translation<'_>,
    list: &str,
    source: Directive,
    gates: &mut Vec<Directive>,
) -> Vec<String> {
    let mut paths = Vec::new();
    for line in cx.read_list(list).unwrap_or_default() {
        let (named, rest) = line.split_once([' ', '\t']).unwrap_or((&line, ""));
        let path = resolve(cx, named);
        let options = rest.split_once(']').map_or("", |(options, _)| options);
        if options.split(['[', ' ', '\t']).any(|word| RESTRICTIONS.iter().any(|it| word.starts_with(it))) {
            cx.notes
                .lost(source, "the `crt-list` restricts the clients of some names; write a site for each");
            gates.extend((!gates.contains(&source)).then_some(source));
        } else if !rest.is_empty() {
            let certificate = index(cx, std::slice::from_ref(&path), source);
            let mut filters = rest.rsplit(']').next().unwrap_or_default().split_whitespace();
            let is_own = |name: &str| certificate.keys().any(|own| host_patterns::includes(own, name));
            let severity = if filters.all(is_own) { Severity::Different } else { Severity::Lost };
            let how = "a certificate serves all names that it has, with the options of `bind` instead of those in the `crt-list`";
            cx.notes.remark(source, severity, how);
        }
        paths.push(path);
    }
    paths
}

/// The first certificate that has each name.
fn index(cx: &mut Translation<'_>, paths: &[String], source: Directive) -> BTreeMap<String, String> {
    let mut by_name = BTreeMap::new();
    for path in paths {
        let blocks = cygnet_traffic::tls::pem::blocks(&cx.read_bytes(path).unwrap_or_default());
        let Ok(certificate) = X509::from_pem(blocks.as_bytes()) else {
            cx.notes.lost(
                source,
                format!("{path} cannot be read here, so its clients get the default certificate"),
            );
            continue;
        };
        for name in host_names(&certificate) {
            by_name.entry(name).or_insert_with(|| path.clone());
        }
    }
    by_name
}

/// Links the certificates into a directory, under each of their names. A copy would miss their renewal.
fn add_names(cx: &mut Translation<'_>, paths: &[String], source: Directive, tls: &mut Table) {
    let by_name = index(cx, paths, source);
    let is_needed = |(name, path): &(&String, &String)| {
        let wildcard = name.split_once('.').and_then(|(_, domain)| by_name.get(&format!("*.{domain}")));
        **path != paths[0] || wildcard.is_some_and(|other| other != *path)
    };
    let links = |(name, path): (&String, &String)| {
        let stem = name.replace('*', "_");
        let files = [
            ("crt", Some(path.clone())),
            ("key", companion(cx, path, "key")),
            ("ocsp", companion(cx, path, "ocsp")),
        ];
        files.map(|(extension, target)| Some((format!("{stem}.{extension}"), target?)))
    };
    let mut all = by_name.iter().filter(is_needed);
    let mut needed: Vec<_> = all.by_ref().take(DIRECTORY_MAX).flat_map(links).flatten().collect();
    needed.sort();
    if let Some((name, _)) = all.next() {
        let consequence = format!(
            "a service has certificates for at most {DIRECTORY_MAX} names, so {name} and those after it in the alphabet get the default one"
        );
        cx.notes.broken(source, consequence);
    }
    if !needed.is_empty() {
        let directory = cx.draft.links("certificates", needed);
        cx.notes.different(source, "a further certificate serves the names that it has now; for a new name, add a link to the directory `names`");
        cx.draft.step(format!(
            "Keep the links in {directory} when you copy it (`rsync -a`), and make their targets readable for the user cygnet."
        ));
        tls.set("names", directory, None);
    }
}

fn host_names(certificate: &X509) -> Vec<String> {
    let alternatives = certificate.subject_alt_names().into_iter().flatten();
    let alternatives = alternatives.filter_map(|name| name.dnsname().map(str::to_owned));
    let common = certificate.subject_name().entries_by_nid(Nid::COMMONNAME);
    let common = common.map(|entry| String::from_utf8_lossy(entry.data().as_slice()).into_owned());
    let entry = |name: String| cygnet_config::list_entry(cygnet_config::model::ListOf::Hosts, &name).ok();
    alternatives.chain(common).filter_map(entry).collect()
}
