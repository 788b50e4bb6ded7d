//! The rows of the rule, one by one. The simulator's tests run it on whole traces of traffic.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::ranking::fitness::{CheckState, Elsewhere};
use cygnet_traffic::health::site_test::SiteTestResult;
use cygnet_traffic::outcome::{ClientResult, FailureCause, Outcome};
use cygnet_traffic::plan::Sample;

use super::service::{Duty, Round, ServiceJudge};
use super::site_test::SiteTest;
use super::status;
use crate::types::findings::Findings;
use crate::types::verdict::{Alarm, AlarmPhase, Level};

const SERVED: ClientResult = ClientResult::Served;
const ERROR: ClientResult = ClientResult::Failed(FailureCause::Status(500));
const MISSING: ClientResult = ClientResult::Failed(FailureCause::Status(404));
const NO_CONNECT: ClientResult = ClientResult::Failed(FailureCause::Outcome(Outcome::Connect));

fn at(second: u64) -> Time {
    Time::ZERO + Duration::from_secs(second)
}

#[derive(Default)]
struct Service {
    judge: ServiceJudge,
    second: u64,
    duty: Duty,
}

impl Service {
    /// A service whose clients below `count` are regulars.
    fn with_regulars(count: u8) -> Self {
        let mut service = Self::default();
        service.run(61, &Vec::from_iter((0..count).map(|client| (client, SERVED))));
        service
    }

    /// Gives each client its result in each second.
    fn run(&mut self, seconds: u64, results: &[(u8, ClientResult)]) -> Level {
        for _ in 0..seconds {
            self.second += 1;
            let clients = samples(results);
            self.judge.step(at(self.second), self.duty, Round { clients, servers: Vec::new() });
        }
        self.judge.level()
    }
}

fn samples(results: &[(u8, ClientResult)]) -> Vec<Sample> {
    results.iter().map(|(client, result)| Sample::new(IpAddr::from([192, 0, 2, *client]), *result)).collect()
}

/// The first `failing` of `count` clients get `failure`.
fn results(count: u8, failing: u8, failure: ClientResult) -> Vec<(u8, ClientResult)> {
    (0..count).map(|client| (client, if client < failing { failure } else { SERVED })).collect()
}

#[test]
fn the_level_follows_the_table_in_the_manual() {
    for (regulars, clients, failing, failure, expected) in [
        (8, 8, 6, ERROR, Level::Down),
        (3, 3, 2, ERROR, Level::Down),
        (0, 16, 12, ERROR, Level::Down),
        (8, 8, 5, ERROR, Level::Degraded),
        (8, 8, 2, MISSING, Level::Degraded),
        (0, 16, 4, ERROR, Level::Degraded),
        (1, 1, 1, ERROR, Level::NoneServed),
        (0, 1, 1, NO_CONNECT, Level::NoneServed),
        (8, 8, 1, ERROR, Level::Ok),
        (0, 15, 15, ERROR, Level::Ok),
        (0, 16, 16, MISSING, Level::Ok),
    ] {
        let level = Service::with_regulars(regulars).run(20, &results(clients, failing, failure));
        assert_eq!(level, expected, "{failing} of {clients} get {failure:?}, {regulars} regulars");
    }
}

#[test]
fn a_failing_test_degrades_a_site_and_confirms_its_failing_clients() {
    for (clients, failing, expected) in
        [(4, 0, Level::Degraded), (0, 0, Level::NoneServed), (4, 1, Level::Down)]
    {
        let mut service = Service::default();
        for _ in 0..3 {
            service.run(5, &results(clients, failing, ERROR));
            service.judge.record_test(at(service.second), true);
        }
        assert_eq!(service.judge.level(), expected);
    }
}

#[test]
fn a_level_worsens_with_a_failure_after_ten_seconds_and_improves_after_a_minute() {
    let mut service = Service::with_regulars(2);
    assert_eq!(service.run(12, &results(2, 2, ERROR)), Level::Ok);
    assert_eq!(service.run(100, &[]), Level::Ok, "a restart may be over");
    assert_eq!(service.run(1, &results(2, 2, ERROR)), Level::Down);
    assert_eq!(service.run(60, &results(2, 0, ERROR)), Level::Down);
    assert_eq!(service.judge.whole().finding().phase, AlarmPhase::Recovering);
    assert_eq!(service.run(1, &[]), Level::Ok);
}

#[test]
fn a_monitor_neither_hides_an_outage_nor_ends_its_alarm_but_an_hour_does() {
    let mut service = Service::with_regulars(3);
    assert_eq!(service.run(15, &results(3, 2, ERROR)), Level::Down);
    assert_eq!(service.run(3601, &[(2, SERVED)]), Level::Down);
    assert_eq!(service.judge.whole().finding().phase, AlarmPhase::Expiring);
    assert_eq!(service.run(60, &[(2, SERVED)]), Level::Ok);
}

