use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Barrier;
use std::time::Instant;

use cygnet_config::parse_cluster;
use cygnet_traffic::availability::ServerFailure;
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::{Admin, Registry, RequestFailure, SourceAddress, Standing};

use super::*;

const REFUSED: PortResult = PortResult::Refused { host_responds: true };

/// Services that share some of their servers with their neighbours.
fn configure(core: &mut Core, registry: &Registry, time: Time, numbers: std::ops::Range<usize>) -> Plan {
    let table = |n: usize| {
        let [listen, own, shared] = [10_000 + n, 20_000 + n, 30_000 + n / 3];
        let check = if n.is_multiple_of(50) { "check = { type = 'tcp', on_down = 'close' }" } else { "" };
        format!(
            "[[service]]\nname = 's{n}'\nlisten = ['192.0.2.1:{listen}']\nservers = ['10.1.0.1:{own}', '10.1.0.2:{shared}']\nmax_fails = 1\n{check}\n"
        )
    };
    let cluster = parse_cluster(&numbers.map(table).collect::<Vec<_>>().concat(), "c").unwrap();
    let source = SourceAddress::Fixed([10, 1, 0, 9].into());
    let plan = registry.plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &|_, _| Ok(source));
    core.configure(Now { time, unix_ms: 0 }, time, &plan, &cluster);
    plan
}

fn new_core() -> Core {
    Core::new(Time::ZERO, 1, Saved { stored: Claims::new(), upgrade_data: None })
}

fn servers(core: &Core) -> impl Iterator<Item = &Server> {
    core.services.iter().flat_map(|service| &service.servers)
}

#[test]
fn a_small_configuration_tests_all_servers_in_each_round_and_a_large_one_those_with_clients() {
    let mut core = new_core();
    let registry = Registry::new(1);
    configure(&mut core, &registry, Time::ZERO, 0..256);
    let round = core.next_tests();
    assert!(servers(&core).filter_map(|it| it.tested.as_ref()).all(|it| round.contains(it)));

    let plan = configure(&mut core, &registry, Time::ZERO, 0..257);
    let target = TestTarget::of(&plan.services[222], 0).unwrap();
    assert!(!core.next_tests().contains(&target));
    plan.services[222].state.shard(0).accepted.add(1);
    let _lease = plan.services[222].servers[0].state.reserve(0);
    assert!(core.next_tests().contains(&target));
}

#[test]
fn servers_with_the_same_address_and_source_share_a_connect_test() {
    let mut core = new_core();
    let table = |n: u16| {
        format!(
            "[[service]]\nname = 's{n}'\nlisten = ['192.0.2.1:{n}']\nservers = ['10.1.0.1:80', '10.1.0.2:80']\n"
        )
    };
    let cluster = parse_cluster(&(1..=100).map(table).collect::<Vec<_>>().concat(), "c").unwrap();
    let [usual, other] = [[10, 1, 0, 8], [10, 1, 0, 9]].map(std::net::IpAddr::from);
    let plan = Registry::new(1).plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &|service, _| {
        Ok(SourceAddress::Fixed(if service.name == "s100" { other } else { usual }))
    });
    core.configure(Now { time: Time::ZERO, unix_ms: 0 }, Time::ZERO, &plan, &cluster);
    let failing = TestTarget::Port { address: ([10, 1, 0, 1], 80).into(), source: Some(usual) };

    let rounds = [(TestResult::Refused, 0), (TestResult::Refused, 99), (TestResult::Passed, 0)];
    for (round, (result, down)) in (1..).zip(rounds) {
        let time = Time::ZERO + Duration::from_secs(2 * round);
        let targets = core.next_tests();
        assert_eq!(targets.len(), 4, "two addresses, from two sources");
        let mut results: Results = targets.into_iter().map(|it| (it, TestResult::Passed)).collect();
        results.insert(failing.clone(), result);
        core.record_tests((time, time), &results);
        core.poll(Now { time, unix_ms: 0 }, time).unwrap();
        assert_eq!(servers(&core).filter(|it| it.decision.health == Health::Down).count(), down);
        assert_eq!(core.services[99].servers[0].decision.health, Health::Up);
    }
}

