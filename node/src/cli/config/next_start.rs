//! Has the node on this machine judge its own files, so that `config check` predicts its next start.

use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;

use crate::cli::{Session, reload};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

/// Fails if the running node starts from one of `paths`, and refuses its files. Any other path may be for another machine.
pub(super) fn check(paths: &[PathBuf], session: &Session<'_>) -> Result<(), ApiError> {
    if session.client.is_remote() {
        return Ok(());
    }
    let Ok(setup) = reload::setup(session) else { return Ok(()) };
    // A member starts with the stored configuration, so its cluster file does not count.
    let source = if setup.standalone { Some(setup.source.as_path()) } else { setup.node_file.parent() };
    let own: Vec<_> =
        source.into_iter().chain([setup.node_file.as_path()]).flat_map(Path::canonicalize).collect();
    if !paths.iter().flat_map(|path| path.canonicalize()).any(|path| own.contains(&path)) {
        return Ok(());
    }
    match session.client.post::<IgnoredAny>("/v1/setup/check", &serde_json::json!({})) {
        Err(error) if error.code == ErrorCode::Invalid => Err(error),
        // An older node lacks the route, and a reader may not use it.
        _ => Ok(()),
    }
}
