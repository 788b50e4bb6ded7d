//! Follows `X-Accel-Redirect` and `X-Sendfile`, by which a server has a file sent in place of its body.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use cygnet_config::model::{Http, Rule};
use percent_encoding::percent_decode;

use super::{Candidate, Directory, Representation, Role, Selected, Usage, Wanted};
use crate::http::message::FileHeader;
use crate::http::rules::FileRequest;
use crate::http::{lines, wildcard};

/// The headers that describe the server's own message, or that are meant for its proxy.
const REPLACED: [&str; 13] = [
    "accept-ranges",
    "content-digest",
    "content-encoding",
    "content-length",
    "content-md5",
    "content-range",
    "date",
    "digest",
    "etag",
    "last-modified",
    "repr-digest",
    "x-accel-*",
    "x-sendfile",
];

/// The `downloads` of a service.
#[derive(Debug)]
pub struct Downloads {
    /// The directories by their paths. A path comes before the shorter ones that contain it.
    directories: Vec<(PathBuf, Arc<Path>)>,
    settings: Arc<Directory>,
}

/// The response of a server that names a file.
#[derive(Debug)]
pub struct Download {
    pub header: FileHeader,
    pub value: Vec<u8>,
    /// The server's header lines that the client gets.
    lines: Vec<u8>,
}

impl Downloads {
    /// `None` if the service has none.
    #[must_use]
    pub fn of(http: &Http) -> Option<Self> {
        if http.downloads.is_empty() {
            return None;
        }
        let directories =
            http.downloads.iter().rev().map(|(path, root)| (path.into(), root.as_path().into()));
        let rule = Rule { link_targets: http.downloads.values().cloned().collect(), ..Rule::default() };
        Some(Self { directories: directories.collect(), settings: Directory::of(&rule) })
    }

    /// `None` unless the file lies in one of the directories. The server has chosen it, so no name is hidden.
    #[must_use]
    pub fn find(&self, download: &Download) -> Option<FileRequest> {
        let name = download.name();
        // A backslash separates names on some mounts.
        if name.contains(&0) || name.split(|byte| matches!(byte, b'/' | b'\\')).any(|part| part == b"..") {
            return None;
        }
        let name = Path::new(OsStr::from_bytes(&name));
        let by_path = self.directories.iter().map(|(path, root)| (path.as_path(), root));
        let by_directory = self.directories.iter().map(|(_, root)| (&**root, root));
        let (below, root) = by_path
            .chain(by_directory.filter(|_| download.header == FileHeader::Sendfile))
            .find_map(|(prefix, root)| Some((name.strip_prefix(prefix).ok()?, root)))?;
        let path: PathBuf = below.components().collect();
        debug_assert!(path.components().all(|part| matches!(part, Component::Normal(_))));
        let wanted = Wanted {
            requested: Vec::new(),
            directory: Arc::clone(&self.settings),
            candidates: vec![Candidate { path: path.clone(), role: Role::File, usage: Usage::Send }],
            path: Some(path),
            accepts: [false; 2],
            other_roots: None,
        };
        Some(FileRequest { root: Arc::clone(root), wanted, has_servers: false, permitted: None })
    }
}

impl Download {
    /// `head` is the one that the client would have got, without its empty line.
    #[must_use]
    pub fn new(header: FileHeader, value: &[u8], head: &[u8]) -> Self {
        let status_line = memchr::memchr(b'\n', head).map_or(0, |end| end + 1);
        let mut kept = head[status_line..].to_vec();
        lines::remove(&mut kept, |name| REPLACED.iter().any(|pattern| wildcard::matches(pattern, name)));
        Self { header, value: value.to_vec(), lines: kept }
    }

    fn name(&self) -> Cow<'_, [u8]> {
        match self.header {
            FileHeader::AccelRedirect => {
                percent_decode(self.value.split(|byte| *byte == b'?').next().unwrap_or_default()).into()
            }
            FileHeader::Sendfile => self.value.as_slice().into(),
        }
    }

    /// Like [`Representation::respond`], with the headers of the server.
    pub fn respond(&self, file: &Representation, head: &[u8], now: u32, out: &mut Vec<u8>) -> Selected {
        // The conditions of another method were about the resource that it has changed.
        let is_read = head.starts_with(b"GET ") || head.starts_with(b"HEAD ");
        let selected = file.respond(if is_read { head } else { b"" }, now, out);
        if selected.status < 400 {
            if lines::value(&self.lines, "content-type").is_some() {
                lines::remove(out, |name| name.eq_ignore_ascii_case(b"content-type"));
            }
            out.extend_from_slice(&self.lines);
        }
        selected
    }
}
