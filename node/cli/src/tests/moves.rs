//! `vip status`, `vip follow`, `why` and `node`.

use std::time::Duration;

use cygnet_base::events::{Event, Severity};
use cygnet_base::vip::{AtDeadline, LeftView};
use cygnet_daemon::base::exit::Exit;
use cygnet_daemon::types::drain::{Drain, LeftConnection};
use cygnet_daemon::types::drill::DrillVerdict;
use cygnet_daemon::types::report::{NodeReport, Unable};
use cygnet_ha::vip::{AnomalyView, ClaimantView, ForwardingView, Role};
use serde_json::Value;

use super::{Ran, Served, Terminal, run, run_on};

fn anomaly(name: &str, count: u64) -> AnomalyView {
    let what = format!("the last {name}");
    AnomalyView { name: name.into(), what, severity: Severity::Alert, count, last_ms: 2_000 }
}

#[test]
fn protocol_anomalies_are_listed_below_the_addresses() {
    let served = Served::start();
    {
        let mut world = served.node.world();
        let wire = &mut world.facts.vips[0].wire;
        (wire.anomalies, wire.segment) = (vec![anomaly("replay", 3)], vec![anomaly("unknown-id", 70)]);
        wire.interval_us = Some(1_000_000);
        wire.jitter_us = Some(1_250);
        wire.missed = 4;
        wire.answers = vec![ClaimantView { mac: "02:00:00:00:00:0c".into(), heard_ms: 500, count: 9 }];
    }
    let ran = run(&served, &["vip", "status"]);
    let below: Vec<&str> = ran.out.lines().skip(2).collect();
    let expected = [
        "",
        "WRONG WITH      WHAT        TIMES    LAST",
        "vip www         replay          3  2s ago",
        "  the last replay",
        "interface eth0  unknown-id     70  2s ago",
        "  the last unknown-id",
    ];
    assert_eq!((ran.exit, below), (Exit::Ok, expected.to_vec()));
    let wide = run(&served, &["vip", "-o", "wide"]).out;
    assert!(wide.contains("02:00:00:00:00:0c (500ms ago)") && wide.contains("1.2"), "{wide}");
}

/// The output of `vip follow` for a node whose role changes and that reports two events, one about another
/// address.
fn watched(more: &[&str]) -> Ran {
    let served = Served::start();
    let socket = served.socket();
    let terminal = Terminal { answer: None, colour: false };
    std::thread::scope(|scope| {
        let watch =
            scope.spawn(|| run_on(&socket, &[&["vip", "follow", "--for", "4s"], more].concat(), &terminal));
        // By the time it requests the events after 2, it has its first response.
        while !served.node.world().polled_after.contains(&2) && !watch.is_finished() {
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut world = served.node.world();
        world.facts.vips[0].role = Role::Standby;
        let new = Event { sequence: 3, what: "gave up".into(), ..world.events[1].clone() };
        let other = Event { sequence: 4, subject: "service web".into(), ..new.clone() };
        world.events.extend([new, other]);
        drop(world);
        watch.join().unwrap()
    })
}

#[test]
fn watch_prints_the_state_first_and_each_change_once() {
    let once = watched(&[]);
    let lines: Vec<&str> = once.out.lines().collect();
    assert_eq!((once.exit, lines.len()), (Exit::Ok, 3), "{}", once.out);
    assert!(lines[0].contains("active ") && lines[0].contains("held by 10.0.0.1 (150)"), "{}", once.out);
    assert!(lines.iter().any(|line| line.contains("gave up")));
    assert!(lines.iter().any(|line| line.contains("standby")));
    let json = watched(&["-o", "json"]);
    let kinds: Vec<Value> =
        json.out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["kind"].clone()).collect();
    assert_eq!(kinds, ["state", "event", "state"]);
}

fn reported(sequence: u64, unix_ms: u64, kind: &str, what: &str, why: &str) -> Event {
    let (severity, subject) = (Severity::Info, "vip www".to_owned());
    Event { sequence, unix_ms, severity, subject, kind: kind.into(), what: what.into(), why: why.into() }
}

/// lb2 took the address from lb1 twenty seconds ago; the clocks of the two are an hour apart.
fn moved(served: &Served) {
    let mut world = served.node.world();
    let members = &mut world.facts.members;
    let hour = 3_600_000;
    members[0].report = Some(NodeReport {
        unix_ms: 100_000,
        moves: vec![
            reported(1, 10_000, "active", "active: holds 192.0.2.100 on eth0", "nobody advertised"),
            reported(2, 79_500, "down", "down: gives up 192.0.2.100", "not ready: worker 1 hangs"),
        ],
        ..NodeReport::default()
    });
    let report = members[1].report.as_mut().unwrap();
    report.unix_ms = hour + 99_700;
    report.moves = vec![
        reported(7, hour + 79_900, "active", "active: holds 192.0.2.100 on eth0", "10.0.0.1 has resigned"),
        reported(8, hour + 79_901, "cost", "lb1 had 25 connections at its last report, 300ms before", ""),
    ];
}

