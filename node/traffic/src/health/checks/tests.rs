use cygnet_config::model::{CheckKind, SendExpect};
use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const PASSED: CheckOutcome = CheckOutcome::Passed(Duration::from_millis(1));

fn failed() -> CheckOutcome {
    CheckOutcome::Failed("connection refused".into())
}

fn check(interval: Duration) -> Arc<Check> {
    Arc::new(Check { interval, ..Check::new(CheckKind::Tcp(SendExpect::default())) })
}

fn wanted(server: usize, port: u16, check: &Arc<Check>) -> CheckedServer {
    CheckedServer {
        service: "web".into(),
        server: Arc::from(format!("s{server}")),
        address: std::net::SocketAddr::from(([10, 0, 0, 1], port)).into(),
        check: Arc::clone(check),
    }
}

/// Advances the clock to the next check that is due, and returns the tickets.
fn turn(checks: &mut Checks, now: &mut Time) -> Vec<Ticket> {
    *now = checks.next().expect("something is due").max(*now);
    checks.start(*now)
}

#[test]
fn a_server_is_checked_soon_and_then_at_least_once_per_interval() {
    let (mut checks, mut now) = (Checks::new(7), Time(5));
    checks.configure(now, [wanted(1, 80, &check(2 * SECOND))]);
    let first = turn(&mut checks, &mut now);
    assert!(first.len() == 1 && now.since(Time(5)) <= FIRST_CHECK_SPREAD);
    assert_eq!(checks.next(), None, "one at a time");
    assert!(
        checks
            .result(now, &first[0], PASSED)
            .is_some_and(|flip| (flip.from, flip.to) == (State::Unknown, State::Up))
    );
    for _ in 0..100 {
        let before = now;
        let tickets = turn(&mut checks, &mut now);
        let gap = now.since(before);
        assert!(gap <= 2 * SECOND && gap >= Duration::from_millis(1800), "{gap:?}");
        assert_eq!(checks.result(now + Duration::from_millis(300), &tickets[0], PASSED), None);
    }
}

#[test]
fn checks_are_jittered_across_servers_and_nodes() {
    let moments = |seed| {
        let (mut checks, mut now) = (Checks::new(seed), Time::ZERO);
        checks.configure(now, (0..50).map(|n| wanted(n, 80, &check(SECOND))));
        let mut moments = BTreeSet::new();
        for _ in 0..500 {
            for ticket in turn(&mut checks, &mut now) {
                moments.insert(now);
                checks.result(now, &ticket, PASSED);
            }
        }
        moments
    };
    let (one, other) = (moments(1), moments(2));
    assert!(one.len() > 490, "{} different moments", one.len());
    assert!(one.intersection(&other).count() < 5);
}

#[test]
fn a_server_about_to_change_state_is_checked_faster() {
    let (mut checks, mut now) = (Checks::new(7), Time::ZERO);
    let fast = Check { fast_interval: Some(SECOND / 10), ..(*check(10 * SECOND)).clone() };
    checks.configure(now, [wanted(1, 80, &Arc::new(fast))]);
    let mut gap = |checks: &mut Checks, outcome| {
        let tickets = turn(checks, &mut now);
        let before = now;
        checks.result(now, &tickets[0], outcome);
        checks.next().map(|next| next.since(before)).unwrap()
    };
    assert!(gap(&mut checks, PASSED) > 8 * SECOND);
    assert!(gap(&mut checks, failed()) <= SECOND / 10);
    assert!(gap(&mut checks, failed()) <= SECOND / 10);
    assert!(gap(&mut checks, failed()) > 8 * SECOND, "it is down now");
    assert!(gap(&mut checks, PASSED) <= SECOND / 10);
    assert!(gap(&mut checks, PASSED) > 8 * SECOND, "and up again");
    let figures = checks.figures("web", "s1", now).unwrap();
    assert_eq!((figures.passed, figures.failed, figures.flips), (3, 3, 2));
}

