//! Reads the shared files that a cluster file names.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use cygnet_config::model::{ClusterConfig, HttpFile, Service, SharedFile};
use cygnet_config::shared_files::{self, BYTES_MAX, Budget};
use cygnet_config::{entries_of, text_of};
use cygnet_ha::state::Lineage;

use super::contents::{digest_of, too_large};
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::parsed;
use crate::types::configuration::{ConfigText, ConfigVersion, SourceBases, SourceFile};

/// The result of [`attach`].
#[derive(Debug, Default)]
pub struct Attached {
    /// The paths of the sources.
    pub sources: Vec<PathBuf>,
    /// The sources whose content is not that of the running version.
    pub changed: Vec<PathBuf>,
    /// The sources that have nothing to apply. Their content is their base from now on.
    pub unchanged: Vec<SourceFile>,
    /// Those of them that are skipped because the stored content is newer, each with the path of its copy in a state directory.
    pub outdated: Vec<(PathBuf, PathBuf)>,
    /// A line for each file that was emptied, or whose stored content is used although the operator may expect its source.
    pub warnings: Vec<String>,
    /// The sources that cannot be used.
    pub errors: Vec<(PathBuf, ApiError)>,
    /// Whether one of those has no stored content either.
    pub is_incomplete: bool,
}

impl Attached {
    /// Whether this source was examined, and neither differs from the running version nor is unusable.
    pub(crate) fn is_in_sync(&self, source: &Path) -> bool {
        let mut pending = self.changed.iter().chain(self.errors.iter().map(|(path, _)| path));
        self.sources.iter().any(|path| path == source) && !pending.any(|path| path == source)
    }

    /// # Errors
    /// A source cannot be used.
    pub fn into_warnings(self) -> ApiResult<Vec<String>> {
        self.errors.into_iter().next().map_or(Ok(self.warnings), |(_, error)| Err(error))
    }
}

/// Adds the shared files to `config`, and their digests to its text. Relative paths start at `directory`. A file that
/// cannot be read, or is outdated, keeps its digest from the `running` version. Blocks on the files.
pub fn attach(
    config: &mut ConfigText,
    directory: &Path,
    running: &ConfigVersion,
    bases: &SourceBases,
) -> Attached {
    let lineages = &running.lineages;
    let running = std::cell::LazyCell::new(|| parsed::peek(&running.text).unwrap_or_default());
    let stored = std::cell::LazyCell::new(|| shared_files::digests(&running));
    let mut reader =
        Reader { directory, lineages, bases, config, budget: Budget::default(), result: Attached::default() };
    // Each file is read once, so that all its users get the same content.
    let mut digests = BTreeMap::new();
    let text = std::mem::take(&mut reader.config.text);
    reader.config.text = shared_files::rewrite(&text, |file| {
        let digest = digests.entry(file.to_string()).or_insert_with(|| match file.digest {
            Some(digest) => Some(reader.compare(file.name, digest, stored.get(file.name).copied())),
            None => reader.add(file.name, stored.get(file.name).copied(), &running),
        });
        Some(SharedFile { name: file.name, digest: Some(digest.as_deref()?) }.to_string())
    });
    reader.result
}

struct Reader<'a> {
    directory: &'a Path,
    lineages: &'a BTreeMap<String, Lineage>,
    bases: &'a SourceBases,
    config: &'a mut ConfigText,
    budget: Budget,
    result: Attached,
}