#[test]
fn a_full_pass_changes_no_decision_of_a_large_configuration() {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let outcome = |hash: u64| match hash % 20 {
        0..3 => TestResult::Failed("it does not answer".to_owned()),
        _ => TestResult::Passed,
    };
    let mut core = new_core();
    let registry = Registry::new(1);
    let mut plan = configure(&mut core, &registry, Time::ZERO, 0..1200);
    for step in 1..40 {
        let time = Time::ZERO + Duration::from_secs(2 * step);
        let now = Now { time, unix_ms: 0 };
        let period = step / 6;
        if step == 20 {
            plan = configure(&mut core, &registry, time, 100..1300);
        }
        let service = &plan.services[hasher.hash_one(step) as usize % plan.services.len()];
        service.report(0, Evidence::Failed(ServerFailure::Refused), time);
        core.invalidate();
        for ticket in core.start_checks(time) {
            let found = outcome(hasher.hash_one((&ticket.service, &ticket.server, period)));
            core.record(time, ticket, found.into());
        }
        let tests = core.next_tests().into_iter();
        let round: Results = tests.map(|it| (it.clone(), outcome(hasher.hash_one((it, period))))).collect();
        core.record_tests((time, time), &round);
        for server in servers(&core).filter(|it| it.tested.as_ref().is_some_and(|it| round.contains_key(it)))
        {
            assert_eq!(server.test.as_ref().map(|test| test.row().last), Some(time));
        }
        core.observe(time, &ClusterView::default(), Duty::default(), |_, _| false);
        core.poll(now, time).unwrap();

        assert_eq!(core.full_pass(now, time), [], "step {step}");
    }
    assert!(servers(&core).any(|server| server.decision.health == Health::Down));
}

#[test]
fn a_failing_server_of_a_large_configuration_is_ejected_as_soon_as_another_succeeds() {
    let mut core = new_core();
    let plan = configure(&mut core, &Registry::new(1), Time::ZERO, 0..1200);
    let servers = &plan.services[1199].servers;
    let at = |seconds| Now { time: Time::ZERO + Duration::from_secs(seconds), unix_ms: 0 };
    for server in servers {
        server.state.count_failure(RequestFailure::Timeout, 1, at(1).time);
    }
    core.invalidate();
    core.poll(at(1), at(1).time).unwrap();
    assert_eq!(core.decision("s1199", &servers[0].name).health, Health::Up);

    servers[1].state.count_success();
    core.observe(at(2).time, &ClusterView::default(), Duty::default(), |_, _| false);
    core.poll(at(2), at(2).time).unwrap();
    assert_eq!(core.decision("s1199", &servers[0].name).cause, Cause::Requests);
}

#[test]
fn a_failure_in_a_large_configuration_shows_until_the_server_works() {
    let mut core = new_core();
    let plan = configure(&mut core, &Registry::new(1), Time::ZERO, 0..1200);
    let service = &plan.services[1199];
    let steps = [
        (1, Some(Evidence::Failed(ServerFailure::Tls)), Cause::Blacklist),
        (40, None, Cause::Blacklist),
        (41, Some(Evidence::Works), Cause::Check),
    ];
    for (second, evidence, expected) in steps {
        let time = Time::ZERO + Duration::from_secs(second);
        if let Some(evidence) = evidence {
            service.report(0, evidence, time);
            core.invalidate();
        }
        core.observe(time, &ClusterView::default(), Duty::default(), |_, _| false);
        core.poll(Now { time, unix_ms: 0 }, time).unwrap();
        assert_eq!(core.decision("s1199", &service.servers[0].name).cause, expected, "second {second}");
    }
}

