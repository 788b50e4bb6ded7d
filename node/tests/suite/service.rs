//! A node as a systemd service: its exit status, its journal output, and its process name.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use crate::node::{Node, Servers, until};

/// Makes the node treat its log output as the journal, as under systemd.
fn with_journal(node: &mut Node) {
    let log = node.path("log");
    node.spawn_with(|command: &mut Command| {
        let log = fs::metadata(log).unwrap();
        command.env("JOURNAL_STREAM", format!("{}:{}", log.dev(), log.ino()));
    });
}

#[test]
fn an_invalid_node_file_is_logged_to_the_journal_and_prevents_restarts() {
    let mut node = Node::new("colour = \"red\"");
    with_journal(&mut node);
    assert_eq!(node.ended().code(), Some(78), "{}", node.log());
    let said = node.log();
    assert!(
        said.contains("colour: unknown key") && said.lines().all(|line| line.starts_with("<3>")),
        "{said}"
    );
    node.write("");
    with_journal(&mut node);
    node.decides();
    assert!(node.log().lines().any(|line| line.starts_with("<6> INFO lb1")), "{}", node.log());
}

#[test]
fn an_upgraded_process_keeps_its_name_and_reports_an_unapplied_cluster_file() {
    let servers = Servers::start(["s1"]);
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let text = node.service(&servers);
    node.apply(&text);
    fs::write(node.path("cluster.toml"), format!("{text}max = 7\n")).unwrap();
    let upgraded = node.cygnet(&["upgrade"]);
    assert!(upgraded.ok(), "{upgraded:?} {}", node.log());
    until("it is told", || {
        node.cygnet(&["events"]).out.contains("differs from the configuration of the cluster")
    });
    let named =
        |pid: u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "cygnet\n");
    until("those before have ended", || node.processes().len() == 1);
    assert!(node.processes().into_iter().all(named));
}
