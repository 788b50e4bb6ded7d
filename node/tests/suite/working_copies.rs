//! The files that an apply names are the files that run, and a copy cannot undo a change that it has missed.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod random;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use openssl::base64::encode_block;

use crate::node::{CommandOutput, Node, TEST_TIMEOUT, answer, until};

/// The hash of `secret`.
const HASH: &str = "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/";
const REFUSED: Option<i32> = Some(6);
const SOURCE: &str = "source = \"127.0.0.1\"";

fn started() -> Node {
    let mut node = Node::new(SOURCE);
    node.start();
    node
}

fn pair() -> [Node; 2] {
    let [mut lb1, mut lb2] = Node::cluster([("lb1", SOURCE), ("lb2", SOURCE)]);
    lb2.spawn();
    lb1.start();
    lb2.decides();
    [lb1, lb2]
}

fn site(node: &Node) -> String {
    format!(
        "[[site]]\nnames = ['*']\nlisten = ['{}']\ntls = false\nhttp.basic_auth = 'shared:users'\n\
         rule = [{{ respond = 200, text = 'one' }}]\n",
        node.listen()
    )
}

fn users(names: &[&str]) -> String {
    names.iter().flat_map(|name| [name, ":", HASH, "\n"]).collect()
}

/// Writes the cluster file and the password file into a directory.
fn check_out(directory: &Path, text: &str, names: &[&str]) -> PathBuf {
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join("cluster.toml"), text).unwrap();
    fs::write(directory.join("users"), users(names)).unwrap();
    directory.to_owned()
}

fn edit(file: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(file, text.replacen(from, to, 1)).unwrap();
}

/// Runs `cygnet config WORDS PATH` as this user.
fn config(node: &Node, user: &str, words: &str, path: &Path) -> CommandOutput {
    let mut command = node.question(&["config"]);
    command.args(words.split(' ')).args(Some(path).filter(|path| *path != Path::new("")));
    answer(command.env("SUDO_USER", user))
}

#[track_caller]
fn succeeds(node: &Node, user: &str, words: &str, path: &Path) {
    let ran = config(node, user, words, path);
    assert!(ran.ok(), "{ran:?}");
}

#[track_caller]
fn is_refused(node: &Node, user: &str, words: &str, path: &Path) -> String {
    let before = running(node);
    let ran = config(node, user, words, path);
    assert_eq!(ran.code, REFUSED, "{ran:?}");
    assert_eq!(running(node), before);
    let printed = ran.out + &ran.err;
    assert!(!printed.contains(HASH), "{printed}");
    printed
}

fn running(node: &Node) -> String {
    let shown = node.cygnet(&["config", "show", "--agreed"]);
    assert!(shown.ok(), "{shown:?}");
    shown.out
}

fn logs_in(node: &Node, user: &str) -> bool {
    let mut stream = TcpStream::connect(node.listen()).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let credentials = encode_block(format!("{user}:secret").as_bytes());
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Basic {credentials}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    assert!([b"HTTP/1.1 200", b"HTTP/1.1 401"].contains(&&start), "{}", start.escape_ascii());
    start.ends_with(b"200")
}

const APPLY: &str = "apply --yes --wait";
const OWN: &str = "";

#[test]
fn a_job_removes_the_user_that_it_has_added_from_any_kind_of_directory() {
    let node = started();
    for directories in [["run1", "run2", "run3"], ["reused"; 3], ["anew"; 3]] {
        for (directory, names) in directories.iter().zip([&["anna"][..], &["anna", "guest"], &["anna"]]) {
            if *directory == "anew" {
                let _ = fs::remove_dir_all(node.path(directory));
            }
            let file = check_out(&node.path(directory), &site(&node), names).join("cluster.toml");
            succeeds(&node, "job", APPLY, &file);
            assert_eq!(logs_in(&node, "guest"), names.contains(&"guest"), "{directory}");
        }
    }
}

