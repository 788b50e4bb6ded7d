//! The files of the node on this machine, which `config check`, `diff` and `apply` use unless they are given others.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::configuration::source::Source;
use cygnet_daemon::types::configuration::{ConfigDiff, ConfigText, FilesReloaded, ReloadFiles, Setup};

use crate::exit::Stop;
use crate::output::printable;
use crate::{Session, reload};

/// The file or directory of the node on this machine, which must have a cluster file. `verb` is the subcommand, for the error.
pub(super) fn source(verb: &str, session: &Session<'_>) -> Result<PathBuf, ApiError> {
    let setup = local_setup(verb, session)?;
    // A directory with only a node file is that of a node which has joined.
    if setup.standalone || has_cluster_file(&setup.source) {
        return Ok(setup.source);
    }
    let error = format!("no file was named, and this node has no cluster file in {}", setup.source.display());
    let remedy =
        format!("name one: cygnet config {verb} FILE; or fetch those that run: cygnet config update");
    Err(ApiError::new(ErrorCode::Usage, error, remedy))
}

/// The setup of the node on this machine, for a command that names no file.
pub(super) fn local_setup(verb: &str, session: &Session<'_>) -> Result<Setup, ApiError> {
    let why = if session.client.is_remote() {
        "the node's files are on another machine".to_owned()
    } else {
        match reload::setup(session) {
            Ok(setup) => return Ok(setup),
            // Only `check` works without a node.
            Err(error) if error.code == ErrorCode::Unreachable && verb != "check" => return Err(error),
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

/// Fails if `path` is the source of a standalone node, whose next start would refuse it, as for a port in use.
/// Returns a warning for each edit that the apply does not make, or that does not last.
pub(super) fn review(text: &ConfigText, path: &Path, session: &Session<'_>) -> Result<Vec<String>, ApiError> {
    let setup = if session.client.is_remote() { None } else { reload::setup(session).ok() };
    let mut warnings = Vec::new();
    match setup {
        // The node must be able to read them at its next start.
        Some(setup) if setup.standalone && is_source(path, &setup) => {
            session.client.post::<ConfigDiff>("/v1/reload/check", text)?;
            return Ok(warnings);
        }
        Some(setup) if setup.standalone => {
            let source = setup.source.display();
            warnings.push(format!("this lasts until the next start or reload, which reads {source}"));
        }
        Some(setup) if setup.node_file_changed => {
            let node_file = setup.node_file.display();
            warnings.push(format!(
                "the edit of {node_file} is not applied; that needs `systemctl reload cygnet`"
            ));
        }
        _ => {}
    }
    Ok(warnings)
}

/// Has nodes read their certificates and other local files now, and warns of each node whose result is unknown.
/// Returns a line for each node that cannot use a file.
pub(crate) fn reload_local_files(
    request: ReloadFiles,
    session: &mut Session<'_>,
) -> Result<Vec<String>, Stop> {
    let mut reloaded = FilesReloaded::default();
    match session.client.post("/v1/reload/files", &request) {
        Ok(response) => reloaded = response,
        Err(error) => _ = reloaded.unchecked.insert("this node".to_owned(), error.error),
    }
    for (node, why) in reloaded.unchecked {
        let warning = format!("the local files of {node} were not checked: {why}");
        writeln!(session.screen.err, "warning: {}", printable(&warning))?;
    }
    Ok(reloaded.unusable.into_iter().map(|(node, what)| format!("on {node}, {what}")).collect())
}

fn is_source(path: &Path, setup: &Setup) -> bool {
    path.canonicalize().is_ok_and(|path| setup.source.canonicalize().is_ok_and(|source| source == path))
}
