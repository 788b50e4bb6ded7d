//! The JSON Schemas agree with the parser.

use serde_json::Value;

use super::manual::{cluster_contexts, insert, node_contexts};
use super::validator::errors;
use super::*;
use crate::keys::TABLES;
use crate::reference::manual::{Entry, tables};

/// The example of a key, and copies of it with values of other types and with each value that its entry quotes.
fn variants(entry: &Entry) -> Vec<String> {
    let mut variants = vec![entry.example.clone()];
    let start = format!("{} = ", entry.name);
    let Some(line) = entry.example.lines().find(|line| line.starts_with(&start)) else { return variants };
    let value = &line[start.len()..];
    let listed = format!("[{value}]");
    let first = value.trim_matches(['[', ']']).split(',').next().unwrap();
    let quoted = entry.facts.iter().flat_map(|(_, text)| text.split('`').skip(1).step_by(2));
    let others = ["true", "false", "1", "404", "'1m'", "[]", "{}", "['10.0.0.0/8']", &listed, first];
    for other in others.into_iter().chain(quoted) {
        variants.push(entry.example.replace(line, &format!("{start}{other}")));
    }
    variants
}

#[test]
fn the_schema_accepts_each_value_that_the_parser_accepts() {
    let mut nodes = Vec::new();
    let mut clusters = Vec::new();
    for table in tables() {
        for variant in table.entries.iter().flat_map(variants) {
            let mut texts = node_contexts(table.path).into_iter().map(|context| insert(&context, &variant));
            nodes.extend(texts.find(|text| parse_node(text, "").is_ok()));
            let mut texts =
                cluster_contexts(table.path).into_iter().map(|context| insert(&context, &variant));
            clusters.extend(texts.find(|text| parse_cluster(text, "").is_ok()));
        }
    }
    assert!(nodes.len() > 50 && clusters.len() > 500, "{} and {}", nodes.len(), clusters.len());
    assert_eq!(errors(&json_schema(FileKind::Node), &nodes), [""; 0]);
    assert_eq!(errors(&json_schema(FileKind::Cluster), &clusters), [""; 0]);
}

#[test]
fn the_schema_refuses_misspelt_keys_wrong_types_and_unknown_keywords() {
    let schema = json_schema(FileKind::Cluster);
    let (right, wrong): (Vec<_>, Vec<_>) = [
        ("@ = []", "servers", "servres"),
        ("tls.@ = '/a'", "certificate", "certficate"),
        ("rule = [{ unless.@ = '/a' }]", "path", "file"),
        ("emergency.@ = 1", "max", "weight"),
        ("check.tls.@ = 'a'", "name", "nmae"),
        ("@ = true", "stubborn", "dummy"),
        ("algorithm = '@'", "round-robin", "roundrobin"),
        ("max = @", "1", "'1'"),
        ("tls = @", "true", "1"),
        ("[@]", "page", "pgae"),
        ("[defaults.service]\n@ = 1", "queue", "max"),
        ("[[service]]\n@", "name = 'a'", ""),
    ]
    .into_iter()
    .map(|(line, right, wrong)| {
        let text = format!("[[site]]\nnames = 'a.test'\n{line}");
        (text.replace('@', right), text.replace('@', wrong))
    })
    .unzip();
    assert_eq!(errors(&schema, &right), [""; 0]);
    let refused = errors(&schema, &wrong);
    assert_eq!(refused.len(), wrong.len(), "{refused:?}");
    let nodes = [with(NODE, "interface", "interfcae"), format!("{NODE}[vip.www]\nprio = 1")];
    assert_eq!(errors(&json_schema(FileKind::Node), &nodes).len(), 2);
}

#[test]
fn the_schema_accepts_one_file_of_a_directory() {
    let parts = ["", "[defaults.site]\nall_addresses = true", "[page.users]\nanna = 'x'"].map(str::to_owned);
    assert_eq!(errors(&json_schema(FileKind::Cluster), &parts), [""; 0]);
}

#[test]
fn the_schema_has_every_table_and_describes_its_keys() {
    let schema = json_schema(FileKind::Cluster);
    for name in TABLES {
        assert!(schema["properties"][name]["description"].is_string(), "{name}");
    }
    let text = format!("{schema}{}", json_schema(FileKind::Node));
    assert!(!text.contains("\"properties\":{}"), "a table has no keys");
    for entry in tables().iter().flat_map(|table| &table.entries) {
        assert!(text.contains(&Value::from(entry.markdown()).to_string()), "{}", entry.path);
    }
}