#[test]
fn why_merges_the_last_move_from_all_nodes_ordered_by_age() {
    let served = Served::start();
    moved(&served);
    let ran = run(&served, &["why"]);
    let expected = "vip www (192.0.2.100), held by 10.0.0.1: moved to lb2 from lb1 20s ago
  why: 10.0.0.1 has resigned
  held by nobody meanwhile: about 400ms
  cost: lb1 had 25 connections at its last report, 300ms before

AGO  NODE  WHAT
20s  lb1   down: gives up 192.0.2.100 (not ready: worker 1 hangs)
20s  lb2   active: holds 192.0.2.100 on eth0 (10.0.0.1 has resigned)
20s  lb2   lb1 had 25 connections at its last report, 300ms before
";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, expected));
    let json: Value = serde_json::from_str(&run(&served, &["why", "www", "-o", "json"]).out).unwrap();
    let last = &json["stories"][0]["last_move"];
    assert_eq!((&last["to"], &last["from"], &last["gap_ms"]), (&"lb2".into(), &"lb1".into(), &400.into()));
    assert_eq!(last["age_ms"], 20_100);
}

#[test]
fn why_shows_a_move_that_only_the_shared_history_has() {
    let served = Served::start();
    moved(&served);
    {
        // lb1 has restarted, and lb2 has reported nothing since, so both parts come from the shared history.
        let mut world = served.node.world();
        let forgotten = |report: &mut NodeReport| std::mem::take(&mut report.moves);
        let own = forgotten(world.facts.members[0].report.as_mut().unwrap());
        let other = forgotten(world.facts.members[1].report.as_mut().unwrap());
        let of = |node: &str, events: Vec<Event>| {
            events.into_iter().map(|event| (node.to_owned(), event)).collect::<Vec<_>>()
        };
        world.facts.remembered = [of("lb1", own), of("lb2", other)].concat();
    }
    let ran = run(&served, &["why"]);
    let begin = "vip www (192.0.2.100), held by 10.0.0.1: moved to lb2 from lb1 20s ago
  why: 10.0.0.1 has resigned
  held by nobody meanwhile: about 400ms
";
    assert!(ran.out.starts_with(begin), "{}", ran.out);
    // Without a report of lb2, the difference of its clock is unknown, and the output says so.
    served.node.world().facts.members[1].report = None;
    let ran = run(&served, &["why"]);
    assert!(
        ran.out.contains("lb2 has sent no report; its part is what all remember, by its own clock"),
        "{}",
        ran.out
    );
}

#[test]
fn why_shows_an_event_once_if_it_is_both_reported_and_in_the_history() {
    let served = Served::start();
    moved(&served);
    let before = run(&served, &["why"]).out;
    {
        let mut world = served.node.world();
        let reported = |at: usize| world.facts.members[at].report.clone().unwrap().moves;
        let of = |node: &'static str, events: Vec<Event>| {
            events.into_iter().map(move |event| (node.to_owned(), event))
        };
        let remembered = of("lb1", reported(0)).chain(of("lb2", reported(1))).collect();
        world.facts.remembered = remembered;
    }
    assert_eq!(run(&served, &["why"]).out, before);
}

#[test]
fn why_names_all_addresses_that_move_together() {
    let served = Served::start();
    moved(&served);
    let addresses = [100, 101, 102, 103].map(|last| std::net::IpAddr::from([192, 0, 2, last]));
    served.node.world().facts.vips[0].addresses = addresses.to_vec();
    let ran = run(&served, &["why"]);
    let named = "vip www (192.0.2.100, 192.0.2.101, 192.0.2.102 and 1 more), held by";
    assert!(ran.out.starts_with(named), "{}", ran.out);
    let json: Value = serde_json::from_str(&run(&served, &["why", "-o", "json"]).out).unwrap();
    assert_eq!(json["stories"][0]["addresses"].as_array().map(Vec::len), Some(4));
}