#[test]
fn after_a_new_client_is_served_the_failing_votes_expire_as_usual() {
    let mut service = Service::with_regulars(2);
    service.run(15, &results(2, 2, ERROR));
    service.run(1, &[(9, SERVED)]);
    assert_eq!(service.run(361, &[]), Level::Ok);
}

#[test]
fn clients_that_fail_at_one_server_degrade_the_service_while_that_server_is_in_use() {
    let mut service = Service::with_regulars(3);
    for second in 62..80 {
        let server =
            |name: &str, failing| ((name.to_owned(), String::new()), samples(&results(3, failing, ERROR)));
        let servers = vec![server("s1", 3), server("s2", 0)];
        service.judge.step(
            at(second),
            Duty::Serving,
            Round { clients: samples(&results(3, 0, ERROR)), servers },
        );
    }
    assert_eq!((service.judge.level(), service.judge.whole().level()), (Level::Degraded, Level::Ok));
    service.second = 80;
    assert_eq!(service.run(1, &[]), Level::Ok);
}

#[test]
fn an_alarm_lasts_a_minute_on_a_former_holder_and_yields_at_once_to_another_condition() {
    for (duty, lasts) in [(Duty::Standby, 60), (Duty::Explained, 0)] {
        let mut service = Service::with_regulars(2);
        service.run(15, &results(2, 2, ERROR));
        service.duty = duty;
        assert_eq!(service.run(lasts, &results(2, 2, ERROR)), Level::Down);
        assert_eq!(service.run(1, &results(2, 2, ERROR)), Level::Ok);
        service.duty = Duty::Serving;
        assert_eq!(
            service.run(20, &[(8, SERVED), (9, ERROR)]),
            Level::Ok,
            "the former failures are forgotten"
        );
    }
}

#[test]
fn an_alarm_outlasts_an_upgrade() {
    let mut service = Service::with_regulars(2);
    service.run(15, &results(2, 2, ERROR));
    service.judge =
        serde_json::from_str(&serde_json::to_string(&service.judge.upgrade_data()).unwrap()).unwrap();
    assert_eq!(service.run(600, &[]), Level::Down);
}

/// Runs the test if it is due, and returns whether it was.
fn try_test(test: &mut SiteTest, second: u64, result: &SiteTestResult, elsewhere: Elsewhere) -> bool {
    let is_due = test.due(at(second)).is_some();
    if is_due {
        test.begin(at(second));
        if test.record(result.clone()) {
            test.compare(elsewhere);
        }
    }
    is_due
}

#[test]
fn a_site_is_tested_for_its_first_client_and_while_clients_or_tests_fail() {
    let (passed, failed) = (SiteTestResult::Passed(String::new()), SiteTestResult::Failed(String::new()));
    let mut test = SiteTest::new(1, false);
    let mut count = |seconds: std::ops::Range<u64>, clients: Option<bool>, result| {
        let is_tested = |second: &u64| {
            clients.into_iter().for_each(|has_failure| test.on_clients(has_failure));
            try_test(&mut test, *second, result, Elsewhere::Unknown)
        };
        seconds.filter(is_tested).count()
    };
    assert_eq!(count(0..100, None, &passed), 0);
    assert_eq!(count(100..200, Some(false), &passed), 1);
    assert_eq!(count(200..300, Some(true), &passed), 10);
    assert_eq!(count(300..400, None, &failed), 20);
    assert_eq!(count(400..500, None, &passed), 1);
}

#[test]
fn an_error_fails_the_test_only_once_it_has_passed_and_seconds_of_comparisons_move_an_address() {
    let refused = SiteTestResult::Doubtful("status 404".into());
    let mut test = SiteTest::new(1, false);
    for (second, elsewhere, fails, is_only_here) in [
        (0, Elsewhere::Fails, false, false),
        (10, Elsewhere::Passes, true, false),
        (11, Elsewhere::Passes, true, false),
        (12, Elsewhere::Fails, true, false),
        (20, Elsewhere::Passes, true, false),
        (21, Elsewhere::Unknown, true, false),
        (30, Elsewhere::Passes, true, false),
        (33, Elsewhere::Passes, true, false),
        (34, Elsewhere::Passes, true, true),
        (50, Elsewhere::Unknown, true, true),
        (60, Elsewhere::Fails, true, false),
    ] {
        test.on_clients(true);
        assert!(try_test(&mut test, second, &refused, elsewhere));
        assert_eq!((test.fails(), test.fails_only_here()), (fails, is_only_here), "at {second}");
    }
}

