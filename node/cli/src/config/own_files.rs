//! The files of the node on this machine, which `config check`, `diff` and `apply` use unless they are given others.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::configuration::source::Source;
use cygnet_daemon::operations::configuration::status::shell_word;
use cygnet_daemon::types::configuration::{ConfigDiff, ConfigText, Setup};

use crate::{Session, reload};

/// The file or directory of the node on this machine. `verb` is the subcommand, for the error.
pub(super) fn source(verb: &str, session: &Session<'_>) -> Result<PathBuf, ApiError> {
    let why = if session.client.is_remote() {
        "the node's files are on another machine".to_owned()
    } else {
        match reload::setup(session) {
            // A directory with only a node file is that of a node which has joined.
            Ok(setup) if setup.standalone || has_cluster_file(&setup.source) => return Ok(setup.source),
            Ok(setup) => format!("this node has no cluster file at {}", setup.source.display()),
            Err(error) => error.error,
        }
    };
    let remedy = format!("name one: cygnet config {verb} FILE");
    Err(ApiError::new(ErrorCode::Usage, format!("no file was named, and {why}"), remedy))
}

/// A file that this user may not read counts, so that the error of reading it is shown.
pub(crate) fn has_cluster_file(path: &Path) -> bool {
    !Source::read(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Refuses the files of a member if they differ only because the cluster was changed from elsewhere. Applying them
/// would undo that change, so the user must name them.
pub(super) fn refuse_outdated(
    path: &Path,
    difference: &ConfigDiff,
    session: &Session<'_>,
) -> Result<(), ApiError> {
    let is_first_version = difference.version == 0;
    if is_first_version
        || difference.changes.is_empty()
        || reload::setup(session)?.standalone
        || reload::unapplied_edit(session).is_some()
    {
        return Ok(());
    }
    let shown = shell_word(&path.to_string_lossy());
    let error = format!(
        "{shown} is outdated, or the node cannot read it: it differs from v{}, but the node has noticed no edit",
        difference.version
    );
    let remedy = format!(
        "applying it may undo a rollback or a change from another place. `cygnet config diff` shows the differences; \
         to apply it anyway, name it: cygnet config apply {shown}"
    );
    Err(ApiError::new(ErrorCode::Refused, error, remedy))
}

/// Fails if `path` is the source of a standalone node, whose next start would refuse it, as for a port in use.
/// Returns a warning for each edit that the apply does not make, or that does not last.
pub(super) fn review(text: &ConfigText, path: &Path, session: &Session<'_>) -> Result<Vec<String>, ApiError> {
    if session.client.is_remote() {
        return Ok(Vec::new());
    }
    // An older node cannot tell.
    let Ok(setup) = reload::setup(session) else { return Ok(Vec::new()) };
    let mut warnings = Vec::new();
    if setup.standalone && is_source(path, &setup) {
        session.client.post::<ConfigDiff>("/v1/reload/check", text)?;
    } else if setup.standalone {
        warnings.push(format!(
            "this lasts until the next start or reload, which reads {}",
            setup.source.display()
        ));
    } else if setup.node_file_changed {
        let node_file = setup.node_file.display();
        warnings
            .push(format!("the edit of {node_file} is not applied; that needs `systemctl reload cygnet`"));
    }
    Ok(warnings)
}

fn is_source(path: &Path, setup: &Setup) -> bool {
    path.canonicalize().is_ok_and(|path| setup.source.canonicalize().is_ok_and(|source| source == path))
}
