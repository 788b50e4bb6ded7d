//! Reads the shared files that a cluster file names.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use cygnet_config::model::SharedFile;
use cygnet_config::shared_files::{self, BYTES_MAX, Budget};

use super::contents::too_large;
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::operations::configuration::merge::{digest_of, lines, text};
use crate::operations::configuration::source::file_source;
use crate::types::configuration::{ConfigText, SourceFile};

/// The result of [`attach`].
#[derive(Debug, Default)]
pub struct Attached {
    /// The paths of the sources.
    pub sources: Vec<PathBuf>,
    /// A line for each file that is missing here, and keeps its stored content.
    pub warnings: Vec<String>,
    /// Why sources cannot be used. The text must not be applied then.
    pub errors: Vec<ApiError>,
    /// Whether one of those sources could be read.
    pub(crate) has_bad_content: bool,
}

impl Attached {
    /// # Errors
    /// A source cannot be used.
    pub fn into_warnings(self) -> ApiResult<Vec<String>> {
        self.errors.into_iter().next().map_or(Ok(self.warnings), Err)
    }
}

/// Adds the shared files to `config`, and their digests to its text. Relative paths start at `directory`. Only a file that
/// does not exist keeps the digest in its name, or else that of the `running` text. Blocks on the files.
pub fn attach(config: &mut ConfigText, directory: &Path, running: &str) -> Attached {
    let stored = std::cell::LazyCell::new(|| text::digests(running));
    let text = std::mem::take(&mut config.text);
    let mut reader = Reader { config, budget: Budget::default(), result: Attached::default() };
    // Each file is read once, so that all its users get the same content.
    let mut digests = BTreeMap::new();
    let text = shared_files::rewrite(&text, |file| {
        let digest = digests.entry(file.to_string()).or_insert_with(|| {
            let path = directory.join(file.name);
            reader.result.sources.push(path.clone());
            let added = reader.add(file, &path, || stored.get(file.name).cloned());
            // The status compares the rest of a text whose file the node cannot read.
            added
                .map_err(|error| reader.result.errors.push(error))
                .ok()
                .or_else(|| stored.get(file.name).cloned())
        });
        Some(SharedFile { name: file.name, digest: Some(digest.as_deref()?) }.to_string())
    });
    reader.config.text = text;
    reader.result
}

struct Reader<'a> {
    config: &'a mut ConfigText,
    budget: Budget,
    result: Attached,
}

impl Reader<'_> {
    /// Returns the digest that the file gets.
    fn add(
        &mut self,
        file: SharedFile<'_>,
        path: &Path,
        stored: impl FnOnce() -> Option<String>,
    ) -> ApiResult<String> {
        let digest = match (read(path), file.digest) {
            (Ok(content), _) => self
                .add_content(file.name, path, content)
                .inspect_err(|_| self.result.has_bad_content = true)?,
            (Err(error), _) if !is_absent(path, &error) => return Err(unreadable(path, &error)),
            (Err(_), Some(digest)) => digest.to_owned(),
            (Err(error), None) => {
                let digest = stored().ok_or_else(|| unreadable(path, &error))?;
                let warning =
                    format!("{} is not on this machine, so its stored content stays", path.display());
                self.result.warnings.push(warning);
                return Ok(digest);
            }
        };
        let contradicts_name = file.digest.is_some_and(|named| named != digest);
        let source = SourceFile { contradicts_name, ..file_source(path, &digest) };
        self.config.sources.insert(file.name.to_owned(), source);
        Ok(digest)
    }

    fn add_content(&mut self, name: &str, path: &Path, content: Vec<u8>) -> ApiResult<String> {
        if lines::has_conflict(&content) {
            return Err(unresolved(path));
        }
        if !self.config.sources.contains_key(name) && !self.budget.admit(content.len()) {
            return Err(too_large(name));
        }
        let digest = digest_of(&content);
        self.config.files.0.insert(digest.clone(), content);
        Ok(digest)
    }
}

/// A link that leads nowhere is a broken file, and no absent one.
fn is_absent(path: &Path, error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound && path.symlink_metadata().is_err()
}

fn unreadable(path: &Path, error: &io::Error) -> ApiError {
    let remedy = match error.kind() {
        ErrorKind::PermissionDenied => {
            "a standalone node's user must be able to read it, and `config apply` may need `sudo`"
        }
        _ => "correct the path; a relative one starts at the directory of the cluster file",
    };
    ApiError::new(
        ErrorCode::Invalid,
        format!("cannot read the shared file {}: {error}", path.display()),
        remedy,
    )
}

/// The error for a file that still has the markers of a merge.
#[must_use]
pub fn unresolved(path: &Path) -> ApiError {
    let error = format!("{} has a conflict from `cygnet config update`", path.display());
    let remedy = format!("at each `{}`, keep the right lines, and remove the markers", lines::CONFLICT_START);
    ApiError::new(ErrorCode::Invalid, error, remedy)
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
