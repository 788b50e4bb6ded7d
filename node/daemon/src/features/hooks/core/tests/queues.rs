//! Turns, retries, and the events that a queue skips.

use super::*;

const HOOK: &str = "events = ['command']";

/// A node with one committed event of its own.
fn with_event(hook: &str) -> Rig {
    let mut rig = Rig::alone(hook);
    add_event(&mut rig);
    rig
}

fn add_event(rig: &mut Rig) {
    rig.record(Severity::Info, "command", "command");
    rig.commit(1, &rig.events.newest(1, |_| true).remove(0));
}

/// The progress of a peer that has all events, and waits with this ticket for the event `number`.
fn waiting_for(rig: &Rig, number: u64, ticket: u32) -> Progress {
    let turn = Turn { seen: rig.log.chronicle().newest(), number, ticket, ..rig.progress().turn.unwrap() };
    Progress { through: number - 1, turn: Some(turn), ..Progress::default() }
}

#[test]
fn the_nodes_take_turns_after_a_failure_unless_the_server_has_requested_a_pause() {
    let mut rig = with_event(HOOK);
    rig.hear(true, waiting_for(&rig, 1, 0), None);
    let run = rig.tick().remove(0);
    rig.fail(&run, Some(Duration::ZERO));
    let run = (0..40).find_map(|_| rig.tick().pop()).unwrap();
    rig.fail(&run, None);
    assert_eq!((rig.pass(100), rig.progress().turn.unwrap().ticket), (vec![], 1));
    rig.hear(true, waiting_for(&rig, 1, 2), None);
    assert_eq!(rig.pass(1).len(), 1);
}

#[test]
fn the_turn_is_not_left_to_a_node_that_lacks_the_event() {
    let rig = with_event(HOOK);
    let waiting = waiting_for(&rig, 1, 0);
    let with = |turn: Turn| Progress { turn: Some(turn), ..waiting };
    let turn = waiting.turn.unwrap();
    let lacking =
        [with(Turn { seen: 0, ..turn }), with(Turn { filter: 1, ..turn }), Progress { from: 1, ..waiting }];
    for progress in lacking {
        let mut rig = with_event(HOOK);
        rig.hear(true, progress, None);
        let run = rig.tick().remove(0);
        rig.fail(&run, None);
        assert_eq!(rig.pass(4).len(), 1, "{progress:?}");
    }
}

#[test]
fn a_node_that_fails_on_an_event_of_its_former_process_draws_a_ticket_for_the_next_committed_one() {
    let mut rig = Rig::alone(HOOK);
    rig.record(Severity::Info, "command", "command");
    rig.tick();
    let mut rig = rig.succeed(HOOK, None);
    let run = (0..100).find_map(|_| rig.tick().pop()).unwrap();
    rig.fail(&run, None);
    let turn = |rig: &mut Rig| {
        rig.tick();
        rig.progress().turn.map(|turn| (turn.number, turn.ticket))
    };
    assert_eq!(turn(&mut rig), Some((0, 0)), "it passes no turn for events that are still to come");
    rig.agree("command", "command");
    assert_eq!(turn(&mut rig), Some((1, 1)));
}

#[test]
fn after_a_timeout_the_other_node_tries_first_and_its_success_ends_the_failure() {
    let mut rig = with_event(HOOK);
    rig.hear(true, waiting_for(&rig, 1, 0), None);
    let run = rig.tick().remove(0);
    rig.pass(30);
    rig.fail(&run, None);
    add_event(&mut rig);
    assert!(rig.is_failing());
    rig.hear(true, Progress { passed: 1, ..waiting_for(&rig, 2, 0) }, None);
    assert_eq!((rig.pass(10), rig.is_failing()), (vec![], false));
    assert_eq!(rig.progress().turn.map(|turn| (turn.number, turn.ticket)), Some((2, 1)));
}

#[test]
fn a_failing_hook_is_retried_with_backoff_until_the_event_is_too_old() {
    let (mut rig, mut times) = (with_event("events = ['command']\nretry_for = '200s'"), Vec::new());
    for _ in 0..20 * 400 {
        for run in rig.tick() {
            times.push(rig.now.ms() / 1000);
            rig.fail(&run, None);
        }
    }
    assert_eq!(times, [0, 1, 3, 7, 15, 31, 63, 123, 183]);
    assert!(rig.progress().covers(1));
}

#[test]
fn a_node_that_was_away_for_long_skips_old_events() {
    for (hours, runs) in [(0, 1), (2, 0)] {
        let mut rig = Rig::alone(HOOK);
        rig.agree("command", "command");
        rig.now = rig.now + Duration::from_secs(hours * 3600);
        assert_eq!(rig.pass(5).len(), runs);
    }
}

#[test]
fn latest_only_skips_outdated_events() {
    let mut rig = with_event("events = ['command']\nlatest_only = true");
    add_event(&mut rig);
    assert_eq!(rig.pass(5).iter().map(Run::id).collect::<Vec<_>>(), [(1, 1, 2)]);
}

#[test]
fn a_full_queue_is_reported_once_by_the_node_that_runs_it() {
    for (has_peer, expected) in [(false, &["hook-lost"][..]), (true, &[])] {
        let mut rig = Rig::alone(HOOK);
        if has_peer {
            rig.hear_idle_peer();
        }
        (0..queue::WAITING_MAX + 44).for_each(|_| rig.agree("command", "command"));
        (0..100).for_each(|_| drop(rig.tick()));
        assert_eq!((rig.core.queues["h"].waiting().len(), &*rig.recorded), (queue::WAITING_MAX, expected));
    }
}

