use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use cygnet_config::model::ClusterConfig;
use proptest::prelude::*;

use super::*;
use crate::availability::{Evidence, ServerFailure};
use crate::clients::ClientTable;
use crate::plan::Admission;
use crate::plan::Lease;
use crate::plan::tests::one_service;
use crate::plan::{Plan, Registry, SourceAddress};

const NOW: Time = Time(1_000_000_000);
const REST: Duration = Duration::from_secs(30);

pub(super) fn config(servers: usize, algorithm: Algorithm) -> ClusterConfig {
    let at = |port: usize| SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).unwrap()));
    let mut config = one_service(at(80), &(1..=servers).map(at).collect::<Vec<_>>());
    config.services[0].algorithm = algorithm;
    config
}

pub(super) fn plan(config: &ClusterConfig, drained: &[&str]) -> Plan {
    let clients = ClientTable::new(32);
    let admin = |_: &str, server: &str| if drained.contains(&server) { Admin::Drain } else { Admin::Ready };
    Registry::new(1)
        .plan(config, &clients, &admin, &|_, _| Ok(SourceAddress::Fixed(IpAddr::from([127, 0, 0, 1]))))
}

/// One attempt of a client that the service permits; `remembered` is the position of its server.
fn pick(
    service: &ServicePlan,
    remembered: Option<usize>,
    tried: &Tried,
    now: Time,
) -> Result<Pick, NoServer> {
    super::pick(service, &client([192, 0, 2, 7], remembered), tried, now)
}

pub(super) fn client(address: [u8; 4], remembered: Option<usize>) -> Client {
    let (peer, name) = (SocketAddr::from((address, 40_000)), address.into());
    Client {
        peer,
        name,
        remembered,
        permitted: true,
        rate_limited: false,
        hash: None,
        request: None,
        is_resent: false,
        port: None,
    }
}

fn new_client(service: &ServicePlan) -> Result<Pick, NoServer> {
    pick(service, None, &Tried::default(), NOW)
}

/// The servers of that many connections, all of which stay open.
fn picks(service: &ServicePlan, count: usize) -> (Vec<usize>, Vec<Lease>) {
    (0..count).map(|_| new_client(service).unwrap()).map(|pick| (pick.server, pick.lease)).unzip()
}

fn shares(service: &ServicePlan, count: usize) -> Vec<usize> {
    let (servers, _leases) = picks(service, count);
    (0..service.servers.len()).map(|n| servers.iter().filter(|server| **server == n).count()).collect()
}

#[test]
fn round_robin_takes_turns() {
    let plan = plan(&config(3, Algorithm::RoundRobin), &[]);
    assert_eq!(picks(&plan.services[0], 7).0, [0, 1, 2, 0, 1, 2, 0]);
}

#[test]
fn round_robin_honours_weights() {
    let mut config = config(3, Algorithm::RoundRobin);
    config.services[0].servers[1].weight = 4;
    let plan = plan(&config, &[]);
    assert_eq!(shares(&plan.services[0], 60), [10, 40, 10]);
}

#[test]
fn the_turns_of_a_missing_server_are_shared_by_all_others() {
    let plan = plan(&config(3, Algorithm::RoundRobin), &["s1"]);
    assert_eq!(shares(&plan.services[0], 60), [30, 0, 30]);
}

#[test]
fn least_connections_levels_connections_per_weight() {
    let mut config = config(3, Algorithm::LeastConnections);
    config.services[0].servers[2].weight = 3;
    let plan = plan(&config, &[]);
    let service = &plan.services[0];
    let (_, mut leases) = picks(service, 50);
    let counts = || service.servers.iter().map(|server| server.state.connections()).collect::<Vec<_>>();
    assert_eq!(counts(), [10, 10, 30]);
    leases.retain(|lease| !Arc::ptr_eq(lease.server(), &service.servers[0].state));
    let (next, _more) = picks(service, 9);
    assert!(next.iter().all(|server| *server == 0), "the emptiest is filled first: {next:?}");
}

#[test]
fn least_connections_gives_equals_their_turn() {
    let plan = plan(&config(3, Algorithm::LeastConnections), &[]);
    let servers: Vec<_> = (0..6).map(|_| new_client(&plan.services[0]).unwrap().server).collect();
    assert_eq!(servers, [0, 1, 2, 0, 1, 2]);
}

