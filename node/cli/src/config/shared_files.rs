//! Reads the shared files of a cluster file for the commands that send or examine it.

use std::path::{Path, PathBuf};

use cygnet_config::model::ClusterConfig;
use cygnet_config::shared_files::{is_used, with_paths};

use crate::exit::Stop;
use crate::output::printable;
use crate::{Session, reload};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::configuration::shared_files::sources;
use cygnet_daemon::types::configuration::{ConfigDiff, ConfigText, ConfigVersion, SourceBases};

/// The directory at which the relative paths in a cluster file or directory start. For a pipe it is the working directory.
fn directory_of(path: &Path) -> PathBuf {
    let mut directory = std::path::absolute(path).unwrap_or_default();
    if directory.is_file() && directory != Path::new("/dev/stdin") {
        directory.pop();
    }
    if directory.is_dir() { directory } else { PathBuf::new() }
}

/// Adds the shared files to a text that was read from `path`, and returns the warnings.
fn attach(config: &mut ConfigText, path: &Path, session: &Session<'_>) -> Result<Vec<String>, ApiError> {
    if !is_used(&config.text) {
        return Ok(Vec::new());
    }
    let running: ConfigVersion = session.client.get("/v1/config")?;
    let bases: Option<SourceBases> = match session.client.get("/v1/config/sources") {
        Ok(bases) => Some(bases),
        // Version 0.4.0 remembers no sources, and refuses a request that names them.
        Err(error) if error.code == ErrorCode::NotFound => None,
        Err(error) => return Err(error),
    };
    let keeps_sources = bases.is_some();
    let mut attached = sources::attach(config, &directory_of(path), &running, &bases.unwrap_or_default());
    if !keeps_sources {
        config.sources.clear();
    }
    let state_dir =
        std::cell::LazyCell::new(|| reload::setup(session).map(|it| it.state_dir).unwrap_or_default());
    for (source, copy) in &attached.outdated {
        attached.warnings.push(format!(
            "{} is outdated, so the cluster's content stays; update it from the node's {}. If you have edited it back to \
             this content on purpose, add a comment to it and apply it with --force", source.display(), state_dir.join(copy).display()));
    }
    attached.into_warnings()
}

/// The warnings that an apply on this machine would print about the sources; none without a node.
pub(super) fn notes(config: &ConfigText, path: &Path, session: &Session<'_>) -> Vec<String> {
    if session.client.is_remote() {
        return Vec::new();
    }
    attach(&mut config.clone(), path, session).unwrap_or_default()
}

/// Reads a cluster file with its shared files.
pub(super) fn read_with_sources(path: &Path, session: &mut Session<'_>) -> Result<ConfigText, Stop> {
    let mut config = super::read(path)?;
    for warning in attach(&mut config, path, session)? {
        writeln!(session.screen.err, "warning: {}", printable(&warning))?;
    }
    Ok(config)
}

/// Has a standalone node check a text from `path`, with its shared files, as a reload would.
pub(super) fn rehearse_reload(
    config: &ConfigText,
    path: &Path,
    session: &Session<'_>,
) -> Result<ConfigDiff, ApiError> {
    let mut config = config.clone();
    attach(&mut config, path, session)?;
    session.client.post("/v1/reload/check", &config)
}

/// The configuration from `path`, with paths on this machine: the local node's copy of a file with a digest, or else the source.
pub(super) fn on_this_machine(cluster: &ClusterConfig, path: &Path, session: &Session<'_>) -> ClusterConfig {
    let directory = directory_of(path);
    let setup = std::cell::LazyCell::new(|| reload::setup(session).ok());
    with_paths(cluster, |file| {
        let copy = file.digest.and_then(|_| file.copy_in(&setup.as_ref()?.state_dir));
        Some(copy.unwrap_or_else(|| directory.join(file.name)))
    })
}
