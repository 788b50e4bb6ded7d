use serde_json::Value;

use super::fake::{CLUSTER, NODE};
use super::{Closed, Served, Terminal, run, run_into, run_on};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::base::exit::Exit;

/// The running configuration with one weight changed.
fn changed() -> String {
    format!("{CLUSTER}weight = 3\n")
}

#[test]
fn valid_files_pass_the_check() {
    let served = Served::start();
    // This interface and this address exist everywhere.
    let here = NODE.replace("eth0", "lo").replace("10.0.0.1", "127.0.0.1");
    let node = served.file("n.toml", &here);
    let cluster = served.file("c.toml", CLUSTER);
    let ran = run(&served, &["config", "check", &node, &cluster]);
    let expected = format!(
        "{node}: ok, node lb1 of cluster demo\n{cluster}: ok, cluster file, virtual addresses: 1, services: 1\n"
    );
    assert_eq!((ran.exit, ran.out), (Exit::Ok, expected));
    let json: Value =
        serde_json::from_str(&run(&served, &["config", "check", &node, "-o", "json"]).out).unwrap();
    assert_eq!(json["ok"], true);
    let elsewhere = NODE.replace("eth0", "ens18").replace("10.0.0.1", "192.0.2.7");
    let other = served.file("o.toml", &format!("countries = \"{cluster}\"\n{elsewhere}"));
    let ran = run(&served, &["config", "check", &other, &served.file("e.toml", "[defaults]")]);
    let address = "\n  note: this machine does not have the address 192.0.2.7, which is the node's own\n";
    let countries = format!("\n  note: {cluster} is no country database (");
    assert!(ran.out.contains(address) && ran.out.contains(&countries), "{}", ran.out);
    assert!(
        ran.out.contains("\n  note: this machine has no interface ens18; see `ip link`\n"),
        "{}",
        ran.out
    );
    assert!(ran.out.ends_with("\n  note: it configures nothing\n"), "{}", ran.out);
    let ran = run(&served, &["config", "check", &served.file("e.toml", "\n# a comment\n")]);
    assert!(ran.exit == Exit::Error && ran.err.contains("the file has no settings"), "{}", ran.err);
}

#[test]
fn wrong_files_are_reported_with_all_their_problems_and_lines() {
    let mut served = Served::start();
    let node = served.file("n.toml", &NODE.replace("interface =", "source = \"192.0.2.100\"\ninterface ="));
    let cluster = served.file("c.toml", CLUSTER);
    let wrong = served.file("w.toml", "[[vip]]\nname = \"x\"\n");
    // Checking files needs no node.
    served.stop();
    let ran = run(&served, &["config", "check", &node, &cluster]);
    assert_eq!(ran.exit, Exit::Error);
    assert_eq!(
        ran.err,
        format!(
            "error: the configuration has a problem\n  {node}:2:10: source: \"192.0.2.100\" is virtual (vip www): a failover would break \
             every connection to the servers; write this node's own address, or \"auto\"\n"
        )
    );
    let ran = run(&served, &["config", "check", &wrong]);
    assert_eq!((ran.exit, ran.err.lines().count()), (Exit::Error, 3), "{}", ran.err);
    let json: Value =
        serde_json::from_str(&run(&served, &["config", "check", &wrong, "-o", "json"]).out).unwrap();
    assert_eq!((&json["code"], &json["problems"][0]["line"]), (&Value::from("invalid"), &Value::from(1)));
    let ran = run(&served, &["config", "check", &cluster, &cluster]);
    assert_eq!(ran.exit, Exit::Usage);
    let ran = run(&served, &["config", "check", "/nonexistent"]);
    assert_eq!(ran.exit, Exit::Error);
    assert!(ran.err.starts_with("error: cannot read /nonexistent: No such file"), "{}", ran.err);
}

#[test]
fn a_file_that_is_no_configuration_is_not_read_whole() {
    let served = Served::start();
    let ran = run(&served, &["config", "check", "/dev/zero"]);
    assert_eq!(ran.exit, Exit::Error);
    assert!(ran.err.contains("more than 8 MiB"), "{}", ran.err);
    let latin = served.directory().join("latin.toml");
    std::fs::write(&latin, b"# \xff\n").unwrap();
    assert!(run(&served, &["config", "check", latin.to_str().unwrap()]).err.contains("not UTF-8"));
}

