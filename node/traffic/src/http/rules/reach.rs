//! The paths under which a request reaches something: its own, the rewritten one, and those of its file or script.
//!
//! [Policies](super::policies) and the [restrictions of rules](super::restrictions) are compared with the same ones.

use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};

use cygnet_config::literals::ANY_NAME;
use percent_encoding::percent_decode;

use super::conditions::Subject;
use super::handling::Handling;
use super::mounts::{Mount, join};
use super::path::{self, Reading};
use super::variables::Variables;
use super::{Denial, Request, Target};
use crate::http::files::{Directory, Script};

/// A request, with the rule that routes it.
pub(super) struct Reach<'a, T> {
    pub(super) handling: &'a Handling<T>,
    pub(super) variables: &'a Variables<'a>,
    pub(super) mounts: &'a [Mount],
}

/// The path of a file in the URLs of one rule.
pub(super) struct FilePath<'a> {
    subject: Subject<'a>,
    directory: &'a Directory,
    /// The rule that publishes the file there; `None` for the request's own.
    pub(super) mount: Option<&'a Mount>,
}

impl<T: Target> Reach<'_, T> {
    /// The request with the path by which it is routed.
    pub(super) fn subject(&self) -> Subject<'_> {
        let Variables { request, url, .. } = self.variables;
        Subject { request, host: url.name(), path: url.path }
    }

    /// Passes on the request as `rewrite` leaves it, if the rule has that. `target` is overwritten.
    pub(super) fn with_rewritten(
        &self,
        target: &mut Vec<u8>,
        visit: impl FnOnce(&Subject<'_>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        let Some(rewrite) = &self.handling.rewrite else { return Ok(()) };
        target.clear();
        let length = rewrite.write(self.variables, target)?;
        let request = Request { target: target.as_slice(), ..*self.variables.request };
        visit(&Subject { request: &request, path: &target[..length], ..self.subject() })
    }

    /// Passes on the request as its script gets it, if that is a `fallback` with a query.
    pub(super) fn with_fallback_query(
        &self,
        visit: impl FnOnce(&Subject<'_>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        let Some(target) = self.handling.fallback_target(self.variables)? else { return Ok(()) };
        let request = Request { target: &target, ..*self.variables.request };
        let path = request.url().unwrap_or_default().path;
        visit(&Subject { request: &request, path, ..self.subject() })
    }

    /// Passes on each path of a file, which is below the rule's directory or absolute. `path` is overwritten.
    pub(super) fn for_each_path(
        &self,
        file: &Path,
        path: &mut Vec<u8>,
        mut visit: impl FnMut(&FilePath<'_>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        let Some((root, prefix)) = self.handling.root_and_prefix(self.variables) else { return Ok(()) };
        if let Some(directory) = self.handling.directory()
            && file.is_relative()
        {
            Reading::Literal.read(prefix, path);
            join(path, file);
            visit(&FilePath { subject: Subject { path, ..self.subject() }, directory, mount: None })?;
        }
        let file = root.join(file);
        for mount in self.mounts {
            let Ok(below) = file.strip_prefix(&mount.directory) else { continue };
            // Only the disk knows where `..` leads. The lookup adds a name for the file if it is in this directory.
            if below.components().any(|name| name == Component::ParentDir) {
                continue;
            }
            for prefix in &mount.prefixes {
                prefix.as_bytes().clone_into(path);
                join(path, below);
                let subject = Subject { path, ..self.subject() };
                visit(&FilePath { subject, directory: &mount.settings, mount: Some(mount) })?;
            }
        }
        Ok(())
    }

    /// Whether the request runs a script that an exception opens neither by its own path nor as a route.
    pub(super) fn runs_closed_script(
        &self,
        buffer: &mut Vec<u8>,
        is_exempt: impl Fn(&Subject<'_>) -> bool,
    ) -> bool {
        let Some(script) = self.variables.script.filter(|script| script.has_other_path()) else {
            return false;
        };
        let (_, prefix) = self.handling.root_and_prefix(self.variables).unwrap_or((Path::new(""), b""));
        Reading::Literal.read(prefix, buffer);
        join(buffer, &script.path);
        !is_exempt(&Subject { path: buffer, ..self.subject() })
            && !self.opens_route(script, buffer, is_exempt)
    }

    /// Whether an exception opens the request's path as a route of `script`, which has another path.
    ///
    /// An exception for files does not. The script gets missing files, and can take any page from the query.
    pub(super) fn opens_route(
        &self,
        script: &Script,
        buffer: &mut Vec<u8>,
        is_exempt: impl Fn(&Subject<'_>) -> bool,
    ) -> bool {
        let subject = self.subject();
        if script.is_among_files || !holds_for_all_readings(&subject, buffer, &is_exempt) {
            return false;
        }
        // An exception that holds in any directory is for a kind of file.
        let name = subject.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let prefix = self.handling.root_and_prefix(self.variables).map_or(&[][..], |(_, prefix)| prefix);
        let elsewhere = [prefix, b"/", ANY_NAME.as_bytes(), b"/", name].concat();
        Reading::Literal.read(&elsewhere, buffer);
        !is_exempt(&Subject { path: buffer, ..subject })
    }

    /// The route that a front script finds behind its own name. Symfony and Laravel take both `/index.php/admin` and
    /// `/index.phpadmin` for `/admin`.
    pub(super) fn hidden_route(&self, script: &Script) -> Option<Vec<u8>> {
        if !self.handling.directory()?.is_front_script(&script.path) {
            return None;
        }
        let (_, prefix) = self.handling.root_and_prefix(self.variables)?;
        if !script.is_fallback {
            let path_info = script.path_info.encoded();
            return (!path_info.is_empty()).then(|| [prefix, path_info].concat());
        }
        let path = &self.variables.url.path[prefix.len()..];
        let name = [b"/", script.path.as_os_str().as_bytes()].concat();
        // Each byte of the name takes one byte of the path, or three if it is encoded.
        let mut lengths = name.len()..=path.len().min(3 * name.len());
        let length = lengths.find(|length| percent_decode(&path[..*length]).eq(name.iter().copied()))?;
        Some([prefix, b"/", &path[length..]].concat())
    }
}

impl<'a> FilePath<'a> {
    pub(super) fn len(&self) -> usize {
        self.subject.path.len()
    }

    /// The requests that get the file's content, such as those for `/login` and `/login.html`.
    pub(super) fn aliases(&self) -> impl Iterator<Item = Subject<'a>> {
        let file = self.subject;
        self.directory.aliases(file.path).chain([file.path]).map(move |path| Subject { path, ..file })
    }

    /// Passes on the requests whose restrictions hold for the file.
    pub(super) fn for_each_request(
        &self,
        mut visit: impl FnMut(&Subject<'_>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        let Some(mount) = self.mount else { return visit(&self.subject) };
        for subject in self.aliases() {
            if mount.paths.find(&subject)?.is_some() {
                visit(&subject)?;
            }
        }
        Ok(())
    }
}

/// Passes on each reading of a path that is still encoded. `buffer` is overwritten.
pub(super) fn for_each_reading(
    subject: &Subject<'_>,
    buffer: &mut Vec<u8>,
    mut visit: impl FnMut(&Subject<'_>) -> Result<(), Denial>,
) -> Result<(), Denial> {
    if path::is_plain(subject.path) {
        return visit(subject);
    }
    for reading in Reading::ALL {
        reading.read(subject.path, buffer);
        if path::has_dot_segment(buffer) {
            return Err(Denial::DotSegment);
        }
        visit(&Subject { path: buffer, ..*subject })?;
    }
    Ok(())
}

/// Whether a test holds for all readings of a path. `buffer` is overwritten.
pub(super) fn holds_for_all_readings(
    subject: &Subject<'_>,
    buffer: &mut Vec<u8>,
    holds: impl Fn(&Subject<'_>) -> bool,
) -> bool {
    Reading::ALL.iter().all(|reading| {
        reading.read(subject.path, buffer);
        holds(&Subject { path: buffer, ..*subject })
    })
}
