//! Translates `crt` and `crt-list`. HAProxy selects a certificate by the names in it, Cygnet by the name of its file.

use std::collections::BTreeMap;

use openssl::nid::Nid;
use openssl::x509::X509;

use crate::haproxy::keywords::Options;
use crate::haproxy::translation::Translation;
use crate::{Directive, Table};

/// The files in a directory of certificates that are none.
const COMPANIONS: [&str; 4] = [".key", ".issuer", ".ocsp", ".sctl"];

/// How the options of a `crt-list` begin that can refuse a client.
const RESTRICTIONS: [&str; 6] = ["verify", "ca-", "crl-", "ssl-m", "cipher", "client-sigalgs"];

pub(super) fn add(cx: &mut Translation<'_>, options: &Options<'_>, tls: &mut Table) {
    let Some(source) = options.source("ssl") else { return };
    let mut paths = Vec::new();
    for (key, named) in options.iter().filter(|(key, _)| matches!(*key, "crt" | "crt-list" | "default-crt")) {
        let named = cx.absolute(named, "crt-base");
        let found =
            if key == "crt-list" { listed(cx, &named, source, tls) } else { in_directory(cx, named.clone()) };
        if found.is_empty() {
            cx.notes.lost(source, format!("{named} cannot be read here, so its certificates are missing: import on the load balancer, or correct `certificate`"));
        }
        paths.extend(found);
    }
    let default = paths.first().map_or("/etc/cygnet/missing.pem", String::as_str);
    tls.set("certificate", default, None);
    for (key, path) in [("key", format!("{default}.key")), ("ocsp", format!("{default}.ocsp"))] {
        if cx.locate(&path).is_file() {
            tls.set(key, path, None);
        }
    }
    cx.draft.step(format!("Make {default} readable for the user cygnet on each node."));
    if paths.iter().any(|path| path != default) {
        add_names(cx, &paths, source, tls);
    }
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

fn listed(cx: &mut Translation<'_>, list: &str, source: Directive, tls: &mut Table) -> Vec<String> {
    let mut paths = Vec::new();
    for line in cx.read_list(list).unwrap_or_default() {
        let (named, rest) = line.split_once([' ', '\t']).unwrap_or((&line, ""));
        let options = rest.split_once(']').map_or("", |(options, _)| options);
        if options.split(['[', ' ', '\t']).any(|word| RESTRICTIONS.iter().any(|it| word.starts_with(it))) {
            cx.notes
                .lost(source, "the `crt-list` restricts the clients of some names; write a site for each");
            tls.gates.push(source);
        } else if !rest.is_empty() {
            cx.notes.different(source, "the options and name filters in the `crt-list` do not apply");
        }
        paths.push(cx.absolute(named, "crt-base"));
    }
    paths
}

/// Copies the certificates into a directory, under each of their names. The default one needs no copy.
fn add_names(cx: &mut Translation<'_>, paths: &[String], source: Directive, tls: &mut Table) {
    let mut files = BTreeMap::new();
    for path in paths {
        let mut content = cx.read_bytes(path).unwrap_or_default();
        let Ok(certificate) = X509::from_pem(&content) else {
            cx.notes.lost(
                source,
                format!("{path} cannot be read here, so its clients get the default certificate"),
            );
            continue;
        };
        content.push(b'\n');
        content.extend(cx.read_bytes(&format!("{path}.key")).unwrap_or_default());
        for name in host_names(&certificate) {
            files.entry(format!("{}.crt", name.replace('*', "_"))).or_insert((path, content.clone()));
        }
    }
    let is_needed = |name: &String, path: &String| {
        let wildcard = name.split_once('.').and_then(|(_, domain)| files.get(&format!("_.{domain}")));
        *path != paths[0] || wildcard.is_some_and(|(other, _)| *other != path)
    };
    let needed = files.iter().filter(|(name, (path, _))| is_needed(name, path));
    let needed: Vec<_> = needed.map(|(name, (_, content))| (name.clone(), content.clone())).collect();
    if !needed.is_empty() {
        tls.set("names", cx.draft.private_directory("certificates", needed), None);
        cx.notes.different(source, "further certificates are copied into the directory `names`, one file for each name: renew them there");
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
