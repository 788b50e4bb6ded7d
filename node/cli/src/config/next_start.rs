//! Has the node on this machine judge its own files, so that `config check` predicts its next start.

use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;

use super::shared_files;
use crate::{Session, reload};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

/// Fails if the running node starts from one of `paths`, and refuses its files. Any other path may be for another machine.
pub(super) fn check(paths: &[PathBuf], session: &Session<'_>) -> Result<(), ApiError> {
    if session.client.is_remote() {
        return Ok(());
    }
    let Ok(setup) = reload::setup(session) else { return Ok(()) };
    let source = if setup.standalone { Some(setup.source.as_path()) } else { setup.node_file.parent() };
    if !setup.standalone
        && let Some(path) = find(paths, &[source, Some(setup.source.as_path())])
    {
        shared_files::rehearse_apply(path, session)?;
    }
    // A member starts with the stored configuration, so its cluster file does not count.
    if find(paths, &[source, Some(setup.node_file.as_path())]).is_none() {
        return Ok(());
    }
    match session.client.post::<IgnoredAny>("/v1/setup/check", &serde_json::json!({})) {
        Err(error) if error.code == ErrorCode::Invalid => Err(error),
        // An older node lacks the route, and a reader may not use it.
        _ => Ok(()),
    }
}

/// The first of `paths` that leads to one of the node's `own`.
fn find<'p>(paths: &'p [PathBuf], own: &[Option<&Path>]) -> Option<&'p PathBuf> {
    let own: Vec<_> = own.iter().copied().flatten().flat_map(Path::canonicalize).collect();
    paths.iter().find(|path| path.canonicalize().is_ok_and(|path| own.contains(&path)))
}
