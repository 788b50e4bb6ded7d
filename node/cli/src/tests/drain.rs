//! `node drain` and `connections remaining`: the guarantees for a script that stops a node.

use cygnet_ha::vip::Role;
use cygnet_ha::vip::driver::NotMoved;
use serde_json::Value;

use super::{Served, run};
use cygnet_daemon::base::exit::Exit;

/// A node whose address the other node does not accept.
fn stuck() -> Served {
    let served = Served::start();
    let why = "lb2 did not take it within 1000 ms".to_owned();
    served.node.world().refused = vec![NotMoved::stays("www", why)];
    served
}

#[test]
fn drain_status_exits_with_3_while_the_node_has_an_address() {
    let served = Served::start();
    let ran = run(&served, &["connections", "remaining"]);
    let said = "lb1 has www: a stop may break connections\nno connection goes on through lb1 after a move\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Differs, said));
    let ran = run(&served, &["connections", "remaining", "-o", "json"]);
    let json: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((ran.exit, json["active"][0].as_str()), (Exit::Differs, Some("www")));
    served.node.world().facts.vips[0].role = Role::Standby;
    assert_eq!(run(&served, &["connections", "remaining"]).exit, Exit::Ok);
    served.node.world().facts.vips[0].moved.under_way = true;
    assert_eq!(
        run(&served, &["connections", "remaining"]).exit,
        Exit::Differs,
        "its connections are not listed yet"
    );
}

#[test]
fn a_drain_waits_until_the_node_can_be_stopped() {
    let served = Served::start();
    served.node.world().facts.vips[0].moved.under_way = true;
    let ran = run(&served, &["node", "drain", "--yes", "--wait=0"]);
    assert!(ran.exit == Exit::TimedOut && ran.err.contains("it still has vip www"), "{}", ran.err);
    assert!(!served.node.world().facts.ready, "the drain stays");

    served.node.world().facts.vips[0].role = Role::Standby;
    served.node.world().facts.vips[0].moved.under_way = false;
    let ran = run(&served, &["node", "drain", "--wait", "5s"]);
    assert!(ran.exit == Exit::Ok && ran.out.ends_with("lb1 is idle, and can be stopped\n"), "{}", ran.out);
}

#[test]
fn a_drain_that_would_break_connections_is_refused_with_the_reason() {
    let served = stuck();
    for also in ["--yes", "--dry-run"] {
        let ran = run(&served, &["node", "drain", also]);
        let error = "error: lb1 cannot hand over www: lb2 did not take it within 1000 ms\n  \
                     try again; --force drains nevertheless, and the connections break\n";
        assert_eq!((ran.exit, ran.err.as_str()), (Exit::Refused, error));
        assert!(served.node.world().facts.ready, "nothing was changed");
    }
}

#[test]
fn a_forced_drain_says_which_connections_break() {
    let ran = run(&stuck(), &["node", "drain", "--yes", "--force"]);
    let said = "lb1 is drained\nit gives up: www\n\
                www: its connections break: lb2 did not take it within 1000 ms\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, said));
}

#[test]
fn a_drain_reports_the_effect_on_the_connections_of_each_address() {
    let served = Served::start();
    served.node.world().breaks = Some("lb2 has no nf_tables".into());
    let ran = run(&served, &["node", "drain", "--dry-run"]);
    let would = "www to lb2: would move: 312 connections will break when their clients send next: lb2 has no nf_tables\n";
    assert!(ran.exit == Exit::Differs && ran.out.ends_with(would), "{}", ran.out);
    let ran = run(&served, &["node", "drain"]);
    assert!(ran.err.contains("gives up www (connections of www will break). Drain it?"), "{}", ran.err);
    let ran = run(&served, &["node", "drain", "--yes"]);
    let broke =
        "www to lb2: moved: 312 connections break when their clients send next: lb2 has no nf_tables\n";
    assert!(ran.exit == Exit::Ok && ran.out.ends_with(broke), "{}", ran.out);
}
