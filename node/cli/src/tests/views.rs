use std::time::{Duration, Instant};

use cygnet_base::events::Event;
use cygnet_daemon::base::api::types::Admin;
use cygnet_daemon::base::exit::Exit;
use cygnet_daemon::types::events::ClusterEvent;
use cygnet_daemon::types::facts::{ServiceFacts, Trouble};
use cygnet_daemon::types::health::{CheckState, CheckView, Elsewhere};
use cygnet_daemon::types::servers::{ServerView, Silence};
use cygnet_ha::consensus::{OwnKeys, TicketKeyAge, TicketStatus};
use cygnet_traffic::health::Health;
use serde_json::Value;

use super::{Closed, Served, Terminal, run, run_into, run_on};

/// Removes the common indentation of a text.
fn trimmed(text: &str) -> String {
    let text = text.trim_start_matches('\n').trim_end_matches(' ');
    let indent =
        text.lines().filter(|line| !line.trim().is_empty()).map(|l| l.len() - l.trim_start().len()).min();
    text.lines().map(|line| format!("{}\n", line.get(indent.unwrap_or(0)..).unwrap_or(""))).collect()
}

/// Removes trailing spaces from all lines.
fn unfolded(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// 50 services with four servers each, on 20 machines of which two have failed.
fn large(served: &Served) {
    let mut world = served.node.world();
    let (one, service) = (world.servers[0].clone(), world.facts.services[0].clone());
    let silence = Silence { for_ms: 12_000, why: "the host does not answer".into() };
    let host = |n: usize| format!("10.1.0.{}", 11 + n % 20);
    let is_sick = |n: usize| n % 20 < 2;
    world.servers = (0..200)
        .map(|n| ServerView {
            service: format!("web-{:02}", n / 4),
            name: format!("web-{:02}-{}.dc1", n / 4, n % 4),
            address: format!("{}:8080", host(n)),
            silence: is_sick(n).then(|| silence.clone()),
            ..one.clone()
        })
        .collect();
    let trouble = |n: usize| Trouble {
        server: format!("web-{:02}-{}.dc1", n / 4, n % 4),
        host: host(n),
        what: silence.describe(),
        state: "down".into(),
        cause: silence.why.clone(),
        remedy: "check the server".into(),
        here: true,
        spare: false,
        failed: false,
        whole_host: true,
        ..Trouble::default()
    };
    let services = (0..50).map(|at| {
        let troubles: Vec<Trouble> = (at * 4..at * 4 + 4).filter(|n| is_sick(*n)).map(trouble).collect();
        ServiceFacts {
            name: format!("web-{at:02}"),
            servers: 4,
            servers_enough: 4,
            servers_usable: 4 - troubles.len(),
            servers_failed: troubles.iter().map(|trouble| trouble.server.clone()).collect(),
            troubles,
            ..service.clone()
        }
    });
    world.facts.services = services.collect();
}

#[test]
fn a_healthy_replica_is_no_failure_and_a_full_server_and_a_second_primary_are() {
    let served = Served::start();
    let one = served.node.world().servers[0].clone();
    let server = |(name, health, state): (&str, Health, CheckState)| ServerView {
        name: name.into(),
        health,
        check: Some(CheckView { state, reason: Some("its reason".into()), ..CheckView::default() }),
        ..one.clone()
    };
    let all = [
        ("replica", Health::OtherRole, CheckState::Down),
        ("busy", Health::Full, CheckState::Up),
        ("rival", Health::SecondPrimary, CheckState::Up),
    ];
    served.node.world().servers = all.map(server).to_vec();
    assert!(run(&served, &["server", "list"]).out.contains("other role"));
    let failed = run(&served, &["server", "list", "--failed"]).out;
    assert!(
        !failed.contains("replica")
            && failed.contains("busy: full: its reason")
            && failed.contains("rival: a second primary"),
        "{failed}"
    );
}

#[test]
fn many_services_and_two_failed_machines_fit_on_a_screen_with_each_cause_once() {
    let served = Served::start();
    large(&served);
    let sick = |host: &str, out: &str| {
        out.lines().filter(|line| line.contains(host) && !line.contains(":8080 ")).count()
    };
    for (command, lines) in [(&["status"][..], 24), (&["vip"], 24), (&["server", "list"], 24)] {
        let out = run(&served, command).out;
        assert!(out.lines().count() <= lines, "{} lines:\n{out}", out.lines().count());
        assert!(out.lines().all(|line| line.chars().count() <= 80), "{out}");
        if command != ["vip"] {
            assert_eq!(
                (sick("10.1.0.11 ", &out) + sick("10.1.0.11:8080,", &out), sick("10.1.0.13", &out)),
                (1, 0),
                "{out}"
            );
        }
    }
    let all = run(&served, &["server", "list", "-o", "wide"]).out;
    assert!(all.lines().count() > 200);
}

#[test]
fn status_starts_with_a_verdict() {
    let served = Served::start();
    let ran = run(&served, &["status"]);
    let expected = "
        OK  active=lb1 standby=lb2(ready) quorum=2/2 config=v41 in sync

        SERVICE  CONNECTIONS  USABLE SERVERS  CLIENTS
        web               12             2/2  14 of 14 clients served
        ";
    assert_eq!((ran.exit, ran.out.as_str(), ran.err.as_str()), (Exit::Ok, trimmed(expected).as_str(), ""));
}

#[test]
fn a_degraded_pair_is_explained_and_only_check_makes_it_an_exit_code() {
    let served = Served::start();
    served.node.world().facts.members[1].connected = false;
    let ran = run(&served, &["status"]);
    assert_eq!(ran.exit, Exit::Ok);
    let lines: Vec<&str> = ran.out.lines().take(4).collect();
    assert_eq!(
        lines,
        [
            "DEGRADED  active=lb1 standby=lb2(unreachable) quorum=2/2 config=v41 unknown on lb2",
            "  DEGRADED  lb2 is not connected (last heard 120ms ago)",
            "            check `systemctl status cygnet` on lb2 and the way to 10.0.0.2:7300",
            "",
        ]
    );
    let wide = run(&served, &["status", "-o", "wide"]).out;
    assert!(wide.contains("(last heard 120ms ago); check `systemctl"), "{wide}");
    assert!(wide.contains("has no standby") && wide.contains("lb2   was standby  -      "), "{wide}");
    assert_eq!(run(&served, &["status", "--check"]).exit, Exit::Degraded);
    assert_eq!(run(&served, &["status", "--check", "-o", "json"]).exit, Exit::Degraded);
}

#[test]
fn the_ticket_key_of_one_machine_is_not_that_of_a_cluster() {
    let served = Served::start();
    let current = Some(TicketKeyAge { number: 1, age_ms: 46_000 });
    served.node.world().facts.tickets =
        Some(TicketStatus { wanted: true, current, own: None, ..TicketStatus::default() });
    served.node.world().facts.members.truncate(1);
    served.node.world().facts.vips.clear();
    let out = run(&served, &["status", "-o", "wide"]).out;
    assert!(out.contains("session tickets: key 1 for 46s"), "{out}");
}

#[test]
fn status_shows_the_session_ticket_key_and_its_age() {
    let served = Served::start();
    let age = |number, age_ms| Some(TicketKeyAge { number, age_ms });
    let shared = TicketStatus {
        wanted: true,
        current: age(7, 7_000_000),
        next: age(8, 400_000),
        previous: Some(6),
        ..TicketStatus::default()
    };
    let line = |tickets: &TicketStatus| {
        served.node.world().facts.tickets = Some(tickets.clone());
        let out = run(&served, &["status", "-o", "wide"]).out;
        out.lines().find(|line| line.starts_with("session tickets")).map(str::to_owned)
    };
    let expected = "session tickets: key 7 of the cluster for 1h56m, next key 8, key 6 is still accepted";
    assert_eq!(line(&shared).as_deref(), Some(expected));
    let json: Value = serde_json::from_str(&run(&served, &["status", "-o", "json"]).out).unwrap();
    assert_eq!(json["tickets"]["current"], serde_json::json!({"number": 7, "age_ms": 7_000_000}));
    let own = TicketStatus { own: Some(OwnKeys::PlainLinks), wanted: true, ..TicketStatus::default() };
    let expected = "session tickets: TLS sessions resume on this node alone: the links between the nodes are not encrypted";
    assert_eq!(line(&own).as_deref(), Some(expected));
    assert_eq!(line(&TicketStatus::default()), None, "nobody ends TLS here");
    assert_eq!(run(&served, &["cluster", "rotate-tickets"]).exit, Exit::Ok);
}

#[test]
fn colour_is_for_terminals_only() {
    let served = Served::start();
    let coloured = run_on(&served.socket(), &["status"], &Terminal { answer: None, colour: true });
    assert!(coloured.out.starts_with("\x1b[32mOK\x1b[0m  active"), "{}", coloured.out);
    assert!(!run(&served, &["status"]).out.contains('\x1b'));
}

#[test]
fn columns_stay_aligned_with_colour() {
    let served = Served::start();
    let plain = run(&served, &["vip", "-o", "wide"]).out;
    let coloured =
        run_on(&served.socket(), &["vip", "-o", "wide"], &Terminal { answer: None, colour: true }).out;
    assert_eq!(coloured.replace("\x1b[32m", "").replace("\x1b[0m", ""), plain);
    assert!(plain.contains("checksum=2") && plain.contains("no other speaker"), "{plain}");
}

#[test]
fn vips_are_listed_with_and_without_the_verb() {
    let served = Served::start();
    let (short, long) = (run(&served, &["vip"]), run(&served, &["vip", "list"]));
    assert_eq!((short.exit, &short.out), (Exit::Ok, &long.out));
    let json: Value = serde_json::from_str(&run(&served, &["vip", "-o", "json"]).out).unwrap();
    assert_eq!((&json["schema"], &json["vips"][0]["role"]), (&Value::from(2), &Value::from("active")));
}

#[test]
fn error_responses_are_listed_beside_failed_connects() {
    let served = Served::start();
    served.node.world().servers[0].responses_5xx = 24;
    let list = unfolded(&run(&served, &["server", "list"]).out);
    assert!(list.contains("FAILED 5XX web s1 10.1.0.11:8080 ready 6 1728 0 24 "), "{list}");
}

#[test]
fn servers_are_listed_with_their_state() {
    let served = Served::start();
    served.node.world().servers[1].blacklisted_ms = Some(12_000);
    let expected = "
        SERVICE  SERVER  ADDRESS         STATE   CONNECTIONS  TOTAL  FAILED
        web      s1      10.1.0.11:8080  ready             6   1728       0
        web      s2      10.1.0.12:8080  failed            6   1728       0

        web s2: failed: a client could not be sent there; again in 12s
        ";
    let ran = run(&served, &["server", "list", "--service", "web"]);
    assert_eq!((ran.exit, ran.out), (Exit::Ok, trimmed(expected)));
    let failed = run(&served, &["server", "list", "--failed"]).out;
    assert!(failed.contains("s2") && !failed.contains("s1 "), "{failed}");
    served.node.world().servers[1].blacklisted_ms = None;
    served.node.world().servers[1].starting = Some(40);
    served.node.world().servers.iter_mut().for_each(|server| server.waiting = 12);
    let list = run(&served, &["server", "list"]).out;
    assert!(list.contains("ready 40 %"), "{list}");
    assert_eq!(list.matches("web: 12 clients wait, all servers are at their `max`").count(), 1, "{list}");
    served.node.world().facts.services[0].waiting = 12;
    assert!(run(&served, &["status"]).out.contains("12 (+12 waiting)"));
    assert_eq!(run(&served, &["server", "list", "--failed"]).out, "none of 2 servers has failed\n");
    let ran = run(&served, &["server", "list", "--service", "mail"]);
    assert_eq!((ran.exit, ran.err.as_str()), (Exit::Error, "error: no service mail\n  there are: web\n"));
}

#[test]
fn a_failing_server_is_shown_with_the_reason_and_the_other_nodes_results() {
    let served = Served::start();
    let check = CheckView {
        state: CheckState::Down,
        state_age_ms: 12_400,
        reason: Some("HTTP 503 instead of 200-399".into()),
        failed_row: 3,
        rise: 2,
        fall: 3,
        elsewhere: vec![Elsewhere { node: "lb2".into(), up: true, age_ms: 300 }],
        ..CheckView::default()
    };
    let other = Elsewhere { node: "lb2".into(), up: false, age_ms: 300 };
    let up = CheckView { state: CheckState::Up, elsewhere: vec![other], ..CheckView::default() };
    {
        let mut world = served.node.world();
        world.servers[0].check = Some(check.clone());
        world.servers[0].health = Health::Down;
        world.servers[1].check = Some(up);
        world.facts.services[0].servers_usable = 1;
        world.facts.services[0].troubles = vec![Trouble {
            server: "s1".into(),
            host: "10.1.0.11".into(),
            what: check.describe(),
            state: "down from lb1 only".into(),
            cause: String::new(),
            remedy: check.remedy("10.1.0.11:80"),
            here: true,
            spare: false,
            failed: false,
            whole_host: true,
            ..Trouble::default()
        }];
    }
    let reported = "down from here, up from lb2: HTTP 503 instead of 200-399, for 12s";
    let list = unfolded(&run(&served, &["server", "list"]).out);
    assert!(list.contains(&format!("web s1: {reported}")), "{list}");
    assert!(list.contains("web s2: ready (up from here, down from lb2)"), "{list}");
    let status = unfolded(&run(&served, &["status"]).out);
    assert!(
        status.contains(&format!("service web: server s1 is {reported} check the network path")),
        "{status}"
    );
    let ran = run(&served, &["server", "drain", "web", "s2"]);
    assert_eq!(ran.exit, Exit::Refused, "it is the last usable one: {}", ran.err);
}

#[test]
fn a_server_is_drained_and_made_ready_again() {
    let served = Served::start();
    let ran = run(&served, &["server", "drain", "web", "s1", "--dry-run"]);
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (
            Exit::Differs,
            "server s1 of service web would be set to drain (dry run)\n6 connections through lb1 still open\n"
        )
    );
    assert_eq!(served.node.world().servers[0].admin, Admin::Ready);
    let ran = run(&served, &["server", "drain", "web", "s1"]);
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (Exit::Ok, "server s1 of service web is set to drain\n6 connections through lb1 still open\n")
    );
    assert_eq!(served.node.world().servers[0].admin, Admin::Drain);
    let ran = run(&served, &["server", "drain", "web", "s1"]);
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (Exit::Ok, "server s1 of service web is drain already\n6 connections through lb1 still open\n")
    );
    let ran = run(&served, &["server", "ready", "web", "s1", "-o", "json"]);
    let json: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((ran.exit, &json["admin"]), (Exit::Ok, &Value::from("ready")));
    assert_eq!(served.node.world().servers[0].admin, Admin::Ready);
}

