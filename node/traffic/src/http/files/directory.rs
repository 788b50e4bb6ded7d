//! Maps the path of a request to the files that may be its response.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cygnet_config::compile_regex;
use cygnet_config::model::{Fallback, FallbackQuery, FastCgi, Piece, Rule, ScriptPattern, Template, TryFile};
use percent_encoding::percent_decode;
use regex::bytes::Regex;

use super::script_list::{PathInfo, Script, ScriptList};
use super::scripts::Sources;
use super::{PRECOMPRESSED, Precompressed, media_types};
use crate::http::rules::path::{Reading, is_plain};
use crate::http::{compression, lines};

/// The deepest and the longest path of a script. They bound the work for a request.
const SCRIPT_DEPTH_MAX: usize = 32;
const SCRIPT_BYTES_MAX: usize = 4096;

/// The settings with which a rule serves its directory.
#[derive(Debug)]
pub struct Directory {
    try_files: Vec<TryFile>,
    media_types: BTreeMap<String, String>,
    dot_files: Vec<String>,
    has_listing: bool,
    /// The `fallback`, if it is a static file.
    pub fallback: Option<PathBuf>,
    scripts: ScriptList,
    sources: Sources,
    /// Whether files may have a copy in each of [`PRECOMPRESSED`].
    stores: [bool; 2],
    /// The `fallback` if it is a script, and whether it gets the request's path.
    fallback_script: Option<(PathBuf, bool)>,
    fallback_query: Option<FallbackQuery>,
    pub fastcgi: FastCgi,
    pub has_servers: bool,
    pub link_targets: Vec<PathBuf>,
    /// The rule's `path_regex`, if `try_files` uses its groups.
    patterns: Vec<Regex>,
}

/// The files that a request is for.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub directory: Arc<Directory>,
    /// The name in the request itself; `None` if it is hidden.
    pub path: Option<PathBuf>,
    /// The decoded path, even if it is hidden. Empty unless the rule runs scripts.
    pub(super) requested: Vec<u8>,
    /// The first one that exists is served, or runs.
    pub candidates: Vec<Candidate>,
    /// Whether the client accepts each of [`PRECOMPRESSED`].
    pub accepts: [bool; 2],
    /// The directories whose restrictions hold for a file if it lies in them, however they are spelled.
    pub other_roots: Option<Arc<[PathBuf]>>,
}

impl Wanted {
    /// The codings in which the rule sends stored copies, each with whether the client accepts it.
    pub fn codings(&self) -> impl Iterator<Item = (Precompressed, bool)> {
        let all = PRECOMPRESSED.into_iter().zip(self.accepts).zip(self.directory.stores);
        all.filter_map(|(coding, is_stored)| is_stored.then_some(coding))
    }

    /// The beginning of the request's path, up to its first name that is not a directory of `script`.
    #[must_use]
    pub fn entry_beside(&self, script: &Path) -> Option<PathBuf> {
        let names = self.requested.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        let mut entry = PathBuf::new();
        for name in names {
            entry.push(OsStr::from_bytes(name));
            if entry == script || !script.starts_with(&entry) {
                return Some(entry);
            }
        }
        None
    }

    /// The compressed copies that may be sent for a file.
    pub fn copies_of(&self, file: &Path) -> impl Iterator<Item = PathBuf> {
        let accepted = self.codings().filter(|(_, is_accepted)| *is_accepted);
        accepted.map(|(coding, _)| file.with_added_extension(coding.extension))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Relative to the root.
    pub path: PathBuf,
    pub role: Role,
    pub usage: Usage,
}

/// What becomes of a file that is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Usage {
    Send,
    Run(PathInfo),
}

impl Candidate {
    /// The script, if this is one and the request's path needs no redirect for it.
    #[must_use]
    pub fn script(&self, root: &Path) -> Option<Script> {
        let Usage::Run(path_info) = &self.usage else { return None };
        (self.role != Role::Index).then(|| Script {
            root: root.to_owned(),
            path: self.path.clone(),
            other_names: Vec::new(),
            path_info: path_info.clone(),
            is_fallback: self.role != Role::File,
            is_among_files: false,
        })
    }
}

