//! The files that a location serves, as far as this machine shows them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use cygnet_config::{DOT_FILES_MAX, LINK_TARGETS_MAX};
use cygnet_traffic::http::files::scripts::Sources;

use crate::draft::Value;
use crate::nginx::http::locations::Route;
use crate::nginx::http::patterns::PathTest;
use crate::nginx::http::survey::{self, Tree};
use crate::nginx::tree::Statement;
use crate::report::{Notes, Severity};

/// Applications ship these for Apache and Git, and no ordinary client requests them.
const FILES_OF_TOOLS: [&str; 3] = ["/.htaccess", "/.gitignore", "/.gitkeep"];
/// How the dot names begin that nobody publishes on purpose. They stay hidden, and the report names them.
const PRIVATE: [&str; 10] =
    [".aws", ".bash", ".env", ".git", ".hg", ".ht", ".npmrc", ".ssh", ".svn", ".user.ini"];

pub(super) struct Holdings<'h, 'a> {
    pub(super) tree: Rc<Tree>,
    pub(super) directory: String,
    /// The prefix that a request has before the path of its file; `None` if a `rewrite` decides it.
    pub(super) prefix: Option<&'h str>,
    pub(super) route: &'h Route<'a>,
    pub(super) routes: &'h [Route<'a>],
}

impl Holdings<'_, '_> {
    /// Whether this location gets the request for a file.
    fn gets(&self, file: &str) -> bool {
        let Some(prefix) = self.prefix else { return true };
        let path = format!("{prefix}{file}");
        let first = || self.routes.iter().find(|route| route.when.matches_path(&path));
        self.route.when.matches_path(&path)
            && first().is_none_or(|first| std::ptr::eq(first.statement, self.route.statement))
    }

    /// The extensions of its files that meet a condition.
    pub(super) fn extensions(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<&str> {
        let groups = self.tree.files.iter().filter(|(extension, _)| is_wanted(extension));
        let served = groups.filter(|(_, files)| files.iter().any(|file| self.gets(file)));
        served.map(|(extension, _)| extension.as_str()).collect()
    }

    /// The directories of this location that have a file with this name, without their final slash.
    pub(super) fn directories_with(&self, name: &str) -> Vec<&str> {
        let files = self.tree.files.get(&survey::extension(name)).into_iter().flatten();
        let directories = files.chain(&self.tree.scripts).filter_map(|file| file.strip_suffix(name));
        directories.filter(|it| self.gets(it)).filter_map(|it| it.strip_suffix('/')).collect()
    }

    /// The value of `link_targets`.
    pub(super) fn link_targets(&self, root: &Statement, notes: &mut Notes) -> Option<Value> {
        if let Some(links) = self.route.scope.enabled("disable_symlinks") {
            notes.open(links.directive, "links are followed as long as they stay in the directory");
            return None;
        }
        let found = &self.tree.link_targets;
        let mut targets: Vec<&(PathBuf, PathBuf)> = Vec::new();
        for target @ (real, name) in found {
            // Beyond the limit, one that lies within another today does without its own entry.
            let is_covered = |(parent, other): &&(PathBuf, PathBuf)| {
                other == name || (found.len() > LINK_TARGETS_MAX && real.starts_with(parent))
            };
            if targets.iter().any(is_covered) {
                continue;
            }
            if real.parent().is_some() && targets.len() < LINK_TARGETS_MAX {
                targets.push(target);
                continue;
            }
            let consequence = format!(
                "the links into {} count as missing: `link_targets` takes {LINK_TARGETS_MAX} directories below /",
                real.display()
            );
            notes.lost(root.directive, consequence);
            if real.parent().is_some() {
                break;
            }
        }
        (!targets.is_empty()).then(|| Value::list(targets.iter().map(|(_, name)| name.display().to_string())))
    }

    /// The value of `dot_files`: the names in the location's own path, and those that nginx sends here.
    pub(super) fn dot_files(&self) -> Vec<&str> {
        let own =
            self.route.when.literal_path().and_then(PathTest::literal).filter(|_| self.prefix == Some(""));
        let present = self.tree.hidden.iter().filter(|path| self.gets(path)).map(String::as_str);
        let names = own.into_iter().chain(present).flat_map(|path| path.split('/'));
        let is_wanted =
            |name: &&str| survey::is_hidden(name) && !PRIVATE.iter().any(|start| name.starts_with(start));
        names.filter(is_wanted).collect::<BTreeSet<_>>().into_iter().take(DOT_FILES_MAX).collect()
    }

    /// The value of `precompressed`.
    pub(super) fn precompressed(&self, notes: &mut Notes) -> Option<Value> {
        let mut codings = Vec::new();
        for (coding, name) in [("br", "brotli_static"), ("gzip", "gzip_static")] {
            let Some(statement) = self.route.scope.get(name) else { continue };
            notes.translated(statement.directive);
            if statement.arg(0) == "always" {
                let consequence = "a compressed copy is sent only if its original exists, and the client accepts the encoding";
                notes.different(statement.directive, consequence);
            }
            codings.extend((!statement.is_off()).then_some(coding));
        }
        (!codings.is_empty()).then(|| Value::list(codings))
    }

    /// Reports the further files that a rule hides because it has these `scripts`.
    pub(super) fn judge_beside_scripts<'s>(
        &self,
        root: &Statement,
        scripts: impl Iterator<Item = &'s str>,
        notes: &mut Notes,
    ) {
        let extensions: Vec<_> = scripts.map(|script| Path::new(script).extension()?.to_str()).collect();
        let sources = Sources::new(extensions.iter().flatten().copied(), extensions.contains(&None));
        let is_script = |extension: &str| sources.extension(Path::new(&format!("a.{extension}"))).is_some();
        if let Some(extension) = self.extensions(is_script).first() {
            notes.lost(
                root.directive,
                format!(
                    "the files `*.{extension}` in {} count as missing, because they may be scripts",
                    self.directory
                ),
            );
        }
    }