/// A primary that has passed its first check.
fn serving_primary(server_keys: &str) -> (Core, Plan) {
    let file = format!(
        "[[service]]\nname = 'db'\nlisten = ['192.0.2.1:5432']\ncheck = {{ type = 'postgresql', role = 'primary' }}\n\
         [[service.server]]\nname = 'db1'\naddress = '10.1.0.1:5432'\n{server_keys}"
    );
    let cluster = parse_cluster(&file, "c").unwrap();
    let source = SourceAddress::Fixed([10, 1, 0, 9].into());
    let plan =
        Registry::new(1).plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &|_, _| Ok(source));
    let mut core = new_core();
    core.configure(Now { time: Time::ZERO, unix_ms: 0 }, Time::ZERO, &plan, &cluster);
    core.observe(Time::ZERO, &ClusterView::default(), Duty::default(), |_, _| false);
    check(&mut core, 10, CheckOutcome::Passed(Duration::ZERO));
    assert_eq!(plan.services[0].standing(0, Time::ZERO), Standing::Good);
    (core, plan)
}

fn check(core: &mut Core, second: u64, outcome: CheckOutcome) {
    let time = Time::ZERO + Duration::from_secs(second);
    let ticket = core.start_checks(time).remove(0);
    core.record(time, ticket, outcome);
    core.poll(Now { time, unix_ms: 9 }, time).unwrap();
}

#[test]
fn a_primary_that_restarts_as_a_replica_is_at_no_moment_open_to_workers() {
    for _ in 0..100 {
        let (mut core, plan) = serving_primary("");
        let service = &plan.services[0];
        service.servers[0].state.suspect();
        let start = Barrier::new(2);
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| {
                start.wait();
                let began = Instant::now();
                let mut standings = std::iter::repeat_with(|| service.standing(0, Time::ZERO))
                    .take_while(|_| began.elapsed() < Duration::from_secs(60));
                standings.find(|standing| *standing != Standing::Pending)
            });
            start.wait();
            check(&mut core, 20, CheckOutcome::OtherRole("it is a replica".to_owned()));
            assert_eq!(worker.join().unwrap(), Some(Standing::Closed));
        });
        assert!(!service.servers[0].state.is_suspect(), "it needs no extra checks");
    }
}

#[test]
fn writers_wait_for_the_role_of_a_primary_whose_port_has_refused_a_check() {
    let refused = || CheckOutcome::Refused("connection refused".to_owned());
    let cases = [
        ("", refused(), Standing::Pending),
        ("", CheckOutcome::Failed("no answer within 1s".to_owned()), Standing::Good),
        ("check_port = 5433", refused(), Standing::Good),
    ];
    for (keys, outcome, expected) in cases {
        let (mut core, plan) = serving_primary(keys);
        check(&mut core, 20, outcome.clone());
        assert_eq!(plan.services[0].standing(0, Time::ZERO), expected, "{keys} {outcome:?}");
        check(&mut core, 30, CheckOutcome::Passed(Duration::ZERO));
        assert_eq!(plan.services[0].standing(0, Time::ZERO), Standing::Good);
    }
}

#[test]
fn an_upgrade_keeps_an_outage_and_an_ejection() {
    let time = Time::ZERO + Duration::from_secs(1);
    let mut old = new_core();
    let plan = configure(&mut old, &Registry::new(1), Time::ZERO, 1..3);
    plan.services[0].report(0, Evidence::Failed(ServerFailure::Tls), time);
    plan.services[1].servers[0].state.count_failure(RequestFailure::Status(503), 1, time);
    old.poll(Now { time, unix_ms: 0 }, time).unwrap();
    let message = serde_json::to_string(&old.upgrade_data(time)).unwrap();

    let mut new = Core::new(
        Time::ZERO,
        1,
        Saved { stored: Claims::new(), upgrade_data: serde_json::from_str(&message).unwrap() },
    );
    configure(&mut new, &Registry::new(1), Time::ZERO, 1..3);
    let causes: Vec<Cause> = servers(&new).map(|server| server.decision.cause).collect();
    assert_eq!(causes, [Cause::Blacklist, Cause::Check, Cause::Requests, Cause::Check]);
}

/// Runs the port tests of UDP services on one host for a minute, and returns the second of each. Each client is refused.
fn port_tests(services: u16, result: PortResult) -> Vec<u64> {
    let (mut core, plan) = shared_host(services, "");
    let mut seconds = Vec::new();
    for second in 0..=60 {
        let time = Time::ZERO + Duration::from_secs(second);
        for test in core.start_port_tests(time, time) {
            core.record_port_test(&test, result, time, time);
            seconds.push(second);
        }
        for service in plan.services.iter().filter(|service| !service.standing(0, time).is_excluded()) {
            service.report(0, Evidence::Failed(ServerFailure::Refused), time);
        }
    }
    seconds
}

