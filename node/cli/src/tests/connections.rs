//! `cygnet connections` and `cygnet top`.

use super::fake::{self, Served};
use super::{Exit, run};
use cygnet_daemon::types::connections::{Connections, Gap, Row, SilentNode};
use cygnet_daemon::types::facts::ServiceFacts;

#[test]
fn connections_are_listed_by_filter_with_their_counters() {
    let served = Served::start();
    let all = run(&served, &["connections", "list", "--sort", "bytes"]);
    assert_eq!(all.exit, Exit::Ok, "{}", all.err);
    let lines: Vec<&str> = all.out.lines().collect();
    assert_eq!(lines.len(), 3, "{}", all.out);
    assert!(lines[0].starts_with("ID") && !lines[0].contains("CONNECTIONS"), "{}", all.out);
    assert!(lines[1].starts_with("1a3  192.0.2.7:51234  web      s1"), "{}", all.out);
    assert!(lines.iter().all(|line| line.chars().count() <= 80), "{}", all.out);
    let clients = run(&served, &["connections", "list", "--by", "client", "--limit", "1"]);
    assert!(clients.out.contains("1 of 2; more: --limit 2"), "{}", clients.out);
    let wrong = run(&served, &["connections", "list", "--client", "192.0.2"]);
    assert_eq!(wrong.exit, Exit::Usage);
    assert!(
        wrong.err.contains("192.0.2 is no address") && wrong.err.contains("192.0.2.0/24"),
        "{}",
        wrong.err
    );
}

#[test]
fn closing_connections_needs_a_filter_and_a_confirmation() {
    let served = Served::start();
    let all = run(&served, &["connections", "close", "--yes"]);
    assert_eq!((all.exit, served.node.world().open.len()), (Exit::Usage, 2), "{}", all.err);
    let dry = run(&served, &["connections", "close", "--client", "192.0.2.0/24", "--dry-run"]);
    assert_eq!((dry.exit, dry.out.as_str()), (Exit::Differs, "2 connections would be ended (dry run)\n"));
    let unsure = run(&served, &["connections", "close", "--client", "192.0.2.0/24"]);
    assert_eq!((unsure.exit, served.node.world().open.len()), (Exit::Refused, 2));
    let one = run(&served, &["connections", "close", "1a3", "--comment", "it hangs"]);
    assert_eq!((one.exit, one.out.as_str()), (Exit::Ok, "1 connection ended\n"), "{}", one.err);
    assert_eq!(served.node.world().open.len(), 1);
    let gone = run(&served, &["connections", "close", "1a3"]);
    assert_eq!((gone.exit, gone.out.as_str()), (Exit::Ok, "no connections to show on lb1\n"));
    let events = served.node.world().commands.after(0);
    let ended = events.iter().find(|event| event.what == "cygnet connections close 1a3: done");
    assert!(ended.is_some_and(|event| event.why.ends_with(": it hangs")), "{events:?}");
}

#[test]
fn top_shows_the_busiest_clients_on_a_small_screen() {
    let served = Served::start();
    let shown = run(&served, &["top", "--every", "500ms"]);
    assert_eq!(shown.exit, Exit::Ok, "{}", shown.err);
    let lines: Vec<&str> = shown.out.lines().collect();
    assert!(lines.len() <= 24, "{}", shown.out);
    for word in ["active=lb1", "SERVICE", "CLIENT", "192.0.2.7", "OUT/S"] {
        assert!(shown.out.contains(word), "{word}: {}", shown.out);
    }
    let has_row = |row: [&str; 6]| lines.iter().any(|line| line.split_whitespace().eq(row));
    assert!(has_row(["web", "(total)", "900", "30", "4", "19"]), "{}", shown.out);
    assert!(has_row(["web", "s1", "450", "0", "1", "17"]), "{}", shown.out);
    assert_eq!(run(&served, &["top", "-o", "json"]).exit, Exit::Usage);
}

/// The response of lb2: one connection, which the kernel forwards.
fn elsewhere() -> Connections {
    let row = Row {
        client: Some("192.0.2.9:40000".into()),
        service: Some("db".into()),
        server: Some("s1".into()),
        connections: 1,
        kernel: true,
        ..Row::default()
    };
    Connections { node: "lb2".into(), total: 1, rows_total: 1, rows: vec![row], ..Connections::default() }
}