#[test]
fn a_sticky_client_gets_its_server_even_while_that_is_drained() {
    let plan = plan(&config(3, Algorithm::RoundRobin), &["s2"]);
    let service = &plan.services[0];
    assert_eq!(pick(service, Some(2), &Tried::default(), NOW).unwrap().server, 2);
    service.servers[2].state.set_admission(Admission::LastResort);
    assert_ne!(pick(service, Some(2), &Tried::default(), NOW).unwrap().server, 2, "but not when it is down");
}

#[test]
fn a_server_is_not_tried_twice_for_one_connection() {
    for algorithm in [Algorithm::RoundRobin, Algorithm::LeastConnections] {
        let plan = plan(&config(100, algorithm), &["s7"]);
        let (service, mut tried) = (&plan.services[0], Tried::default());
        let mut order = Vec::new();
        let why = loop {
            match pick(service, Some(3), &tried, NOW) {
                Ok(pick) => {
                    assert!(!tried.has(pick.server));
                    tried.add(pick.server);
                    order.push(pick.server);
                    service.report(pick.server, Evidence::Failed(ServerFailure::Refused), NOW);
                }
                Err(why) => break why,
            }
        };
        assert_eq!((order.len(), order[0]), (99, 3));
        assert_eq!(why, NoServer { tried: 99, drained: 1, ..NoServer::default() });
        assert_eq!(why.to_string(), "99 failed, 1 drained");
    }
}

#[test]
fn blacklisted_servers_are_used_when_nothing_else_is_left() {
    for algorithm in [Algorithm::RoundRobin, Algorithm::LeastConnections] {
        let plan = plan(&config(3, algorithm), &["s2"]);
        let service = &plan.services[0];
        service.report(0, Evidence::Failed(ServerFailure::Refused), NOW);
        assert!((0..5).all(|_| new_client(service).unwrap().server == 1));
        service.report(1, Evidence::Failed(ServerFailure::Refused), NOW);
        let desperate = new_client(service).unwrap();
        assert!(desperate.last_resort && desperate.server != 2);
    }
}

#[test]
fn a_server_whose_checks_fail_gets_no_clients_while_another_can_serve() {
    for algorithm in
        [Algorithm::RoundRobin, Algorithm::LeastConnections, Algorithm::SourceHash { with_port: false }]
    {
        let plan = plan(&config(2, algorithm), &[]);
        let service = &plan.services[0];
        service.servers[0].state.set_admission(Admission::Closed);
        assert_eq!(shares(service, 20), [0, 20], "{algorithm:?}");
        let own = pick(service, Some(0), &Tried::default(), NOW).unwrap();
        assert_eq!(own.server, 1, "nor those whom it had");
        service.servers[1].state.set_admission(Admission::LastResort);
        assert!(new_client(service).unwrap().last_resort, "rather one that may be down than none");
        service.servers[0].state.set_admission(Admission::Open);
        assert_eq!(shares(service, 20), [20, 0]);
    }
}

/// All algorithms except Pen's.
const ALGORITHMS: [Algorithm; 4] = [
    Algorithm::RoundRobin,
    Algorithm::LeastConnections,
    Algorithm::Priority,
    Algorithm::SourceHash { with_port: false },
];

#[test]
fn a_server_whose_checks_fail_gets_no_clients_though_the_others_are_full_or_refuse() {
    for algorithm in ALGORITHMS {
        let mut config = config(3, algorithm);
        config.services[0].servers[0].max = 1;
        let plan = plan(&config, &[]);
        let service = &plan.services[0];
        service.servers[2].state.set_admission(Admission::Closed);
        service.report(1, Evidence::Failed(ServerFailure::Refused), NOW);
        let first = new_client(service).unwrap();
        assert_eq!((first.server, first.last_resort), (0, false), "{algorithm:?}");
        let second = new_client(service).unwrap();
        assert_eq!((second.server, second.last_resort), (1, true), "rather one that failed a moment ago");
        let mut tried = Tried::default();
        tried.add(1);
        for remembered in [None, Some(2)] {
            let why = pick(service, remembered, &tried, NOW).unwrap_err();
            assert_eq!(why.to_string(), "1 failed, 1 excluded by health checks, 1 at their limit");
        }
    }
}

