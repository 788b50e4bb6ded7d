//! The lines of a configuration, by section.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::rc::Rc;

use super::Version;
use crate::report::Directive;
use crate::report::notes::Words;

#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) id: Directive,
    pub(crate) words: Words,
    /// Whether a variable in it has no value, so that words may be missing.
    pub(crate) is_incomplete: bool,
}

impl std::ops::Deref for Line {
    type Target = Words;

    fn deref(&self) -> &Words {
        &self.words
    }
}

/// The lines that apply to a section: those of its `defaults`, then its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lines {
    pub(super) inherited: Rc<[Rc<Line>]>,
    pub(super) own: Vec<Rc<Line>>,
    /// The positions in `own` by the first word. Each of thousands of backends looks up the settings of its frontend.
    by_keyword: BTreeMap<String, Vec<usize>>,
    /// The positions of the `acl` lines in `own`, by their name.
    acls: HashMap<String, Vec<usize>>,
}

impl Lines {
    pub(super) fn new(inherited: Rc<[Rc<Line>]>) -> Self {
        Self { inherited, ..Self::default() }
    }

    pub(super) fn push(&mut self, line: Rc<Line>) {
        if let [keyword, rest @ ..] = line.peek() {
            self.by_keyword.entry(keyword.clone()).or_default().push(self.own.len());
            if let Some(name) = rest.first().filter(|_| keyword == "acl") {
                self.acls.entry(name.clone()).or_default().push(self.own.len());
            }
        }
        self.own.push(line);
    }

    /// All inherited lines, and the own ones at these positions.
    fn at(
        &self,
        positions: impl DoubleEndedIterator<Item = usize>,
    ) -> impl DoubleEndedIterator<Item = &Line> {
        self.inherited.iter().chain(positions.map(|at| &self.own[at])).map(Rc::as_ref)
    }

    /// The lines whose first word begins with one of these texts.
    pub(crate) fn beginning_with(&self, starts: &[&str]) -> Vec<&Line> {
        let is_wanted = |word: &str| starts.iter().any(|start| word.starts_with(start));
        let groups = self.by_keyword.iter().filter(|(keyword, _)| is_wanted(keyword));
        let mut positions: Vec<_> = groups.flat_map(|(_, positions)| positions).copied().collect();
        positions.sort_unstable();
        self.at(positions.into_iter()).filter(|line| is_wanted(line.word(0))).collect()
    }

    /// The lines that define an ACL.
    pub(crate) fn acl(&self, name: &str) -> impl Iterator<Item = &Line> {
        let lines = self.at(self.acls.get(name).into_iter().flatten().copied());
        lines.filter(move |line| line.is("acl") && line.word(1) == name)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Line> {
        self.inherited.iter().chain(&self.own).map(Rc::as_ref)
    }

    pub(crate) fn own(&self) -> impl DoubleEndedIterator<Item = &Line> {
        self.own.iter().map(Rc::as_ref)
    }

    pub(crate) fn all<'s>(&'s self, keyword: &str) -> impl DoubleEndedIterator<Item = &'s Line> {
        let positions = self.by_keyword.get(keyword.split(' ').next().unwrap_or_default());
        self.at(positions.into_iter().flatten().copied()).filter(move |line| line.is(keyword))
    }

    pub(crate) fn last(&self, keyword: &str) -> Option<&Line> {
        self.all(keyword).next_back()
    }

    /// The section's own lines with this keyword, or else the inherited ones.
    pub(crate) fn group(&self, keyword: &str) -> Vec<&Line> {
        let own: Vec<_> = self.own().filter(|line| line.is(keyword)).collect();
        if own.is_empty() { self.all(keyword).collect() } else { own }
    }

    /// The line that turns an option on, unless a later one turns it off.
    pub(crate) fn option(&self, name: &str) -> Option<&Line> {
        let keyword = format!("option {name}");
        let turns_off =
            |line: &Line| matches!(line.peek(), [_, option, own, ..] if option == "option" && own == name);
        let mut lines = self.beginning_with(&["option", "no", "default"]).into_iter();
        lines.rfind(|line| line.is(&keyword) || turns_off(line)).filter(|line| line.is(&keyword))
    }
}

#[derive(Debug)]
pub(crate) struct Section {
    pub(crate) head: Line,
    pub(super) lines: Lines,
}

impl std::ops::Deref for Section {
    type Target = Lines;

    fn deref(&self) -> &Lines {
        &self.lines
    }
}

impl Section {
    pub(crate) fn kind(&self) -> &str {
        self.head.word(0)
    }

    pub(crate) fn name(&self) -> &str {
        self.head.word(1)
    }

    pub(crate) fn is_frontend(&self) -> bool {
        matches!(self.kind(), "frontend" | "listen")
    }

    pub(crate) fn is_backend(&self) -> bool {
        matches!(self.kind(), "backend" | "listen")
    }

    pub(crate) fn is_http(&self) -> bool {
        self.last("mode").is_some_and(|line| line.word(1) == "http")
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.beginning_with(&["disabled", "enabled"])
            .into_iter()
            .rfind(|line| line.is("disabled") || line.is("enabled"))
            .is_some_and(|it| it.is("disabled"))
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = &Line> {
        self.own().filter(|line| line.is("server") || line.is("server-template"))
    }
}

#[derive(Debug)]
pub(crate) struct Config {
    /// The lines of all `global` sections.
    pub(crate) global: Lines,
    pub(crate) sections: Vec<Section>,
    /// The index of each backend, by name.
    pub(super) backends: HashMap<String, usize>,
    pub(crate) version: Version,
    /// Where relative paths start.
    pub(crate) directory: PathBuf,
}

impl Config {
    pub(crate) fn backend(&self, name: &str) -> Option<usize> {
        self.backends.get(name).copied()
    }

    pub(crate) fn section(&self, kind: &str, name: &str) -> Option<&Section> {
        self.sections.iter().find(|section| section.kind() == kind && section.name() == name)
    }

    /// The backend for the requests that no `use_backend` takes.
    pub(crate) fn default_backend(&self, frontend: usize) -> Option<usize> {
        let section = &self.sections[frontend];
        match section.last("default_backend") {
            Some(line) => self.backend(line.word(1)),
            None => section.is_backend().then_some(frontend),
        }
    }

    /// The backends that a frontend may use.
    pub(crate) fn targets(&self, frontend: usize) -> Vec<usize> {
        let names: Vec<_> = self.sections[frontend].all("use_backend").map(|line| line.word(1)).collect();
        if names.iter().any(|name| name.contains('%')) {
            return (0..self.sections.len()).filter(|at| self.sections[*at].is_backend()).collect();
        }
        names.iter().filter_map(|name| self.backend(name)).chain(self.default_backend(frontend)).collect()
    }
}