/// The relation of a file to the request's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    File,
    /// The path names a directory, which this file stands for. A script has this role only if the final slash is missing.
    Index,
    /// This is the directory itself, whose entries are listed.
    Listing,
    Fallback {
        depends_on_accept: bool,
    },
}

impl Directory {
    #[must_use]
    pub fn of(rule: &Rule) -> Arc<Self> {
        let try_files = if rule.try_files.is_empty() {
            let suffixes: &[&str] =
                if rule.runs_scripts() { &["", "/index.php", "/index.html"] } else { &["", "/index.html"] };
            suffixes.iter().map(|suffix| TryFile::Suffix((*suffix).to_owned())).collect()
        } else {
            rule.try_files.clone()
        };
        let fallback_script = rule
            .fallback_script()
            .and_then(|script| Some((relative(script.path.as_bytes(), &[])?, script.has_path_info)));
        let fallback = match &rule.fallback {
            Some(Fallback::File(file)) if fallback_script.is_none() => relative(file.as_bytes(), &[]),
            _ => None,
        };
        let has_servers = rule.fallback == Some(Fallback::Servers);
        // A script without an extension may be written in any language.
        let is_any_language = has_servers || rule.scripts.iter().any(|script| script.extension().is_none());
        let has_groups = try_files.iter().any(|name| name.last_capture() > 0);
        let patterns = rule.when.path_regex.iter().filter(|_| has_groups);
        Arc::new(Self {
            try_files,
            media_types: rule.media_types.clone(),
            dot_files: rule.dot_files.clone(),
            has_listing: rule.listing,
            fallback,
            scripts: ScriptList::of(rule),
            sources: Sources::new(rule.scripts.iter().filter_map(ScriptPattern::extension), is_any_language),
            stores: PRECOMPRESSED.map(|stored| rule.precompressed.iter().any(|it| it == stored.coding)),
            fallback_script,
            fallback_query: rule.fallback_script().and_then(|script| script.query).cloned(),
            fastcgi: rule.fastcgi.clone(),
            has_servers,
            link_targets: rule.link_targets.clone(),
            patterns: patterns.flat_map(|pattern| compile_regex(pattern, rule.ignore_case)).collect(),
        })
    }

    /// `path` is still encoded. `fields` are the request's header lines.
    #[must_use]
    pub fn wanted(self: &Arc<Self>, path: &[u8], fields: &[u8]) -> Wanted {
        let decoded = decode(path);
        let mut candidates = self.named_scripts(path);
        for name in &self.try_files {
            candidates.extend(match name {
                TryFile::Built(name) => decoded.as_ref().and_then(|path| self.built(name, path)),
                TryFile::Suffix(suffix) => decoded.as_ref().and_then(|path| self.candidate(path, suffix)),
                TryFile::Fixed(file) => self.relative(file.as_bytes()).map(|path| Candidate {
                    usage: self.usage(&path),
                    path,
                    role: Role::Fallback { depends_on_accept: false },
                }),
            });
        }
        if let Some(listing) = decoded.as_ref().and_then(|path| self.listing(path)) {
            let fixed = candidates.iter().position(|it| matches!(it.role, Role::Fallback { .. }));
            candidates.insert(fixed.unwrap_or(candidates.len()), listing);
        }
        if let Some(fallback) = &self.fallback {
            // A missing image or style sheet must not get a page with status 200.
            let depends_on_accept = !decoded.as_deref().is_some_and(is_route);
            if !depends_on_accept || lines::accepts_html(fields) {
                let role = Role::Fallback { depends_on_accept };
                candidates.push(Candidate { path: fallback.clone(), role, usage: Usage::Send });
            }
        }
        candidates.extend(self.fallback_script(path));
        candidates.retain(|candidate| candidate.usage != Usage::Send || !self.is_source(&candidate.path));
        candidates.dedup();
        Wanted {
            directory: Arc::clone(self),
            path: decoded.and_then(|path| self.relative(&path)),
            requested: if self.runs_scripts() { percent_decode(path).collect() } else { Vec::new() },
            candidates,
            accepts: PRECOMPRESSED.map(|stored| compression::accepts(fields, stored.coding)),
            other_roots: None,
        }
    }