#[test]
fn one_client_tries_a_server_whose_blacklisting_has_expired() {
    let plan = plan(&config(2, Algorithm::RoundRobin), &[]);
    let service = &plan.services[0];
    service.report(0, Evidence::Failed(ServerFailure::Refused), NOW);
    let over = NOW + REST;
    let servers: Vec<_> =
        (0..6).map(|_| pick(service, None, &Tried::default(), over).unwrap().server).collect();
    assert_eq!(servers.iter().filter(|server| **server == 0).count(), 1, "{servers:?}");
    service.report(0, Evidence::Works, over);
    assert_eq!(shares(service, 6), [3, 3]);
}

#[test]
fn no_client_of_a_data_port_tries_a_blacklisted_server() {
    let mut config = config(2, Algorithm::RoundRobin);
    config.services[0].servers.iter_mut().for_each(|server| server.same_port = true);
    config.services[0].data_ports = Some(vec![30_000..=30_999]);
    let plan = plan(&config, &[]);
    let service = &plan.services[0];
    service.report(0, Evidence::Failed(ServerFailure::Refused), NOW);
    let trials = |port| {
        let client = Client { port: Some(port), ..client([192, 0, 2, 7], None) };
        let picks = (0..6).map(|_| super::pick(service, &client, &Tried::default(), NOW + REST).unwrap());
        picks.filter(|pick| pick.server == 0).count()
    };
    assert_eq!([trials(30_000), trials(80)], [0, 1]);
}

#[test]
fn a_server_without_a_source_is_never_chosen_and_the_reason_is_reported() {
    let config = config(2, Algorithm::LeastConnections);
    let clients = ClientTable::new(32);
    let plan = Registry::new(1).plan(&config, &clients, &|_, _| Admin::Ready, &|_, _| {
        Err("every address on the route is virtual".into())
    });
    let why = pick(&plan.services[0], Some(1), &Tried::default(), NOW).unwrap_err();
    assert_eq!(why.to_string(), "2 without a source address (every address on the route is virtual)");
    assert_eq!(plan.services[0].servers[1].state.connections(), 0);
}

#[test]
fn full_servers_are_skipped_and_the_refusal_names_them() {
    for algorithm in [Algorithm::RoundRobin, Algorithm::LeastConnections] {
        let mut config = config(2, algorithm);
        config.services[0].servers[0].max = 2;
        config.services[0].servers[1].max = 3;
        let plan = plan(&config, &[]);
        let service = &plan.services[0];
        let (servers, leases) = picks(service, 5);
        assert_eq!(servers.iter().filter(|server| **server == 0).count(), 2);
        assert_eq!(new_client(service).unwrap_err().to_string(), "2 at their limit");
        drop(leases);
        assert!(new_client(service).is_ok());
    }
}

#[test]
fn an_empty_service_does_not_panic() {
    for algorithm in [Algorithm::RoundRobin, Algorithm::LeastConnections] {
        let plan = plan(&config(0, algorithm), &[]);
        let why = pick(&plan.services[0], Some(4), &Tried::default(), NOW).unwrap_err();
        assert_eq!(why.to_string(), "the service has no servers");
    }
}

#[test]
fn limits_hold_when_workers_pick_at_once() {
    for algorithm in [Algorithm::RoundRobin, Algorithm::LeastConnections] {
        let mut config = config(3, algorithm);
        config.services[0].servers.iter_mut().for_each(|server| server.max = 2);
        let plan = plan(&config, &[]);
        let service = &plan.services[0];
        let now: Vec<AtomicU32> = (0..3).map(|_| AtomicU32::new(0)).collect();
        let exceeded = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..5_000 {
                        let Ok(pick) = new_client(service) else { continue };
                        if now[pick.server].fetch_add(1, Ordering::SeqCst) >= 2 {
                            exceeded.store(true, Ordering::SeqCst);
                        }
                        now[pick.server].fetch_sub(1, Ordering::SeqCst);
                        drop(pick);
                    }
                });
            }
        });
        assert!(!exceeded.load(Ordering::SeqCst));
        assert!(service.servers.iter().all(|server| server.state.connections() == 0));
    }
}

/// The state of a server.
#[derive(Clone, Debug)]
struct Circumstances {
    weight: u16,
    max: u32,
    open: u32,
    drained: bool,
    blacklisted: bool,
    down: bool,
    without_source: bool,
    tried: bool,
}

impl Circumstances {
    /// Whether other servers are preferred.
    fn left_alone(&self) -> bool {
        self.blacklisted || self.down
    }
}