#[test]
fn a_difference_is_shown_and_is_exit_code_3() {
    let served = Served::start();
    let (same, other) = (served.file("s.toml", CLUSTER), served.file("o.toml", &changed()));
    let ran = run(&served, &["config", "diff", &same]);
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, "no difference from v41\n"));
    let ran = run(&served, &["config", "diff", &other]);
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (Exit::Differs, "changes from v41:\n  ~ service web, server s2: weight 1 -> 3\n")
    );
    let wrong = served.file("w.toml", "[[service]]\n");
    let ran = run(&served, &["config", "diff", &wrong]);
    assert_eq!(ran.exit, Exit::Error);
    assert!(ran.err.contains(&format!("{wrong}:1:1: service[#1].name: missing")), "{}", ran.err);
}

#[test]
fn a_changed_comment_is_no_difference_but_is_stored() {
    let served = Served::start();
    let file = served.file("c.toml", &format!("# why it is so\n{CLUSTER}"));
    let ran = run(&served, &["config", "diff", &file]);
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Differs, "only comments or layout differ from v41\n"));
    assert_eq!(run(&served, &["config", "apply", &file, "--yes"]).exit, Exit::Ok);
    assert!(run(&served, &["config", "show"]).out.starts_with("# why it is so\n[[vip]]"));
}

#[test]
fn apply_shows_the_diff_asks_for_confirmation_and_commits() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    let ran = run(&served, &["config", "apply", &file, "--dry-run"]);
    assert_eq!(ran.exit, Exit::Differs);
    assert!(ran.out.ends_with("nothing was changed (dry run)\n"), "{}", ran.out);
    let ran = run(&served, &["config", "apply", &file]);
    assert_eq!(ran.exit, Exit::Refused);
    assert_eq!(ran.err, "error: not confirmed: apply 1 change(s) to v41?\n  add --yes\n");
    let no = run_on(
        &served.socket(),
        &["config", "apply", &file],
        &Terminal { answer: Some("\n"), colour: false },
    );
    assert_eq!(no.exit, Exit::Refused);
    assert_eq!(served.node.world().versions.len(), 1, "nothing was committed so far");
    let arguments = ["config", "apply", &file, "--comment", "heavier"];
    let yes = run_on(&served.socket(), &arguments, &Terminal { answer: Some("y\n"), colour: false });
    assert_eq!(yes.exit, Exit::Ok, "{}", yes.err);
    assert!(yes.out.ends_with("v42 applied: lb1 v42, lb2 v42 (300ms ago)\n"), "{}", yes.out);
    let newest = served.node.world().versions[1].clone();
    assert_eq!(
        (newest.text, newest.entry.author, newest.entry.comment),
        (changed(), "alice".into(), "heavier".into())
    );
    let again = run(&served, &["config", "apply", &file]);
    assert_eq!((again.exit, again.out.as_str()), (Exit::Ok, "no difference from v42\n"));
    assert_eq!(run(&served, &["config", "apply", &file, "--dry-run"]).exit, Exit::Ok);
}

#[test]
fn apply_is_refused_when_another_version_runs() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    let ran = run(&served, &["config", "apply", &file, "--yes", "--if-version", "40"]);
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.starts_with("error: version 41 is running, not 40\n"), "{}", ran.err);
    assert_eq!(run(&served, &["config", "apply", &file, "--yes", "--if-version", "41"]).exit, Exit::Ok);
}

#[test]
fn apply_is_refused_when_a_peer_objects() {
    let served = Served::start();
    served.node.world().peers[0].objection = Some("vip www has no interface".into());
    let file = served.file("c.toml", &changed());
    for arguments in [["config", "apply", &file, "--yes"], ["config", "apply", &file, "--dry-run"]] {
        let ran = run(&served, &arguments);
        assert_eq!(ran.exit, Exit::Refused);
        assert!(ran.err.starts_with("error: lb2 cannot run it: vip www has no interface\n"), "{}", ran.err);
    }
    assert_eq!(served.node.world().versions.len(), 1);
}

#[test]
fn an_unreachable_peer_is_named() {
    let served = Served::start();
    served.node.world().peers[0].reached = false;
    let ran = run(&served, &["config", "apply", &served.file("c.toml", &changed()), "--dry-run"]);
    assert_eq!(ran.exit, Exit::Differs);
    assert!(ran.out.contains("note: not reached: lb2; "), "{}", ran.out);
}