#[test]
fn a_reused_directory_is_refused_after_another_change_unless_its_files_win() {
    let node = started();
    let job = check_out(&node.path("job"), &site(&node), &["anna", "guest"]);
    succeeds(&node, "job", APPLY, &job);
    let other = check_out(&node.path("other"), &site(&node), &["anna", "carl"]);
    succeeds(&node, "bob", APPLY, &other);
    for words in [APPLY, "apply --yes --force", "apply --dry-run"] {
        let printed = is_refused(&node, "job", words, &job);
        assert!(
            printed.contains("has missed v2 by bob@") && printed.contains("added carl; removed guest"),
            "{printed}"
        );
    }
    succeeds(&node, "job", "apply --yes --overwrite", &job);
    assert!(logs_in(&node, "guest") && !logs_in(&node, "carl"));

    // The option waives nothing else.
    edit(&other.join("cluster.toml"), "names = ['*']", "name = 'renamed'\nnames = ['*']");
    assert!(!is_refused(&node, "bob", "apply --yes --overwrite", &other).contains("has missed"));

    // The same path, but a new checkout.
    fs::remove_dir_all(&other).unwrap();
    succeeds(&node, "bob", APPLY, &check_out(&other, &site(&node), &["dora"]));
}

#[test]
fn the_other_nodes_copy_is_refused_and_an_update_keeps_both_edits() {
    let [lb1, lb2] = pair();
    let own = Path::new(OWN);
    for node in [&lb1, &lb2] {
        check_out(&node.path(""), &site(&lb1), &["anna", "guest"]);
    }
    succeeds(&lb1, "anna", APPLY, own);
    let policy = "policy = [{ path = '/admin', allow_clients = '10.0.0.0/8' }]\n";
    fs::write(lb1.path("cluster.toml"), site(&lb1) + policy).unwrap();
    fs::write(lb1.path("users"), users(&["anna", "carl"])).unwrap();
    succeeds(&lb1, "anna", APPLY, own);
    assert!(!lb2.cygnet(&["status"]).out.contains("edited"));
    is_refused(&lb2, "bob", APPLY, own);

    edit(&lb2.path("cluster.toml"), "'one'", "'two'");
    fs::write(lb2.path("users"), users(&["anna", "guest", "dora"])).unwrap();
    for path in [own, &lb2.path("cluster.toml")] {
        let printed = is_refused(&lb2, "bob", APPLY, path);
        for expected in ["has missed v2 by anna@", "/admin", "removed guest", "cygnet config update"] {
            assert!(printed.contains(expected), "{expected}: {printed}");
        }
    }
    succeeds(&lb2, "bob", "update", own);
    assert_eq!(
        fs::read_to_string(lb2.path("cluster.toml")).unwrap(),
        site(&lb1).replace("one", "two") + policy
    );
    assert_eq!(fs::read_to_string(lb2.path("users")).unwrap(), users(&["anna", "dora", "carl"]));
    succeeds(&lb2, "bob", APPLY, own);
    assert!(running(&lb1).contains("/admin") && running(&lb1).contains("'two'"));
}

#[test]
fn a_conflict_keeps_both_sides_and_cannot_be_applied() {
    let node = started();
    let [ours, theirs] = ["ours", "theirs"].map(|name| check_out(&node.path(name), &site(&node), &["anna"]));
    succeeds(&node, "anna", APPLY, &ours);
    for (copy, text) in [(&ours, "'mine'"), (&theirs, "'his'")] {
        edit(&copy.join("cluster.toml"), "'one'", text);
        edit(&copy.join("users"), "\n", &format!(":{text}\n"));
    }
    succeeds(&node, "bob", APPLY, &theirs);
    let updated = config(&node, "anna", "update", &ours);
    assert!(updated.code == Some(1) && updated.err.contains("conflicts with v2"), "{updated:?}");
    for name in ["cluster.toml", "users"] {
        assert!(!config(&node, "anna", "apply --yes --overwrite", &ours).ok());
        let marked = fs::read_to_string(ours.join(name)).unwrap();
        assert!(marked.contains("'mine'") && marked.contains("'his'"), "{marked}");
        let kept = marked
            .split_inclusive('\n')
            .filter(|line| !line.starts_with(['<', '=', '>']) && !line.contains("'his'"));
        fs::write(ours.join(name), kept.collect::<String>()).unwrap();
    }
    succeeds(&node, "anna", APPLY, &ours);
    assert!(running(&node).contains("'mine'"));
}