#[test]
fn the_last_usable_server_is_drained_only_when_confirmed() {
    let served = Served::start();
    served.node.world().servers[1].blacklisted_ms = Some(1);
    let question = "server s1 of service web is its last usable one: new clients may be refused. Drain it?";
    let ran = run(&served, &["server", "drain", "web", "s1"]);
    assert_eq!(
        (ran.exit, ran.err),
        (Exit::Refused, format!("error: not confirmed: {question}\n  add --yes\n"))
    );
    let no = run_on(
        &served.socket(),
        &["server", "drain", "web", "s1"],
        &Terminal { answer: Some("n\n"), colour: false },
    );
    assert_eq!(no.exit, Exit::Refused);
    assert_eq!(no.err, format!("{question} [y/N] error: not confirmed; nothing was changed\n"));
    assert_eq!(served.node.world().servers[0].admin, Admin::Ready);
    let yes = run_on(
        &served.socket(),
        &["server", "drain", "web", "s1"],
        &Terminal { answer: Some("y\n"), colour: false },
    );
    assert_eq!(yes.exit, Exit::Ok);
    assert_eq!(run(&served, &["server", "ready", "web", "s1"]).exit, Exit::Ok);
    assert_eq!(run(&served, &["server", "drain", "web", "s1", "--yes"]).exit, Exit::Ok);
}