    /// Reports the files that nginx sends and Cygnet hides. `is_typed`: whether an extension is in `media_types`.
    pub(super) fn judge(&self, root: &Statement, is_typed: impl Fn(&str) -> bool, notes: &mut Notes) {
        let directory = &self.directory;
        let named = self.dot_files();
        let is_hidden =
            |path: &str| path.split('/').any(|name| survey::is_hidden(name) && !named.contains(&name));
        let hidden = self.tree.hidden.iter().filter(|path| self.gets(path) && is_hidden(path));
        if !named.is_empty() {
            notes.different(
                root.directive,
                "only the names in `dot_files` are served; add those that appear later",
            );
        }
        let (of_tools, others): (Vec<_>, Vec<_>) =
            hidden.partition(|name| FILES_OF_TOOLS.iter().any(|end| name.ends_with(end)));
        if let Some(name) = others.first().or(of_tools.first()) {
            let severity = if others.is_empty() { Severity::Different } else { Severity::Lost };
            notes.remark(
                root.directive,
                severity,
                &format!("dot files count as missing, such as {directory}{name}"),
            );
        }
        let mut scripts = self.tree.scripts.iter().filter(|name| !is_typed(&survey::extension(name)));
        if let Some(name) = scripts.find(|name| self.gets(name)) {
            notes.lost(root.directive, format!("PHP files count as missing, such as {directory}{name}"));
        }
        if !self.tree.is_complete {
            let doubt = format!(
                "{directory} could not be examined in full here; if it has dot files, PHP files or links that leave it, they count as missing"
            );
            notes.different(root.directive, doubt);
        }
        notes.minor(
            root.directive,
            "directories without an index count as missing; media types and ETags are Cygnet's, unless `media_types` has them",
        );
        notes.minor(
            root.directive,
            "methods other than GET and HEAD get status 405 also where no file exists",
        );
    }
}
