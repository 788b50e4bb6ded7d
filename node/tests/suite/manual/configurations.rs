//! Every block of TOML in the documents passes the real parser, the search for mistakes and the JSON Schema,
//! as a whole file or as a part of one.

use std::process::Command;

use cygnet_config::finding::Kind;
use cygnet_config::{Problem, parse_cluster, parse_node};
use cygnet_traffic::plan::findings_in_text;

use super::markdown::Page;
use super::validator;
use crate::tidy::{files, report};

const NODE: &str = "name = 'lb1'\n";
const CLUSTER: &str = "[cluster]\nname = 'example'\naddress = '10.0.0.1:7300'\n";
const VIP: &str = "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\n";
const SITE: &str = "[[site]]\nnames = ['www.example.org', 'example.org']\n";
const SERVICE: &str = "[[service]]\nname = 'web'\nlisten = ['192.0.2.100:8000']\n";
const SERVERS: &str = "servers = ['app.example.org:8080']\n";

/// Blocks with `[page.users]` can end with that line, because `cygnet access hash` appends the user.
const USERS: &str = "[page.users]\n";
const USER: &str = "anna = '$2b$10$abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyz01232'\n";

/// The node files of which a block may be a part.
fn node_files(block: &str) -> Vec<String> {
    vec![block.to_owned(), format!("{NODE}{block}"), format!("{NODE}{block}{CLUSTER}")]
}

/// The cluster files of which a block may be a part.
fn cluster_files(block: &str) -> Vec<String> {
    let user = if block.ends_with(USERS) { USER } else { "" };
    vec![
        format!("{block}{user}"),
        format!("{VIP}{block}"),
        format!("{VIP}{SITE}{block}"),
        format!("{VIP}{SITE}{SERVERS}{block}"),
        format!("{VIP}{SERVICE}{block}"),
        format!("{VIP}{SERVICE}{SERVERS}{block}"),
    ]
}

/// The problems of a block in the file into which it fits best.
fn problems(block: &str) -> Vec<Problem> {
    let in_cluster = cluster_files(block).into_iter().map(|file| refusals(&file));
    let in_node =
        node_files(block).into_iter().map(|file| parse_node(&file, "node.toml").err().unwrap_or_default());
    in_cluster.chain(in_node).min_by_key(Vec::len).unwrap_or_default()
}

/// The errors of a cluster file, or else the findings for which a change is refused.
fn refusals(text: &str) -> Vec<Problem> {
    let found = match parse_cluster(text, "cluster.toml") {
        Ok(cluster) => findings_in_text(&cluster),
        Err(problems) => return problems,
    };
    found.into_iter().filter(|finding| finding.kind != Kind::Fact).map(|finding| finding.problem).collect()
}

#[test]
fn no_cluster_file_in_the_repository_has_a_mistake() {
    let mut texts = files(".toml");
    texts.retain(|(_, text)| parse_cluster(text, "").is_ok());
    assert!(texts.len() > 15, "{}", texts.len());
    let lines = |(path, text): &(String, String)| {
        Vec::from_iter(refusals(text).iter().map(|it| format!("{path}: {it}")))
    };
    report("mistakes", &Vec::from_iter(texts.iter().flat_map(lines)));
}

#[test]
fn every_configuration_in_the_documents_is_valid() {
    let mut count = 0;
    let mut broken = Vec::new();
    for (path, text) in files(".md") {
        let is_manual =
            ["README.md", "CHANGELOG.md", "docs/", "examples/"].iter().any(|start| path.starts_with(start));
        // The crate cygnet-config tests the example of each key in that key's table.
        if !is_manual || path.starts_with("docs/reference/keys/") {
            continue;
        }
        for block in Page::parse(&text).blocks {
            if block.language == "toml" {
                count += 1;
                for Problem { key, what, .. } in problems(&block.text) {
                    broken.push(format!("{path}:{}: {key}: {what}", block.line));
                }
            } else if block.text.starts_with("[[") {
                broken.push(format!("{path}:{}: mark the block as toml", block.line));
            }
        }
    }
    assert!(count > 50, "configurations are marked in another way now: {count}");
    report("invalid configurations", &broken);
}

#[test]
fn no_surrounding_file_hides_a_mistake() {
    assert_eq!(problems("sticky = '30m'\n"), []);
    for block in [
        "stiky = '30m'\n",
        "sticky = 'long'\n",
        "clients = 'unknown'\n",
        "[[site]]\ntls = false\n",
        "policy = [{ path = '/a, /b', deny = true }]\n",
    ] {
        assert_ne!(problems(block), [], "{block}");
    }
}

#[test]
fn the_printed_schemas_accept_all_examples_and_documents() {
    let mut nodes = Vec::new();
    let mut clusters = Vec::new();
    for (_, text) in files(".toml").into_iter().filter(|(path, _)| path.starts_with("examples/")) {
        if parse_node(&text, "").is_ok() { nodes.push(text) } else { clusters.push(text) }
    }
    for (_, text) in files(".md") {
        for block in Page::parse(&text).blocks.iter().filter(|block| block.language == "toml") {
            nodes.extend(node_files(&block.text).into_iter().find(|file| parse_node(file, "").is_ok()));
            clusters
                .extend(cluster_files(&block.text).into_iter().find(|file| parse_cluster(file, "").is_ok()));
        }
    }
    assert!(nodes.len() > 5 && clusters.len() > 70, "{} and {}", nodes.len(), clusters.len());
    for (command, mut texts) in [("config schema", clusters), ("config schema node", nodes)] {
        let output = Command::new(env!("CARGO_BIN_EXE_cygnet")).args(command.split(' ')).output().unwrap();
        texts.push("nmae = 'lb1'".to_owned());
        let errors = validator::errors(&serde_json::from_slice(&output.stdout).unwrap(), &texts);
        assert!(matches!(&errors[..], [only] if only.contains("nmae")), "{errors:#?}");
    }
}