#[test]
fn an_unknown_server_is_named_with_those_that_exist() {
    let served = Served::start();
    let ran = run(&served, &["server", "drain", "web", "s3"]);
    assert_eq!(
        (ran.exit, ran.err.as_str()),
        (Exit::Error, "error: service web has no server s3\n  it has: s1, s2\n")
    );
}

#[test]
fn clients_come_page_by_page() {
    let served = Served::start();
    let ran = run(&served, &["clients", "list", "--limit", "2"]);
    let expected = "
        CLIENT        SERVICE  SERVER  SEEN
        198.51.100.1  web      s1      1m30s ago
        198.51.100.2  web      s1      1m30s ago
        2 of 5; more: --after 2
        ";
    assert_eq!((ran.exit, ran.out), (Exit::Ok, trimmed(expected)));
    let last = run(&served, &["clients", "list", "--limit", "2", "--after", "4"]);
    assert_eq!(last.out.lines().count(), 2, "{}", last.out);
    assert_eq!(run(&served, &["clients", "list", "--limit", "0"]).exit, Exit::Usage);
    assert_eq!(run(&served, &["clients", "list", "--limit", "1001"]).exit, Exit::Usage);
}

#[test]
fn events_show_time_severity_and_reason() {
    let served = Served::start();
    let ran = run(&served, &["events"]);
    let expected = "    1  2026-11-22T18:35:25Z  info     vip www           standby\n    \
                    2  2026-11-22T18:35:26Z  warning  vip www           active (no advertisement for 3.6 s)\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, expected));
    assert_eq!(run(&served, &["events", "--after", "1"]).out.lines().count(), 1);
    let lines = |args: &[&str]| run(&served, &[&["events"], args].concat()).out.lines().count();
    assert_eq!((lines(&["--since", "1970-01-01"]), lines(&["--until", "1970-01-01"])), (2, 0));
    assert_eq!((lines(&["--vip", "www"]), lines(&["--vip", "other"])), (2, 0));
    let none = run(&served, &["events", "--kind", "nonsense"]);
    assert!(none.err.starts_with("no event of the kind nonsense is kept; there are: "), "{}", none.err);
    let json: Value = serde_json::from_str(&run(&served, &["events", "-o", "json"]).out).unwrap();
    assert_eq!((&json["last"], json["events"].as_array().unwrap().len()), (&Value::from(2), 2));
}

