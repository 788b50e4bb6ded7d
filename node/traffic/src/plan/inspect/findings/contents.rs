//! Finds the mistakes in the content of password files, lists and files of CAs.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{
    Clients, ClusterConfig, HttpFile, ListOf, Listed, Selector, Service, SharedFile, TlsListen,
};
use cygnet_config::{CLUSTER_FILE, Problem, entries_of, text_of};

use crate::plan::files::rule_state::read;
use crate::plan::inspect::shared_trust::trust_files;

/// The password files and allow lists that are empty, so that nobody gets in. Blocks on them.
#[must_use]
pub fn empty_files(config: &ClusterConfig) -> Vec<Finding> {
    let mut is_blank_by_path = HashMap::new();
    let mut found = Vec::new();
    for service in &config.services {
        let allow_lists = allow_lists(service);
        let mut seen = HashSet::new();
        for (key, kind, path) in service.loaded_files() {
            let effect = match kind {
                HttpFile::Passwords => "no user can log in",
                HttpFile::List(ListOf::Networks) if allow_lists.contains(path) => "no client is admitted",
                _ => continue,
            };
            if seen.insert(path) && *is_blank_by_path.entry(path).or_insert_with(|| is_blank(kind, path)) {
                found.push(empty_file(service, &key, path, effect));
            }
        }
    }
    found
}

/// The other shared lists that have lost all their entries. A list of blocked clients may well begin without any.
///
/// Both versions name this node's copies. Blocks on them.
#[must_use]
pub fn emptied_lists(new: &ClusterConfig, running: &ClusterConfig) -> Vec<Finding> {
    let former = running.services.iter().flat_map(Service::loaded_files);
    let mut former: HashMap<&Path, &Path> =
        former.filter_map(|(.., path)| Some((SharedFile::versions_of(path)?, path))).collect();
    let mut found = Vec::new();
    for service in &new.services {
        let allow_lists = allow_lists(service);
        for (key, kind, path) in service.loaded_files() {
            if matches!(kind, HttpFile::List(_))
                && let Some(before) =
                    SharedFile::versions_of(path).and_then(|versions| former.remove(versions))
                && before != path
                && !allow_lists.contains(path)
                && is_blank(kind, path)
                && content(kind, before).is_some_and(|text| entries_of(&text).next().is_some())
            {
                found.push(empty_file(service, &key, path, "it no longer matches any request"));
            }
        }
    }
    found
}

/// The files that alone decide which clients are admitted.
fn allow_lists(service: &Service) -> HashSet<&Path> {
    let refusals = service.rules.iter().filter(|rule| rule.refuses() && rule.respond < Some(500));
    let denials = service.policies.iter().filter(|policy| policy.deny);
    let selectors = refusals.map(|rule| rule.selector()).chain(denials.map(|policy| policy.selector()));
    let allowed = service.policies.iter().map(|policy| policy.allow_clients.as_slice());
    let lists = selectors.filter_map(sole_exception).chain(allowed);
    lists
        .filter_map(|list| if let [Listed::File(path)] = list { Some(path.as_path()) } else { None })
        .collect()
}

/// The clients that a restriction exempts, if it has no other exception.
fn sole_exception(selector: Selector<'_>) -> Option<&[Listed<Clients>]> {
    match (selector.unless, selector.unless_clients) {
        ([], clients) => Some(clients),
        ([exception], []) => Some(&exception.clients),
        _ => None,
    }
}

fn content(kind: HttpFile, path: &Path) -> Option<String> {
    text_of(&read(kind, path).ok()?).ok()
}

/// A job that fails leaves an empty file, but writes no comment. So a comment says that no entry is meant.
fn is_blank(kind: HttpFile, path: &Path) -> bool {
    content(kind, path).is_some_and(|text| text.trim().is_empty())
}

fn empty_file(service: &Service, key: &str, path: &Path, effect: &str) -> Finding {
    let what = format!("{} is empty, so {effect}", shown(path));
    let remedy = "restore its entries; or if it is meant to have none, write the line `# none` into it";
    let table = format!("{}[{}]", service.table(), service.name);
    let problem = Problem::new(CLUSTER_FILE, format!("{table}.{key}"), what, remedy);
    Finding::new(Cause::EmptyFile, problem).about(format!("{table} {}", identity(path).display()))
}

/// Using such a list unasked could lock all peers out: every CA of a chain then needs one that is current.
pub(super) fn ignored_revocations(config: &ClusterConfig) -> Vec<Finding> {
    let mut ignored_by_files = HashMap::new();
    let mut found = Vec::new();
    for service in &config.services {
        let of_clients = service.tls.as_ref().is_some_and(TlsListen::verifies_clients);
        for (at, (key, files)) in trust_files(service).into_iter().enumerate() {
            let Some(list) = ignored_by_files.entry(files).or_insert_with(|| files.ignored_list()) else {
                continue;
            };
            let setting = if of_clients && at == 0 { "client_revocations" } else { "revocations" };
            let what = format!(
                "the revocation list in {} is ignored, so revoked certificates are accepted",
                shown(list)
            );
            let remedy = match files.revocations {
                None => {
                    format!("to use it, name that file in `{setting}` too; otherwise remove the list from it")
                }
                Some(_) => format!("move the list to the file of `{setting}`, or remove it"),
            };
            let finding =
                Finding::new(Cause::IgnoredRevocations, Problem::new(CLUSTER_FILE, key, what, remedy));
            // A new server with the same files changes nothing.
            found.push(finding.about(format!("service[{}] {}", service.name, identity(list).display())));
        }
    }
    found
}

/// The same for all contents of a shared file.
fn identity(path: &Path) -> &Path {
    SharedFile::versions_of(path).unwrap_or(path)
}

/// The operator knows the name of a shared file, and not the path of a node's copy.
fn shown(path: &Path) -> String {
    match path.file_name().filter(|_| SharedFile::versions_of(path).is_some()) {
        Some(name) => format!("the shared file {}", name.display()),
        None => path.display().to_string(),
    }
}
