//! Cygnet refuses some mistakes with which the old proxies run. So a draft says what it does, or its report has a loss.

use cygnet_config::finding::Kind;
use cygnet_config::model::{ClusterConfig, Piece, Rule, Template};
use cygnet_config::{CLUSTER_FILE, locate, parse_cluster};
use cygnet_traffic::access::leaks::spell_out;
use cygnet_traffic::plan::{findings, findings_in_text, undeclared_exceptions};

use crate::draft::{Item, SERVICES, Table, Value};
use crate::input::{Error, Files};
use crate::protection::CONDITIONS;
use crate::prune::{Parsed, blame, enclosing_sources, itemize};
use crate::report::secrets::without_queries;
use crate::report::{Notes, Severity};

/// Maximum number of mistakes that get a note. Finding the line of each takes a pass of the parser.
const REPORTED_MAX: usize = 20;

pub(super) fn check(
    cluster: &mut Table,
    parsed: Parsed,
    files: &Files,
    notes: &mut Notes,
) -> Result<(), Error> {
    let Parsed { mut itemized, mut model } = parsed;
    if let Some(declared) = with_exceptions(cluster, &model) {
        let longer = itemize(&declared)?;
        // A rule may now have more exceptions than the limit. Then its mistakes are reported instead.
        if let Ok(valid) = parse_cluster(&longer.text, CLUSTER_FILE) {
            *cluster = declared;
            itemized = longer;
            model = valid;
        }
    }
    spell_out_lists(cluster, &mut model, notes);
    note_encoded_queries(cluster, &model, notes);
    let found = if files.are_of_this_machine() { findings(&model) } else { findings_in_text(&model) };
    for finding in found.into_iter().filter(|finding| finding.kind != Kind::Fact).take(REPORTED_MAX) {
        let mut problem = finding.problem;
        locate(&mut problem, CLUSTER_FILE, CLUSTER_FILE, &itemized.text);
        let path = itemized.path_of(&problem).cloned().unwrap_or_default();
        let message = format!(
            "Cygnet refuses the file until {} is corrected, as `cygnet config check` explains: {}",
            problem.key,
            without_queries(&problem.what)
        );
        blame(&enclosing_sources(cluster, &path), &problem.key, Severity::Broken, &message, notes);
    }
    Ok(())
}

/// The draft in which each rule names the earlier ones that take its requests; `None` if there is nothing to add.
fn with_exceptions(cluster: &Table, model: &ClusterConfig) -> Option<Table> {
    let exceptions = undeclared_exceptions(model);
    if exceptions.iter().all(Vec::is_empty) {
        return None;
    }
    let mut declared = cluster.clone();
    // The model has the services and then the sites, in their order.
    let mut services = model.services.iter().zip(exceptions);
    for kind in SERVICES {
        for (table, (service, pairs)) in declared.tables_mut(kind).iter_mut().zip(&mut services) {
            let tables = table.tables_mut("rule");
            for (rule, later) in pairs {
                if opens_nothing(&service.rules, rule, later) {
                    let exception = conditions(&tables[rule]);
                    add_exception(&mut tables[later], exception);
                }
            }
        }
    }
    Some(declared)
}

/// Whether the rules before the `later` one take every request that the conditions of `rule` would exempt from it.
fn opens_nothing(rules: &[Rule], rule: usize, later: usize) -> bool {
    rules[..later].iter().any(|earlier| {
        earlier.when == rules[rule].when
            && earlier.unless.is_empty()
            && earlier.unless_clients.is_empty()
            && (earlier.ignore_case || !rules[later].ignore_case)
    })
}

fn conditions(rule: &Table) -> Value {
    let keys = CONDITIONS.into_iter().chain(["peer"]);
    Value::map(keys.filter_map(|key| Some((key, rule.get(key)?.clone()))))
}

fn add_exception(rule: &mut Table, exception: Value) {
    match rule.item_mut("unless") {
        Some(Item::Value(Value::List(all), _)) => all.push(exception),
        Some(Item::Value(only, _)) => *only = Value::List(vec![only.clone(), exception]),
        _ => _ = rule.set("unless", exception, None),
    }
}

fn spell_out_lists(cluster: &mut Table, model: &mut ClusterConfig, notes: &mut Notes) {
    // The model has the declared lists first, in their order.
    for (table, acl) in cluster.tables_mut("acl").iter_mut().zip(&mut model.acls) {
        let before = acl.entries.clone();
        for entry in spell_out(acl) {
            let message = format!("\"{entry}\" is left out, because an earlier entry admits its clients");
            blame(&table.sources, "acl", Severity::Different, &message, notes);
        }
        if acl.entries != before {
            table.set("entries", Vec::from_iter(acl.entries.iter().map(ToString::to_string)), None);
        }
    }
}

/// The old proxies copy a variable into the query of a redirect as it is.
fn note_encoded_queries(cluster: &Table, model: &ClusterConfig, notes: &mut Notes) {
    for (table, service) in cluster.services().zip(&model.services) {
        for (rule_table, rule) in table.tables("rule").iter().zip(&service.rules) {
            if rule.redirect.as_ref().is_some_and(has_variable_in_query) {
                let message = "a variable in the query of the redirect is percent-encoded, so that it stays one parameter";
                blame(&rule_table.sources, "redirect", Severity::Different, message, notes);
            }
        }
    }
}

fn has_variable_in_query(url: &Template) -> bool {
    let mut query =
        url.0.iter().skip_while(|piece| !matches!(piece, Piece::Text(text) if text.contains('?')));
    query.any(|piece| matches!(piece, Piece::Variable(_)))
}
