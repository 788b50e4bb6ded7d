//! Removes from a draft whatever the parser refuses, and reports it as lost, so that the written file is always valid.
//!
//! Pruning lets no request in: a rule or route that cannot stay refuses its requests, instead of leaving them to the next one.

mod batches;
mod cut;
mod headers;

use std::collections::{BTreeMap, BTreeSet};

use cygnet_config::model::ClusterConfig;
use cygnet_config::{CLUSTER_FILE, Problem, TEXT_BYTES_MAX, parse_cluster};

use cut::Cut;

use crate::draft::names::NOBODY;
use crate::draft::{Item, Table, Value, same_values};
use crate::input::Error;
use crate::output::defaults;
use crate::output::render::{Itemized, Path};
use crate::protection::{self, CONDITIONS, FORBIDDEN};
use crate::report::secrets::without_queries;
use crate::report::{Directive, Notes, Severity};

/// A part of the parser's message about a rule that can never match.
const HIDDEN: &str = "matches all requests of this rule";
/// The parser reports only the first table beyond a limit, so a draft far beyond one would take a round for each.
const ROUNDS_MAX: usize = 32;

/// Prunes `root` until `parse` finds no problem. Each round changes at least one piece.
pub(crate) fn prune(
    root: &mut Table,
    notes: &mut Notes,
    parse: impl Fn(&str) -> Vec<Problem>,
) -> Result<(), Error> {
    let mut rounds = 0..ROUNDS_MAX;
    loop {
        let problems = problems(root, &parse)?;
        let Some((_, first_problem)) = problems.first() else { return Ok(()) };
        let mut refused = BTreeMap::new();
        for (path, problem) in problems.iter().filter(|(path, _)| !path.is_empty()) {
            let (path, cut) = cut::around(path);
            refused.entry(path).or_insert((cut, problem));
        }
        if refused.is_empty() || rounds.next().is_none() {
            return Err(invalid(first_problem));
        }
        // One problem often causes others, which go away with it. So each round takes only the smallest pieces of the first
        // kind of table; services refer to the other kinds.
        let rank = |path: &Path| (matches!(&*path[0].0, "service" | "site"), usize::MAX - path.len());
        let first = refused.keys().map(rank).min();
        // Later elements go first, which keeps the indexes of the others valid.
        let mut left_out = BTreeMap::new();
        for (path, (cut, problem)) in refused.iter().rev().filter(|(path, _)| Some(rank(path)) == first) {
            if apply(root, path, cut, problem, notes).is_none() {
                left_out.insert(path[..1].to_vec(), *problem);
            }
        }
        for (service, problem) in left_out.iter().rev() {
            remove(root, service, problem, notes);
        }
    }
}

/// The problems of a draft, each with the path of its piece. A valid draft is parsed only once.
fn problems(root: &Table, parse: &impl Fn(&str) -> Vec<Problem>) -> Result<Vec<(Path, Problem)>, Error> {
    let of_whole = itemize(root).map(|itemized| {
        let with_path = |problem| (itemized.path_of(&problem).cloned().unwrap_or_default(), problem);
        Vec::from_iter(parse(&itemized.text).into_iter().map(with_path))
    });
    if !root.is_large() || of_whole.as_ref().is_ok_and(Vec::is_empty) {
        return of_whole;
    }
    let of_batches = batches::problems(root, parse);
    if of_batches.is_empty() { of_whole } else { Ok(of_batches) }
}

/// A pruned draft, as the parser gets it and as it reads it.
pub(crate) struct Parsed {
    pub(crate) itemized: Itemized,
    pub(crate) model: ClusterConfig,
}

impl Parsed {
    pub(crate) fn of(root: &Table) -> Result<Self, Error> {
        let itemized = itemize(root)?;
        match parse_cluster(&itemized.text, CLUSTER_FILE) {
            Ok(model) => Ok(Self { itemized, model }),
            Err(problems) => Err(invalid(&problems[0])),
        }
    }
}

fn invalid(Problem { what, remedy, .. }: &Problem) -> Error {
    Error::new(format!("the result would not be a valid configuration: {what}"), remedy)
}

/// The text for the parser. If it would be too long, it is as short as the written file can be, with a line for each service.
pub(crate) fn itemize(root: &Table) -> Result<Itemized, Error> {
    let itemized = Itemized::of(root);
    if itemized.text.len() <= TEXT_BYTES_MAX {
        return Ok(itemized);
    }
    let mut shorter = root.clone();
    defaults::extract(&mut shorter);
    let compact = Itemized::compact(&shorter);
    if compact.text.len() > TEXT_BYTES_MAX {
        let (size, limit) = (compact.text.len().div_ceil(1 << 10), TEXT_BYTES_MAX >> 10);
        let what = format!("the cluster file would have {size} KiB, and {limit} KiB is the limit");
        return Err(Error::new(what, "split the services and sites over several clusters"));
    }
    Ok(compact)
}

