//! The files of the node on this machine, which `config check`, `diff` and `apply` use unless they are given others.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cygnet_base::names::FirstNames;
use cygnet_config::diff::Change;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::configuration::source::{Source, files_beside};
use cygnet_daemon::operations::configuration::status::shell_word;
use cygnet_daemon::types::configuration::{ConfigDiff, ConfigText, FilesReloaded, ReloadFiles, Setup};

use super::stale;
use crate::exit::Stop;
use crate::output::printable;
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

/// Refuses the files of a member if they differ only because the cluster was changed from elsewhere. Applying them
/// would undo that change, so the user must name them.
pub(super) fn refuse_outdated(
    path: &Path,
    difference: &ConfigDiff,
    session: &Session<'_>,
) -> Result<(), ApiError> {
    let is_first_version = difference.version == 0;
    // Shared files have their own rule for outdated sources, which also holds if the node may not read them.
    if is_first_version
        || difference.changes.iter().all(Change::is_of_file)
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
/// Returns a warning for each edit that the apply does not make, that does not last, or that it undoes.
pub(super) fn review(
    text: &ConfigText,
    path: &Path,
    difference: &ConfigDiff,
    session: &Session<'_>,
) -> Result<Vec<String>, ApiError> {
    // An older node has no route for its setup.
    let setup = if session.client.is_remote() { None } else { reload::setup(session).ok() };
    let mut warnings = Vec::new();
    match setup {
        // These files are the only source of the node, so they cannot be stale.
        Some(setup) if setup.standalone && is_source(path, &setup) => {
            session.client.post::<ConfigDiff>("/v1/reload/check", text)?;
            return Ok(warnings);
        }
        Some(setup) if setup.standalone => {
            let source = setup.source.display();
            warnings.push(format!("this lasts until the next start or reload, which reads {source}"));
        }
        Some(setup) => {
            if setup.node_file_changed {
                let node_file = setup.node_file.display();
                warnings.push(format!(
                    "the edit of {node_file} is not applied; that needs `systemctl reload cygnet`"
                ));
            }
            if is_source(path, &setup) {
                warnings.extend(unread_files(&setup));
            }
        }
        None => {}
    }
    warnings.extend(stale::warning(&text.file, difference, session));
    Ok(warnings)
}

/// A warning if a member takes only its `cluster.toml`, while that has other cluster files beside it.
pub(crate) fn unread_files(setup: &Setup) -> Option<String> {
    let directory = setup.source.parent().filter(|_| !setup.source.is_dir())?;
    let files: Vec<String> =
        files_beside(&setup.source).iter().map(|file| file.display().to_string()).collect();
    if files.is_empty() {
        return None;
    }
    Some(format!(
        "the configuration comes from {} alone, and lacks {}; to use all these files from now on: cygnet config apply {}",
        setup.source.display(),
        FirstNames(&files),
        shell_word(&directory.to_string_lossy())
    ))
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
        // An older node lacks the route, and reads the files within seconds.
        Err(error) if error.code == ErrorCode::NotFound => {}
        Err(error) => _ = reloaded.unchecked.insert("this node".to_owned(), error.error),
    }
    for (node, why) in reloaded.unchecked {
        let warning = format!("the local files of {node} were not checked: {why}");
        writeln!(session.screen.err, "warning: {}", printable(&warning))?;
    }
    let describe = |(node, what)| {
        format!("on {node}, {what}; any former version stays in use, but only until a restart")
    };
    Ok(reloaded.unusable.into_iter().map(describe).collect())
}

fn is_source(path: &Path, setup: &Setup) -> bool {
    path.canonicalize().is_ok_and(|path| setup.source.canonicalize().is_ok_and(|source| source == path))
}
