//! Looks settings up as nginx inherits them: a block has those of the enclosing one, unless it has any of the same name.

use std::path::Path;
use std::time::Duration;

use super::tree::{Block, Statement};
use super::values;
use crate::report::{Directive, Notes};

#[derive(Clone, Debug)]
pub(super) struct Scope<'a> {
    block: &'a Block,
    /// An `if` of the block, whose settings come before its own.
    branch: Option<&'a Block>,
    /// The enclosing blocks, from the outermost.
    outer: Vec<&'a Block>,
    directory: &'a Path,
}

impl<'a> Scope<'a> {
    pub(super) fn new(block: &'a Block, directory: &'a Path) -> Self {
        Self { block, branch: None, outer: Vec::new(), directory }
    }

    pub(super) fn enter(&self, statement: &'a Statement) -> Self {
        let outer = [self.outer.as_slice(), &[self.block]].concat();
        Self { block: &statement.block, branch: None, outer, directory: self.directory }
    }

    /// The scope for the requests that leave the steps of a location in one of its `if`s.
    pub(super) fn in_branch(&self, statement: &'a Statement) -> Self {
        Self { branch: Some(&statement.block), ..self.clone() }
    }

    /// The innermost block, for the directives that are not inherited.
    pub(super) fn own(&self) -> &'a Block {
        self.block
    }

    /// All blocks, from the innermost.
    pub(super) fn blocks(&self) -> impl Iterator<Item = &'a Block> {
        self.branch.into_iter().chain([self.block]).chain(self.outer.iter().rev().copied())
    }

    /// The statements of the innermost block that has one of these names.
    pub(super) fn all(&self, names: &[&str]) -> Vec<&'a Statement> {
        self.blocks().map(|block| block.any_of(names)).find(|found| !found.is_empty()).unwrap_or_default()
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a Statement> {
        self.blocks().find_map(|block| block.get(name))
    }

    /// The statement, unless it is missing or `off`.
    pub(super) fn enabled(&self, name: &str) -> Option<&'a Statement> {
        self.get(name).filter(|statement| !statement.is_off())
    }

    /// The location `@name` of the server.
    pub(super) fn named_location(&self, name: &str) -> Option<&'a Statement> {
        self.blocks().flat_map(|block| block.named("location")).find(|location| location.arg(0) == name)
    }

    /// The blocks whose `set` and `if` run for a request: the server's, and then the innermost one.
    pub(super) fn scripts(&self) -> impl Iterator<Item = &'a Block> {
        self.outer.get(1).copied().into_iter().chain([self.block])
    }

    /// A timeout of at most `max`, with its directive. `default` is that of nginx.
    pub(super) fn timeout(
        &self,
        name: &str,
        (default, max): (Duration, Duration),
        notes: &mut Notes,
    ) -> (Duration, Option<Directive>) {
        let Some(statement) = self.get(name) else { return (default, None) };
        let Some(given) = values::duration(statement.arg(0)) else {
            notes.lost(statement.directive, "the value is not a time, so nginx's default applies");
            return (default, None);
        };
        if given > max {
            notes.different(statement.directive, format!("the limit is {}", humantime::format_duration(max)));
        }
        notes.translated(statement.directive);
        (given.clamp(Duration::from_millis(1), max), Some(statement.directive))
    }

    /// The absolute path of a file that the configuration names.
    pub(super) fn path(&self, named: &str) -> String {
        self.directory.join(named).display().to_string()
    }
}
