//! Reads the shared files of a cluster file for the commands that send or examine it.

use std::path::{Path, PathBuf};

use cygnet_config::model::ClusterConfig;
use cygnet_config::shared_files::{is_used, with_paths};
use serde::de::IgnoredAny;

use crate::exit::Stop;
use crate::output::printable;
use crate::{Session, reload};
use cygnet_daemon::base::api::types::ApiError;
use cygnet_daemon::operations::configuration::shared_files::sources;
use cygnet_daemon::operations::configuration::source::as_source;
use cygnet_daemon::types::configuration::{
    CLUSTER_SOURCE, ConfigDiff, ConfigText, ConfigVersion, RecordSources, Sources,
};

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
    sources::attach(config, &directory_of(path), &running.text).into_warnings()
}

/// Reads a cluster file or directory with its shared files, for a change. `overwrite`: even if they have missed another one.
pub(super) fn read_with_sources(
    path: &Path,
    overwrite: bool,
    session: &mut Session<'_>,
) -> Result<ConfigText, Stop> {
    let mut config = super::read(path)?;
    for warning in attach(&mut config, path, session)? {
        writeln!(session.screen.err, "warning: {}", printable(&warning))?;
    }
    // A pipe has no past.
    if !directory_of(path).as_os_str().is_empty() {
        config.sources.insert(CLUSTER_SOURCE.to_owned(), as_source(path, &config.text));
    }
    for source in config.sources.values_mut() {
        source.overwrite = overwrite;
    }
    Ok(config)
}

/// Tells the node that these sources have each change up to the contents that their digests name.
pub(crate) fn record(sources: Sources, session: &Session<'_>) -> Result<(), ApiError> {
    let request = RecordSources { sources, author: session.author.to_owned() };
    session.client.post::<IgnoredAny>("/v1/config/sources", &request).map(drop)
}

/// The cluster file or directory at `path` with the base `running`, and those of its shared files that are in step or absent.
pub(crate) fn in_step(path: &Path, running: &str) -> Sources {
    let directory = directory_of(path);
    let mut config = ConfigText::new(running.to_owned(), String::new());
    sources::attach(&mut config, &directory, running);
    config.sources.retain(|_, source| !source.contradicts_name);
    config.sources.insert(CLUSTER_SOURCE.to_owned(), as_source(path, running));
    config.sources
}

/// If `config show` has printed into a file, makes the running version its base. It is so for an older text too, which
/// someone has chosen on purpose.
pub(super) fn record_shown(running: Option<&str>, session: &Session<'_>) -> Result<(), ApiError> {
    let Some(file) = std::fs::read_link("/proc/self/fd/1").ok().filter(|path| path.is_file()) else {
        return Ok(());
    };
    let running = match running {
        Some(text) => text.to_owned(),
        None => session.client.get::<ConfigVersion>("/v1/config")?.text,
    };
    record(in_step(&file, &running), session)
}

/// The warnings that an apply on this machine would print about the sources; none without a node.
pub(super) fn notes(config: &ConfigText, path: &Path, session: &Session<'_>) -> Vec<String> {
    if session.client.is_remote() {
        return Vec::new();
    }
    attach(&mut config.clone(), path, session).unwrap_or_default()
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