#[test]
fn a_members_own_files_are_no_fresh_checkout_and_an_update_fetches_them() {
    let node = started();
    let own = Path::new(OWN);
    succeeds(&node, "job", APPLY, &check_out(&node.path("job"), &site(&node), &["anna"]));
    check_out(&node.path(""), &site(&node).replace("one", "old"), &["anna", "guest"]);
    assert!(is_refused(&node, "bob", APPLY, own).contains("does not know from which version"));

    for name in ["cluster.toml", "users"] {
        fs::remove_file(node.path(name)).unwrap();
    }
    succeeds(&node, "bob", "update", own);
    assert_eq!(fs::read_to_string(node.path("users")).unwrap(), users(&["anna"]));
    fs::write(node.path("users"), users(&["carl"])).unwrap();
    succeeds(&node, "bob", APPLY, own);
    assert!(logs_in(&node, "carl") && !logs_in(&node, "anna"));
}

#[test]
fn an_update_names_a_file_that_was_written_before_the_first_update() {
    let node = started();
    let own = Path::new(OWN);
    succeeds(&node, "job", APPLY, &check_out(&node.path("job"), &site(&node), &["anna", "bob"]));
    fs::write(node.path("users"), users(&["anna"])).unwrap();
    let first = config(&node, "anna", "update", own);
    assert!(!first.ok() && format!("{first:?}").contains("move it away"), "{first:?}");

    fs::remove_file(node.path("users")).unwrap();
    succeeds(&node, "anna", "update", own);
    assert_eq!(fs::read_to_string(node.path("users")).unwrap(), users(&["anna", "bob"]));
}

#[test]
fn an_update_writes_no_file_that_only_the_cluster_has_named() {
    let node = started();
    let ours = check_out(&node.path("ours"), &site(&node), &["anna"]);
    succeeds(&node, "anna", APPLY, &ours);
    let outside = node.path("etc/page");
    fs::create_dir(node.path("etc")).unwrap();
    let pages = format!("http.pages = {{ 502 = 'shared:{}', 503 = 'shared:.hidden' }}\n", outside.display());
    let theirs = check_out(&node.path("theirs"), &(site(&node) + &pages), &["anna"]);
    for page in [&outside, &theirs.join(".hidden")] {
        fs::write(page, "page\n").unwrap();
    }
    succeeds(&node, "bob", APPLY, &theirs);
    // As if that had come from another machine, and this one had another file at the path.
    fs::remove_dir_all(node.path("etc")).unwrap();
    fs::create_dir(node.path("etc")).unwrap();
    fs::write(&outside, "something else\n").unwrap();
    succeeds(&node, "anna", "update", &ours);
    assert!(is_refused(&node, "anna", APPLY, &ours).contains("does not have the content"));
    assert!(!config(&node, "anna", "update", &ours).ok());
    assert_eq!(fs::read_to_string(&outside).unwrap(), "something else\n");
    assert!(!ours.join(".hidden").exists());
}

#[test]
fn a_copy_from_show_has_a_base_and_its_digests_hide_no_edit() {
    let node = started();
    let job = check_out(&node.path("job"), &site(&node), &["anna", "guest"]);
    succeeds(&node, "job", APPLY, &job);
    let show_into = |file: &Path| {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        assert!(
            node.question(&["config", "show"])
                .stdout(File::create(file).unwrap())
                .status()
                .unwrap()
                .success()
        );
    };
    let copy = node.path("home/copy.toml");
    show_into(&copy);
    fs::write(job.join("users"), users(&["anna"])).unwrap();
    succeeds(&node, "job", APPLY, &job);
    edit(&copy, "'one'", "'two'");
    assert!(is_refused(&node, "bob", APPLY, &copy).contains("removed guest"));
    succeeds(&node, "bob", "update", &copy);
    succeeds(&node, "bob", APPLY, &copy);
    assert!(!logs_in(&node, "guest") && running(&node).contains("'two'"));

    show_into(&job.join("cluster.toml"));
    fs::write(job.join("users"), users(&["carl"])).unwrap();
    edit(&job.join("cluster.toml"), "'two'", "'three'");
    succeeds(&node, "job", APPLY, &job);
    assert!(logs_in(&node, "carl") && !logs_in(&node, "anna"));
}

