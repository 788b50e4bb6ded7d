//! The line of `cygnet status` about a `cluster.toml` that was edited and not applied.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use cygnet_ha::state::configuration::HISTORY_VERSIONS;

use crate::node::{Node, Servers, answer, signal, until};

const EDITED: &str = "was edited and not applied";

fn reports_edit(node: &Node) -> bool {
    node.cygnet(&["status"]).out.contains(EDITED)
}

#[test]
fn an_edit_is_a_note_and_a_stale_copy_is_none() {
    let servers = Servers::start(["s1"]);
    let lines = "source = \"127.0.0.1\"";
    let [mut lb1, mut lb2] = Node::cluster([("lb1", lines), ("lb2", lines)]);
    lb2.spawn();
    lb1.start();
    let first = lb1.service(&servers);
    let second = format!("{first}max = 7\n");
    lb1.apply(&first);
    fs::write(lb2.path("cluster.toml"), format!("# the copy of lb2\n{first}")).unwrap();
    lb1.apply(&second);
    until("both are healthy", || {
        [&lb1, &lb2].iter().all(|node| node.cygnet(&["status", "--check"]).out.contains("v2 in sync"))
    });
    assert!(!reports_edit(&lb1) && !reports_edit(&lb2));

    let file = lb1.path("cluster.toml");
    let edited = format!("{first}max = 8\n");
    for text in [&edited, "[[service", &first] {
        fs::write(&file, text).unwrap();
        // As a restored backup has it.
        File::open(&file).unwrap().set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
        signal("HUP", lb1.processes()[0]);
        let status = lb1.cygnet(&["status", "--check"]);
        assert!(status.ok() && status.out.starts_with("OK ") && status.out.contains(EDITED), "{status:?}");
        assert!(status.out.contains(&format!("cygnet config apply {}", file.display())), "{status:?}");
    }
    assert!(!reports_edit(&lb2));
    assert!(lb1.cygnet(&["config", "show"]).out.contains("max = 7"), "SIGHUP applies nothing");
    lb1.apply(&edited);
    assert!(!reports_edit(&lb1));
}

#[test]
fn a_copy_that_is_older_than_the_history_is_no_edit() {
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let text = node.service(&Servers::start(["s1"]));
    (0..=HISTORY_VERSIONS).for_each(|count| node.apply(&format!("{text}max = {}\n", count + 1)));
    let file = node.path("cluster.toml");
    fs::write(&file, format!("{text}max = 1\n")).unwrap();
    File::open(&file).unwrap().set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
    until("the copy counts as stale", || !reports_edit(&node));
    fs::write(&file, format!("{text}max = 99\n")).unwrap();
    assert!(reports_edit(&node));
}

#[test]
fn a_stale_directory_is_no_edit_and_applying_it_warns() {
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let text = node.service(&Servers::start(["s1"]));
    let apply = |user: &str, path: &str, option: &str| {
        let mut command = node.question(&["config", "apply", option, node.path(path).to_str().unwrap()]);
        answer(command.env("SUDO_USER", user))
    };
    fs::write(node.path("web.toml"), format!("{text}max = 7\n")).unwrap();
    assert!(apply("anna", "", "--yes").ok());
    let copy = node.cygnet(&["config", "show"]).out;
    for edit in ["max = 8", "max = 8\nweight = 3"] {
        fs::write(node.path("copy"), copy.replace("max = 7", edit)).unwrap();
        let applied = apply("bob", "copy", "--yes");
        assert!(applied.ok() && !applied.err.contains("stale"), "{applied:?}");
    }
    fs::write(node.path(".web.toml.swp"), "").unwrap();
    assert!(!reports_edit(&node));

    for (lines, is_stale) in
        [("max = 7", true), ("max = 7\nweight = 3", true), ("max = 9\nweight = 3", false)]
    {
        fs::write(node.path("web.toml"), format!("{text}{lines}\n")).unwrap();
        let tried = apply("anna", "", "--dry-run");
        assert_eq!(
            tried.err.contains("may be stale: it undoes changes to service web"),
            is_stale,
            "{tried:?}"
        );
    }

    assert!(apply("anna", "", "--yes").ok());
    fs::write(node.path("shop.toml"), text.replace("web", "shop").replace(":8080", ":8081")).unwrap();
    assert!(apply("anna", "", "--yes").ok() && !reports_edit(&node));
    fs::remove_file(node.path("shop.toml")).unwrap();
    assert!(reports_edit(&node), "a removal is an edit, although it restores an earlier version");
}
