//! `upgrade`, and the output of `status` after it.

use super::{Served, run};
use crate::{Command, parse};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::base::exit::Exit;
use cygnet_daemon::run::{RunArgs, Stage};
use cygnet_daemon::types::upgrade::OldProcessView;

#[test]
fn an_upgrade_reports_its_plan_and_its_result() {
    let served = Served::start();
    let ran = run(&served, &["upgrade", "--dry-run", "--binary", "/opt/cygnet"]);
    let dry = "lb1: 0.1.0 (/opt/cygnet) could take over from 0.1.0 (pid 100): 312 connections would go on there until they end; \
               0 would break; nothing was changed\n";
    assert_eq!((ran.exit, &*ran.out), (Exit::Ok, dry));
    let ran = run(&served, &["upgrade", "--deadline", "1h"]);
    let done = "lb1: 0.1.0 (pid 200) has taken over from 0.1.0 (pid 100) in 180ms, and holds www: \
                312 connections go on in the old process for 1h0m at most; 0 were broken\n";
    assert_eq!((ran.exit, &*ran.out), (Exit::Ok, done));
    served.node.world().refusal =
        Some(ApiError::new(ErrorCode::Refused, "the new program hangs", "nothing was changed"));
    let ran = run(&served, &["upgrade"]);
    assert_eq!((ran.exit, ran.out.is_empty()), (Exit::Refused, true));
}

#[test]
fn status_shows_an_old_process_with_connections() {
    let served = Served::start();
    let before = OldProcessView { pid: 100, version: "0.1.0".into(), connections: 312, since_ms: 240_000 };
    served.node.world().facts.before = vec![before];
    let reported = "312 connections go on in the old process, 0.1.0 (pid 100), which was upgraded 4m0s ago\n";
    assert!(run(&served, &["status"]).out.contains(reported));
    assert!(run(&served, &["status", "-o", "json"]).out.contains("\"before\""));
}

#[test]
fn the_successor_option_is_hidden() {
    let cli = parse(["cygnet", "run", "--config", "/etc/n.toml", "--successor=second"]).unwrap();
    let Command::Run(RunArgs { successor, .. }) = cli.command else { panic!("{cli:?}") };
    assert_eq!(successor, Some(Stage::Second));
    let help = parse(["cygnet", "run", "--help"]).unwrap_err().to_string();
    assert!(!help.contains("successor"), "{help}");
}
