//! The line of `cygnet status` about a `cluster.toml` that was edited and not applied.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::symlink;
use std::time::{Duration, SystemTime};

use cygnet_ha::state::configuration::HISTORY_VERSIONS;

use crate::node::{Node, Servers, answer, own_address, signal, until};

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
    fs::write(lb2.path("cluster.toml"), &first).unwrap();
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
        assert!(
            status.out.contains(&format!("cygnet config apply {}", file.parent().unwrap().display())),
            "{status:?}"
        );
    }
    assert!(!reports_edit(&lb2));
    assert!(lb1.cygnet(&["config", "show"]).out.contains("max = 7"), "SIGHUP applies nothing");
    lb1.apply(&edited);
    assert!(!reports_edit(&lb1));
}

#[test]
fn a_copy_that_is_older_than_the_history_is_no_edit_and_can_be_updated() {
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let text = node.service(&Servers::start(["s1"]));
    node.apply(&text);
    let elsewhere = node.path("elsewhere");
    for count in 0..=HISTORY_VERSIONS {
        fs::write(&elsewhere, format!("{text}max = {}\n", count + 1)).unwrap();
        assert!(node.cygnet(&["config", "apply", "--yes", elsewhere.to_str().unwrap()]).ok());
    }
    assert!(!reports_edit(&node));
    let refused = node.cygnet(&["config", "apply", "--yes"]);
    assert!(refused.err.contains("more changes than the history keeps"), "{refused:?}");
    assert!(node.cygnet(&["config", "update"]).ok());
    assert_eq!(fs::read(node.path("cluster.toml")).unwrap(), fs::read(&elsewhere).unwrap());
    fs::write(node.path("cluster.toml"), &text).unwrap();
    assert!(reports_edit(&node));
}

#[test]
fn the_removal_of_a_file_is_an_edit_although_it_restores_an_earlier_version() {
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let text = node.service(&Servers::start(["s1"]));
    fs::write(node.path("web.toml"), &text).unwrap();
    apply_directory(&node, "");
    fs::write(node.path("shop.toml"), text.replace("web", "shop").replace(":8080", ":8081")).unwrap();
    apply_directory(&node, "");
    fs::write(node.path(".web.toml.swp"), "").unwrap();
    assert!(!reports_edit(&node));
    fs::remove_file(node.path("shop.toml")).unwrap();
    assert!(reports_edit(&node));
}

/// A member whose directory has a site with the shared lists `one` and `two`, and the local list `own`.
fn member_with_lists() -> Node {
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let site = format!(
        "[[site]]\nnames = ['a.test']\nlisten = ['{}']\ntls = false\n\
         rule = [{{ clients = ['shared:one', 'shared:two', 'file:{}'], respond = 403 }}, {{ respond = 200 }}]\n",
        node.listen(),
        node.path("own").display()
    );
    fs::write(node.path("site.toml"), site).unwrap();
    for list in ["one", "two", "own"] {
        fs::write(node.path(list), "10.0.0.1\n").unwrap();
    }
    apply_directory(&node, "");
    node
}

fn apply_directory(node: &Node, directory: &str) -> String {
    let applied = node.cygnet(&["config", "apply", "--yes", node.path(directory).to_str().unwrap()]);
    assert!(applied.ok(), "{applied:?}");
    applied.out + &applied.err
}

#[test]
fn an_outdated_source_is_no_edit_and_may_be_replaced_by_hand() {
    let node = member_with_lists();
    fs::create_dir(node.path("other")).unwrap();
    fs::copy(node.path("site.toml"), node.path("other/site.toml")).unwrap();
    fs::write(node.path("other/one"), "10.0.0.2\n").unwrap();
    assert!(apply_directory(&node, "other").contains("~ file one"));
    assert!(!reports_edit(&node));

    // The node notices the copy, so the edit may then undo the other source's change.
    fs::copy(node.path("other/one"), node.path("one")).unwrap();
    assert!(!reports_edit(&node));
    fs::write(node.path("one"), "10.0.0.5\n").unwrap();
    fs::write(node.path("two"), "10.0.0.4\n").unwrap();
    let both = format!("one, {} were edited", node.path("two").display());
    until("both edits are named", || node.cygnet(&["status"]).out.contains(&both));
    assert!(apply_directory(&node, "").contains("~ file one"));
}

#[test]
fn a_reload_of_a_member_fails_while_an_edit_waits() {
    let node = member_with_lists();
    assert!(node.cygnet(&["reload", "--upgrade"]).ok());
    fs::write(node.path("one"), "10.0.0.2\n").unwrap();
    let reloaded = node.cygnet(&["reload", "--upgrade"]);
    assert!(reloaded.code == Some(3) && reloaded.err.contains("cygnet config apply"), "{reloaded:?}");
}