#[test]
fn why_marks_stale_and_missing_reports() {
    let served = Served::start();
    moved(&served);
    {
        let mut world = served.node.world();
        world.facts.members[1].connected = false;
        world.facts.members[1].report_age_ms = Some(60_000);
        world.facts.members[1].report.as_mut().unwrap().moves.clear();
    }
    let ran = run(&served, &["why", "www"]);
    assert!(ran.out.contains("lb2 is not connected; its part is as of 1m0s ago"), "{}", ran.out);
    assert!(ran.out.contains("cost: not known"), "{}", ran.out);
    let ran = run(&served, &["why", "mail"]);
    assert_eq!(
        (ran.exit, ran.err.as_str()),
        (Exit::Error, "error: no virtual address mail\n  there are: www\n")
    );
    served.node.world().facts.members[0].report = None;
    assert!(run(&served, &["why"]).out.contains("no move is remembered"));
}

#[test]
fn a_node_is_drained_and_made_ready_again() {
    let served = Served::start();
    let ran = run(&served, &["node", "drain", "--dry-run"]);
    let said = "lb1 would be drained (dry run)\nit would give up: www\nwww to lb2: would move: 312 connections will go on \
                through lb1 until they end; 0 will break\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Differs, said));
    let ran = run(&served, &["node", "drain"]);
    let refused = "error: not confirmed: lb1 gives up www. Drain it?\n  add --yes\n";
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Refused, refused));
    let yes = Terminal { answer: Some("y\n"), colour: false };
    let ran = run_on(&served.socket(), &["node", "drain", "--comment", "new disk"], &yes);
    let said = "lb1 is drained\nit gives up: www\nwww to lb2: moved: 312 connections go on through lb1 until they end; \
                0 were broken\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, said));
    assert!(run(&served, &["status", "-o", "wide"]).out.contains("drained by alice; cygnet node ready"));
    assert!(run(&served, &["node", "list"]).out.contains("drained by alice"));
    let ran = run(&served, &["node", "ready", "-o", "json"]);
    let json: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((ran.exit, &json["changed"]), (Exit::Ok, &true.into()));
    assert_eq!(run(&served, &["node", "ready"]).out, "lb1 is ready already\n");
}

#[test]
fn a_drain_that_would_leave_an_address_on_no_node_needs_force() {
    let served = Served::start();
    served.node.world().facts.members[1].connected = false;
    let ran = run(&served, &["node", "drain", "--yes"]);
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.contains("no other node is ready to hold www"), "{}", ran.err);
    assert!(served.node.world().facts.ready, "nothing was changed");
    assert_eq!(run(&served, &["node", "drain", "--yes", "--force"]).exit, Exit::Ok);
}

/// 312 connections have moved, and 21 remain.
fn drain() -> Drain {
    let connection = |number: u16| LeftConnection {
        protocol: cygnet_daemon::types::drain::LeftProtocol::Tcp,
        client: ([198, 51, 100, 7], 40_000 + number).into(),
        to: ([192, 0, 2, 100], 80).into(),
        service: (number > 0).then(|| "web".to_owned()),
        server: (number > 0).then(|| "s1".to_owned()),
        idle_ms: (number > 0).then_some(63_000),
    };
    let left = LeftView {
        flows: 0,
        through: "lb2".into(),
        since_ms: 240_000,
        of: 312,
        left: 21,
        deadline_ms: Some(3_360_000),
        at_deadline: AtDeadline::Close,
        closed: 0,
    };
    Drain { vip: "www".into(), left, connections: (0..21).map(connection).collect() }
}

#[test]
fn remaining_udp_flows_are_listed_but_affect_the_exit_status_only_on_request() {
    let served = Served::start();
    served.node.world().facts.vips[0].role = Role::Standby;
    let mut only_udp = drain();
    only_udp.left = LeftView { left: 0, flows: 1, ..only_udp.left };
    only_udp.connections.truncate(1);
    only_udp.connections[0].protocol = cygnet_daemon::types::drain::LeftProtocol::Udp;
    served.node.world().drains = vec![only_udp];
    let ran = run(&served, &["connections", "remaining"]);
    assert_eq!(ran.exit, Exit::Ok);
    assert!(ran.out.contains("0 of 312 connections and 1 UDP flows go on here"), "{}", ran.out);
    assert!(ran.out.contains("192.0.2.100:80/udp"), "{}", ran.out);
    assert_eq!(run(&served, &["connections", "remaining", "--flows"]).exit, Exit::Differs);
}

