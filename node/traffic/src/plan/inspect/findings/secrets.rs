//! Finds the private keys and password files that a rule with `files` serves, or that are named as a page.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, HttpFile, Listed, Policy, Rule, Service, SharedFile};
use cygnet_config::{Place, policy_line};
use percent_encoding::percent_decode_str;

use crate::http::rules::Resources;
use crate::http::rules::lint::served;
use crate::plan::files::roots::{CHECK_TIMEOUT, real_path, with_timeout};

/// How many pairs of a rule and a secret are tried, so that a large file cannot delay its own change.
pub(super) const PAIRS_TRIED: usize = 4096;
/// Stands for the keys in a directory of `tls.names`.
const KEY_IN_DIRECTORY: &str = "NAME.key";

/// Where the directories of rules and the secrets really are. An unknown path counts as it is written.
#[derive(Default)]
pub(super) struct RealPaths(HashMap<PathBuf, PathBuf>);

impl RealPaths {
    /// Follows the symbolic links. While a mount hangs, no path is known.
    pub(super) fn resolve(config: &ClusterConfig) -> Self {
        let rules = config.services.iter().flat_map(|service| &service.rules);
        let roots: BTreeSet<&Path> = rules.flat_map(Rule::directories).map(|(_, path)| path).collect();
        let mut secrets = secrets(config);
        secrets.extend(config.services.iter().flat_map(Service::downloads).map(Path::to_owned));
        if roots.is_empty() || secrets.is_empty() {
            return Self::default();
        }
        let paths: Vec<PathBuf> = roots.into_iter().map(Path::to_owned).chain(secrets).collect();
        let resolve = move || paths.into_iter().map(|path| (path.clone(), real_path(&path))).collect();
        Self(with_timeout(CHECK_TIMEOUT, resolve).unwrap_or_default())
    }

    pub(super) fn of<'p>(&'p self, path: &'p Path) -> &'p Path {
        self.0.get(path).map_or(path, PathBuf::as_path)
    }
}

fn secrets(config: &ClusterConfig) -> BTreeSet<PathBuf> {
    let directories: BTreeSet<&Path> =
        config.tls_listeners().filter_map(|(_, tls)| tls.names.as_deref()).collect();
    let local = config.private_files().filter(|path| SharedFile::of(path).is_none());
    local
        .map(|path| if directories.contains(path) { path.join(KEY_IN_DIRECTORY) } else { path.to_owned() })
        .collect()
}

/// The findings for the secrets that are the `file` of a rule, or one of `pages`.
pub(super) fn as_pages(config: &ClusterConfig) -> Vec<Finding> {
    let secrets: BTreeSet<&Path> = config.private_files().collect();
    let mut found = Vec::new();
    for service in &config.services {
        for (key, kind, path) in service.http_files() {
            if kind == HttpFile::Page && secrets.contains(path) {
                let file = path.display().to_string();
                let what = format!("clients get the keys or passwords in {file} as a response");
                let place = Place::service(service).key(&key).about(&file);
                found.push(place.finding(Cause::ServedSecret, what, "name another file there"));
            }
        }
    }
    found
}

/// A secret in one of the directories of a rule.
pub(super) struct Secret<'c> {
    pub(super) service: &'c Service,
    position: usize,
    /// As it is written.
    file: PathBuf,
    /// Its path below `files`; `None` if it lies below `link_targets`.
    relative: Option<String>,
}

pub(super) fn below_roots<'c>(config: &'c ClusterConfig, paths: &RealPaths) -> Vec<Secret<'c>> {
    let mut rules_by_root: HashMap<&Path, Vec<(&Service, usize)>> = HashMap::new();
    for service in &config.services {
        for (position, rule) in service.rules.iter().enumerate() {
            for (_, root) in rule.directories() {
                rules_by_root.entry(paths.of(root)).or_default().push((service, position));
            }
        }
    }
    let mut found = Vec::new();
    for file in secrets(config) {
        let real = paths.of(&file);
        let rules = real.ancestors().filter_map(|root| rules_by_root.get(root)).flatten();
        for &(service, position) in rules.take(PAIRS_TRIED - found.len()) {
            let Some(root) = &service.rules[position].files else { continue };
            // The second case is a link in `files` that leads to one of `link_targets`.
            let relative = real.strip_prefix(paths.of(root)).or_else(|_| file.strip_prefix(root)).ok();
            let relative = relative.map(|path| path.to_string_lossy().into_owned());
            found.push(Secret { service, position, file: file.clone(), relative });
        }
    }
    found.dedup_by(|one, other| {
        (&one.service.name, one.position, &one.file) == (&other.service.name, other.position, &other.file)
    });
    found
}

impl Secret<'_> {
    pub(super) fn finding(&self, resources: &mut impl Resources) -> Option<Finding> {
        let file = self.file.display();
        let place = Place::rule(self.service, self.position);
        let Some(relative) = &self.relative else {
            let what = format!("a symbolic link to {file} would publish its keys or passwords");
            let place = place.key("link_targets").about(&file.to_string());
            return Some(place.finding(Cause::Exposure, what, "name a directory without that file"));
        };
        let path = served::path_of(self.service, self.position, relative, resources)?;
        let mut denial = Policy { deny: true, ..Policy::default() };
        let denied = path.strip_suffix(KEY_IN_DIRECTORY).unwrap_or(&path);
        denial.when.path.push(Listed::Value(percent_decode_str(denied).decode_utf8_lossy().into_owned()));
        let what = format!("clients can download the keys or passwords in {file}, as {path}");
        let remedy =
            format!("move the file out of that directory, or refuse it with {}", policy_line(&denial));
        Some(place.key("files").about(&file.to_string()).finding(Cause::ServedSecret, what, remedy))
    }
}