#[test]
fn apply_without_a_path_applies_the_edit_of_a_member_but_no_outdated_copy() {
    let mut node = Node::new("source = \"127.0.0.1\"");
    let stopped = node.cygnet(&["config", "apply", "--yes"]);
    assert!(!stopped.ok() && stopped.err.contains("is it running"), "{stopped:?}");
    node.start();
    let apply = || node.cygnet(&["config", "apply", "--yes"]);
    let missing = apply();
    assert!(missing.code == Some(2) && missing.err.contains("no cluster file"), "{missing:?}");

    let text = node.service(&Servers::start(["s1"]));
    fs::write(node.path("cluster.toml"), format!("{text}max = 7\n")).unwrap();
    assert_eq!(node.cygnet(&["reload", "--upgrade"]).code, Some(3));
    assert!(apply().ok());
    fs::write(node.path("cluster.toml"), format!("{text}max = 8\n")).unwrap();
    assert!(node.cygnet(&["config", "check"]).ok());
    assert_eq!(node.cygnet(&["reload"]).code, Some(6));
    assert!(apply().ok() && node.cygnet(&["config", "show"]).out.contains("max = 8"));

    fs::write(node.path("elsewhere"), format!("{text}max = 9\n")).unwrap();
    assert!(node.cygnet(&["config", "apply", "--yes", node.path("elsewhere").to_str().unwrap()]).ok());
    let outdated = apply();
    assert!(outdated.code == Some(6) && outdated.err.contains("has missed"), "{outdated:?}");
}

#[test]
fn apply_without_a_path_sends_shared_files_and_warns_of_an_edited_node_file() {
    let node = member_with_lists();
    fs::write(node.path("one"), "10.0.0.2\n").unwrap();
    let applied = node.cygnet(&["config", "apply", "--yes"]);
    assert!(applied.ok() && applied.out.contains("~ file one") && applied.err.is_empty(), "{applied:?}");

    let node_file = fs::read_to_string(node.path("node.toml")).unwrap();
    fs::write(node.path("node.toml"), format!("priority = 77\n{node_file}")).unwrap();
    let applied = node.cygnet(&["config", "apply", "--yes"]);
    assert!(applied.ok() && applied.err.contains("node.toml is not applied"), "{applied:?}");
}

#[test]
fn the_check_of_a_members_directory_fails_for_a_broken_shared_or_local_list() {
    let node = member_with_lists();
    let check = || node.cygnet(&["config", "check", node.path("").to_str().unwrap()]);
    for (list, code) in [("own", 1), ("one", 6)] {
        fs::write(node.path(list), "<html>\n").unwrap();
        let checked = check();
        assert!(
            checked.code == Some(code) && checked.err.contains(&format!("{list}: line 1")),
            "{checked:?}"
        );
        fs::write(node.path(list), "10.0.0.1\n").unwrap();
        assert!(check().ok());
    }
}

#[test]
fn a_member_reads_its_whole_directory() {
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    node.apply(&node.service(&Servers::start(["s1"])));
    fs::create_dir(node.path("conf.d")).unwrap();
    let more =
        format!("[[service]]\nname = 'more'\nlisten = ['{}:9009']\nservers = ['127.0.0.1:1']", own_address());
    fs::write(node.path("conf.d/more.toml"), more).unwrap();
    assert_eq!(node.cygnet(&["reload", "--upgrade"]).code, Some(3));
    let applied = node.cygnet(&["config", "apply", "--yes"]);
    assert!(applied.ok() && applied.out.contains("+ service more"), "{applied:?}");
}

#[test]
fn apply_without_a_path_takes_a_shared_file_that_the_node_cannot_read() {
    let node = member_with_lists();
    // Only a process that runs in the folder `private` finds the target of this link.
    fs::create_dir(node.path("private")).unwrap();
    fs::write(node.path("private/edited"), "10.0.0.2\n").unwrap();
    fs::remove_file(node.path("one")).unwrap();
    symlink("/proc/self/cwd/edited", node.path("one")).unwrap();
    assert!(!reports_edit(&node));
    let applied = answer(node.question(&["config", "apply", "--yes"]).current_dir(node.path("private")));
    assert!(applied.ok() && applied.out.contains("~ file one"), "{applied:?}");
}

