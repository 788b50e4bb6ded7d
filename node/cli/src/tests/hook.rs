use cygnet_base::events::{Event, Severity};
use cygnet_daemon::base::exit::Exit;
use cygnet_daemon::types::hooks::{HookEvent, HookView};

use super::{Served, run};

#[test]
fn hook_list_shows_pending_events_and_the_reason() {
    let served = Served::start();
    let none = run(&served, &["hook", "list"]);
    assert_eq!(
        (none.exit, none.out.as_str()),
        (Exit::Ok, "there are no hooks; [[hook]] in the cluster's file makes one\n")
    );
    let event = Event {
        sequence: 9,
        unix_ms: 0,
        severity: Severity::Info,
        subject: "hook cloud".into(),
        kind: "hook-ran".into(),
        what: "has run in 0.4s".into(),
        why: "vip www: active".into(),
    };
    let cloud = HookView {
        name: "cloud".into(),
        events: vec!["active".into()],
        runs: "/etc/cygnet/move.sh".into(),
        last: Some(HookEvent { node: "lb2".into(), event }),
        ..HookView::default()
    };
    let chat = HookView {
        name: "chat".into(),
        events: vec!["server-down".into(), "alert".into()],
        runs: "https://chat.test".into(),
        waiting: 3,
        failed: Some("no answer".into()),
        again_ms: Some(8000),
        ..HookView::default()
    };
    served.node.world().hooks = vec![cloud, chat];
    let ran = run(&served, &["hook", "list"]);
    let said = "\
HOOK   EVENTS             RUNS                 WAITING  STATE
cloud  active             /etc/cygnet/move.sh        0  idle
  last on lb2: has run in 0.4s; vip www: active
chat   server-down,alert  https://chat.test          3  fails on lb1, next attempt in 8s
";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Degraded, said));
}

#[test]
fn hook_test_reports_its_result() {
    let served = Served::start();
    let ran = run(&served, &["hook", "test", "cloud"]);
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (Exit::Ok, "cloud on lb1, after 400ms: has run\n  no network\n")
    );
    let ran = run(&served, &["hook", "test", "chat"]);
    let said = "chat on lb1, after 400ms: has failed: exit status 1: no network\n  no network\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Error, said));
}

#[test]
fn json_passes_no_control_character_to_the_terminal() {
    let served = Served::start();
    let failed = "a\u{9b}2J\u{7f}\u{1b}ü";
    served.node.world().hooks = vec![HookView { failed: Some(failed.into()), ..HookView::default() }];
    let out = run(&served, &["hook", "list", "-o", "json"]).out;
    assert!(!out.contains(|c: char| c.is_control() && c != '\n'), "{out:?}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&out).unwrap()["hooks"][0]["failed"], failed);
}
