//! The effects of a change on shared files that its list of differences does not show. Pure.

use cygnet_base::names::listed;
use cygnet_config::model::ClusterConfig;
use cygnet_config::shared_files::{digests, local};
use cygnet_traffic::plan::replaced_revocations;

/// A warning if local files take the place of shared ones. Nothing has kept them current meanwhile.
pub(crate) fn no_longer_shared(old: &ClusterConfig, new: &ClusterConfig) -> Option<String> {
    let remaining = digests(new);
    let dropped: Vec<&str> = digests(old).into_keys().filter(|name| !remaining.contains_key(name)).collect();
    if dropped.is_empty() {
        return None;
    }
    let known = local(old);
    let mut paths = local(new);
    paths.retain(|path| !known.contains(path) || dropped.iter().any(|name| path.ends_with(name)));
    let paths: Vec<_> = paths.into_iter().map(|path| path.display().to_string()).collect();
    (!paths.is_empty()).then(|| format!(
            "in place of shared files, each node will read its own {}, which may be outdated and let removed users in; \
             copy the current files to all nodes first, or keep `shared:`", listed(&paths)))
}

/// A warning if the rollback of a `trial` restores revocation lists. It must, because the new list may be the fault.
pub(crate) fn restored_lists(trial: &ClusterConfig, back_to: &ClusterConfig) -> Option<String> {
    let names: Vec<&str> = replaced_revocations(back_to, trial).into_keys().map(|list| list.name).collect();
    (!names.is_empty()).then(|| format!(
            "the rollback of this trial restores the former revocation list {}, so certificates that were revoked since \
             are accepted until you apply the new list again", listed(&names)))
}