#[test]
fn each_refusal_of_the_node_has_its_exit_code() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    let codes = [
        (ErrorCode::Error, Exit::Error),
        (ErrorCode::NoQuorum, Exit::NoQuorum),
        (ErrorCode::Refused, Exit::Refused),
        (ErrorCode::TimedOut, Exit::TimedOut),
    ];
    for (code, exit) in codes {
        served.node.world().refusal = Some(ApiError::new(code, "no", "do this"));
        let ran = run(&served, &["config", "apply", &file, "--yes"]);
        assert_eq!((ran.exit, ran.err.as_str()), (exit, "error: no\n  do this\n"));
        let ran = run(&served, &["server", "drain", "web", "s1", "-o", "json"]);
        let json: Value = serde_json::from_str(&ran.out).unwrap();
        assert_eq!((ran.exit, json["error"].as_str(), ran.err.as_str()), (exit, Some("no"), ""));
    }
}

#[test]
fn the_author_may_write_one_line_of_comment() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    let ran = run(&served, &["config", "apply", &file, "--yes", "--comment", "two\nlines"]);
    assert_eq!(
        (ran.exit, ran.err.as_str()),
        (Exit::Usage, "error: the comment has control characters\n  write one line\n")
    );
    let ran = run(&served, &["config", "apply", &file, "--yes", "--comment", &"x".repeat(513)]);
    assert_eq!(ran.exit, Exit::Usage);
}

#[test]
fn versions_are_shown_and_listed() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    assert_eq!(run(&served, &["config", "apply", &file, "--yes", "--comment", "heavier"]).exit, Exit::Ok);
    assert_eq!(run(&served, &["config", "show"]).out, changed());
    assert_eq!(run(&served, &["config", "show", "--agreed"]).out, changed());
    assert_eq!(run(&served, &["config", "show", "--version", "41"]).out, CLUSTER);
    let wide = run(&served, &["config", "show", "--version", "41", "-o", "wide"]).out;
    assert!(wide.starts_with("# v41 by alice at 2026-11-22T18:35:24Z: first\n[[vip]]"), "{wide}");
    let ran = run(&served, &["config", "show", "--version", "7"]);
    assert_eq!(
        (ran.exit, ran.err.as_str()),
        (Exit::Error, "error: this version is not kept\n  cygnet config history\n")
    );
    let ran = run(&served, &["config", "history"]);
    let expected = "VERSION  TIME (UTC)            AUTHOR  CHANGE    COMMENT\n    \
                    v42  2026-11-22T18:36:40Z  alice   +0 ~1 -0  heavier\n    \
                    v41  2026-11-22T18:35:24Z  alice   -         first\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, expected));
    let json: Value = serde_json::from_str(&run(&served, &["config", "history", "-o", "json"]).out).unwrap();
    assert_eq!(json["versions"][0]["change"]["changed"], 1);
    assert_eq!(json["confirmation"], Value::Null);
}

#[test]
fn without_a_quorum_only_the_local_configuration_can_be_shown() {
    let served = Served::start();
    let refusal = ApiError::new(ErrorCode::NoQuorum, "no quorum", "start the missing node");
    served.node.world().refusal = Some(refusal);
    assert_eq!(run(&served, &["config", "show"]).out, CLUSTER);
    let ran = run(&served, &["config", "show", "--agreed"]);
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::NoQuorum, ""));
    assert_eq!(ran.err, "error: no quorum\n  start the missing node\n");
}

#[test]
fn a_trial_is_shown_everywhere_until_it_is_confirmed() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    let nothing = run(&served, &["config", "confirm"]);
    assert_eq!(
        (nothing.exit, nothing.err.lines().next()),
        (Exit::Refused, Some("error: nothing waits for a confirmation"))
    );
    let ran = run(&served, &["config", "apply", &file, "--yes", "--confirm-within", "5m"]);
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    let reported = "v42 is on trial: v41 comes back in 5m0s unless it is confirmed; cygnet config confirm\n";
    assert!(ran.out.ends_with(reported), "{}", ran.out);
    assert!(run(&served, &["config", "history"]).out.ends_with(reported));
    let status = run(&served, &["status", "--check"]);
    assert_eq!(status.exit, Exit::Ok, "nothing is broken");
    assert!(status.out.contains("config v42 is on trial: v41 comes back in 5m0s"), "{}", status.out);
    let confirmed = run(&served, &["config", "confirm"]);
    assert_eq!((confirmed.exit, confirmed.out.as_str()), (Exit::Ok, "v42 is confirmed\n"));
    assert!(!run(&served, &["status"]).out.contains("trial"));
    let json = run(&served, &["config", "confirm", "42", "-o", "json"]);
    let json: Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(json["code"], "refused");
}

