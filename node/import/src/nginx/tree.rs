//! The statements of a configuration, with its includes resolved.

use std::collections::HashMap;

use crate::report::Directive;
use crate::report::notes::Words;

#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) name: String,
    pub(super) args: Words,
    /// The entries of a `map` and of similar blocks share the directive of their block.
    pub(super) directive: Directive,
    pub(super) block: Block,
}

impl Statement {
    /// An argument, or the empty string.
    pub(super) fn arg(&self, index: usize) -> &str {
        self.args.word(index)
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.args.has(flag)
    }

    /// The value of an argument `name=value`.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.args.parameter(name)
    }

    pub(super) fn is_off(&self) -> bool {
        // Any other argument of `auth_basic` is a realm.
        self.arg(0) == "off" || (self.arg(0).eq_ignore_ascii_case("off") && self.name != "auth_basic")
    }
}

/// Statements in their order. An index keeps the lookup of an inherited setting quick in a block with thousands of servers.
#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    statements: Vec<Statement>,
    by_name: HashMap<String, Vec<usize>>,
    /// The first `upstream` of each name, in lower case.
    upstreams: HashMap<String, usize>,
    /// The `if`s that have a `set`.
    assigning: Vec<usize>,
}

impl Block {
    pub(super) fn push(&mut self, statement: Statement) {
        self.by_name.entry(statement.name.clone()).or_default().push(self.statements.len());
        if statement.name == "upstream" {
            self.upstreams.entry(statement.arg(0).to_ascii_lowercase()).or_insert(self.statements.len());
        }
        if statement.name == "if" && statement.block.get("set").is_some() {
            self.assigning.push(self.statements.len());
        }
        self.statements.push(statement);
    }

    /// Changes the statements, and builds the index anew.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Vec<Statement>)) {
        let mut statements = std::mem::take(self).statements;
        change(&mut statements);
        statements.into_iter().for_each(|statement| self.push(statement));
    }

    pub(super) fn statements(&self) -> &[Statement] {
        &self.statements
    }

    pub(super) fn named<'b>(&'b self, name: &str) -> impl Iterator<Item = &'b Statement> + use<'b> {
        self.by_name.get(name).into_iter().flatten().map(|index| &self.statements[*index])
    }

    pub(super) fn get(&self, name: &str) -> Option<&Statement> {
        self.named(name).last()
    }

    pub(super) fn upstream(&self, name: &str) -> Option<&Statement> {
        self.upstreams.get(&name.to_ascii_lowercase()).map(|index| &self.statements[*index])
    }

    /// The `set`s within its `if`s.
    pub(super) fn conditional_sets(&self) -> impl Iterator<Item = &Statement> {
        self.assigning.iter().flat_map(|index| self.statements[*index].block.named("set"))
    }

    /// The statements with one of these names, in their order.
    pub(super) fn any_of(&self, names: &[&str]) -> Vec<&Statement> {
        let mut indexes: Vec<_> = names.iter().filter_map(|name| self.by_name.get(*name)).flatten().collect();
        indexes.sort_unstable();
        indexes.into_iter().map(|index| &self.statements[*index]).collect()
    }

    /// Visits each statement, and those in its block.
    pub(super) fn walk<'b>(&'b self, visit: &mut impl FnMut(&'b Statement)) {
        for statement in &self.statements {
            visit(statement);
            if holds_directives(&statement.name) {
                statement.block.walk(visit);
            }
        }
    }
}

/// Whether the statements in a block of this name get verdicts of their own.
pub(super) fn holds_directives(name: &str) -> bool {
    matches!(name, "http" | "stream" | "server" | "upstream" | "location" | "if" | "limit_except")
}
