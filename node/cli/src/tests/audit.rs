//! Commands that change something are recorded, whatever their outcome.

use cygnet_base::events::{Event, Severity};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

use super::{Served, run};

/// The recorded events of these commands.
fn written(commands: &[&[&str]]) -> Vec<Event> {
    let served = Served::start();
    let events = served.node.world().commands.clone();
    for command in commands {
        run(&served, command);
    }
    events.after(0)
}

#[test]
fn each_changing_command_is_audited_with_author_and_result() {
    let events = written(&[
        &["server", "drain", "web", "s1"],
        &["switchover", "--to", "lb2", "--yes"],
        &["node", "drain", "--yes", "--comment", "new disk"],
        &["cluster", "rotate-tickets"],
        &["token", "create", "--witness"],
    ]);
    let user = format!("(user {})", cygnet_netlink::process::account::own_user());
    let lines: Vec<&str> = events.iter().map(|event| event.what.as_str()).collect();
    let expected =
        ["cygnet server drain web s1: done", "cygnet switchover --to lb2: done", "cygnet node drain: done"];
    assert_eq!(lines[..expected.len()], expected);
    assert!(lines.iter().any(|line| line.starts_with("cygnet token create --witness: ")), "{lines:?}");
    assert!(lines.iter().any(|line| line.starts_with("cygnet cluster rotate-tickets: ")), "{lines:?}");
    for event in &events {
        assert_eq!((event.subject.as_str(), event.kind.as_str()), ("command", "command"));
        assert!(event.why.starts_with("by ") && event.why.contains(&user), "{event:?}");
    }
    assert!(events[2].why.ends_with(": new disk"), "{:?}", events[2]);
}

#[test]
fn a_read_and_a_dry_run_leave_no_line() {
    let looks: &[&[&str]] = &[
        &["status"],
        &["events"],
        &["node", "drain", "--dry-run"],
        &["switchover", "--dry-run"],
        &["config", "show"],
    ];
    assert_eq!(written(looks), []);
}

#[test]
fn a_failed_command_is_audited_with_the_reason() {
    let served = Served::start();
    let events = served.node.world().commands.clone();
    served.node.world().refusal = Some(ApiError::new(ErrorCode::Refused, "too many", "make some ready"));
    run(&served, &["server", "drain", "web", "s1"]);
    let [event] = &events.after(0)[..] else { panic!("{:?}", events.after(0)) };
    assert_eq!(event.what, "cygnet server drain web s1: not done: too many");
}

#[test]
fn an_unknown_outcome_is_a_warning() {
    let served = Served::start();
    let events = served.node.world().commands.clone();
    let late = ApiError::new(ErrorCode::TimedOut, "not agreed within 10 s", "look with `cygnet status`");
    served.node.world().refusal = Some(late);
    run(&served, &["server", "drain", "web", "s1"]);
    let [event] = &events.after(0)[..] else { panic!("{:?}", events.after(0)) };
    assert_eq!(event.severity, Severity::Warning);
    assert_eq!(event.what, "cygnet server drain web s1: undecided: not agreed within 10 s");
}
