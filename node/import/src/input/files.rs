//! Reads source files, however they were saved, and within limits that end every loop of includes.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cygnet_config::lossy_text_of;

use super::{Error, Position};
use crate::syntax::wildcard;

/// Maximum size of one source file.
pub(crate) const FILE_BYTES_MAX: usize = 16 << 20;
/// Maximum size of all files that one import reads, repetitions included.
pub(crate) const TOTAL_BYTES_MAX: usize = 64 << 20;
/// Maximum number of files that one import reads, repetitions included.
pub(crate) const FILES_MAX: usize = 200_000;
/// Maximum depth of includes, and of nested blocks.
pub(crate) const DEPTH_MAX: usize = 32;

/// The text of a source file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The name in messages and comments.
    pub name: Arc<str>,
    /// Where the file is on this machine.
    pub path: PathBuf,
    /// The content, without a byte-order mark and with LF as the line ending.
    pub text: String,
}

impl File {
    /// Decodes a file. Its comments may be in any encoding, as the programs allow.
    ///
    /// # Errors
    /// The bytes are not text.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, Error> {
        let text = lossy_text_of(bytes).replace("\r\n", "\n").replace('\r', "\n");
        let file = Self { name: name.into(), path: name.into(), text };
        if file.text.contains('\0') {
            return Err(Error::at(&file.at(0), "not a text file", "pass the configuration file, in UTF-8"));
        }
        if let Some((at, _)) = file.lines().find(|(_, line)| has_undecoded_word(line)) {
            return Err(Error::at(&at, "this line is not UTF-8 text", "save the file as UTF-8"));
        }
        Ok(file)
    }

    /// The position of a line, counted from 1.
    #[must_use]
    pub fn at(&self, line: usize) -> Position {
        Position { file: Arc::clone(&self.name), line }
    }

    /// The lines with their positions.
    pub fn lines(&self) -> impl Iterator<Item = (Position, &str)> {
        self.text.lines().enumerate().map(|(index, line)| (self.at(index + 1), line))
    }

    /// The directory of the file on this machine.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new(""))
    }

    /// Refuses a template of Jinja, Go or ERB. `rendered` names the usual path of the rendered file.
    ///
    /// # Errors
    /// The first line with a template's markup outside comments and quotes. Quoted markup counts only in the form `{{ name }}`,
    /// because JSON in a log format or a response has braces too.
    pub fn refuse_template(&self, rendered: &str) -> Result<(), Error> {
        for (at, line) in self.lines() {
            if let Some(markup) = template_markup(line) {
                let what = format!("`{markup}` shows that this is a template");
                return Err(Error::at(&at, what, format!("import the rendered file, usually {rendered}")));
            }
        }
        Ok(())
    }
}

/// Whether a line has bytes outside its comment that could not be decoded.
fn has_undecoded_word(line: &str) -> bool {
    let is_undecoded = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
    // These begin a comment of keepalived and of systemd.
    let is_comment = line.trim_start().starts_with(['!', ';']);
    is_undecoded(line) && !is_comment && shlex::split(line).is_none_or(|words| is_undecoded(&words.concat()))
}

fn template_markup(line: &str) -> Option<&'static str> {
    if line.trim_start().starts_with('!') {
        return None;
    }
    let mut quote = None;
    for (index, character) in line.char_indices() {
        let rest = &line[index..];
        let starts = |markups: &[&'static str]| markups.iter().copied().find(|it| rest.starts_with(it));
        let found = match (quote, character) {
            (None, '#') => return None,
            (None, '"' | '\'') => {
                quote = Some(character);
                None
            }
            (Some(open), _) if open == character => {
                quote = None;
                None
            }
            (Some(_), _) => starts(&["{{ ", "{% ", "<%="]),
            // HAProxy's log formats have `{%[sample]}` and `<%ci>`.
            (None, _) => starts(&["{{", "{% ", "{%-", "{%if", "{%for", "<% ", "<%=", "<%-"]),
        };
        if let Some(markup) = found {
            return Some(&markup[..2]);
        }
    }
    None
}

/// Reads files, and counts them against the limits.
#[derive(Debug)]
pub struct Files {
    root: PathBuf,
    count: usize,
    bytes: usize,
    /// The first file beyond a limit. A translator takes it for missing, so the import must fail.
    pub(crate) excess: Option<Error>,
}

impl Files {
    /// Whether `localhost` also stands for `::1`.
    pub(crate) fn has_ipv6_localhost(&self) -> bool {
        let hosts = self.read_uncounted(&self.resolve("/etc/hosts", Path::new("")));
        lossy_text_of(&hosts.unwrap_or_default()).lines().any(|line| {
            let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
            words.next() == Some("::1") && words.any(|name| name == "localhost")
        })
    }

