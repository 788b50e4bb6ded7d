//! Translates the rules of a frontend and its backends.
//!
//! [`acl`] and [`condition`] read the conditions, [`actions`] the actions, and [`program`] lines them up in HAProxy's order of
//! evaluation. [`decide`] makes a list of them in which the first match decides, and [`write`] prints that.

mod acl;
mod actions;
mod condition;
mod decide;
mod format;
mod predicate;
mod program;
mod rates;
mod rewrite;
mod write;

#[cfg(test)]
mod tests;

use std::collections::HashMap;

pub(super) use decide::{Edit, Effects, End, Rule};
pub(super) use predicate::{Field, Pattern, Test};
pub(super) use program::{Compiled, compile};
pub(super) use write::{ClientClass, client_classes, client_entries, write_effects, write_rule};

use super::frontend::Listener;
use super::read::Section;

/// The circumstances under which a rule is evaluated.
#[derive(Clone)]
struct Scope<'a, 'l> {
    proxy: &'a Section,
    listener: &'l Listener<'a>,
    is_http: bool,
    /// Whether the rule applies to responses, when the request is no longer available.
    is_response: bool,
    /// The sample expression that each variable holds, if it is the same for all requests.
    variables: HashMap<String, Option<String>>,
    /// The properties that earlier rules may have changed.
    changed: Vec<Field>,
}

impl Scope<'_, '_> {
    /// Replaces a leading `var(NAME)` by the variable's expression.
    fn resolve(&self, expression: &str) -> Option<String> {
        let (name, rest) = expression.strip_prefix("var(")?.split_once(')')?;
        Some(format!("{}{rest}", self.variables.get(name)?.as_ref()?))
    }
}
