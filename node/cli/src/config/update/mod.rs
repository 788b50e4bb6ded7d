//! `cygnet config update`: adds the changes that a copy of the files has missed, and keeps its own edits.
//!
//! The names of files come from the cluster, where a remote operator may have chosen them, and the command often runs as root.
//! So it writes only the shared files that the copy itself names without a digest, and plain ones in the copy's directory.

mod texts;

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use cygnet_base::names::listed;
use cygnet_config::model::SharedFile;
use cygnet_config::shared_files::rewrite;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::configuration::merge::{digest_of, lines, text};
use cygnet_daemon::operations::configuration::shared_files::sources;
use cygnet_daemon::operations::configuration::source::{Source, as_source, file_source};
use cygnet_daemon::operations::configuration::status::shell_word;
use cygnet_daemon::types::configuration::{
    CLUSTER_SOURCE, ConfigText, ConfigVersion, Sources, UpdatedFile, Upstream,
};
use serde::Serialize;

use super::{file_error, own_files, read_source, shared_files};
use crate::Session;
use crate::draft::Draft;
use crate::exit::{CommandResult, Exit};

#[derive(Serialize)]
struct Updated {
    version: u64,
    written: Vec<PathBuf>,
    removed: Vec<PathBuf>,
}

/// What the command is to do.
#[derive(Default)]
struct Plan {
    written: BTreeMap<PathBuf, Vec<u8>>,
    removed: Vec<PathBuf>,
    /// The written files that have markers.
    conflicts: Vec<String>,
    /// A line for each file that cannot be brought up to date.
    left: Vec<String>,
    /// The new bases.
    bases: Sources,
    /// The digest that each name is to have in the text. Only a name without an up-to-date file has one.
    digests: BTreeMap<String, Option<String>>,
}

pub(super) fn run(path: Option<&Path>, session: &mut Session<'_>) -> CommandResult {
    let path = match path {
        Some(path) => path.to_owned(),
        None => own_files::local_setup("update", session)?.source,
    };
    let is_empty = path.is_dir() && !own_files::has_cluster_file(&path);
    let source = if is_empty { Source::empty(&path) } else { read_source(&path)? };
    let copy = read_copy(&source, &path, session)?;
    let upstream: Upstream =
        session.client.post("/v1/config/upstream", &copy).map_err(crate::compat::explain_missing_route)?;
    if upstream.version == 0 {
        return Err(ApiError::new(ErrorCode::NotFound, "no configuration was ever applied", "").into());
    }

    let mut plan = Plan::default();
    plan.add_shared_files(&source, &copy, &upstream)?;
    plan.add_cluster_files(&source, &upstream)?;
    plan.bases.insert(CLUSTER_SOURCE.to_owned(), as_source(&path, &upstream.text));
    plan.write()?;
    // A directory that was just created has its identity only now.
    for (name, base) in plan.bases.iter_mut().filter(|(name, _)| *name != CLUSTER_SOURCE) {
        *base = file_source(&source.directory().join(name), &base.digest);
    }
    shared_files::record(std::mem::take(&mut plan.bases), session)?;
    report(plan, upstream.version, &path, session)
}

/// The files as an apply would send them.
fn read_copy(source: &Source, path: &Path, session: &Session<'_>) -> Result<ConfigText, ApiError> {
    if let Some(part) = source.parts.iter().find(|part| lines::has_conflict(part.text.as_bytes())) {
        return Err(sources::unresolved(&source.directory().join(&part.name)));
    }
    let mut copy = source.config_text().map_err(ApiError::invalid)?;
    // Only a valid text shows which of its values are paths.
    cygnet_config::parse_cluster(&copy.text, &copy.file).map_err(ApiError::invalid)?;
    let running: ConfigVersion = session.client.get("/v1/config")?;
    sources::attach(&mut copy, &source.directory(), &running.text).into_warnings()?;
    copy.sources.insert(CLUSTER_SOURCE.to_owned(), as_source(path, &copy.text));
    Ok(copy)
}

impl Plan {
    fn add_shared_files(
        &mut self,
        source: &Source,
        copy: &ConfigText,
        upstream: &Upstream,
    ) -> Result<(), ApiError> {
        let directory = source.directory();
        for part in &source.parts {
            rewrite(&part.text, |file| {
                self.digests.insert(file.name.to_owned(), file.digest.map(str::to_owned));
                None
            });
        }
        let running = text::digests(&upstream.text);
        for (name, updated) in &upstream.files {
            let Some(digest) = running.get(name) else { continue };
            let path = directory.join(name);
            let own_digest = self.digests.get(name);
            let is_chosen = own_digest == Some(&None);
            let is_named = own_digest.is_some();
            let exists = path.symlink_metadata().is_ok();
            let is_writable = if exists {
                is_chosen || (is_named && is_plain(&path, &directory))
            } else {
                source.is_directory && is_plain(&path, &directory)
            };
            match updated {
                UpdatedFile::Current => {}
                UpdatedFile::Merged { digest: merged, conflicts } if is_writable => {
                    let content = upstream.contents.0.get(merged).ok_or_else(|| incomplete(name))?;
                    if copy.sources.get(name).is_none_or(|source| source.digest != *merged) {
                        self.written.insert(path.clone(), content.clone());
                    }
                    self.conflicts.extend((*conflicts > 0).then(|| path.display().to_string()));
                    self.digests.insert(name.clone(), None);
                }
                _ if exists && is_named => {
                    self.left.push(why_left(&path, updated, digest));
                    continue;
                }
                // Its name has no digest, so an apply takes the running content.
                _ if is_chosen => continue,
                _ => {
                    self.digests.insert(name.clone(), Some(digest.clone()));
                    // A file that the copy has never named is not its source.
                    if exists {
                        check_not_in_the_way(&path, &directory, digest)?;
                        continue;
                    }
                }
            }
            self.bases.insert(name.clone(), file_source(&path, digest));
        }
        Ok(())
    }