fn circumstances() -> impl Strategy<Value = Circumstances> {
    (1u16..=256, 0u32..3, 0u32..3, any::<[bool; 5]>()).prop_map(|(weight, max, open, flags)| {
        let [drained, blacklisted, down, without_source, tried] = flags;
        Circumstances { weight, max, open, drained, blacklisted, down, without_source, tried }
    })
}

proptest! {
    #[test]
    fn every_pick_is_valid_and_is_refused_only_when_no_server_is_left(
        servers in prop::collection::vec(circumstances(), 0..80),
        least in any::<bool>(),
        remembered in prop::option::of(0usize..80),
        (all_down, refuses) in any::<(bool, bool)>(),
    ) {
        let down = |now: &Circumstances| Circumstances { down: now.down || all_down, ..now.clone() };
        let servers: Vec<Circumstances> = servers.iter().map(down).collect();
        let algorithm = if least { Algorithm::LeastConnections } else { Algorithm::RoundRobin };
        let mut config = config(servers.len(), algorithm);
        let tries_all = !refuses && servers.iter().all(|now| now.down);
        for (server, now) in config.services[0].servers.iter_mut().zip(&servers) {
            (server.weight, server.max) = (now.weight, now.max);
        }
        let of = |name: &str| &servers[name[1..].parse::<usize>().unwrap()];
        let plan = Registry::new(1).plan(
            &config,
            &ClientTable::new(32),
            &|_, name| if of(name).drained { Admin::Drain } else { Admin::Ready },
            &|_, server| if of(&server.name).without_source { Err("none".into()) } else { Ok(SourceAddress::Fixed([127, 0, 0, 1].into())) },
        );
        let service = &plan.services[0];
        let (mut tried, mut leases) = (Tried::default(), Vec::new());
        for (n, now) in servers.iter().enumerate() {
            leases.extend((0..now.open).filter_map(|_| service.servers[n].state.reserve(0)));
            if now.blacklisted { service.report(n, Evidence::Failed(ServerFailure::Refused), NOW); }
            if now.down { service.servers[n].state.set_admission(if tries_all { Admission::LastResort } else { Admission::Closed }); }
            if now.tried { tried.add(n); }
        }
        let has_room = |now: &Circumstances| now.max == 0 || now.open < now.max;
        let fit = |now: &Circumstances| {
            !now.drained && !now.without_source && !now.tried && has_room(now) && (!now.down || tries_all)
        };
        let own = remembered.filter(|n| servers.get(*n).is_some_and(|now| {
            !now.without_source && !now.tried && !now.down && has_room(now)
        }));
        match pick(service, remembered, &tried, NOW) {
            Ok(pick) => {
                let chosen = &servers[pick.server];
                prop_assert_eq!(service.servers[pick.server].state.connections(), chosen.open + 1);
                if let Some(own) = own {
                    prop_assert_eq!(pick.server, own);
                } else {
                    prop_assert!(fit(chosen));
                    prop_assert_eq!(pick.last_resort, chosen.left_alone());
                    prop_assert!(!chosen.left_alone() || !servers.iter().any(|now| fit(now) && !now.left_alone()));
                    if least {
                        let load = |now: &Circumstances| f64::from(now.open) / f64::from(now.weight);
                        let peers = servers.iter().filter(|now| fit(now) && now.left_alone() == chosen.left_alone());
                        for peer in peers {
                            prop_assert!(load(chosen) <= load(peer) + 1e-9);
                        }
                    }
                }
            }
            Err(why) => {
                prop_assert!(own.is_none() && !servers.iter().any(fit));
                let without_source = why.without_source.map_or(0, |(count, _)| count);
                prop_assert_eq!(why.tried + why.full + why.drained + why.down + without_source, servers.len());
            }
        }
    }
}

#[test]
fn the_lowest_available_priority_serves_and_equal_ones_share() {
    let mut config = config(5, Algorithm::Priority);
    for (server, priority) in config.services[0].servers.iter_mut().zip([5, -1, 5, -1, 7]) {
        server.priority = priority;
    }
    config.services[0].servers[1].max = 2;
    let plan = plan(&config, &["s4"]);
    let service = &plan.services[0];
    let (servers, _leases) = picks(service, 4);
    assert_eq!(servers.iter().filter(|server| **server == 1).count(), 2, "{servers:?}");
    assert!(servers.iter().all(|server| [1, 3].contains(server)), "{servers:?}");
    service.report(3, Evidence::Failed(ServerFailure::Refused), NOW);
    let (mut next, _more) = picks(service, 6);
    next.sort_unstable();
    assert_eq!(next, [0, 0, 0, 2, 2, 2], "one is full, one is blacklisted: the next priority shares");
}