#[test]
fn the_time_to_confirm_has_bounds() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    for time in ["1ms", "25h"] {
        let ran = run(&served, &["config", "apply", &file, "--yes", "--confirm-within", time]);
        assert_eq!(ran.exit, Exit::Usage, "{time}: {}", ran.err);
        assert!(ran.err.starts_with("error: a confirmation is waited for 1 s to 24 h\n"), "{}", ran.err);
    }
    assert_eq!(served.node.world().versions.len(), 1);
}

#[test]
fn a_rollback_is_a_new_version_with_the_old_text_and_passes_preflight() {
    let served = Served::start();
    let none = run(&served, &["config", "rollback"]);
    assert!(none.err.starts_with("error: no earlier version is kept\n"), "{}", none.err);
    let file = served.file("c.toml", &changed());
    assert_eq!(run(&served, &["config", "apply", &file, "--yes"]).exit, Exit::Ok);
    let asked = run(&served, &["config", "rollback"]);
    assert_eq!(asked.err, "error: not confirmed: go back to v41, as v43?\n  add --yes\n");
    served.node.world().peers[0].objection = Some("no such file".into());
    let refused = run(&served, &["config", "rollback", "--yes"]);
    assert_eq!(refused.exit, Exit::Refused);
    assert!(refused.err.starts_with("error: lb2 cannot run it: no such file\n"), "{}", refused.err);
    assert!(!refused.err.contains("upgrade"), "{}", refused.err);
    served.node.world().peers[0].objection = None;
    let ran = run(&served, &["config", "rollback", "--yes"]);
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    assert!(
        ran.out.starts_with("changes from v42:\n  ~ service web, server s2: weight 3 -> 1\n"),
        "{}",
        ran.out
    );
    assert!(ran.out.contains("v43 applied: "), "{}", ran.out);
    let newest = served.node.world().versions[2].clone();
    assert_eq!((newest.text.as_str(), newest.entry.comment.as_str()), (CLUSTER, "back to v41"));
    let ran = run(&served, &["config", "rollback", "43", "--yes"]);
    assert_eq!((ran.exit, ran.err.lines().next()), (Exit::Usage, Some("error: v43 is running")));
    let ran = run(&served, &["config", "rollback", "42", "--yes", "--if-version", "41"]);
    assert_eq!(ran.exit, Exit::Refused);
}

#[test]
fn versions_are_compared_and_a_rollback_can_be_tried() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    assert_eq!(run(&served, &["config", "apply", &file, "--yes"]).exit, Exit::Ok);
    let there = run(&served, &["config", "diff", "41", "42"]);
    let reported = "changes from v41:\n  ~ service web, server s2: weight 1 -> 3\n";
    assert_eq!((there.exit, there.out.as_str()), (Exit::Differs, reported), "{}", there.err);
    assert_eq!(run(&served, &["config", "diff", "v41"]).out, reported, "the running one is the later one");
    assert_eq!(run(&served, &["config", "diff", "42", "42"]).exit, Exit::Ok);
    assert_eq!(run(&served, &["config", "diff", "40", "42"]).exit, Exit::Error);
    assert_eq!(run(&served, &["config", "diff", &file, "42"]).exit, Exit::Usage);
    let tried = run(&served, &["config", "rollback", "--dry-run"]);
    assert_eq!(tried.exit, Exit::Differs, "{}", tried.err);
    assert!(tried.out.ends_with("weight 3 -> 1\nnothing was changed (dry run)\n"), "{}", tried.out);
    assert_eq!(served.node.world().versions.len(), 2);
}

#[test]
fn a_rollback_of_a_trial_ends_it() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    assert_eq!(run(&served, &["config", "apply", &file, "--yes", "--confirm-within", "5m"]).exit, Exit::Ok);
    let ran = run(&served, &["config", "rollback", "--yes", "--comment", "worse"]);
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    let world = served.node.world();
    assert_eq!(
        (world.versions[2].text.as_str(), world.versions[2].entry.comment.as_str()),
        (CLUSTER, "worse")
    );
    assert_eq!(world.facts.config.confirmation, None);
}