#[test]
fn a_rollback_or_a_trial_that_lets_a_removed_user_back_in_needs_force() {
    let node = started();
    let none = Path::new("");
    let copy = check_out(&node.path("copy"), &site(&node), &["anna", "guest"]);
    succeeds(&node, "anna", APPLY, &copy);
    fs::write(copy.join("users"), users(&["anna"])).unwrap();
    assert!(is_refused(&node, "anna", "apply --yes --confirm-within 1h", &copy).contains("passwords: guest"));
    succeeds(&node, "anna", APPLY, &copy);
    assert!(is_refused(&node, "anna", "rollback --yes", none).contains("passwords: guest"));
    assert!(!logs_in(&node, "guest"));
    succeeds(&node, "anna", "rollback --yes --force", none);
    assert!(logs_in(&node, "guest"));
    succeeds(&node, "anna", "rollback --yes", none);
}

#[test]
fn an_edit_can_be_corrected_after_ones_own_rollback_but_not_after_anothers() {
    let node = started();
    let none = Path::new("");
    let copy = check_out(&node.path("copy"), &site(&node), &["anna"]);
    let file = copy.join("cluster.toml");
    succeeds(&node, "anna", APPLY, &copy);
    edit(&file, "'one'", "'tow'");
    succeeds(&node, "anna", "apply --yes --confirm-within 1s", &copy);
    until("the trial ends", || running(&node).contains("'one'"));
    edit(&file, "'tow'", "'twoo'");
    succeeds(&node, "anna", APPLY, &copy);
    succeeds(&node, "anna", "rollback --yes", none);
    edit(&file, "'twoo'", "'two'");
    succeeds(&node, "anna", APPLY, &copy);
    succeeds(&node, "bob", "rollback --yes", none);
    assert!(is_refused(&node, "anna", APPLY, &copy).contains("by bob@"));
}

#[test]
fn a_base_stored_by_0_5_still_protects_a_removal() {
    let mut node = started();
    let old = check_out(&node.path("old"), &site(&node), &["anna", "guest"]);
    succeeds(&node, "anna", APPLY, &old);
    let digest = running(&node).split_once("users#").unwrap().1[..32].to_owned();
    succeeds(&node, "bob", APPLY, &check_out(&node.path("new"), &site(&node), &["anna"]));
    node.terminate();
    let stored = serde_json::json!([{ "path": old.join("users"), "digest": digest }]);
    fs::write(node.path("state/sources.json"), stored.to_string()).unwrap();
    node.start();
    assert!(is_refused(&node, "anna", APPLY, &old).contains("removed guest"));
}

#[test]
fn many_edits_of_a_large_shared_file_leave_little_memory_behind() {
    /// The history, its snapshot and the log have up to 32 MiB each.
    const RESIDENT_KB_MAX: u64 = 160 * 1024;
    let node = started();
    let copy = check_out(&node.path("copy"), &site(&node), &[]);
    for first in 0..20 {
        let lines: String = (first..first + 40_000).map(|user| format!("user{user}:{HASH}\n")).collect();
        fs::write(copy.join("users"), lines).unwrap();
        succeeds(&node, "job", APPLY, &copy);
    }
    let status = format!("/proc/{}/status", node.processes()[0]);
    until("the memory is given back", || {
        let status = fs::read_to_string(&status).unwrap();
        let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        resident.trim_end_matches("kB").trim().parse::<u64>().unwrap() < RESIDENT_KB_MAX
    });
}
