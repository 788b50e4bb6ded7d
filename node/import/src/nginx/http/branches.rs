//! Follows a variable through `set` and `if`, with which nginx's files combine conditions.

use cygnet_config::RULES_MAX;

use super::maps::{self, Case};
use super::rewrite::{self, Condition};
use super::variables::{self, Constants};
use crate::nginx::catalog;
use crate::nginx::scope::Scope;
use crate::nginx::tree::{Block, Statement};

/// Maximum number of branches. Each `if` doubles it.
const BRANCHES_MAX: usize = 32;

/// The value of the variable for the requests that meet all conditions.
#[derive(Clone, Default)]
struct Branch {
    /// `None` stands for a condition that has no translation.
    conditions: Vec<Option<Condition>>,
    value: String,
}

impl Branch {
    fn assign(&mut self, set: &Statement) -> Option<()> {
        self.value = variables::substitute(set.arg(1), str::to_owned, |name| {
            (set.arg(0).strip_prefix('$') == Some(name)).then(|| self.value.clone())
        })?;
        Some(())
    }
}

/// Some of the requests for which an `if` holds.
pub(super) struct Alternative {
    /// All of them must hold.
    pub(super) conditions: Vec<Condition>,
    /// The variable of a map, and its value for these requests.
    pub(super) case: Option<(String, String)>,
}

/// The alternatives under which an `if` holds; `None` if it has no translation.
pub(super) fn alternatives(
    statement: &Statement,
    scope: &Scope<'_>,
    constants: &Constants,
) -> Option<Vec<Alternative>> {
    if let Some(condition) = rewrite::condition(statement, scope, constants) {
        return Some(vec![Alternative { conditions: vec![condition], case: None }]);
    }
    let (variable, operator, operand) = rewrite::split_condition(statement)?;
    let name = variable.strip_prefix('$')?;
    let is_built_in = matches!(name, "args" | "limit_rate")
        || ["arg_", "http_", "cookie_"].iter().any(|it| name.starts_with(it));
    let mut alternatives = Vec::new();
    if variables::definition(name, scope).is_some() {
        let mut skipped = Vec::new();
        for Case { condition, value } in
            maps::cases(name, scope, constants).filter(|it| it.len() <= RULES_MAX)?
        {
            // Of a value with variables, only its beginning tells that it is not empty.
            let is_known = !value.contains('$') || (operand.is_empty() && !value.starts_with('$'));
            if is_known.then(|| rewrite::holds(&value, operator, operand))?? {
                let conditions = [&skipped[..], &[condition]].concat();
                alternatives.push(Alternative { conditions, case: Some((name.to_owned(), value)) });
            } else {
                skipped.push(condition.negated()?);
            }
        }
        return Some(alternatives);
    }
    for branch in branches(variable, statement, scope, constants).filter(|_| !is_built_in)? {
        if rewrite::holds(&branch.value, operator, operand)? {
            let conditions = branch.conditions.into_iter().collect::<Option<_>>()?;
            alternatives.push(Alternative { conditions, case: None });
        }
    }
    Some(alternatives)
}

/// The values that a variable can have at a statement; `None` if no earlier one sets it.
fn branches(
    variable: &str,
    end: &Statement,
    scope: &Scope<'_>,
    constants: &Constants,
) -> Option<Vec<Branch>> {
    let mut branches = vec![Branch::default()];
    let mut is_set = false;
    for statement in scope.scripts().flat_map(Block::statements).take_while(|it| !std::ptr::eq(*it, end)) {
        let inner = if statement.name == "if" {
            statement.block.statements()
        } else {
            std::slice::from_ref(statement)
        };
        // `break` skips assignments, and another module may make some.
        if inner.iter().any(|it| it.name == "break" || !catalog::is_known(&it.name)) {
            return None;
        }
        let sets: Vec<_> = inner.iter().filter(|it| it.name == "set" && it.arg(0) == variable).collect();
        if sets.is_empty() {
            continue;
        }
        is_set = true;
        let condition = if statement.name == "if" {
            rewrite::condition(statement, scope, constants)?
        } else {
            Condition::Constant(true)
        };
        if matches!(condition, Condition::Constant(false)) {
            continue;
        }
        let opposite = condition.negated();
        let mut skipping =
            if matches!(condition, Condition::Constant(true)) { Vec::new() } else { branches.clone() };
        skipping.iter_mut().for_each(|branch| branch.conditions.push(opposite.clone()));
        for branch in &mut branches {
            branch.conditions.push(Some(condition.clone()));
            sets.iter().try_for_each(|set| branch.assign(set))?;
        }
        branches.append(&mut skipping);
        if branches.len() > BRANCHES_MAX {
            return None;
        }
    }
    is_set.then_some(branches)
}