/// A command on the other node, from the shared history.
fn remembered(number: u64, event: Event) -> ClusterEvent {
    ClusterEvent { number, node: "lb2".into(), event }
}

#[test]
fn events_of_the_cluster_name_their_node_and_say_how_many_are_not_shared_yet() {
    let served = Served::start();
    {
        let mut world = served.node.world();
        let [standby, active] = &world.events[..] else { panic!("other events: {:?}", world.events) };
        let command =
            Event { kind: "command".into(), what: "cygnet node drain: done".into(), ..standby.clone() };
        world.remembered = vec![remembered(7, active.clone()), remembered(9, command)];
    }
    let ran = run(&served, &["events", "--cluster"]);
    let expected = "    7  2026-11-22T18:35:26Z  lb2       warning  vip www           active (no advertisement for 3.6 s)
    9  2026-11-22T18:35:25Z  lb2       info     vip www           cygnet node drain: done
3 newer events of this node are not shared yet; see `cygnet events`
";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, expected));
    let ran = run(&served, &["events", "--cluster", "--kind", "command", "-o", "json"]);
    let json: Value = serde_json::from_str(&ran.out).unwrap();
    let event = &json["events"][0];
    assert_eq!(
        (&json["last"], &json["waiting"], json["events"].as_array().unwrap().len()),
        (&9.into(), &3.into(), 1)
    );
    assert_eq!(
        (&event["number"], &event["node"], &event["kind"]),
        (&9.into(), &"lb2".into(), &"command".into())
    );
    assert_eq!(run(&served, &["events", "--cluster", "--after", "9"]).out.lines().count(), 1);
    assert_eq!(run(&served, &["events", "--kind", "nothing"]).out, "");
}

