//! The paths under which the rules of a service publish directories.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cygnet_config::literals::Stem;
use cygnet_config::model::{Conditions, Listed, Rule, Selector, Service};
use percent_encoding::percent_decode_str;

use super::Resources;
use super::conditions::Matcher;
use crate::http::files::Directory;

/// The directory of one rule.
#[derive(Debug)]
pub(super) struct Mount {
    pub(super) directory: PathBuf,
    pub(super) settings: Arc<Directory>,
    /// The paths that stand for the directory, without a final slash.
    pub(super) prefixes: Vec<String>,
    /// The rule's conditions on the path. A client could choose to fail the others.
    pub(super) paths: Matcher,
}

impl Mount {
    /// The directories that are published under a path with one of these beginnings.
    pub(super) fn all(service: &Service, stems: &[Stem], resources: &mut impl Resources) -> Box<[Self]> {
        if stems.is_empty() {
            return Box::default();
        }
        let is_restricted = |mount: &Self| {
            let own = Stem::common(mount.prefixes.iter().map(String::as_bytes));
            stems.iter().any(|stem| stem.overlaps(&own))
        };
        service.rules.iter().filter_map(|rule| Self::of(rule, resources)).filter(is_restricted).collect()
    }

    fn of(rule: &Rule, resources: &mut impl Resources) -> Option<Self> {
        let mut directory = rule.files.clone()?;
        // A regular expression cannot be reversed.
        if rule.rewrites_whole_path() {
            return None;
        }
        let Conditions { path, path_is, path_ends, path_regex, .. } = rule.when.clone();
        let mut replaced = if path_is.is_empty() { path.as_slice() } else { &[] };
        if let Some(rewrite) = &rule.rewrite {
            let below: Vec<u8> = percent_decode_str(rewrite.as_text()?.trim_start_matches('/')).collect();
            directory.push(OsStr::from_bytes(&below));
            if !path_is.is_empty() {
                replaced = &path_is;
            }
        }
        let mut prefixes: Vec<String> =
            replaced.iter().filter_map(Listed::value).map(|it| it.trim_end_matches('/').to_owned()).collect();
        if replaced.is_empty() {
            prefixes.push(String::new());
        }
        let when = Conditions { path, path_is, path_ends, path_regex, ..Conditions::default() };
        let selector = Selector { when: &when, unless: &[], unless_clients: &[], ..rule.selector() };
        Some(Self {
            directory,
            settings: Directory::of(rule),
            prefixes,
            paths: Matcher::new(selector, resources),
        })
    }
}

/// Appends the names of a relative `file` to the path of a URL.
pub(super) fn join(path: &mut Vec<u8>, file: &Path) {
    for name in file {
        path.push(b'/');
        path.extend_from_slice(name.as_bytes());
    }
}
