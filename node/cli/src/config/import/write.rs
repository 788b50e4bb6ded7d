//! Writes the files of an import. A failure leaves the existing ones as they were, except for links.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_import::OutputFile;
use cygnet_import::parts::PARTS_DIRECTORY;
use cygnet_netlink::process::atomic_file::{Draft, Durability};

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
    let (links, others): (Vec<_>, Vec<_>) = files.iter().zip(&paths).partition(|(file, _)| file.is_link);
    let mut drafts = Vec::new();
    for (file, path) in others {
        drafts.push((stage(file, path).map_err(|error| failure(path, &error))?, path));
    }
    for (file, path) in links {
        link(file, path).map_err(|error| failure(path, &error))?;
    }
    for (draft, path) in drafts {
        draft.commit().map_err(|error| failure(path, &error))?;
    }
    Ok(())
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
    present.map(|entry| entry.path()).filter(|path| !path.is_dir() && !written.contains(path)).collect()
}

fn stage(file: &OutputFile, path: &Path) -> io::Result<Draft> {
    path.parent().map(fs::create_dir_all).transpose()?;
    if path.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }
    let mode = if file.private { 0o600 } else { 0o644 };
    Draft::write(path, mode, Durability::Cached, |mut new| new.write_all(&file.content))
}

fn link(file: &OutputFile, path: &Path) -> io::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    if path.symlink_metadata().is_ok() {
        fs::remove_file(path)?;
    }
    symlink(OsStr::from_bytes(&file.content), path)
}

fn failure(path: &Path, error: &io::Error) -> ApiError {
    let remedy = if error.kind() == ErrorKind::PermissionDenied {
        AS_ROOT
    } else {
        "name another directory with --to"
    };
    ApiError::new(ErrorCode::Error, format!("cannot write {}: {error}", path.display()), remedy)
}