#[test]
fn a_change_that_removes_most_objects_needs_force() {
    let served = Served::start();
    let file = served.file("c.toml", "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n");
    for arguments in [["config", "apply", &file, "--yes"], ["config", "apply", &file, "--dry-run"]] {
        let ran = run(&served, &arguments);
        assert_eq!(ran.exit, Exit::Refused);
        let reported = "error: this change removes 2 of 2 servers\n  check that it is the right file, and whole; if that is intended, add --force\n";
        assert_eq!(ran.err, reported);
    }
    assert_eq!(served.node.world().versions.len(), 1);
    assert_eq!(run(&served, &["config", "diff", &file]).exit, Exit::Refused);
    let forced = run(&served, &["config", "apply", &file, "--yes", "--force"]);
    assert_eq!(forced.exit, Exit::Ok);
    assert_eq!(
        forced.out.matches("overridden by --force: this change removes 2 of 2").count(),
        1,
        "{}",
        forced.out
    );
}

#[test]
fn apply_waits_for_all_reachable_nodes_and_names_the_others() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    served.node.world().other_is_slow = true;
    let ran = run(&served, &["config", "apply", &file, "--yes", "--wait=0"]);
    assert_eq!(ran.exit, Exit::TimedOut);
    let reported = "error: v42 is committed, but after 0 s these nodes do not run it: lb2 v41 (300ms ago)\n";
    assert!(ran.err.starts_with(reported), "{}", ran.err);
    // A node that is not connected does not delay the command.
    served.node.world().facts.members[1].connected = false;
    let ran = run(&served, &["config", "apply", &file, "--yes", "--wait"]);
    assert_eq!(
        (ran.exit, ran.out.lines().last()),
        (Exit::Ok, Some("v42 runs: lb1 v42, lb2 v41 (300ms ago), not connected"))
    );
}

#[test]
fn a_change_is_committed_even_if_stdout_is_closed() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    let (terminal, mut err) = (Terminal { answer: None, colour: false }, Vec::new());
    let arguments = ["config", "apply", "--yes", &file];
    let exit = run_into(&served.socket(), &arguments, &terminal, &mut Closed(0), &mut err);
    assert_eq!((exit, err.len(), served.node.world().versions.len()), (Exit::Ok, 0, 2));
}

#[test]
fn a_prompt_on_a_closed_stdout_is_not_confirmed() {
    let served = Served::start();
    let file = served.file("c.toml", &changed());
    let (terminal, mut out) = (Terminal { answer: Some("y\n"), colour: false }, Vec::new());
    let exit = run_into(&served.socket(), &["config", "apply", &file], &terminal, &mut out, &mut Closed(0));
    assert_eq!((exit, served.node.world().versions.len()), (Exit::Error, 1));
}

#[test]
fn explain_shows_the_rule_and_the_destination_of_a_request() {
    let served = Served::start();
    let text = "[[site]]\nnames = ['www.test']\nlisten = ['127.0.0.1:443']\ntls.certificate = '/none'\n\
                servers = ['10.1.0.11:80']\nhttp.response_headers = { Server = false }\nrule = [\n\
                { path = '/admin', unless_clients = '10.0.0.0/8', respond = 403 },\n\
                { path = '/v1', rewrite = '/v2', request_headers = { X-From = '{client}' } }]";
    let file = served.file("sites.toml", text);
    let explain = |more: &[&str]| run(&served, &[&["config", "explain", "--file", &file], more].concat());
    let expected = format!(
        "GET https://www.test/v1/x?y from 203.0.113.1 to 127.0.0.1:443, by {file}
  site             www.test
  rule             2: path /v1, rewrite /v2, request_headers {{ X-From = \"(hidden)\" }}
  forwarded to     www.test: 10.1.0.11-80
  as               /v2/x?y
  request header   X-From: 203.0.113.1
  response header  -Server
"
    );
    assert_eq!(explain(&["https://www.test/v1/x?y"]).out, expected);
    for (arguments, shown) in [
        (&["https://www.test/admin"][..], "response         403\n"),
        (&["https://www.test/admin", "--client", "10.0.0.7"], "rule             none\n"),
        (&["https://www.test//admin"], "400: the path is ambiguous"),
        (&["http://www.test/a", "-X", "post"], "308\n  response header  Location: https://www.test/a\n"),
        (&["https://other.test", "-o", "json"], "421"),
        (&["https://www.test:8443/"], "no site or service listens on port 8443"),
        (&["www.test/admin"], "is not a URL"),
    ] {
        let ran = explain(arguments);
        assert!(ran.out.contains(shown) || ran.err.contains(shown), "{arguments:?}: {}{}", ran.out, ran.err);
    }
    let ran = run(&served, &["config", "explain", "http://192.0.2.100/"]);
    assert!(ran.exit == Exit::Error && ran.err.contains("does not balance by request"), "{}", ran.err);
}
