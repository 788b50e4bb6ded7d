//! Has the node on this machine judge its own files, so that `config check` predicts an apply and the next start.

use std::path::{Path, PathBuf};

use cygnet_config::finding::Finding;
use cygnet_daemon::base::api::types::ErrorCode;
use cygnet_daemon::operations::configuration::change::{Force, decide};
use cygnet_daemon::types::configuration::Scope;
use serde::de::IgnoredAny;

use super::{review, shared_files};
use crate::exit::Stop;
use crate::{Session, reload};

/// Fails if one of `paths` is the running node's own, and an apply or the next start would refuse it. Otherwise returns the
/// facts of that apply. Any other path may be for another machine.
pub(super) fn check(paths: &[PathBuf], session: &mut Session<'_>) -> Result<Vec<Finding>, Stop> {
    if session.client.is_remote() {
        return Ok(Vec::new());
    }
    let Ok(setup) = reload::setup(session) else { return Ok(Vec::new()) };
    // A member starts with the stored configuration, so its cluster file does not count.
    if find(paths, &[&setup.source, &setup.node_file]).is_some()
        && let Err(error) = session.client.post::<IgnoredAny>("/v1/setup/check", &serde_json::json!({}))
        // A reader may not use that route.
        && error.code == ErrorCode::Invalid
    {
        return Err(error.into());
    }
    let Some(path) = find(paths, &[&setup.source, &setup.source.join("cluster.toml")]) else {
        return Ok(Vec::new());
    };
    let config = shared_files::read_with_sources(path, false, session)?;
    let findings = match review::request(&config, Scope::default(), session) {
        Ok(difference) => difference.findings,
        Err(error) if error.code == ErrorCode::Invalid => return Err(error.into()),
        // The node cannot judge the files, for example because they are too large for a reader.
        Err(_) => Vec::new(),
    };
    decide(&findings, Force::Elsewhere, &config.file)?;
    Ok(findings)
}

/// The first of `paths` that leads to one of the node's `own`.
fn find<'p>(paths: &'p [PathBuf], own: &[&Path]) -> Option<&'p PathBuf> {
    let own: Vec<_> = own.iter().copied().flat_map(Path::canonicalize).collect();
    paths.iter().find(|path| path.canonicalize().is_ok_and(|path| own.contains(&path)))
}
