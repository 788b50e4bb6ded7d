//! Removes from a draft whatever the parser refuses, and reports it as lost, so that the written file is always valid.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_config::Problem;

use crate::draft::Item;
use crate::render::{Itemized, Path};
use crate::{Directive, Error, Notes, Table, Value};

/// Tables that would mean something else without one of their keys: a rule without a condition matches every request.
const INDIVISIBLE: [&str; 6] = ["rule", "route", "acl", "hook", "auth", "steps"];
/// Keys without which the enclosing table would be open to more clients, or would speak another protocol.
const PROTECTIVE: [&str; 8] =
    ["clients", "tls", "client_authorities", "authorities", "accept_proxy", "acl", "transport", "forward"];
/// The key without which a server or a virtual address is none.
const ESSENTIAL: &str = "address";
/// The parser reports only the first table beyond a limit, so a draft far beyond one would take a round for each.
const ROUNDS_MAX: usize = 32;

/// Prunes `root` until `parse` finds no problem. Each round removes at least one piece.
pub(crate) fn prune(
    root: &mut Table,
    notes: &mut Notes,
    parse: impl Fn(&str) -> Vec<Problem>,
) -> Result<(), Error> {
    let mut rounds = 0..ROUNDS_MAX;
    loop {
        let itemized = Itemized::of(root);
        let problems = parse(&itemized.text);
        let Some(first_problem) = problems.first() else { return Ok(()) };
        let mut refused = BTreeMap::new();
        for problem in &problems {
            let path = problem.line.checked_sub(1).and_then(|line| itemized.paths.get(line));
            if let Some(path) = path.map(|path| widen(root, path)).filter(|path| !path.is_empty()) {
                refused.entry(path).or_insert(problem);
            }
        }
        if refused.is_empty() || rounds.next().is_none() {
            let Problem { what, remedy, .. } = first_problem;
            return Err(Error::new(format!("the result would not be a valid configuration: {what}"), remedy));
        }
        // One problem often causes others, which go away with it. So each round takes only the smallest pieces of the first
        // kind of table; services refer to the other kinds.
        let rank = |path: &Path| (matches!(&*path[0].0, "service" | "site"), usize::MAX - path.len());
        let first = refused.keys().map(rank).min();
        // Later elements go first, which keeps the indexes of the others valid.
        for (path, problem) in refused.iter().rev().filter(|(path, _)| Some(rank(path)) == first) {
            remove(root, path, problem, notes);
        }
    }
}

/// The tables that a path leads through, without the root.
fn tables_along<'t>(root: &'t Table, path: &Path) -> Vec<&'t Table> {
    let mut table = root;
    let tables = path.iter().map_while(|(key, index)| {
        table = match table.item(key)? {
            Item::Table(inner) => inner,
            Item::Tables(tables) => tables.get((*index)?)?,
            Item::Value(..) => return None,
        };
        Some(table)
    });
    tables.collect()
}

/// The smallest piece around `path` that can be left out safely.
fn widen(root: &Table, path: &Path) -> Path {
    let tables = tables_along(root, path);
    let protects = |depth: usize| tables.get(depth).is_some_and(|table| table.protects);
    let whole = (0..path.len()).find(|&depth| INDIVISIBLE.contains(&&*path[depth].0) || protects(depth));
    let mut length = whole.map_or(path.len(), |depth| depth + 1);
    let is_needed = |key: &str| key == ESSENTIAL || PROTECTIVE.contains(&key);
    while length > 1 && (protects(length - 1) || is_needed(&path[length - 1].0)) {
        length -= 1;
    }
    path[..length].to_vec()
}

fn remove(root: &mut Table, path: &Path, problem: &Problem, notes: &mut Notes) {
    let enclosing = tables_along(root, path).into_iter().rev().find(|table| !table.sources.is_empty());
    let enclosing = enclosing.map(|table| table.sources.clone()).unwrap_or_default();
    let Some(((key, index), parents)) = path.split_last() else { return };
    let parent = parents.iter().try_fold(root, |table, (key, index)| match index {
        Some(index) => table.tables_mut(key).get_mut(*index),
        None => table.table_mut(key),
    });
    let Some(removed) = parent.and_then(|parent| take(parent, key, *index)) else { return };

    let mut inner = BTreeSet::new();
    let (what, sources, is_secret) = match &removed {
        Item::Value(value, sources) => {
            let what = if index.is_some() { format!("an entry of `{key}`") } else { format!("`{key}`") };
            (what, sources.clone(), value.has_secret())
        }
        Item::Table(table) => {
            table.for_each_source(&mut |source| inner.extend([source]));
            let name = table.get("name").and_then(Value::as_str);
            let what = name.map_or_else(|| format!("the table `{key}`"), |name| format!("{key} {name}"));
            let last_key = problem.key.rsplit('.').next().unwrap_or_default();
            (what, table.sources.clone(), holds_secret(table, last_key))
        }
        Item::Tables(_) => return,
    };
    let cause = if is_secret { "Cygnet refuses the value" } else { &problem.what };
    let message = match problem.key.rsplit_once('.') {
        Some((_, key)) if cause == "missing" => format!("{what} is left out, because it lacks `{key}`"),
        _ => format!("{what} is left out: {}: {cause}", problem.key),
    };
    let blamed: Vec<Directive> = if sources.is_empty() { enclosing } else { sources };
    if blamed.is_empty() {
        let whole_file = crate::Position { file: "cluster.toml".into(), line: 0 };
        let directive = notes.directive(&whole_file, key);
        notes.lost(directive, &message);
    }
    for directive in &blamed {
        notes.lost(*directive, &message);
        inner.remove(directive);
    }
    for directive in inner {
        notes.lost(directive, format!("{what} is left out"));
    }
}

/// Whether a secret stands under `key` anywhere in the table. The parser's message could quote it.
fn holds_secret(table: &Table, key: &str) -> bool {
    table.items.iter().any(|(name, item)| match item {
        Item::Value(value, _) => value.has_secret() && (name == key || !matches!(value, Value::Secret(_))),
        Item::Table(inner) => holds_secret(inner, key),
        Item::Tables(tables) => tables.iter().any(|inner| holds_secret(inner, key)),
    })
}

/// Takes a key, or one element of it, out of a table.
fn take(table: &mut Table, key: &str, index: Option<usize>) -> Option<Item> {
    let Some(index) = index else { return table.remove(key) };
    let (taken, is_empty) = match table.item_mut(key)? {
        Item::Value(Value::List(items), sources) if index < items.len() => {
            let has_own_source = sources.len() == items.len();
            let sources = if has_own_source { vec![sources.remove(index)] } else { sources.clone() };
            (Item::Value(items.remove(index), sources), items.is_empty())
        }
        Item::Tables(tables) if index < tables.len() => {
            (Item::Table(tables.remove(index)), tables.is_empty())
        }
        _ => return None,
    };
    if is_empty {
        table.remove(key);
    }
    Some(taken)
}
