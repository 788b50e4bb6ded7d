//! The Grafana dashboard queries only metrics that a node exports. docs/reference/metrics.md lists them, and a test of the API checks that
//! list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

/// The labels that Prometheus adds to each metric.
const ADDED: [&str; 2] = ["instance", "job"];
/// The suffixes of a histogram's series.
const PARTS: [&str; 3] = ["_bucket", "_sum", "_count"];

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(path).expect("a file of the project")
}

/// The labels of each metric.
fn documented() -> BTreeMap<String, Vec<String>> {
    let page = read("docs/reference/metrics.md");
    let mut metrics = BTreeMap::new();
    for row in page.lines().filter(|line| line.starts_with("| `cygnet_")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let (name, labels) = (cells[1].trim_matches('`'), cells[3].split('`').skip(1).step_by(2));
        let labels: Vec<String> = labels.map(str::to_owned).collect();
        if cells[2] == "histogram" {
            PARTS.iter().for_each(|part| drop(metrics.insert(format!("{name}{part}"), labels.clone())));
        }
        metrics.insert(name.to_owned(), labels);
    }
    metrics
}

/// Collects all queries of the dashboard: the expression, and the legend with its labels.
fn queries(of: &Value, found: &mut Vec<(String, String)>) {
    match of {
        Value::Object(fields) => {
            let text = |name: &str| fields.get(name).and_then(Value::as_str).map(str::to_owned);
            if let Some(expression) = text("expr") {
                let legend = text("legendFormat").or_else(|| text("titleFormat"));
                found.push((expression, legend.unwrap_or_default()));
            }
            fields.values().for_each(|value| queries(value, found));
        }
        Value::Array(items) => items.iter().for_each(|item| queries(item, found)),
        _ => {}
    }
}

fn is_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The metrics of an expression, each with the labels that the expression uses.
fn asked(expression: &str) -> Vec<(&str, Vec<&str>)> {
    let name_of = |text: &str| text.find(|c| !is_name(c)).unwrap_or(text.len());
    let one = |(at, _)| {
        let rest: &str = &expression[at..];
        let (name, rest) = rest.split_at(name_of(rest));
        let matchers = rest.strip_prefix('{').and_then(|rest| rest.split('}').next()).unwrap_or_default();
        let labels = matchers.split(", ").map(|matcher| &matcher[..name_of(matcher)]);
        (name, labels.filter(|label| !label.is_empty()).collect())
    };
    expression.match_indices("cygnet_").map(one).collect()
}

/// The labels that are left of an expression: those of `by`, or of its metrics.
fn left<'e>(expression: &'e str, metrics: &'e BTreeMap<String, Vec<String>>) -> BTreeSet<&'e str> {
    let by = expression.split("by (").nth(1).and_then(|rest| rest.split(')').next());
    match by {
        Some(by) => by.split(", ").collect(),
        None => {
            let own = asked(expression).into_iter().filter_map(|(name, _)| metrics.get(name)).flatten();
            own.map(String::as_str).chain(ADDED).collect()
        }
    }
}

#[test]
fn the_dashboard_queries_only_existing_metrics_and_labels() {
    let (metrics, dashboard) = (documented(), read("packaging/grafana/cygnet.dashboard.json"));
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let mut found = Vec::new();
    queries(&dashboard, &mut found);
    assert!(found.len() > 20, "{}", found.len());
    // The names of services, for the choice above the panels.
    let choice = dashboard["templating"]["list"][1]["query"]["query"].as_str().unwrap();
    let (metric, label) = choice.trim_start_matches("label_values(").split_once(", ").unwrap();
    assert!(metrics[metric].iter().any(|known| known == label.trim_end_matches(')')), "{choice}");
    for (expression, legend) in &found {
        let names = asked(expression);
        assert!(!names.is_empty(), "{expression}");
        let mut known: BTreeSet<&str> = ADDED.into();
        for (name, labels) in names {
            let has = metrics.get(name).unwrap_or_else(|| panic!("no metric {name}: {expression}"));
            let unknown = labels.iter().find(|label| !has.iter().any(|known| known == *label));
            assert_eq!(unknown, None, "{name} has no such label: {expression}");
            known.extend(has.iter().map(String::as_str));
        }
        let left = left(expression, &metrics);
        assert!(left.is_subset(&known), "{left:?}: {expression}");
        for label in legend.split("{{").skip(1).filter_map(|rest| rest.split("}}").next()) {
            assert!(left.contains(label), "{label} is not left of {expression}");
        }
    }
}

/// Whether Prometheus understands the expressions. Debian has `promtool` in the package `prometheus`.
#[test]
fn prometheus_understands_the_dashboard() {
    let mut found = Vec::new();
    queries(&serde_json::from_str(&read("packaging/grafana/cygnet.dashboard.json")).unwrap(), &mut found);
    let rule = |(at, (expression, _)): (usize, &(String, String))| {
        let filled = expression.replace("$__rate_interval", "1m").replace("$service", ".*");
        json!({"record": format!("query:{at}"), "expr": filled})
    };
    let rules: Vec<Value> = found.iter().enumerate().map(rule).collect();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("rules.yml");
    // JSON is YAML, too.
    std::fs::write(&file, json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string()).unwrap();
    let checked = Command::new("promtool").args(["check", "rules"]).arg(&file).output();
    let checked = checked.expect("promtool is missing: make deps");
    assert!(checked.status.success(), "{checked:?}");
}