    /// The file that a name with variables stands for. `path` is decoded.
    fn built(&self, name: &Template, path: &[u8]) -> Option<Candidate> {
        let groups = self.patterns.iter().find_map(|pattern| pattern.captures(path));
        let mut file = Vec::new();
        for piece in &name.0 {
            file.extend_from_slice(match piece {
                Piece::Text(text) => text.as_bytes(),
                Piece::Capture(number) => {
                    groups.as_ref()?.get(usize::from(*number)).map_or(&[], |it| it.as_bytes())
                }
                _ => path,
            });
        }
        self.candidate(&file, "")
    }

    /// The listed scripts with which a path begins, the shortest first. `path` is still encoded.
    fn named_scripts(&self, path: &[u8]) -> Vec<Candidate> {
        if !self.runs_scripts() {
            return Vec::new();
        }
        let ends = memchr::memchr_iter(b'/', path).chain([path.len()]);
        let ends = ends.take_while(|end| *end <= SCRIPT_BYTES_MAX).take(SCRIPT_DEPTH_MAX + 1);
        let script = |end| {
            let (name, rest) = path.split_at(end);
            let name = decode(name).filter(|name| self.scripts.has(name))?;
            Some(Candidate {
                path: self.relative(&name)?,
                role: Role::File,
                usage: Usage::Run(PathInfo::new(rest)?),
            })
        };
        ends.filter_map(script).collect()
    }

    fn fallback_script(&self, path: &[u8]) -> Option<Candidate> {
        let (script, has_path_info) = self.fallback_script.as_ref()?;
        let path_info = if *has_path_info { PathInfo::new(path)? } else { PathInfo::default() };
        let role = Role::Fallback { depends_on_accept: false };
        Some(Candidate { path: script.clone(), role, usage: Usage::Run(path_info) })
    }

    /// The query that a script gets instead of the request's.
    #[must_use]
    pub fn fallback_query(&self, script: &Script) -> Option<&FallbackQuery> {
        let query = self.fallback_query.as_ref()?;
        let (path, _) = self.fallback_script.as_ref()?;
        (script.is_fallback && script.path == *path).then_some(query)
    }

    fn usage(&self, file: &Path) -> Usage {
        if self.scripts.has_file(file) { Usage::Run(PathInfo::default()) } else { Usage::Send }
    }

    #[must_use]
    pub fn runs_scripts(&self) -> bool {
        !self.scripts.is_empty()
    }

    /// Whether a script gets the requests for paths that name no file, and so has routes of its own.
    #[must_use]
    pub fn is_front_script(&self, script: &Path) -> bool {
        self.fallback_script.as_ref().is_some_and(|(path, _)| path == script) || self.is_fallback(script)
    }

    /// Whether the rule itself names a file, for the paths that name none.
    #[must_use]
    pub fn is_fallback(&self, file: &Path) -> bool {
        let is_file = |name: &TryFile| matches!(name, TryFile::Fixed(fixed) if Path::new(fixed).strip_prefix("/") == Ok(file));
        self.fallback.as_deref() == Some(file) || self.try_files.iter().any(is_file)
    }

    /// Whether a candidate may be a link to `target`, which is absolute if it lies outside of the root. A link must neither
    /// run an upload, nor reveal a script.
    #[must_use]
    pub fn may_link(&self, candidate: &Candidate, target: &Path) -> bool {
        match candidate.usage {
            Usage::Send => !self.runs_scripts() || !(self.is_source(target) || self.scripts.has_file(target)),
            Usage::Run(_) if target.is_relative() => self.scripts.has_file(target),
            Usage::Run(_) => target.extension() == candidate.path.extension(),
        }
    }