/// The server of each of many clients.
fn hashed(plan: &Plan, with: impl Fn(u16) -> SocketAddr) -> Vec<usize> {
    let ask = |n: u16| {
        let client = Client { peer: with(n), ..client([0; 4], None) };
        super::pick(&plan.services[0], &client, &Tried::default(), NOW).unwrap().server
    };
    (0..2_000).map(ask).collect()
}

fn by_address(n: u16) -> SocketAddr {
    let [high, low] = n.to_be_bytes();
    SocketAddr::from(([10, 1, high, low], 1_000 ^ n))
}

#[test]
fn a_hashed_client_has_one_server_on_all_nodes_and_moves_only_when_that_goes() {
    let config = config(4, Algorithm::SourceHash { with_port: false });
    let (one, other) = (plan(&config, &[]), plan(&config, &[]));
    let before = hashed(&one, by_address);
    assert_eq!(before, hashed(&other, by_address));
    assert_eq!(before, hashed(&one, |n| SocketAddr::new(by_address(n).ip(), 7)), "the port does not count");
    one.services[0].report(2, Evidence::Failed(ServerFailure::Refused), NOW);
    for (before, after) in before.iter().zip(hashed(&one, by_address)) {
        assert!(after == *before || (*before == 2 && after != 2));
    }
    let mut turned = config.clone();
    turned.services[0].servers.reverse();
    let names = |plan: &Plan, servers: Vec<usize>| -> Vec<Arc<str>> {
        servers.into_iter().map(|n| Arc::clone(&plan.services[0].servers[n].name)).collect()
    };
    let turned = plan(&turned, &[]);
    assert_eq!(names(&other, before), names(&turned, hashed(&turned, by_address)), "nor does the order");
}

#[test]
fn the_hash_includes_the_port_if_configured() {
    let plan = plan(&config(4, Algorithm::SourceHash { with_port: true }), &[]);
    let servers = hashed(&plan, |n| SocketAddr::from(([10, 1, 1, 1], n)));
    for server in 0..4 {
        let share = servers.iter().filter(|chosen| **chosen == server).count();
        assert!((400..600).contains(&share), "{share}");
    }
}

#[test]
fn hard_is_the_limit_for_sticky_clients() {
    let mut config = config(1, Algorithm::RoundRobin);
    (config.services[0].servers[0].max, config.services[0].servers[0].hard) = (1, 2);
    let plan = plan(&config, &[]);
    let service = &plan.services[0];
    let _first = new_client(service).unwrap();
    assert!(new_client(service).is_err());
    let _second = pick(service, Some(0), &Tried::default(), NOW).unwrap();
    assert!(pick(service, Some(0), &Tried::default(), NOW).is_err());
}

#[test]
fn clients_overflow_to_one_tier_after_the_other_with_every_algorithm() {
    for algorithm in [
        Algorithm::RoundRobin,
        Algorithm::LeastConnections,
        Algorithm::Priority,
        Algorithm::SourceHash { with_port: false },
    ] {
        let mut config = config(4, algorithm);
        config.services[0].overflow = true;
        for (server, tier) in config.services[0].servers.iter_mut().zip([7, 0, 1, 0]) {
            server.tier = tier;
            server.max = 2;
        }
        let plan = plan(&config, &[]);
        let service = &plan.services[0];
        assert_eq!(shares(service, 4), [0, 2, 0, 2], "{algorithm:?}");
        assert_eq!(shares(service, 6), [0, 2, 2, 2], "{algorithm:?}");
        let (servers, mut leases) = picks(service, 8);
        assert_eq!(servers[6..], [0, 0], "{algorithm:?}");
        assert!(new_client(service).unwrap_err().is_full());
        leases.clear();

        assert_eq!(pick(service, Some(0), &Tried::default(), NOW).unwrap().server, 0, "a bound client stays");
        let mut tried = Tried::default();
        tried.add(1);
        tried.add(3);
        assert_eq!(pick(service, None, &tried, NOW).unwrap().server, 2, "after failed connects");
    }
}