#[test]
fn drain_status_lists_the_remaining_connections_and_their_deadline() {
    let served = Served::start();
    served.node.world().facts.vips[0].role = Role::Standby;
    let none = run(&served, &["connections", "remaining"]);
    let nobody = "no connection goes on through lb1 after a move\n";
    assert_eq!((none.exit, none.out.as_str()), (Exit::Ok, nobody));
    served.node.world().drains = vec![drain()];
    let ran = run(&served, &["connections", "remaining"]);
    let lines: Vec<&str> = ran.out.lines().collect();
    assert_eq!(ran.exit, Exit::Differs);
    let first =
        "vip www: 21 of 312 connections go on here, through lb2, 4m0s after the move; closed in 56m0s";
    assert_eq!(lines[..3], [first, "", "VIP  CLIENT              TO              SERVICE  SERVER  IDLE"]);
    assert_eq!(lines[3], "www  198.51.100.7:40000  192.0.2.100:80  -        -          -");
    assert_eq!(lines[4], "www  198.51.100.7:40001  192.0.2.100:80  web      s1      1m3s");
    assert_eq!((lines.len(), lines[23]), (24, "20 of 21; more: --limit 21"));
    assert_eq!(run(&served, &["connections", "remaining", "--limit", "0"]).out.lines().count(), 1);
    assert_eq!(run(&served, &["connections", "remaining", "--limit", "50001"]).exit, Exit::Usage);
    let json = run(&served, &["connections", "remaining", "-o", "json"]);
    let whole: Value = serde_json::from_str(&json.out).unwrap();
    let drain = &whole["drains"][0];
    assert_eq!((drain["left"].clone(), drain["since_ms"].clone()), (21.into(), 240_000.into()));
    assert_eq!(drain["connections"].as_array().unwrap().len(), 21);
    assert_eq!(drain["connections"][1]["idle_ms"], 63_000);
    let mut over = drain_over();
    over.left.closed = 2;
    served.node.world().drains = vec![over];
    let ran = run(&served, &["connections", "remaining"]);
    assert!(ran.out.ends_with("; the deadline is over, 2 were closed\n"), "{}", ran.out);
}

/// The deadline is over, and no connection is listed.
fn drain_over() -> Drain {
    let mut drain = drain();
    drain.connections.clear();
    drain.left.deadline_ms = Some(0);
    drain
}

#[test]
fn connections_left_by_a_move_are_listed_below_the_addresses() {
    let served = Served::start();
    {
        let mut world = served.node.world();
        let moved = &mut world.facts.vips[0].moved;
        moved.left = Some(drain().left);
        moved.sends_on = Some(ForwardingView { to: "lb2".into(), connections: 5, flows: 0, since_ms: 1_000 });
        moved.rules = vec!["ip cygnet keep_192.0.2.100".into()];
    }
    let ran = run(&served, &["vip"]);
    let below: Vec<&str> = ran.out.lines().skip(2).collect();
    let expected = [
        "",
        "MOVED    CONNECTIONS  WHERE                                          SINCE",
        "vip www           21  go on here, through lb2; closed in 56m0s        4m0s",
        "vip www            5  are sent on to lb2                                1s",
    ];
    let squeezed = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let below: Vec<String> = below.into_iter().map(squeezed).collect();
    assert_eq!(below, expected.map(squeezed));
    assert!(run(&served, &["vip", "-o", "wide"]).out.contains("ip cygnet keep_192.0.2.100"));
}

#[test]
fn a_dry_run_reports_an_unknown_count_instead_of_zero() {
    let served = Served::start();
    served.node.world().uncounted = Some("no sock_diag".into());
    let ran = run(&served, &["switchover", "--dry-run"]);
    assert!(ran.out.contains("how many there are is not known: no sock_diag"), "{}", ran.out);
    assert!(!ran.out.contains("312"), "{}", ran.out);
}

#[test]
fn a_switchover_shows_its_effect_asks_for_confirmation_and_moves() {
    let served = Served::start();
    let ran = run(&served, &["switchover", "--dry-run"]);
    assert_eq!(ran.exit, Exit::Differs);
    assert!(ran.out.contains("www  lb1   lb2     -  would move: 312 connections will go on through lb1 until they end; 0 will break"), "{}", ran.out);
    let ran = run(&served, &["switchover"]);
    let refused =
        "error: not confirmed: lb1 moves www to lb2 (12 connections run here). Go on?\n  add --yes\n";
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Refused, refused));
    let ran = run(&served, &["switchover", "--to", "lb2", "--yes"]);
    assert_eq!(ran.exit, Exit::Ok);
    assert!(
        ran.out.contains("12ms  moved: 312 connections go on through lb1 until they end; 0 were broken"),
        "{}",
        ran.out
    );
    served.node.world().facts.members[1].report.as_mut().unwrap().servers_usable = 1;
    let ran = run(&served, &["switchover", "--yes"]);
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.contains("lb2 would serve worse"), "{}", ran.err);
    assert_eq!(run(&served, &["switchover", "--yes", "--force", "-o", "json"]).exit, Exit::Ok);
}