    /// The other request paths that get the content of the file at `path`, such as `/plan` for `/plan.html.gz`.
    pub fn aliases<'p>(&self, path: &'p [u8]) -> impl Iterator<Item = &'p [u8]> {
        let uncompressed = PRECOMPRESSED
            .iter()
            .find_map(|stored| path.strip_suffix(stored.extension.as_bytes())?.strip_suffix(b"."));
        let file = uncompressed.unwrap_or(path);
        let suffixes = self.try_files.iter().filter_map(TryFile::suffix);
        let shortened = suffixes.filter(|suffix| !suffix.is_empty()).filter_map(move |suffix| {
            let stem = file.strip_suffix(suffix.as_bytes())?;
            // An index is requested with a final slash.
            Some(&file[..stem.len() + usize::from(suffix.starts_with('/'))])
        });
        uncompressed.into_iter().chain(shortened)
    }

    fn candidate(&self, path: &[u8], suffix: &str) -> Option<Candidate> {
        let has_slash = path.ends_with(b"/");
        let role = if suffix.starts_with('/') { Role::Index } else { Role::File };
        let applies = match role {
            Role::Index => self.may_be_directory(path),
            _ => !has_slash && !path.is_empty(),
        };
        if !applies {
            return None;
        }
        let path = self.relative(&[path, suffix.as_bytes()].concat())?;
        let usage = self.usage(&path);
        let role = if has_slash && usage != Usage::Send { Role::File } else { role };
        Some(Candidate { path, role, usage })
    }

    fn listing(&self, path: &[u8]) -> Option<Candidate> {
        if !self.has_listing || !self.may_be_directory(path) {
            return None;
        }
        Some(Candidate { path: self.relative(path)?, role: Role::Listing, usage: Usage::Send })
    }

    /// An application that removes final slashes would undo the redirect to a directory forever.
    fn may_be_directory(&self, path: &[u8]) -> bool {
        path.ends_with(b"/") || !self.has_servers
    }

    /// The names of the files that stand for their directory, in their order.
    pub fn indexes(&self) -> impl Iterator<Item = &str> {
        self.try_files.iter().filter_map(|name| name.suffix()?.strip_prefix('/'))
    }

    fn relative(&self, path: &[u8]) -> Option<PathBuf> {
        relative(path, &self.dot_files)
    }

    /// Whether a file is the source of a program, which may have passwords. A configured type declares it public.
    fn is_source(&self, file: &Path) -> bool {
        self.sources.extension(file).is_some_and(|extension| !self.media_types.contains_key(extension))
    }

    #[must_use]
    pub fn media_type(&self, file: &Path) -> Cow<'static, str> {
        let extension = file.extension().and_then(OsStr::to_str).unwrap_or_default().to_ascii_lowercase();
        match self.media_types.get(&extension).or_else(|| self.media_types.get("*")) {
            Some(configured) => configured.clone().into(),
            None => media_types::of_extension(&extension).unwrap_or("application/octet-stream").into(),
        }
    }
}

/// Decodes a path and drops none of its names' bytes. `None` unless the result is a reading that the rules have seen.
fn decode(path: &[u8]) -> Option<Cow<'_, [u8]>> {
    if is_plain(path) {
        return Some(path.into());
    }
    let mut decoded: Vec<u8> = percent_decode(path).collect();
    decoded.dedup_by(|one, other| *one == b'/' && *other == b'/');
    // A backslash separates names on some mounts.
    if decoded.contains(&b'\\') || decoded.contains(&0) {
        return None;
    }
    let mut seen = Vec::with_capacity(path.len());
    for reading in Reading::ALL {
        reading.read(path, &mut seen);
        if seen == decoded {
            return Some(decoded.into());
        }
    }
    None
}

/// `None` for a hidden file.
fn relative(path: &[u8], dot_files: &[String]) -> Option<PathBuf> {
    let segments = path.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty());
    segments.map(|segment| is_public(segment, dot_files).then(|| OsStr::from_bytes(segment))).collect()
}

/// Whether a rule with these `dot_files` can serve a file or directory of this name.
#[must_use]
pub fn is_public(name: &[u8], dot_files: &[String]) -> bool {
    !name.starts_with(b".") || name == b".well-known" || dot_files.iter().any(|it| it.as_bytes() == name)
}

/// Whether a path looks like a route of a single-page application. Programs that probe `/.well-known` rely on status 404.
fn is_route(path: &[u8]) -> bool {
    let mut segments = path.rsplit(|byte| *byte == b'/');
    segments.next().is_some_and(|name| !name.contains(&b'.')) && !segments.any(|name| name.starts_with(b"."))
}