#[test]
fn a_member_reports_a_local_file_whose_edit_it_cannot_use() {
    let node = member_with_lists();
    fs::write(node.path("own"), "no address\n").unwrap();
    let applied = node.cygnet(&["config", "apply", "--yes"]);
    assert!(applied.code == Some(3) && applied.err.contains("is unusable"), "{applied:?}");
    until("an upgrade would name it", || node.cygnet(&["upgrade", "--dry-run"]).out.contains("unusable"));
    fs::write(node.path("own"), "10.0.0.2\n").unwrap();
    let repaired = node.cygnet(&["reload", "--upgrade"]);
    assert!(repaired.ok() && !repaired.out.contains("unusable"), "{repaired:?}");

    fs::write(node.path("own"), "no address\n").unwrap();
    // The second reload goes to the process that the first one has started.
    for _ in 0..2 {
        let reloaded = node.cygnet(&["reload", "--upgrade"]);
        assert!(reloaded.code == Some(3) && reloaded.err.contains("/own"), "{reloaded:?}");
    }
    fs::write(node.path("own"), "10.0.0.3\n").unwrap();
    assert!(node.cygnet(&["reload", "--upgrade"]).ok());
}

#[test]
fn a_member_moves_a_service_to_a_port_in_use_only_by_force() {
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let text = node.service(&Servers::start(["s1"]));
    node.apply(&text);
    let dry_run = |text: &str| {
        fs::write(node.path("cluster.toml"), text).unwrap();
        node.cygnet(&["config", "apply", "--dry-run"])
    };
    let free =
        format!("[[service]]\nname = 'more'\nlisten = ['{}:9009']\nservers = ['127.0.0.1:1']", own_address());
    let beside = dry_run(&format!("{text}{free}"));
    assert_eq!(beside.code, Some(3), "its own port is no obstacle: {beside:?}");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let tried = dry_run(&text.replace(&node.listen().to_string(), &address));
    for refused in [tried, node.cygnet(&["config", "diff"]), node.cygnet(&["config", "apply", "--yes"])] {
        assert!(
            refused.code == Some(6) && refused.err.contains(&format!("cannot listen on {address}")),
            "{refused:?}"
        );
    }
    assert_eq!(node.ask().unwrap(), "s1");
    let forced = node.cygnet(&["config", "apply", "--yes", "--force"]);
    assert!(forced.ok() && forced.out.contains("overridden by --force"), "{forced:?}");
    // The port is no worse now.
    let again = node.cygnet(&["config", "apply", "--yes"]);
    assert!(again.ok() && again.out.contains("cannot serve web"), "{again:?}");
}

#[test]
fn apply_reports_the_local_file_and_the_port_that_only_the_other_node_cannot_use() {
    let lines = "source = \"127.0.0.1\"";
    let [mut lb1, mut lb2] = Node::cluster([("lb1", lines), ("lb2", lines)]);
    // The path of the list leads into each node's own directory.
    for node in [&mut lb1, &mut lb2] {
        let directory = node.path("");
        fs::write(directory.join("own"), "10.0.0.1\n").unwrap();
        node.spawn_with(|command| _ = command.current_dir(directory));
    }
    lb1.decides();
    let site = |address: SocketAddr| {
        format!(
            "[[site]]\nnames = ['a.test']\nlisten = ['{address}']\ntls = false\n\
             rule = [{{ clients = 'file:/proc/self/cwd/own', respond = 403 }}, {{ respond = 200 }}]\n"
        )
    };
    let text = site(lb1.listen());
    lb1.apply(&text);
    fs::write(lb2.path("own"), "no address\n").unwrap();
    let applied = lb1.try_apply(&text);
    assert!(applied.code == Some(3) && applied.err.contains("on lb2, a file"), "{applied:?}");
    assert!(!applied.err.contains("on lb1"), "{applied:?}");

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    fs::write(lb1.path("cluster.toml"), site(address)).unwrap();
    let printed = lb1.cygnet(&["config", "apply", "--dry-run"]).err;
    assert!(printed.contains(&format!("lb2 cannot listen on {address}")), "{printed}");
}

#[test]
fn an_apply_that_changes_nothing_names_the_node_whose_files_it_could_not_check() {
    let lines = "source = \"127.0.0.1\"";
    let [mut lb1, _stopped, mut witness] = Node::cluster([("lb1", lines), ("lb2", lines), ("witness", "")]);
    witness.spawn();
    lb1.start();
    let text = lb1.service(&Servers::start(["s1"]));
    lb1.apply(&text);
    let applied = lb1.try_apply(&text);
    assert!(applied.ok() && applied.err.contains("files of lb2 were not checked"), "{applied:?}");
    assert!(!applied.err.contains("witness"), "{applied:?}");
}
