//! `cygnet backup` and `cygnet restore` on members. The lab loses a whole pair (`day/lost_pair.md`).
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs;
use std::thread;

use serde_json::Value;

use crate::node::{Node, Servers, until};

/// Takes backups until `change` has returned, up to eight. `take` gets the number of each; the result is their count.
pub(crate) fn during(change: impl FnOnce() + Send, take: impl Fn(usize)) -> usize {
    thread::scope(|scope| {
        let changes = scope.spawn(change);
        let mut count = 0;
        while count == 0 || (count < 8 && !changes.is_finished()) {
            take(count);
            count += 1;
        }
        count
    })
}

#[test]
fn backups_during_a_stream_of_changes_restore_to_committed_versions() {
    let servers = Servers::start(["s1"]);
    let [mut lb1, mut lb2] = Node::cluster([("lb1", ""), ("lb2", "")]);
    lb2.spawn();
    lb1.start();
    let service = lb1.service(&servers);
    let text =
        |version: u64| service.replace("[[service.server]]", &format!("max = {version}\n[[service.server]]"));
    lb1.force_apply(&text(1));
    until("the first version on lb2", || lb2.cygnet(&["config", "show"]).out == text(1));
    let folder = tempfile::tempdir().unwrap();
    let file = |number: usize| format!("{}/{number}", folder.path().display());
    let count = during(
        || (2..=12).for_each(|version| lb1.force_apply(&text(version))),
        |number| {
            let taken = lb2.cygnet(&["backup", &file(number)]);
            assert!(taken.ok(), "{taken:?}");
        },
    );

    for number in 0..count {
        for node in [&mut lb1, &mut lb2] {
            node.kill();
            fs::remove_dir_all(node.path("state")).unwrap();
        }
        let restored = lb2.cygnet(&["restore", &file(number), "--json"]);
        assert!(restored.ok(), "{restored:?}");
        let version = serde_json::from_str::<Value>(&restored.out).unwrap()["version"].as_u64().unwrap();
        lb2.start();
        lb1.start();
        for node in [&lb1, &lb2] {
            until("the committed text", || node.cygnet(&["config", "show"]).out == text(version));
        }
        assert_eq!(
            lb1.cygnet(&["config", "show", "--version", "1"]).out,
            text(1),
            "the history is there too"
        );
        let _ = fs::remove_file(lb2.path("cluster.toml"));
    }
}