/// Returns `None` if the change cannot help, so that the whole service must go.
fn apply(root: &mut Table, path: &Path, cut: &Cut, problem: &Problem, notes: &mut Notes) -> Option<()> {
    let mut sources = enclosing_sources(root, path);
    let ((key, index), parents) = path.split_last()?;
    let (severity, message) = match cut {
        Cut::Remove => {
            remove(root, path, problem, notes);
            return Some(());
        }
        Cut::Refuse(_) if problem.what.contains(HIDDEN) => {
            return take(table_at(root, parents)?, key, *index).map(drop);
        }
        Cut::Refuse(refused) => {
            let rule = table_at(root, path)?;
            let cause = cause(problem, rule.has_secret());
            let mut refusal = protection::refusal(rule);
            // Without a condition, the rule refuses more requests.
            if let Some(condition) = refused.as_deref().filter(|key| CONDITIONS.contains(key)) {
                refusal.remove(condition);
            }
            if same_values(rule, &refusal) {
                return None;
            }
            *rule = refusal;
            (Severity::Broken, format!("the requests of this rule get status {FORBIDDEN}: {cause}"))
        }
        Cut::Deny(refused) => {
            let policy = table_at(root, path)?;
            if only_edits_responses(policy) {
                remove(root, path, problem, notes);
                return Some(());
            }
            let cause = cause(problem, policy.has_secret());
            let mut denial = policy.clone();
            denial
                .items
                .retain(|(key, _)| CONDITIONS.contains(&key.as_str()) && Some(key) != refused.as_ref());
            denial.set("deny", true, None);
            if same_values(policy, &denial) {
                return None;
            }
            *policy = denial;
            (Severity::Broken, format!("the requests of this policy get status {FORBIDDEN}: {cause}"))
        }
        Cut::Reroute => {
            let route = table_at(root, path).filter(|route| route.texts("service") != [NOBODY])?;
            route.set("service", NOBODY, None);
            protection::add_refusing_service(root);
            (Severity::Broken, format!("the clients of this route are refused: {}", cause(problem, false)))
        }
        Cut::Headers => {
            let Item::Value(Value::Map(edits), own) = table_at(root, parents)?.item_mut(key)? else {
                return None;
            };
            if !own.is_empty() {
                sources.clone_from(own);
            }
            let names = Some(headers::mend(edits, key)).filter(|it| !it.is_empty())?;
            (
                Severity::Lost,
                format!(
                    "Cygnet refuses the name or value of the header {}, so it is not set",
                    names.join(", ")
                ),
            )
        }
    };
    blame(&sources, key, severity, &message, notes);
    Some(())
}

fn only_edits_responses(policy: &Table) -> bool {
    policy.items.iter().all(|(key, _)| {
        key.starts_with("response_") || key == "ignore_case" || CONDITIONS.contains(&key.as_str())
    })
}

fn table_at<'t>(root: &'t mut Table, path: &[(String, Option<usize>)]) -> Option<&'t mut Table> {
    path.iter().try_fold(root, |table, (key, index)| match index {
        Some(index) => table.tables_mut(key).get_mut(*index),
        None => table.table_mut(key),
    })
}

/// The parser's message, unless it could quote a secret.
fn cause(problem: &Problem, is_secret: bool) -> String {
    let what = if is_secret { "Cygnet refuses the value" } else { &problem.what };
    format!("{}: {}", problem.key, without_queries(what))
}

pub(crate) fn blame(sources: &[Directive], key: &str, severity: Severity, message: &str, notes: &mut Notes) {
    if sources.is_empty() {
        let whole_file = crate::input::Position { file: "cluster.toml".into(), line: 0 };
        let directive = notes.directive(&whole_file, key);
        notes.remark(directive, severity, message);
    }
    sources.iter().for_each(|source| notes.remark(*source, severity, message));
}

/// The sources of the innermost table along a path that has any.
pub(crate) fn enclosing_sources(root: &Table, path: &Path) -> Vec<Directive> {
    let enclosing = tables_along(root, path).into_iter().rev().find(|table| !table.sources.is_empty());
    enclosing.map(|table| table.sources.clone()).unwrap_or_default()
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

fn remove(root: &mut Table, path: &Path, problem: &Problem, notes: &mut Notes) {
    let enclosing = enclosing_sources(root, path);
    let Some(((key, index), parents)) = path.split_last() else { return };
    let Some(removed) = table_at(root, parents).and_then(|parent| take(parent, key, *index)) else { return };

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
    let message = match problem.key.rsplit_once('.') {
        Some((_, key)) if problem.what == "missing" => {
            format!("{what} is left out, because it lacks `{key}`")
        }
        _ => format!("{what} is left out: {}", cause(problem, is_secret)),
    };
    let is_outage = matches!(key.as_str(), "service" | "site" | "listen" | "vip");
    let blamed: Vec<Directive> = if sources.is_empty() { enclosing } else { sources };
    blame(&blamed, key, if is_outage { Severity::Broken } else { Severity::Lost }, &message, notes);
    for directive in inner.into_iter().filter(|directive| !blamed.contains(directive)) {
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_large_draft_without_problems_is_parsed_once() {
        let mut root = Table::default();
        for number in 0..1000 {
            let mut site = Table::default();
            site.set("names", vec![format!("s{number}.test")], None);
            root.push("site", site);
        }
        assert!(root.is_large());
        let parses = Cell::new(0);
        let parse = |_: &str| {
            parses.set(parses.get() + 1);
            Vec::new()
        };
        assert!(problems(&root, &parse).is_ok_and(|found| found.is_empty()));
        assert_eq!(parses.get(), 1);
    }
}
