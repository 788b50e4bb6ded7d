//! A change fails for a bad local file on any node.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs;
use std::process::Command;

use crate::node::{Node, Servers};

const PASSWORDS: &str = "anna:$apr1$cygnet$s9m4ApL4hthofIckqFq0U0\n";

#[test]
fn an_apply_and_a_rollback_fail_for_a_password_file_that_is_empty_on_the_other_node() {
    let servers = Servers::start(["s1"]);
    let lines = "source = \"127.0.0.1\"";
    let [mut lb1, mut lb2] = Node::cluster([("lb1", lines), ("lb2", lines)]);
    // The path names another file for each node, as it does on two machines.
    for node in [&mut lb2, &mut lb1] {
        fs::write(node.path("users"), PASSWORDS).unwrap();
        let directory = node.path("");
        node.spawn_with(|command: &mut Command| _ = command.current_dir(directory));
    }
    lb1.decides();
    let text = |max: u32| {
        let keys =
            format!("max = {max}\nhttp = {{ balance = 'request', basic_auth = '/proc/self/cwd/users' }}");
        lb1.service(&servers).replace("[[service.server]]", &format!("{keys}\n[[service.server]]"))
    };
    lb1.force_apply(&text(1));
    fs::write(lb2.path("users"), "").unwrap();
    fs::write(lb1.path("next.toml"), text(2)).unwrap();
    let next = lb1.path("next.toml").display().to_string();
    for command in [&["config", "apply", &next][..], &["config", "rollback"]] {
        let output = lb1.cygnet(&[command, &["--yes", "--force", "--wait"]].concat());
        assert_eq!(output.code, Some(3), "{output:?}");
        assert!(output.err.contains("on lb2, /proc/self/cwd/users is empty"), "{output:?}");
    }
}
