//! Writes the files of an import. A failure leaves the existing ones as they were.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_import::OutputFile;
use cygnet_import::parts::PARTS_DIRECTORY;

use crate::config::AS_ROOT;

/// Without `force`, nothing is written if any of the files exists.
pub(super) fn write_all(files: &[OutputFile], directory: &Path, force: bool) -> Result<(), ApiError> {
    let paths: Vec<_> = files.iter().map(|file| directory.join(&file.path)).collect();
    if let Some(existing) = paths.iter().find(|path| !force && path.symlink_metadata().is_ok()) {
        let what = format!("{} exists; nothing was written", existing.display());
        return Err(ApiError::new(
            ErrorCode::Refused,
            what,
            "name another directory with --to, or add --force",
        ));
    }
    let mut staged = Vec::new();
    let result = files
        .iter()
        .zip(&paths)
        .try_for_each(|(file, path)| stage(file, path, &mut staged).map_err(|error| failure(path, &error)))
        .and_then(|()| {
            let mut pairs = staged.iter().zip(&paths);
            pairs.try_for_each(|(staged, path)| {
                fs::rename(staged, path).map_err(|error| failure(path, &error))
            })
        });
    if result.is_err() {
        // The first error is the one to report.
        staged.iter().for_each(|path| drop(fs::remove_file(path)));
    }
    result
}

/// The files of an earlier import that lie in the same folders as `files`, below `files/` and `conf.d/`. A node would
/// still read a certificate or a site there.
pub(super) fn left_over(files: &[OutputFile], directory: &Path) -> Vec<PathBuf> {
    let written: BTreeSet<PathBuf> = files.iter().map(|file| directory.join(&file.path)).collect();
    let folders: BTreeSet<&Path> = written.iter().filter_map(|path| path.parent()).collect();
    let is_read =
        |folder: &&Path| ["files", PARTS_DIRECTORY].iter().any(|it| folder.starts_with(directory.join(it)));
    let folders = folders.into_iter().filter(is_read);
    let present = folders.filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
    present.map(|entry| entry.path()).filter(|path| path.is_file() && !written.contains(path)).collect()
}

/// Writes a file under a temporary name beside `path`, and adds that name to `staged`.
fn stage(file: &OutputFile, path: &Path, staged: &mut Vec<PathBuf>) -> io::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    if path.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let mode = if file.private { 0o600 } else { 0o644 };
    let mut opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
    staged.push(temporary);
    opened.write_all(&file.content)
}

fn failure(path: &Path, error: &io::Error) -> ApiError {
    let remedy = if error.kind() == ErrorKind::PermissionDenied {
        AS_ROOT
    } else {
        "name another directory with --to"
    };
    ApiError::new(ErrorCode::Error, format!("cannot write {}: {error}", path.display()), remedy)
}