#[test]
fn a_local_failure_outlasts_an_outage_of_all_nodes_and_ends_when_the_test_passes() {
    let failed = SiteTestResult::Failed("status 502".into());
    let mut test = SiteTest::new(1, true);
    test.want_now();
    for (second, result, elsewhere, is_local, is_only_here) in [
        (0, &failed, Elsewhere::Passes, false, false),
        (4, &failed, Elsewhere::Passes, true, true),
        (10, &failed, Elsewhere::Fails, true, false),
        (20, &SiteTestResult::NoServer, Elsewhere::Fails, true, false),
        (30, &failed, Elsewhere::Passes, true, true),
        (40, &SiteTestResult::Passed(String::new()), Elsewhere::Unknown, false, false),
    ] {
        assert!(try_test(&mut test, second, result, elsewhere));
        assert_eq!(
            (test.has_local_failure(), test.fails_only_here()),
            (is_local, is_only_here),
            "at {second}"
        );
    }
}

#[test]
fn an_error_that_no_other_node_has_repeated_forbids_preemption_until_one_does() {
    let refused = SiteTestResult::Doubtful("status 403".into());
    let mut test = SiteTest::new(1, false);
    test.want_now();
    assert!(try_test(&mut test, 0, &refused, Elsewhere::Unknown));
    assert!(test.state() == Some(CheckState::Pending) && test.due(at(100)).is_none());
    test.record_for_comparison(&refused);
    assert!(try_test(&mut test, 100, &refused, Elsewhere::Fails));
    assert_eq!(test.state(), Some(CheckState::FailsEverywhere));
}

#[test]
fn a_page_that_the_operator_has_named_must_pass_from_the_start() {
    let mut test = SiteTest::new(1, true);
    test.want_now();
    assert!(try_test(&mut test, 0, &SiteTestResult::Doubtful("status 404".into()), Elsewhere::Unknown));
    assert!(test.fails());
}

#[test]
fn an_alarm_is_a_sentence_with_numbers() {
    let alarm = |level, failing, clients| Alarm {
        service: "web".into(),
        level,
        clients,
        failing,
        cause: "status 500".into(),
        ..Alarm::default()
    };
    for (alarm, expected) in [
        (alarm(Level::Down, 9, 10), "requests-fail DOWN 9 of the last 10 clients fail: status 500"),
        (alarm(Level::NoneServed, 1, 1), "requests-fail DEGRADED the only client fails: status 500"),
        (
            Alarm { quiet_ms: 600_000, ..alarm(Level::Degraded, 3, 9) },
            "server-errors DEGRADED 3 of the last 9 clients failed 10m0s ago: status 500",
        ),
        (
            Alarm { server: Some("s1".into()), ..alarm(Level::Down, 4, 4) },
            "server-errors DEGRADED 4 of the last 4 clients fail at server s1: status 500",
        ),
        (
            Alarm { test: Some("GET /: status 404".into()), ..alarm(Level::Degraded, 0, 4) },
            "server-errors DEGRADED the test fails: GET /: status 404",
        ),
    ] {
        let mut found = Findings::default();
        status::reasons(&[], &[alarm], &mut found);
        let condition = found.finish().0.remove(0);
        let what = condition.reason.what.trim_start_matches("service web: ");
        assert_eq!(format!("{} {} {what}", condition.kind, condition.reason.verdict), expected);
    }
}

#[test]
fn a_test_that_found_no_server_is_repeated_within_a_second_while_clients_come() {
    let mut test = SiteTest::new(1, false);
    test.want_now();
    assert!(try_test(&mut test, 0, &SiteTestResult::NoServer, Elsewhere::Unknown));
    test.on_clients(false);
    assert!(try_test(&mut test, 1, &SiteTestResult::Passed(String::new()), Elsewhere::Unknown));
}

#[test]
fn a_site_that_has_worked_is_pending_until_a_server_lets_its_test_pass() {
    let passed = SiteTestResult::Passed(String::new());
    let mut test = SiteTest::new(1, true);
    test.want_now();
    assert!(try_test(&mut test, 0, &SiteTestResult::NoServer, Elsewhere::Unknown));
    assert_eq!(test.state(), Some(CheckState::Untestable));
    assert!(try_test(&mut test, 1, &passed, Elsewhere::Unknown), "a standby has no client to cause a test");
    assert_eq!(test.state(), None);
    test.expire();
    assert_eq!(test.state(), Some(CheckState::Pending));

    let mut never_passed = SiteTest::new(1, false);
    never_passed.want_now();
    assert!(try_test(&mut never_passed, 0, &SiteTestResult::NoServer, Elsewhere::Unknown));
    assert_eq!(never_passed.state(), None);
}