#[test]
fn a_new_hook_or_a_changed_event_list_starts_with_new_events() {
    for (name, hook) in [("second", HOOK), ("h", "events = ['command', 'standby']")] {
        let mut rig = Rig::alone("events = ['standby']");
        rig.agree("command", "command");
        rig.config = config(name, hook);
        assert_eq!((rig.pass(5), rig.core.report().unwrap().hooks[name].from), (vec![], 1));
    }
}

#[test]
fn a_role_that_was_committed_before_its_hook_began_waits_for_no_later_event() {
    let mut rig = Rig::alone(HOOK);
    rig.enter("added", Role::Down);
    rig.commit(1, &rig.events.after(0)[0]);
    rig.config = config("new", "events = ['down']");
    rig.with_inputs(Core::update);
    rig.agree("vip added", "down");
    // The peer has had the hook earlier, and waits for this node's event.
    let turn = Some(Turn { seen: 2, number: 1, ..rig.core.report().unwrap().hooks["new"].turn.unwrap() });
    rig.hear(true, Progress { turn, ..Progress::default() }, Some(Claims::default()));
    assert_eq!(Vec::from_iter(rig.pass(1).iter().map(Run::id)), [(1, 1, 1)]);
}

#[test]
fn events_of_a_former_process_that_are_committed_late_keep_the_order_of_the_log() {
    for is_running in [false, true] {
        let mut rig = Rig::alone(HOOK);
        (0..2).for_each(|_| rig.record(Severity::Info, "command", "command"));
        rig.with_inputs(Core::update);
        let former = rig.events.after(0);
        let mut rig = rig.succeed(HOOK, None);
        if is_running {
            (0..100).find_map(|_| rig.tick().pop()).unwrap();
        }
        rig.agree("command", "command");
        rig.commit(1, &former[0]);
        rig.with_inputs(Core::update);
        let numbers = Vec::from_iter(rig.core.queues["h"].waiting().map(|waiting| waiting.number));
        assert_eq!(numbers, [Some(1), Some(2), None], "running: {is_running}");
    }
}

#[test]
fn a_server_that_both_nodes_find_down_is_reported_once() {
    let mut state = State::default();
    let mut put = |node: u64, sequence: u64, kind: &str, what: &str| {
        let (subject, kind, what, why) =
            ("service web".to_owned(), kind.to_owned(), what.to_owned(), String::new());
        let event =
            Event { sequence, unix_ms: 1000 * sequence, severity: Severity::Info, subject, kind, what, why };
        let batch = Kind::Events(EventBatch { life: 1, events: vec![WireEvent::of(&event)] });
        let origin = Some(Origin { node, sequence });
        state.apply(state.index() + 1, &Command { origin, ..Command::new(batch) }).unwrap();
        let chronicle = state.chronicle();
        let reported = chronicle.after(chronicle.newest() - 1).next().unwrap();
        duplicates::is_duplicate(chronicle, reported)
    };
    assert!(!put(1, 1, "server-down", "server s1 (10.0.0.1:80) is down from here"));
    assert!(!put(1, 2, "server-down", "server s2 (10.0.0.2:80) is down from here"));
    assert!(put(2, 1, "server-down", "server s1 (10.0.0.1:80) is down from here"));
    assert!(!put(1, 3, "server-up", "server s1 (10.0.0.1:80) is up again"));
    assert!(!put(1, 4, "server-down", "server s1 (10.0.0.1:80) is down from here"), "again");
    assert!(put(2, 5, "server-down", "server s1 (10.0.0.1:80) is down from here"), "again");
    assert!(!put(1, 6, "active", "server s1"));
    assert!(!put(2, 100, "server-up", "server s1 (10.0.0.1:80) is up again"), "much later");
}

#[test]
fn an_event_is_not_skipped_for_its_own_duplicate() {
    let mut rig = Rig::alone("events = ['server-down']\nlatest_only = true");
    rig.record(Severity::Info, "service web", "server-down");
    let event = rig.events.newest(1, |_| true).remove(0);
    // The other node has recorded it first, and has passed its turn on.
    rig.commit(2, &event);
    rig.hear(true, waiting_for(&rig, 1, 1), None);
    let mut runs = rig.pass(1);
    rig.commit(1, &event);
    runs.extend(rig.pass(10));
    assert_eq!(Vec::from_iter(runs.iter().map(Run::id)), [(2, 2, 1)]);
}

#[test]
fn the_events_of_an_earlier_process_keep_the_order_of_the_log() {
    let (own, earlier, peer) = ((1, 8), (1, 7), (2, 1));
    let event = |sequence| Event {
        sequence,
        severity: Severity::Alert,
        kind: "service-down".to_owned(),
        ..synthetic_event("service web".to_owned(), Role::Down, 0)
    };
    let mut queue = Queue::new(&config("h", "events = ['service-down']").hooks[0], 0, 0);
    queue.push(earlier, &event(3), Time::ZERO);
    for (number, (node, life)) in [(1, peer), (2, earlier)] {
        let committed = Remembered { number, node, life, event: event(number) };
        queue.agreed(own, (&committed, Duration::ZERO), false, Time::ZERO);
    }
    let order: Vec<u64> = queue.waiting().map(|waiting| waiting.event.sequence).collect();
    assert_eq!(order, [1, 2, 3]);
}