#[test]
fn a_switchover_on_the_node_that_holds_nothing_moves_the_address_of_the_one_that_does() {
    let served = Served::start();
    {
        let mut world = served.node.world();
        world.facts.vips[0].role = Role::Standby;
        world.facts.members[1].report.as_mut().unwrap().roles.insert("www".into(), Role::Active);
    }
    let ran = run(&served, &["switchover"]);
    let question = "lb2 moves www to lb1 (7 connections run there; this moves addresses onto this node";
    assert!(ran.err.contains(question) && ran.err.contains("cygnet node drain"), "{}", ran.err);
    assert_eq!(run(&served, &["switchover", "--dry-run"]).exit, Exit::Differs);
    let ran = run(&served, &["switchover", "--yes"]);
    assert!(ran.exit == Exit::Ok && ran.out.contains("www  lb2   lb1  12ms  moved"), "{}", ran.out);
    let ran = run(&served, &["switchover", "--to", "lb2"]);
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, "lb2 holds www already\n"));
    served.node.world().facts.members[1].connected = false;
    let ran = run(&served, &["switchover", "--yes"]);
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Refused, "error: lb2 cannot be reached\n"));
}

#[test]
fn services_that_the_target_cannot_serve_are_named_before_a_move() {
    let served = Served::start();
    let services = [("web".to_owned(), "no certificate: web.key: denied".into())].into();
    let unable = Some(Unable { services, more: 0 });
    served.node.world().facts.members[1].report.as_mut().unwrap().unable = unable;
    let reported = "lb2 cannot serve web: no certificate: web.key: denied";
    for command in [&["switchover"][..], &["node", "drain"]] {
        let ran = run(&served, &[command, &["--yes"]].concat());
        assert_eq!(ran.exit, Exit::Refused);
        assert!(ran.err.contains(reported) && ran.err.contains("--force"), "{}", ran.err);
        let ran = run(&served, &[command, &["--force"]].concat());
        assert!(ran.err.contains(reported) && ran.err.contains("add --yes"), "{}", ran.err);
    }
    let ran = run(&served, &["switchover", "--force", "--yes"]);
    assert_eq!((ran.exit, ran.out.lines().last()), (Exit::Ok, Some(reported)));
}

#[test]
fn a_drill_needs_confirmation_and_its_verdict_is_the_exit_code() {
    let served = Served::start();
    let ran = run(&served, &["drill", "--dry-run"]);
    assert_eq!(ran.exit, Exit::Differs);
    assert!(ran.out.contains("would move to lb2 and back to lb1; nothing was changed"), "{}", ran.out);
    let ran = run(&served, &["drill"]);
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.contains("lb1 moves www to lb2 and takes it back. Go on?"), "{}", ran.err);
    let ran = run(&served, &["drill", "--yes"]);
    let lines: Vec<&str> = ran.out.lines().collect();
    assert_eq!((ran.exit, lines[0]), (Exit::Ok, "DRILL: passed"));
    assert!(lines[1].starts_with("lb1 to lb2 and back, 2025-11-28T12:00:00Z, took 2s, by "), "{}", lines[1]);
    let expected = [
        "",
        "VIP  FROM  TO   TOOK  CONNECTIONS",
        "www  lb1   lb2  12ms  312 went on, 0 broken",
        "www  lb2   lb1  12ms  312 went on, 0 broken",
        "",
        "MOVE   SEEN FROM  WHICH IS  TRIED  OVER NETWORK  FAILED  LONGEST GAP",
        "there  w1         outside      50            50       0         21ms",
        "back   w1         outside      50            50       0         21ms",
    ];
    assert_eq!(lines[2..], expected);
    for (verdict, exit) in [
        (DrillVerdict::Incomplete, Exit::Degraded),
        (DrillVerdict::WithLosses, Exit::Degraded),
        (DrillVerdict::NotMoved, Exit::Refused),
        (DrillVerdict::NotBack, Exit::Error),
    ] {
        served.node.world().drilled.verdict = Some(verdict);
        served.node.world().drilled.reasons = vec!["www is on lb2: no answer".into()];
        let ran = run(&served, &["drill", "--yes"]);
        assert_eq!(ran.exit, exit);
        assert!(ran.out.contains("- www is on lb2: no answer"), "{}", ran.out);
        let json: Value = serde_json::from_str(&run(&served, &["drill", "--yes", "-o", "json"]).out).unwrap();
        assert_eq!(json["verdict"], verdict.word());
    }
}