impl Reader<'_> {
    /// Reads a file that has no digest, and returns the one that it gets.
    fn add(&mut self, name: &str, stored: Option<&str>, running: &ClusterConfig) -> Option<String> {
        let path = self.directory.join(name);
        self.result.sources.push(path.clone());
        let shown = path.display();
        match read(&path) {
            Ok(content) => {
                let source = self.describe(&path, &content);
                self.config.sources.insert(name.to_owned(), source.clone());
                if stored.is_some_and(|stored| self.is_outdated(&source, stored)) {
                    let copy = SharedFile { name, digest: stored }.copy_in(Path::new(""));
                    self.result.outdated.push((path, copy.unwrap_or_default()));
                    self.result.unchanged.push(source);
                } else if self.budget.admit(content.len()) {
                    if stored == Some(&source.digest) {
                        self.result.unchanged.push(source.clone());
                    } else if stored.is_some() {
                        self.result.warnings.extend(effect_if_empty(running, name, &content).map(|effect| {
                            format!("{shown} has no entries left, so {effect}; was it written completely?")
                        }));
                        self.result.changed.push(path);
                    }
                    self.config.files.0.insert(source.digest.clone(), content);
                    return Some(source.digest);
                } else {
                    self.result.errors.push((path.clone(), too_large(name)));
                    self.result.changed.push(path);
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound && stored.is_some() => {
                self.result
                    .warnings
                    .push(format!("{shown} is not on this machine, so its stored content stays"));
            }
            Err(error) => {
                let remedy = match error.kind() {
                    ErrorKind::PermissionDenied => {
                        "a standalone node's user must be able to read it, and `config apply` may need `sudo`"
                    }
                    _ => "correct the path; a relative one starts at the directory of the cluster file",
                };
                let error = format!("cannot read the shared file {shown}: {error}");
                self.result.errors.push((path, ApiError::new(ErrorCode::Invalid, error, remedy)));
            }
        }
        self.result.is_incomplete |= stored.is_none();
        stored.map(str::to_owned)
    }

    fn describe(&self, path: &Path, content: &[u8]) -> SourceFile {
        // Links are not resolved, so that a file keeps its base when a link moves to another release.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string();
        let base = self.bases.bases.get(&path).cloned();
        SourceFile { path, digest: digest_of(content), base }
    }

    /// Whether the source is unchanged, while the stored content has changed. A content without a lineage is that of a
    /// standalone node, whose sources always count.
    fn is_outdated(&self, source: &SourceFile, stored: &str) -> bool {
        let Some(past) = self.lineages.get(stored).filter(|_| source.digest != stored) else { return false };
        match &source.base {
            Some(base) => *base == source.digest,
            None => past.replaced.contains(&source.digest),
        }
    }

    /// Keeps the digest that a file has in the text, as after `config show`: a source on this machine may be outdated.
    /// An edit of the source is an error, because it may be meant to lock someone out.
    fn compare(&mut self, name: &str, digest: &str, stored: Option<&str>) -> String {
        let path = self.directory.join(name);
        self.result.sources.push(path.clone());
        let Ok(content) = read(&path) else { return digest.to_owned() };
        let source = self.describe(&path, &content);
        let is_stored = stored == Some(&source.digest);
        let is_edited = !is_stored && source.base.as_ref().is_some_and(|base| *base != source.digest);
        let is_former =
            self.lineages.values().any(|past| past.replaced.iter().any(|former| former == digest));
        if is_stored {
            self.result.unchanged.push(source.clone());
        }
        if source.digest != digest && is_edited {
            let error =
                format!("{} was edited, but {} names another content", path.display(), self.config.file);
            let remedy = format!("to apply the edit, remove #{digest}; to drop it, move the file away");
            self.result.errors.push((path.clone(), ApiError::new(ErrorCode::Invalid, error, remedy)));
            self.result.changed.push(path);
        } else if source.digest != digest {
            self.result.warnings.push(format!(
                "{} is ignored, because its digest names another content; to apply the file, remove #{digest} from {}",
                path.display(),
                self.config.file
            ));
        } else if !is_former && self.budget.admit(content.len()) {
            // The text may be for another cluster, which does not store the file. But an old copy of the text and its
            // sources is no edit: without the content, the node requires --force.
            self.config.files.0.insert(digest.to_owned(), content);
            self.config.sources.insert(name.to_owned(), source);
        }
        digest.to_owned()
    }
}

/// The effect of a `content` without entries, if `running` uses this file as a list or for passwords.
fn effect_if_empty(running: &ClusterConfig, name: &str, content: &[u8]) -> Option<&'static str> {
    let text = text_of(content).ok()?;
    if entries_of(&text).next().is_some() {
        return None;
    }
    let files = running.services.iter().flat_map(Service::loaded_files);
    let mut uses = files.filter(|(.., path)| SharedFile::of(path).is_some_and(|file| file.name == name));
    uses.find_map(|(_, kind, _)| match kind {
        HttpFile::Passwords => Some("no user can log in"),
        HttpFile::List(_) => Some("it matches no request"),
        HttpFile::Page | HttpFile::Root => None,
    })
}

/// Reads at most one byte more than a version may have.
///
/// # Errors
/// The file cannot be read, or is no regular file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::new(ErrorKind::InvalidData, "it is not a regular file"));
    }
    let mut content = Vec::new();
    File::open(path)?.take(BYTES_MAX as u64 + 1).read_to_end(&mut content)?;
    Ok(content)
}
