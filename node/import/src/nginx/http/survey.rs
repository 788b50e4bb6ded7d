//! Looks into the directories of `root` and `alias` for what Cygnet would serve differently.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use cygnet_traffic::http::files::scripts;

use crate::input::Files;

/// Maximum number of entries that are examined below one directory, and in a whole import.
const TREE_ENTRIES_MAX: usize = 100_000;
const ENTRIES_MAX: usize = 1_000_000;
/// The kernel's limit for one path.
const LINKS_MAX: usize = 40;

/// The content of a directory. Each path begins with a slash, which stands for that directory.
#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The files by their extension in lower case.
    pub(super) files: BTreeMap<String, Vec<String>>,
    /// The files and directories whose name begins with a dot.
    pub(super) hidden: Vec<String>,
    pub(super) scripts: Vec<String>,
    /// The other directories into which links lead: where each is now, and a name that leads there after a deployment too.
    pub(super) link_targets: BTreeSet<(PathBuf, PathBuf)>,
    /// False if the directory is missing, or a part of it is unreadable or beyond the limits.
    pub(super) is_complete: bool,
}

/// The directories that an import has examined.
#[derive(Default)]
pub(super) struct Survey {
    trees: HashMap<(String, String), Rc<Tree>>,
    entries: usize,
}

impl Survey {
    /// The part of a directory that is at or below the path `start`.
    pub(super) fn tree(&mut self, directory: &str, start: &str, files: &Files) -> Rc<Tree> {
        let start = start.trim_end_matches('/');
        let tree = self.trees.entry((directory.to_owned(), start.to_owned())).or_insert_with(|| {
            let Some(root) = without_links(Path::new(directory), files) else { return Rc::default() };
            let budget = TREE_ENTRIES_MAX.min(ENTRIES_MAX - self.entries);
            let tree = Tree { is_complete: true, ..Tree::default() };
            let mut walk = Walk { files, directory, root, tree, visited: HashSet::new(), budget };
            walk.run(start);
            self.entries += budget - walk.budget;
            Rc::new(walk.tree)
        });
        Rc::clone(tree)
    }
}

/// All its paths are those of nginx's machine.
struct Walk<'w> {
    files: &'w Files,
    /// The directory as the configuration names it, and without its links.
    directory: &'w str,
    root: PathBuf,
    tree: Tree,
    visited: HashSet<PathBuf>,
    budget: usize,
}

impl Walk<'_> {
    fn run(&mut self, start: &str) {
        let mut location = Some(self.root.clone());
        let mut path = String::new();
        for name in start.split('/').filter(|name| !name.is_empty()) {
            path.extend(["/", name]);
            location = location.and_then(|parent| self.follow(&parent.join(name), &path));
        }
        let mut pending = Vec::from_iter(location.map(|location| (start.to_owned(), location)));
        while let Some((path, location)) = pending.pop() {
            if !local(&location, self.files).is_dir() {
                self.add_file(path);
            } else if self.visited.insert(location.clone()) {
                for name in self.names_in(&location) {
                    let below = format!("{path}/{name}");
                    if is_hidden(&name) {
                        self.tree.hidden.push(below);
                    } else {
                        pending.extend(self.follow(&location.join(name), &below).map(|it| (below, it)));
                    }
                }
            }
        }
    }

    fn names_in(&mut self, directory: &Path) -> Vec<String> {
        let Ok(listing) = fs::read_dir(local(directory, self.files)) else {
            self.tree.is_complete = false;
            return Vec::new();
        };
        let mut entries = listing.flatten();
        let names = entries.by_ref().take(self.budget).filter_map(|it| it.file_name().into_string().ok());
        let mut names: Vec<_> = names.collect();
        self.budget -= names.len();
        self.tree.is_complete &= entries.next().is_none();
        names.sort_unstable();
        names
    }

    fn add_file(&mut self, path: String) {
        if path.split('/').any(is_hidden) {
            self.tree.hidden.push(path);
        } else if scripts::extension(Path::new(&path), false).is_some() {
            self.tree.scripts.push(path);
        } else {
            self.tree.files.entry(extension(&path)).or_default().push(path);
        }
    }

    /// Where an entry really is, if it exists. Its directory has no link in its path. `path` is that below the root.
    fn follow(&mut self, entry: &Path, path: &str) -> Option<PathBuf> {
        let here = local(entry, self.files);
        let Ok(named) = fs::read_link(&here) else { return here.exists().then(|| entry.to_owned()) };
        let real = without_links(entry, self.files)?;
        if real.starts_with(&self.root) {
            return Some(real);
        }
        // A node resolves these names for each request. So a link to a directory stands for wherever it will lead.
        let target = if local(&real, self.files).is_dir() {
            (real.clone(), PathBuf::from(format!("{}{path}", self.directory.trim_end_matches('/'))))
        } else {
            (real.parent()?.to_owned(), self.lasting_name(entry, &named, real.parent()?)?)
        };
        self.tree.link_targets.insert(target);
        // Without this, a link to `/` would have the whole machine examined.
        (!self.root.starts_with(&real)).then_some(real)
    }

    /// A name for the directory of a linked file, through the links that a deployment switches: those in the text of `link`,
    /// and those in the root.
    fn lasting_name(&self, link: &Path, text: &Path, real: &Path) -> Option<PathBuf> {
        let mut named = link.parent()?.to_owned();
        for part in text.parent()?.components() {
            if part == Component::ParentDir {
                named.pop();
            } else {
                named.push(part);
            }
        }
        if without_links(&named, self.files).as_deref() != Some(real) {
            real.clone_into(&mut named);
        }
        Path::new(self.directory).ancestors().find_map(|ancestor| {
            let below = named.strip_prefix(without_links(ancestor, self.files)?).ok()?;
            Some(ancestor.join(below).components().collect())
        })
    }
}

pub(super) fn is_hidden(name: &str) -> bool {
    name.starts_with('.') && name != ".well-known"
}

/// The extension of a file in lower case; empty if it has none.
pub(super) fn extension(path: &str) -> String {
    Path::new(path).extension().and_then(OsStr::to_str).unwrap_or_default().to_ascii_lowercase()
}

fn local(path: &Path, files: &Files) -> PathBuf {
    files.resolve(path, Path::new(""))
}

/// Like [`fs::canonicalize`], but an absolute link stays within a copy of another machine's files.
fn without_links(path: &Path, files: &Files) -> Option<PathBuf> {
    let mut real = PathBuf::from("/");
    let mut rest: Vec<_> = path.iter().rev().map(OsStr::to_owned).collect();
    let mut links = 0..LINKS_MAX;
    while let Some(name) = rest.pop() {
        if name == ".." {
            real.pop();
        } else if name == "/" {
            real = name.into();
        } else if name != "." {
            real.push(name);
            if let Ok(target) = fs::read_link(local(&real, files)) {
                links.next()?;
                real.pop();
                rest.extend(target.iter().rev().map(OsStr::to_owned));
            }
        }
    }
    local(&real, files).exists().then_some(real)
}
