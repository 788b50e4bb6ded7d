//! Reads a cluster file, or a directory of them, from the disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use cygnet_config::directory::{self, Part};
use cygnet_config::{NotText, Problem, TEXT_BYTES_MAX, text_of, with_absolute_paths};

use super::merge;
use crate::shared::parsed;
use crate::types::configuration::{ConfigText, SourceFile};

/// The name of the node file, which is no part of its directory's configuration.
pub const NODE_FILE: &str = "node.toml";
/// The one subdirectory that is read, because nginx and others have it.
const SUBDIRECTORY: &str = "conf.d";
/// The most that is read, bytes. The parser's limit is lower, so it refuses a truncated text.
const BYTES_MAX: usize = 4 * TEXT_BYTES_MAX;

/// The content of a file or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    path: PathBuf,
    pub is_directory: bool,
    /// The files, by their names in [`Source::directory`].
    pub parts: Vec<Part>,
}

impl Source {
    /// # Errors
    /// One of the files cannot be read, or a directory has none.
    pub fn read(path: &Path) -> io::Result<Self> {
        let is_directory = path.is_dir();
        let parts = if is_directory {
            read_directory(path)?
        } else {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            vec![Part { name, text: read_file(path)? }]
        };
        Ok(Self { path: path.to_owned(), is_directory, parts })
    }

    /// A directory without cluster files.
    #[must_use]
    pub fn empty(directory: &Path) -> Self {
        Self { path: directory.to_owned(), is_directory: true, parts: Vec::new() }
    }

    /// The directory of the files, at which their relative paths start.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        let mut path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        if !self.is_directory {
            path.pop();
        }
        path
    }

    /// Adds a file to a directory, at the position at which it would be read.
    pub fn insert(&mut self, new: Part) {
        let at = self.parts.partition_point(|part| !part.name.contains('/') && part.name < new.name);
        self.parts.insert(at, new);
    }

    /// The text for the log: one file, with absolute paths.
    ///
    /// # Errors
    /// The files of a directory cannot be joined.
    pub fn config_text(&self) -> Result<ConfigText, Vec<Problem>> {
        Ok(ConfigText::new(resolve_paths(self.joined()?, &self.directory()), self.name()))
    }

    /// The files as one text, with their paths as they are written.
    ///
    /// # Errors
    /// The files of a directory cannot be joined.
    pub fn joined(&self) -> Result<String, Vec<Problem>> {
        match &self.parts[..] {
            [only] if !self.is_directory => Ok(only.text.clone()),
            parts => directory::join(&self.name(), parts),
        }
    }

    /// The name for messages. That of a directory ends in `/`.
    fn name(&self) -> String {
        let shown = self.path.display().to_string();
        if self.is_directory { format!("{}/", shown.trim_end_matches('/')) } else { shown }
    }
}

/// Makes the relative paths of a text start at `directory`.
#[must_use]
pub fn resolve_paths(text: String, directory: &Path) -> String {
    // A valid text has no relative path.
    match parsed::cluster(&text, "") {
        Ok(_) => text,
        Err(_) => with_absolute_paths(&text, directory),
    }
}

/// The cluster file or directory at `path` as a source, with this text.
#[must_use]
pub fn as_source(path: &Path, text: &str) -> SourceFile {
    file_source(path, &merge::text::digest(text))
}

/// The file at `path` as a source whose content has this digest.
#[must_use]
pub fn file_source(path: &Path, digest: &str) -> SourceFile {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let directory = if path.is_dir() {
        path.push("");
        identity(&path)
    } else {
        path.parent().and_then(identity)
    };
    SourceFile {
        path: path.display().to_string(),
        directory,
        digest: digest.to_owned(),
        ..SourceFile::default()
    }
}

/// File systems reuse an inode at once, so it takes the time of creation to tell two directories apart.
fn identity(directory: &Path) -> Option<String> {
    let found = fs::metadata(directory).ok()?;
    let created = found.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(format!("{}-{}", found.ino(), created.as_nanos()))
}

/// The cluster files of a directory, in the order in which they are joined.
pub(crate) fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = toml_files(directory)?;
    if directory.join(SUBDIRECTORY).is_dir() {
        files
            .extend(toml_files(&directory.join(SUBDIRECTORY)).map_err(|error| naming(SUBDIRECTORY, &error))?);
    }
    Ok(files)
}

/// A note for each file that is skipped only because of its name: that of the node file, or nginx's extension in `conf.d`.
#[must_use]
pub fn skipped_files(directory: &Path) -> Vec<String> {
    let files = with_extension(&directory.join(SUBDIRECTORY), ".conf").unwrap_or_default();
    let notes =
        files.iter().map(|file| format!("{} is not read; its name must end in .toml", file.display()));
    notes.chain(misnamed_file(directory).map(|what| format!("{what}; rename it"))).collect()
}