    fn add_cluster_files(&mut self, source: &Source, upstream: &Upstream) -> Result<(), ApiError> {
        let mut written = source.clone();
        for part in &mut written.parts {
            part.text =
                rewrite(&part.text, |file| Some(self.value(file)).filter(|value| *value != file.to_string()));
        }
        let uniform = |text: &str| rewrite(text, |file| Some(self.value(file)));
        let ours = uniform(&written.config_text().map_err(ApiError::invalid)?.text);
        let base = upstream.base.as_deref().map(uniform);
        let theirs = uniform(&upstream.text);
        let merged = match &source.parts[..] {
            [only] if !source.is_directory => {
                texts::Texts::from([(only.name.clone(), texts::merge_file(base.as_deref(), &ours, &theirs))])
            }
            _ => texts::merge_directory(base.as_deref(), &ours, &theirs),
        };

        let as_written = written.joined().map_err(ApiError::invalid)?;
        for (name, merged) in merged {
            let path = source.directory().join(&name);
            let former = source.parts.iter().find(|part| part.name == name).map_or("", |part| &part.text);
            let text = texts::as_written(&merged.text, &ours, &as_written);
            if text::unmarked(&text) == text::unmarked(former) {
                continue;
            }
            self.conflicts.extend((merged.conflicts > 0).then(|| path.display().to_string()));
            if text.trim().is_empty() && source.is_directory {
                self.removed.push(path);
            } else {
                let line_end = if former.contains("\r\n") { "\r\n" } else { "\n" };
                self.written.insert(path, text.replace('\n', line_end).into_bytes());
            }
        }
        Ok(())
    }

    /// How the text is to name a shared file.
    fn value(&self, file: SharedFile<'_>) -> String {
        let digest = self.digests.get(file.name).and_then(Option::as_deref);
        SharedFile { digest, ..file }.to_string()
    }

    /// A missing permission or a full disk changes nothing.
    fn write(&self) -> Result<(), ApiError> {
        let drafts = self.written.iter().map(|(path, content)| Draft::write_private(path, content));
        drafts.collect::<Result<Vec<_>, _>>()?.into_iter().try_for_each(Draft::commit)?;
        let remove =
            |path: &PathBuf| std::fs::remove_file(path).map_err(|error| file_error("remove", path, &error));
        self.removed.iter().try_for_each(remove)
    }
}

/// Whether a path leads to a visible file below `directory` that cannot be taken for a cluster file or the node file.
fn is_plain(path: &Path, directory: &Path) -> bool {
    let is_visible =
        |part| matches!(part, Component::Normal(name) if !name.as_encoded_bytes().starts_with(b"."));
    path.strip_prefix(directory).is_ok_and(|below| below.components().all(is_visible))
        && path.extension().is_none_or(|extension| !extension.eq_ignore_ascii_case("toml"))
}

/// Refuses a file of the copy's directory that has the name of a shared file, but another content. That happens before any
/// write: once the text names the file by its digest, no later update would fetch it.
fn check_not_in_the_way(path: &Path, directory: &Path, digest: &str) -> Result<(), ApiError> {
    if is_plain(path, directory) && sources::read(path).is_ok_and(|it| digest_of(&it) != digest) {
        let error = format!("{} is not the cluster's file of that name; nothing was updated", path.display());
        let remedy = "move it away, run this command again, and then repeat your edit";
        return Err(ApiError::new(ErrorCode::Error, error, remedy));
    }
    Ok(())
}

fn why_left(path: &Path, updated: &UpdatedFile, digest: &str) -> String {
    let why = match updated {
        UpdatedFile::NoText => "both sides have changed it, and it is no text",
        UpdatedFile::Withheld => {
            "the node does not hand out its content, as with password hashes to another machine"
        }
        UpdatedFile::Current | UpdatedFile::Merged { .. } | UpdatedFile::Unrelated => {
            "it may have another purpose"
        }
    };
    format!(
        "{} was left as it is, because {why}: take it from {}/*/{digest}/ in a node's state_dir, and repeat your edit",
        path.display(),
        SharedFile::FOLDER
    )
}

fn incomplete(name: &str) -> ApiError {
    ApiError::new(ErrorCode::Error, format!("the node's response lacks the content of {name}"), "")
}

fn report(plan: Plan, version: u64, path: &Path, session: &mut Session<'_>) -> CommandResult {
    let Plan { written, removed, conflicts, mut left, .. } = plan;
    let updated = Updated { version, written: written.into_keys().collect(), removed };
    if !session.screen.is_json() {
        session
            .screen
            .list("updated ", &Vec::from_iter(updated.written.iter().map(|path| path.display())))?;
        session
            .screen
            .list("removed ", &Vec::from_iter(updated.removed.iter().map(|path| path.display())))?;
    }
    if !conflicts.is_empty() {
        let start = lines::CONFLICT_START;
        left.push(format!(
            "your edit conflicts with v{version} in {}: at each `{start}`, keep the right lines, and remove the markers",
            listed(&conflicts)
        ));
    }
    if !left.is_empty() {
        let remedy = format!("then run `cygnet config apply {}`", shell_word(&path.to_string_lossy()));
        return Err(ApiError::new(ErrorCode::Error, left.join("; "), remedy).into());
    }
    let line = format!("{} has all changes up to v{version}; nothing was applied", path.display());
    session.screen.json_or_line(&updated, &line)?;
    Ok(Exit::Ok)
}