    /// Absolute paths in a configuration are looked up below `root`.
    #[must_use]
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), count: 0, bytes: 0, excess: None }
    }

    /// Whether the paths in a configuration lead to its files as they are written.
    pub(crate) fn are_of_this_machine(&self) -> bool {
        self.root == Path::new("/")
    }

    /// Where a path that a configuration names is on this machine. A relative path starts at `directory`.
    #[must_use]
    pub fn resolve(&self, named: impl AsRef<Path>, directory: &Path) -> PathBuf {
        let named = named.as_ref();
        named.strip_prefix("/").map_or_else(|_| directory.join(named), |below| self.root.join(below))
    }

    /// The path that a file has on the machine that it was copied from.
    #[must_use]
    pub fn name(&self, path: &Path) -> String {
        let below = path.strip_prefix(&self.root);
        below.map_or_else(|_| path.to_owned(), |below| Path::new("/").join(below)).display().to_string()
    }

    /// Like [`Self::name`], but absolute even if the path or the root is relative to the working directory.
    #[must_use]
    pub fn absolute_name(&self, path: &Path) -> String {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Self::new(&absolute(&self.root)).name(&absolute(path))
    }

    /// Reads a text file.
    ///
    /// # Errors
    /// The file cannot be read, is not text, or exceeds a limit.
    pub fn read(&mut self, path: &Path) -> Result<File, Error> {
        let bytes = self.read_bytes(path)?;
        Ok(File { path: path.to_owned(), ..File::decode(&self.name(path), &bytes)? })
    }

    /// Reads a file as it is. Devices and pipes are refused, because reading them may never end.
    ///
    /// # Errors
    /// The file cannot be read, or exceeds a limit.
    pub fn read_bytes(&mut self, path: &Path) -> Result<Vec<u8>, Error> {
        if let Some(error) = &self.excess {
            return Err(error.clone());
        }
        let bytes = self.read_uncounted(path)?;
        self.count += 1;
        self.bytes += bytes.len();
        if self.count > FILES_MAX || self.bytes > TOTAL_BYTES_MAX {
            let at = Position { file: self.name(path).into(), line: 0 };
            let what = format!("more than {FILES_MAX} files or {} MiB were read", TOTAL_BYTES_MAX >> 20);
            return Err(self
                .excess
                .insert(Error::at(&at, what, "look for files that include each other"))
                .clone());
        }
        Ok(bytes)
    }

    /// Reads a file that cannot lead to others, and that each of thousands of sites may name, such as a certificate.
    pub(crate) fn read_uncounted(&self, path: &Path) -> Result<Vec<u8>, Error> {
        let at = Position { file: self.name(path).into(), line: 0 };
        let path = self.follow_links(path);
        let unreadable = |error: io::Error| unreadable(&at, &error);
        if !fs::metadata(&path).map_err(unreadable)?.is_file() {
            return Err(Error::at(&at, "not a regular file", ""));
        }
        read_limited(&at, fs::File::open(&path).map_err(unreadable)?)
    }

    /// Follows symbolic links so that absolute ones stay below the root, as those in a copy of `sites-enabled` must.
    fn follow_links(&self, path: &Path) -> PathBuf {
        let mut path = path.to_owned();
        for _ in 0..DEPTH_MAX {
            match fs::read_link(&path) {
                Ok(target) if path.starts_with(&self.root) && self.root != Path::new("/") => {
                    path = self.resolve(target, path.parent().unwrap_or(Path::new("")));
                }
                _ => break,
            }
        }
        path
    }

    /// The existing files that a pattern with `*`, `?` and `[a-z]` matches, in lexical order. Wildcards skip dot files.
    ///
    /// # Errors
    /// A directory on the way exists but cannot be read, so its files are unknown.
    pub fn matching(&self, pattern: &str, directory: &Path) -> Result<Vec<PathBuf>, Error> {
        let mut found = vec![if pattern.starts_with('/') { self.root.clone() } else { directory.to_owned() }];
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            for parent in std::mem::take(&mut found) {
                found.extend(self.unless_missing(&parent, entries(&parent, part))?);
                found.truncate(FILES_MAX + 1);
            }
        }
        let mut files = Vec::new();
        for path in found {
            let is_file = fs::metadata(self.follow_links(&path)).map(|metadata| metadata.is_file());
            if self.unless_missing(&path, is_file)? {
                files.push(path);
            }
        }
        Ok(files)
    }

    /// Gives the default for a path that does not exist.
    fn unless_missing<T: Default>(&self, path: &Path, result: io::Result<T>) -> Result<T, Error> {
        result.or_else(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Ok(T::default()),
            _ => Err(unreadable(&Position { file: self.name(path).into(), line: 0 }, &error)),
        })
    }
}

fn entries(parent: &Path, pattern: &str) -> io::Result<Vec<PathBuf>> {
    if !pattern.contains(['*', '?', '[']) {
        return Ok(vec![parent.join(pattern)]);
    }
    let listing = fs::read_dir(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
    let names = listing.flatten().filter_map(|it| it.file_name().into_string().ok());
    let mut names: Vec<_> = names
        .filter(|name| {
            (pattern.starts_with('.') || !name.starts_with('.')) && wildcard::matches(pattern, name)
        })
        .collect();
    names.sort();
    Ok(names.iter().map(|name| parent.join(name)).collect())
}

/// Reads at most [`FILE_BYTES_MAX`] bytes.
pub(crate) fn read_limited(at: &Position, input: impl Read) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(|error| unreadable(at, &error))?;
    if bytes.len() > FILE_BYTES_MAX {
        let what = format!("larger than {} MiB", FILE_BYTES_MAX >> 20);
        return Err(Error::at(at, what, "check that this is a configuration file"));
    }
    Ok(bytes)
}

pub(crate) fn unreadable(at: &Position, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::at(at, "no such file", ""),
        io::ErrorKind::PermissionDenied => Error::at(at, "permission denied", "run the command as root"),
        _ => Error::at(at, format!("cannot be read: {error}"), ""),
    }
}

/// The directory above `path` that the packaged systemd unit hides from a node.
pub(crate) fn hidden_by_unit(path: &str) -> Option<&'static str> {
    ["/home", "/root", "/run/user", "/tmp", "/var/tmp"].into_iter().find(|it| Path::new(path).starts_with(it))
}