#[test]
fn the_connections_of_both_nodes_are_reported_apart_and_a_silent_node_is_named() {
    let served = Served::start();
    let proxied = Row { id: Some("1a3".into()), kernel: false, bytes_in: 5, ..elsewhere().rows[0].clone() };
    let rows = vec![elsewhere().rows[0].clone(), proxied];
    served.node.world().elsewhere = vec![Ok(Connections { rows, rows_total: 2, ..elsewhere() })];
    let all = run(&served, &["connections", "list", "--sort", "bytes"]).out;
    let lines: Vec<Vec<&str>> = all.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!((lines.len(), &lines[0][..3]), (5, ["NODE", "ID", "CLIENT"].as_slice()), "{all}");
    assert_eq!((lines[1][0], lines[1][1]), ("lb1", "1a3"), "{all}");
    assert_eq!(lines[3][..5], ["lb2", "lb2/1a3", "192.0.2.9:40000", "db", "s1"], "{all}");
    assert_eq!(lines[4][..], ["lb2", "-", "192.0.2.9:40000", "db", "s1", "-", "-", "-", "-"], "{all}");
    let silent = |gap| vec![Err(SilentNode { node: "lb2".into(), gap, why: "it cannot be reached".into() })];
    served.node.world().elsewhere = silent(Gap::Disconnected);
    let commands: [&[&str]; 5] = [
        &["connections", "list"],
        &["top", "--every", "500ms"],
        &["status"],
        &["server", "list"],
        &["server", "drain", "web", "s1"],
    ];
    for command in commands {
        let out = run(&served, command).out;
        assert!(out.contains("connections through lb2 are not known: it cannot be reached"), "{out}");
        assert_eq!(
            out.contains("if lb2 is alive, it may send new clients"),
            command.contains(&"drain"),
            "{out}"
        );
    }
    let there = run(&served, &["connections", "close", "lb2/1a3"]);
    assert_eq!((there.exit, served.node.world().open.len()), (Exit::Error, 2), "{}", there.out);
    let close = || run(&served, &["connections", "close", "--service", "web", "--yes"]);
    assert_eq!(close().exit, Exit::Ok, "a node that is down does not stop the survivor");
    served.node.world().elsewhere = silent(Gap::Node);
    let partial = close();
    assert!(partial.exit == Exit::Error && partial.out.contains("lb2 were not reached"), "{}", partial.out);
}

#[test]
fn top_fits_on_a_small_screen_with_many_services_and_their_problems() {
    let served = Served::start();
    {
        let world = &mut served.node.world();
        let service = world.facts.services[0].clone();
        let named = |n: u64| ServiceFacts { name: format!("web-{n}"), connections: n, ..service.clone() };
        world.facts.services = (0..50).map(named).collect();
        for service in &mut world.facts.services[..9] {
            (service.unable, service.servers_usable) = (Some("no server can be used".into()), 0);
        }
        world.servers[0].service = "web-8".into();
        world.open = (0..200).map(|n| fake::open((n, n as u8, 40_000))).collect();
    }
    let out = run(&served, &["top", "--every", "500ms"]).out;
    assert!(out.lines().count() <= 24, "{out}");
    let latest = served.node.world().events.last().expect("an event").what.clone();
    assert!(out.contains(&latest), "{out}");
    for word in ["web-8", "more: cygnet status", "CLIENT", "192.0.2."] {
        assert!(out.contains(word), "{word}: {out}");
    }
}

#[test]
fn status_shows_fewer_services_to_keep_its_verdict_on_the_screen() {
    let served = Served::start();
    {
        let facts = &mut served.node.world().facts;
        let failing =
            |n: u32| (n < 8).then(|| format!("reason {n}, which leaves no room for its remedy here").into());
        let service =
            |n| ServiceFacts { name: format!("web-{n}"), unable: failing(n), ..facts.services[0].clone() };
        facts.services = (0..50).map(service).collect();
    }
    let out = run(&served, &["status"]).out;
    assert!(out.lines().count() == 23 && !out.contains("and 44 more"), "{out}");
}

#[test]
fn a_drain_is_waited_for_until_all_nodes_are_known_to_be_idle() {
    let served = Served::start();
    let wait = || run(&served, &["server", "drain", "web", "s1", "--wait=0"]);
    let busy = wait();
    assert!(busy.exit == Exit::TimedOut && busy.err.contains("through lb1 still open"), "{}", busy.err);
    served.node.world().servers[0].connections = 0;
    assert_eq!(wait().exit, Exit::Ok);
    let silent = SilentNode { node: "lb2".into(), gap: Gap::OldProcess(811), why: "it hangs".into() };
    served.node.world().elsewhere = vec![Err(silent)];
    let unknown = wait();
    assert!(unknown.exit == Exit::TimedOut && unknown.err.contains("process 811 of lb2"), "{}", unknown.err);
}

#[test]
fn top_leaves_out_the_runs_of_hooks() {
    let served = Served::start();
    let latest = served.node.world().events.last().expect("an event").clone();
    for later in 1..10 {
        let mut ran = latest.clone();
        (ran.sequence, ran.kind, ran.what) = (latest.sequence + later, "hook-ran".into(), "has run".into());
        served.node.world().events.push(ran);
    }
    let out = run(&served, &["top", "--every", "500ms"]).out;
    assert!(out.contains(&latest.what) && !out.contains("has run"), "{out}");
}
