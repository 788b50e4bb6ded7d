//! Turns the small local files of a standalone node into shared ones, so that the second machine needs no copies.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cygnet_config::model::ClusterConfig;
use cygnet_config::shared_files::{self, Budget};
use cygnet_daemon::operations::configuration::shared_files::sources;
use cygnet_daemon::operations::configuration::source::Source;

/// Edits the texts of `source`, whose model is `written`, and returns the files that become shared. A file that cannot
/// be read, or does not fit, stays local.
pub(super) fn share_files(source: &mut Source, written: &ClusterConfig) -> Vec<PathBuf> {
    let directory = source.directory();
    let mut budget = Budget::default();
    let mut fits = BTreeMap::new();
    let mut admit = |name: &str| {
        *fits.entry(name.to_owned()).or_insert_with(|| {
            sources::read(&directory.join(name)).is_ok_and(|content| budget.admit(content.len()))
        })
    };
    for file in shared_files::used(written) {
        admit(file.name);
    }
    let mut shared = Vec::new();
    for part in &mut source.parts {
        part.text = shared_files::share(&part.text, |path| {
            if !admit(path) {
                return None;
            }
            shared.push(directory.join(path));
            Some(path.to_owned())
        });
    }
    shared.sort();
    shared.dedup();
    shared
}