#[test]
fn extra_checks_speed_up_recovery_but_not_failure() {
    let (mut checks, mut now) = (Checks::new(7), Time::ZERO);
    checks.configure(now, [wanted(1, 80, &check(2 * SECOND))]);
    let first = turn(&mut checks, &mut now);
    checks.result(now, &first[0], PASSED);
    let start = now;
    while checks.state("web", "s1") == Some(State::Up) {
        assert!(!checks.update_suspicion(now, &key_of("web", "s1"), Some(Suspicion::Suspect)));
        let before = now;
        let tickets = turn(&mut checks, &mut now);
        assert!(now.since(before) <= RECHECK_INTERVAL);
        checks.result(now, &tickets[0], failed());
    }
    assert!(now.since(start) >= 3 * Duration::from_millis(1800), "`fall` intervals: {:?}", now.since(start));
}

#[test]
fn checks_that_begin_after_a_suspicion_clear_it() {
    for (suspicion, needed) in [(Suspicion::Suspect, 1), (Suspicion::Blacklisted, 2)] {
        let (mut checks, mut now, key) = (Checks::new(7), Time::ZERO, key_of("web", "s1"));
        checks.configure(now, [wanted(1, 80, &check(SECOND))]);
        let earlier = turn(&mut checks, &mut now);
        now = now + SECOND / 100;
        checks.update_suspicion(now, &key, Some(suspicion));
        checks.result(now, &earlier[0], PASSED);
        for _ in 0..needed {
            assert!(!checks.update_suspicion(now, &key, Some(suspicion)), "{suspicion:?}");
            let tickets = turn(&mut checks, &mut now);
            checks.result(now, &tickets[0], PASSED);
        }
        assert!(checks.update_suspicion(now, &key, Some(suspicion)), "{suspicion:?}");
    }
}

#[test]
fn a_late_result_of_a_server_that_has_moved_is_ignored() {
    let (mut checks, mut now) = (Checks::new(7), Time::ZERO);
    let every = check(SECOND);
    checks.configure(now, [wanted(1, 80, &every)]);
    let tickets = turn(&mut checks, &mut now);
    checks.configure(now, [wanted(1, 81, &every)]);
    assert_eq!(checks.result(now, &tickets[0], failed()), None);
    assert_eq!(checks.state("web", "s1"), Some(State::Unknown));
    let tickets = turn(&mut checks, &mut now);
    assert!(checks.result(now, &tickets[0], failed()).is_some());
    checks.configure(now, [wanted(1, 81, &check(60 * SECOND))]);
    assert_eq!(checks.state("web", "s1"), Some(State::Down), "another interval changes no verdict");
    assert!(checks.next().unwrap().since(now) <= SECOND);
    checks.configure(now, []);
    assert_eq!((checks.state("web", "s1"), checks.next()), (None, None));
    assert!(checks.is_empty());
}

#[test]
fn concurrent_checks_are_bounded_and_every_server_gets_a_turn() {
    let (mut checks, mut now) = (Checks::new(7), Time::ZERO);
    let servers = 3 * PROBES_AT_ONCE;
    checks.configure(now, (0..servers).map(|n| wanted(n, 80, &check(SECOND))));
    now = now + SECOND;
    let mut asked = BTreeSet::new();
    for _ in 0..3 {
        let tickets = checks.start(now);
        assert_eq!(tickets.len(), PROBES_AT_ONCE);
        assert_eq!((checks.start(now).len(), checks.next()), (0, None));
        now = now + SECOND;
        for ticket in &tickets {
            asked.insert(ticket.server.to_string());
            checks.result(now, ticket, failed());
        }
    }
    assert_eq!(asked.len(), servers);
    assert_eq!(checks.not_up().len(), servers);
}

#[derive(Clone, Debug)]
enum Step {
    Configure(Vec<(usize, u16, u64)>),
    Wait(u64),
    Answer(usize, bool),
}