#[test]
fn port_tests_stay_within_the_icmp_limit_of_their_host() {
    assert_eq!(port_tests(1, REFUSED)[..4], [2, 4, 6, 8]);
    assert_eq!(port_tests(5, REFUSED)[..7], [2, 3, 4, 5, 6, 8, 10], "only the first tests are urgent");
}

#[test]
fn port_tests_back_off_if_clients_contradict_them() {
    assert_eq!(port_tests(1, PortResult::Open), [2, 6, 14, 30, 60]);
}

/// UDP services with one server each, all on one host. The last one has these keys.
fn shared_host(services: u16, keys: &str) -> (Core, Plan) {
    let table = |n| {
        format!(
            "[[service]]\nname = 's{n}'\ntransport = 'udp'\nlisten = ['192.0.2.1:{n}']\nservers = ['10.1.0.1:{n}']\n"
        )
    };
    let cluster =
        parse_cluster(&((1..=services).map(table).collect::<Vec<_>>().concat() + keys), "c").unwrap();
    let source = SourceAddress::Fixed([10, 1, 0, 9].into());
    let plan =
        Registry::new(1).plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &|_, _| Ok(source));
    let mut core = new_core();
    core.configure(Now { time: Time::ZERO, unix_ms: 0 }, Time::ZERO, &plan, &cluster);
    (core, plan)
}

#[test]
fn a_missing_refusal_shows_nothing_just_after_another_error_of_the_host() {
    for cause in ["a client", "a check", "none"] {
        let (mut core, plan) = shared_host(2, "check = { type = 'dns' }");
        let time = Time::ZERO + Duration::from_secs(9);
        plan.services[0].report(0, Evidence::Failed(ServerFailure::Refused), Time::ZERO);
        if cause == "a client" {
            plan.services[1].report(0, Evidence::Failed(ServerFailure::Refused), time);
        } else if cause == "a check" {
            let ticket = core.start_checks(time).remove(0);
            core.record(time, ticket, TestResult::Refused.into());
        }
        let test = core.start_port_tests(time, time).remove(0);
        core.record_port_test(&test, PortResult::Open, time, time);
        assert_eq!(plan.services[0].counts_as_failed(0, time), cause != "none", "{cause}");
    }
}

#[test]
fn a_udp_server_stays_down_if_only_its_host_returns() {
    let (mut core, plan) = shared_host(2, "");
    for second in 1..60 {
        let time = Time::ZERO + Duration::from_secs(second);
        let host = if second < 10 { TestResult::Failed(String::new()) } else { TestResult::Passed };
        let port = if second < 50 { REFUSED } else { PortResult::Responded };
        let round = core.next_tests().into_iter().map(|target| (target, host.clone())).collect();
        core.record_tests((time, time), &round);
        for test in core.start_port_tests(time, time) {
            core.record_port_test(&test, port, time, time);
        }
        core.poll(Now { time, unix_ms: 0 }, time).unwrap();
        let is_down = core.decision("s1", &plan.services[0].servers[0].name).health == Health::Down;
        assert!(is_down == (2..50).contains(&second) || (50..54).contains(&second), "second {second}");
    }
}

#[test]
fn a_server_behind_a_router_stays_failed_while_its_host_reboots() {
    for off_from in [0, 7] {
        let (mut core, plan) = shared_host(1, "");
        let service = &plan.services[0];
        service.report(0, Evidence::Failed(ServerFailure::Refused), Time::ZERO);
        for second in 0..=60 {
            let time = Time::ZERO + Duration::from_secs(second);
            let result = match second {
                50.. => PortResult::Open,
                _ if second >= off_from => PortResult::Unknown,
                _ => REFUSED,
            };
            for test in core.start_port_tests(time, time) {
                core.record_port_test(&test, result, time, time);
            }
            assert!(second >= 50 || service.counts_as_failed(0, time), "second {second}");
        }
        assert_eq!(service.servers[0].state.outage(&service.settings), None);
    }
}