fn is_cluster_file(file: &Path) -> bool {
    read_file(file)
        .is_ok_and(|text| cygnet_config::certain_kind(&text) == Some(cygnet_config::FileKind::Cluster))
}

/// Describes a cluster file that has the name of the node file, such as the site of a Node.js application.
pub(super) fn misnamed_file(directory: &Path) -> Option<String> {
    let files = [directory.join(NODE_FILE), directory.join(SUBDIRECTORY).join(NODE_FILE)];
    let file = files.into_iter().find(|file| is_cluster_file(file))?;
    Some(format!("{} is not served, because that name is reserved for the node file", file.display()))
}

fn toml_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    with_extension(directory, ".toml")
}

fn with_extension(directory: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_read(&entry.file_name().to_string_lossy(), extension) {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

fn is_read(name: &str, extension: &str) -> bool {
    let name = name.to_lowercase();
    // The locks of Emacs and the attribute files of macOS are hidden, and keep the extension.
    name.ends_with(extension) && !name.starts_with('.') && name != NODE_FILE
}

/// Whether a file with this relative path is a cluster file of its directory.
#[must_use]
pub fn is_part_name(name: &str) -> bool {
    let name = name.strip_prefix(SUBDIRECTORY).and_then(|rest| rest.strip_prefix('/')).unwrap_or(name);
    !name.contains('/') && is_read(name, ".toml")
}

fn read_directory(directory: &Path) -> io::Result<Vec<Part>> {
    let (mut parts, mut bytes) = (Vec::new(), 0);
    for file in files_in(directory)? {
        let name = file.strip_prefix(directory).unwrap_or(&file).display().to_string();
        let text = read_file(&file).map_err(|error| naming(&name, &error))?;
        bytes += text.len();
        if bytes > TEXT_BYTES_MAX {
            let what = format!("its files have more than {} MiB, which is the limit", TEXT_BYTES_MAX >> 20);
            return Err(io::Error::new(ErrorKind::FileTooLarge, what));
        }
        parts.push(Part { name, text });
    }
    if parts.is_empty() {
        return Err(io::Error::new(ErrorKind::NotFound, "the directory has no cluster file (*.toml)"));
    }
    Ok(parts)
}

fn naming(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{name}: {error}"))
}

/// Reads a regular file. A pipe could block, and could not be read again.
fn read_file(file: &Path) -> io::Result<String> {
    if !fs::metadata(file)?.is_file() {
        return Err(io::Error::new(ErrorKind::InvalidData, "it is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(file)?.take(BYTES_MAX as u64).read_to_end(&mut bytes)?;
    text_of(&bytes)
        .map_err(|why| io::Error::new(ErrorKind::InvalidData, format!("{why}; {}", NotText::REMEDY)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn site(name: &str) -> String {
        format!("# für {name}\n[[site]]\nnames = ['{name}.test']\nservers = ['unix:{name}.sock']\n")
    }

    #[test]
    fn files_as_people_save_them_give_the_text_of_clean_ones() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| fs::write(folder.path().join(name), bytes).unwrap();
        let text = || Source::read(folder.path()).unwrap().config_text().unwrap().text;
        fs::create_dir(folder.path().join("conf.d")).unwrap();
        for (file, name) in [("a.toml", "a"), ("b.TOML", "b"), ("conf.d/c.toml", "c")] {
            write(file, site(name).as_bytes());
        }
        let clean = text();
        assert_eq!(cygnet_config::parse_cluster(&clean, "").unwrap().services.len(), 3);

        write("a.toml", site("a").trim_end().as_bytes());
        write("b.TOML", format!("\u{feff}{}", site("b").replace('\n', "\r\n")).as_bytes());
        let utf16: Vec<u8> =
            format!("\u{feff}{}", site("c")).encode_utf16().flat_map(u16::to_le_bytes).collect();
        write("conf.d/c.toml", &utf16);
        write("empty.toml", b"");
        for other in
            ["a.toml~", "a.toml.bak", "#a.toml#", ".a.toml.swp", "._a.toml", "a.toml.dpkg-old", NODE_FILE]
        {
            write(other, b"\xff[");
        }
        symlink("anna@host.4711", folder.path().join(".#a.toml")).unwrap();
        assert_eq!(text(), clean);

        symlink("gone", folder.path().join("linked.toml")).unwrap();
        assert!(Source::read(folder.path()).unwrap_err().to_string().starts_with("linked.toml: "));
    }
}