fn step() -> impl Strategy<Value = Step> {
    let servers = prop::collection::vec((0..6_usize, 80..82_u16, 1..4_u64), 0..6);
    prop_oneof![
        1 => servers.prop_map(Step::Configure),
        4 => (0..3_000_u64).prop_map(Step::Wait),
        6 => (any::<usize>(), any::<bool>()).prop_map(|(which, passes)| Step::Answer(which, passes)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// For any sequence of events: each server has one check that is due or in progress, never both or
    /// neither; the number of checks in progress is right; the queue has each server once, and no others.
    #[test]
    fn no_server_is_skipped_or_checked_twice(steps in prop::collection::vec(step(), 1..120)) {
        let (mut checks, mut now) = (Checks::new(3), Time::ZERO);
        let mut out: Vec<Ticket> = Vec::new();
        for step in steps {
            match step {
                Step::Configure(servers) => {
                    let mut seen = BTreeSet::new();
                    let servers = servers.into_iter().filter(|(n, ..)| seen.insert(*n));
                    let wanted = servers.map(|(n, port, s)| wanted(n, port, &check(Duration::from_secs(s))));
                    checks.configure(now, wanted.collect::<Vec<_>>());
                }
                Step::Wait(ms) => {
                    now = now + Duration::from_millis(ms);
                    out.extend(checks.start(now));
                }
                Step::Answer(which, passes) if !out.is_empty() => {
                    let ticket = out.swap_remove(which % out.len());
                    checks.result(now, &ticket, if passes { PASSED } else { failed() });
                }
                Step::Answer(..) => {}
            }
            prop_assert_eq!(checks.in_flight, out.len());
            let due: BTreeSet<_> = checks.targets.iter().filter_map(|(key, t)| Some((t.due?, key.clone()))).collect();
            prop_assert_eq!(&due, &checks.due);
            for (key, target) in &checks.targets {
                let flying = out.iter().filter(|ticket| ticket.server == key.1 && ticket.serial == target.serial).count();
                prop_assert_eq!(flying, usize::from(target.due.is_none()));
            }
        }
    }
}

#[test]
fn a_verdict_follows_its_server_to_another_name() {
    let (mut checks, mut now, check) = (Checks::new(7), Time::ZERO, check(SECOND));
    checks.configure(now, [wanted(1, 80, &check), wanted(2, 81, &check)]);
    while checks.not_up().iter().any(|(.., state)| *state == State::Unknown) {
        for ticket in turn(&mut checks, &mut now) {
            checks.result(now, &ticket, if &*ticket.server == "s1" { PASSED } else { failed() });
        }
    }
    let in_progress = turn(&mut checks, &mut now);
    checks.configure(now, [wanted(2, 80, &check), wanted(1, 81, &check)]);
    assert!(in_progress.iter().all(|ticket| checks.result(now, ticket, PASSED).is_none()));
    assert_eq!((checks.state("web", "s1"), checks.state("web", "s2")), (Some(State::Down), Some(State::Up)));
    let moved = |port, check| CheckedServer { service: "shop".into(), ..wanted(port as usize, port, check) };
    let other = Arc::new(Check { rise: 5, ..(*check).clone() });
    checks.configure(now, [moved(80, &check), moved(81, &other)]);
    let states = ["s80", "s81"].map(|server| checks.state("shop", server));
    assert_eq!(states, [Some(State::Up), Some(State::Unknown)]);
    assert_eq!(checks.start(now + SECOND).len(), 2, "both are still checked");
}

#[test]
fn a_server_that_the_former_process_found_down_starts_down_and_recovers_by_its_checks() {
    let check = check(SECOND);
    let mut checks =
        Checks::new(7).inheriting(Inherited::new([("web".into(), "s1".into(), State::Down)], None));
    let mut now = Time::ZERO;
    checks.configure(now, [wanted(1, 80, &check), wanted(2, 80, &check)]);
    assert_eq!((checks.state("web", "s1"), checks.state("web", "s2")), (Some(State::Down), Some(State::Up)));
    let mut rises = 0;
    while checks.state("web", "s1") == Some(State::Down) {
        for ticket in turn(&mut checks, &mut now) {
            rises += u32::from(&*ticket.server == "s1");
            checks.result(now, &ticket, PASSED);
        }
    }
    assert_eq!(rises, check.rise);
    // This is believed only once: at another address the server is checked like any other.
    checks.configure(now, [wanted(1, 81, &check)]);
    assert_eq!(checks.state("web", "s1"), Some(State::Unknown));
}

#[test]
fn a_server_that_was_added_or_moved_during_an_upgrade_starts_unknown() {
    let check = check(SECOND);
    let mut old = Checks::new(7);
    old.configure(Time::ZERO, [1, 2, 3, 4].map(|n| wanted(n, 80, &check)));
    let down = ["s1", "s2"].map(|server| ("web".into(), server.into(), State::Down));
    let mut new = Checks::new(7).inheriting(Inherited::new(down, Some(old.fingerprints())));
    new.configure(
        Time::ZERO,
        [(1, 80), (2, 81), (3, 80), (4, 81), (5, 80)].map(|(n, port)| wanted(n, port, &check)),
    );
    let states = ["s1", "s2", "s3", "s4", "s5"].map(|server| new.state("web", server).unwrap());
    assert_eq!(states, [State::Down, State::Unknown, State::Up, State::Unknown, State::Unknown]);
}

#[test]
fn an_isolated_node_notices_within_four_seconds() {
    const SERVERS: usize = 3;
    for seed in 0..50 {
        let (mut checks, mut now) = (Checks::new(seed), Time::ZERO);
        checks.configure(now, (0..SERVERS).map(|n| wanted(n, 80, &check(2 * SECOND))));
        while now < Time::ZERO + 20 * SECOND {
            for ticket in turn(&mut checks, &mut now) {
                checks.result(now, &ticket, PASSED);
            }
        }
        let silent = now;
        checks.set_alone(silent, true);
        while checks.not_up().len() < SERVERS {
            for ticket in turn(&mut checks, &mut now) {
                // The check gets no response within a second.
                checks.result(now + SECOND, &ticket, failed());
            }
        }
        assert!(now.since(silent) <= 4 * SECOND, "{:?}", now.since(silent));
    }
}

/// A standby that has just found these servers up, as the active node has. The interval is 10 s.
fn standby(servers: usize) -> (Checks, Time) {
    let (mut checks, now) = (Checks::new(7), Time::ZERO + SECOND);
    checks.configure(Time::ZERO, (0..servers).map(|n| wanted(n, 80, &check(10 * SECOND))));
    checks.follow(Time::ZERO, |_| ActiveReport::Up);
    for ticket in checks.start(now) {
        checks.result(now, &ticket, PASSED);
    }
    (checks, now)
}

fn seconds_to_next(checks: &Checks, now: Time) -> u64 {
    checks.next().expect("something is due").since(now).as_secs()
}

#[test]
fn a_standby_checks_a_third_as_often_until_the_active_node_is_silent() {
    let (mut checks, now) = standby(1);
    assert!((27..=30).contains(&seconds_to_next(&checks, now)));
    checks.follow(now + SECOND, |_| ActiveReport::Nothing);
    assert_eq!(seconds_to_next(&checks, now), 10);
}

#[test]
fn a_server_that_is_dead_for_both_is_down_on_the_standby_as_soon_as_on_the_active_node() {
    let (mut checks, now) = standby(1);
    assert_eq!(checks.follow(now, |_| ActiveReport::Wavering), []);
    let tickets = checks.start(now);
    assert_eq!(checks.result(now, &tickets[0], failed()), None);
    assert_eq!(checks.wavering().count(), 1);
    assert_eq!(checks.follow(now, |_| ActiveReport::Down).len(), 1);
    assert_eq!(checks.state("web", "s0"), Some(State::Down));
}

#[test]
fn a_server_that_only_the_active_node_has_lost_stays_up_and_is_checked_at_full_rate() {
    let (mut checks, now) = standby(1);
    assert_eq!(checks.follow(now, |_| ActiveReport::Down), []);
    let tickets = checks.start(now);
    checks.result(now, &tickets[0], PASSED);
    assert_eq!(checks.follow(now, |_| ActiveReport::Down), []);
    assert_eq!(checks.state("web", "s0"), Some(State::Up));
    assert!((9..=10).contains(&seconds_to_next(&checks, now)));
}

#[test]
fn a_standby_that_loses_one_server_checks_the_others_soon() {
    let (mut checks, mut now) = standby(20);
    let first = turn(&mut checks, &mut now);
    checks.result(now, &first[0], failed());
    assert_eq!(checks.start(now + FIRST_CHECK_SPREAD).len(), 19);
}