#[test]
fn more_events_than_a_page_are_all_shown() {
    let served = Served::start();
    let template = served.node.world().events[0].clone();
    served.node.world().events = (1..=1234).map(|sequence| Event { sequence, ..template.clone() }).collect();
    assert_eq!(run(&served, &["events"]).out.lines().count(), 1234);
    let json: Value = serde_json::from_str(&run(&served, &["events", "-o", "json"]).out).unwrap();
    assert_eq!(json["events"].as_array().unwrap().len(), 1234);
}

#[test]
fn followed_events_appear_as_they_happen_also_after_a_restart_of_the_node() {
    let mut served = Served::start();
    let socket = served.socket();
    let follower = std::thread::spawn(move || {
        run_on(&socket, &["events", "--follow", "-o", "json"], &Terminal { answer: None, colour: false })
    });
    // `--follow` polls twice a second. By the time it requests the events after 2, it has its first response.
    let asked = |served: &Served, after: u64| {
        let deadline = Instant::now() + Duration::from_secs(10);
        while !served.node.world().polled_after.contains(&after) {
            assert!(Instant::now() < deadline, "nobody asked for events after {after}");
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    asked(&served, 2);
    let anew = Event { sequence: 1, what: "started".into(), ..served.node.world().events[0].clone() };
    served.node.world().events = vec![anew];
    asked(&served, 1);
    served.stop();
    let ran = follower.join().unwrap();
    let what: Vec<String> = ran
        .out
        .lines()
        .filter_map(|line| serde_json::from_str::<Event>(line).ok())
        .map(|event| event.what)
        .collect();
    assert_eq!(what, ["standby", "active", "started"]);
    assert_eq!(ran.exit, Exit::Error, "the node went away");
}

#[test]
fn control_characters_in_untrusted_text_are_escaped() {
    let served = Served::start();
    served.node.world().events[0].why = "\x1b[2J\nforged line".into();
    served.node.world().facts.vips[0].reason = "\x1b[31mred".into();
    for arguments in [&["events"][..], &["vip", "-o", "wide"], &["status", "-o", "wide"]] {
        assert!(!run(&served, arguments).out.contains('\x1b'), "{arguments:?}");
    }
    assert_eq!(run(&served, &["events"]).out.lines().count(), 2);
}

#[test]
fn a_reader_that_leaves_early_is_no_error() {
    let served = Served::start();
    for room in [0, 1, 100] {
        for arguments in
            [&["status"][..], &["status", "-o", "json"], &["events"], &["config", "show"], &["--help"]]
        {
            let mut err = Vec::new();
            let terminal = Terminal { answer: None, colour: false };
            let exit = run_into(&served.socket(), arguments, &terminal, &mut Closed(room), &mut err);
            assert_eq!((exit, err.len()), (Exit::Ok, 0), "{arguments:?} with {room} bytes of room");
        }
    }
}

#[test]
fn the_exit_code_does_not_depend_on_the_reader_of_stdout() {
    let served = Served::start();
    served.node.world().facts.members[1].connected = false;
    let terminal = Terminal { answer: None, colour: false };
    let status =
        run_into(&served.socket(), &["status", "--check"], &terminal, &mut Closed(1), &mut Vec::new());
    assert_eq!(status, Exit::Degraded);
    let failed =
        run_into(&served.socket(), &["config", "check", "/none"], &terminal, &mut Vec::new(), &mut Closed(0));
    assert_eq!(failed, Exit::Error);
}

#[test]
fn following_commands_end_when_stdout_closes() {
    let served = Served::start();
    for arguments in [&["events", "--follow"][..], &["vip", "follow"]] {
        let (terminal, mut err) = (Terminal { answer: None, colour: false }, Vec::new());
        let exit = run_into(&served.socket(), arguments, &terminal, &mut Closed(1), &mut err);
        assert_eq!((exit, err.len()), (Exit::Ok, 0), "{arguments:?}");
    }
}

#[test]
fn a_machine_is_drained_in_all_services_with_a_reason_that_is_shown_everywhere() {
    let served = Served::start();
    served.node.world().servers[1].service = "mail".into();
    let drain = ["server", "drain", "s1", "--move", "--comment", "new disk"];
    let question = "s1 has the last usable server of web: new clients may be refused. Drain it?";
    let refused = run(&served, &drain);
    assert_eq!((refused.exit, refused.out.as_str()), (Exit::Refused, ""));
    assert!(refused.err.contains(question), "{}", refused.err);
    let dry = run(&served, &[&drain[..], &["--dry-run"]].concat());
    assert_eq!(dry.exit, Exit::Differs);
    assert!(dry.out.starts_with("s1 (10.1.0.11) would be drained (dry run): web s1\n"), "{}", dry.out);
    assert!(served.node.world().facts.machines.is_empty());

    let done = run(&served, &[&drain[..], &["--yes"]].concat());
    let said = "s1 (10.1.0.11) is drained: web s1\n6 connections through lb1 being ended, so that clients go elsewhere\n";
    assert_eq!((done.exit, done.out.as_str()), (Exit::Ok, said));
    for words in [&["status"][..], &["server", "list"], &["why"], &["why", "s1"], &["why", "10.1.0.11"]] {
        let reported = unfolded(&run(&served, words).out);
        assert!(
            reported.contains("drained by") && reported.contains("for 1m0s: new disk"),
            "{words:?}: {reported}"
        );
    }
    let again = run(&served, &drain);
    assert!(again.out.starts_with("s1 (10.1.0.11) is drained already"), "{}", again.out);
    let alone = run(&served, &["server", "ready", "web", "s1"]);
    assert_eq!(alone.exit, Exit::Refused);
    assert!(alone.err.contains("cygnet server ready s1"), "{}", alone.err);

    let ready = run(&served, &["server", "ready", "10.1.0.11"]);
    assert_eq!((ready.exit, ready.out.as_str()), (Exit::Ok, "s1 (10.1.0.11) is ready: web s1\n"));
    assert!(!run(&served, &["status"]).out.contains("new disk"));
    let service = run(&served, &["server", "drain", "web", "s1", "--move"]);
    assert_eq!(service.exit, Exit::Usage, "{}", service.err);
}
