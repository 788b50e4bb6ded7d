//! One table of evidence for all data paths and algorithms.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{DataPath, Transport};
use cygnet_config::parse_cluster;

use super::*;
use crate::availability::Evidence::{self, Failed, Inherited, MayBeBack, Works};
use crate::availability::ServerFailure::{Refused, Silent, Unreachable};
use crate::availability::State::{self, Failing, Good, OnTrial, Out};
use crate::clients::ClientTable;
use crate::plan::{Admin, Registry, ServicePlan, SourceAddress};

/// At a time in ms, the first server gets this evidence, and then has this state.
type Step = (u64, Option<Evidence>, State);

const REFUSED: Option<Evidence> = Some(Failed(Refused));

const TABLE: &[(&str, &[Step])] = &[
    ("a quick restart", &[(0, REFUSED, Failing), (600, REFUSED, Failing), (700, Some(Works), Good)]),
    (
        "a restart without further clients",
        &[(0, REFUSED, Failing), (29_990, None, Failing), (29_990, Some(Works), Good)],
    ),
    ("two restarts far apart", &[(0, REFUSED, Failing), (3_600_000, REFUSED, Failing)]),
    (
        "a stop of 4 s",
        &[
            (0, REFUSED, Failing),
            (1990, REFUSED, Failing),
            (2000, REFUSED, Out),
            (4000, Some(MayBeBack), OnTrial),
            (4010, Some(Works), Good),
        ],
    ),
    (
        "a dead host",
        &[
            (0, Some(Failed(Unreachable)), Failing),
            (3000, Some(Failed(Unreachable)), Out),
            (32_990, None, Out),
            (33_000, None, OnTrial),
            (36_000, Some(Failed(Unreachable)), Out),
            (65_990, None, Out),
            (66_000, None, OnTrial),
        ],
    ),
    (
        "a takeover during a hang",
        &[
            (0, Some(Inherited { failure: Silent, is_out: true }), Out),
            (30_000, None, OnTrial),
            (33_000, None, OnTrial),
            (33_010, Some(Works), Good),
        ],
    ),
];

/// The keys of each service, and whether all its clients are bound.
const SERVICES: &[(&str, bool)] = &[
    ("algorithm = 'round-robin'", false),
    ("algorithm = 'least-connections'", false),
    ("algorithm = 'source-port-hash'", false),
    ("algorithm = 'source-hash'", true),
    ("algorithm = 'priority'", false),
    ("forward = 'kernel'", false),
    ("forward = 'kernel'\nalgorithm = 'source-hash'", true),
    ("forward = 'kernel'\nalgorithm = 'priority'", true),
];

/// The new clients that a server gets.
#[derive(Debug, PartialEq)]
enum Share {
    None,
    One,
    Full,
}

fn service(keys: &str) -> Arc<ServicePlan> {
    let text = format!(
        "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\n\
         [[service]]\nname = 'app'\nlisten = ['192.0.2.100:53']\nservers = ['192.0.2.11:53', '192.0.2.12:53']\n{keys}"
    );
    let cluster = parse_cluster(&text, "c").unwrap();
    let source = |_: &_, _: &_| Ok(SourceAddress::Kernel);
    Registry::new(1).plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &source).services.remove(0)
}

fn at(ms: u64) -> Time {
    Time::ZERO + Duration::from_millis(ms)
}

fn share_of_first(service: &ServicePlan, now: Time) -> Share {
    if service.settings.data_path() == DataPath::Kernel {
        return match (serving(service, true, now).contains(&0), on_trial(service, true, now).contains(&0)) {
            (true, _) => Share::Full,
            (false, true) => Share::One,
            (false, false) => Share::None,
        };
    }
    let clients = ClientTable::new(64);
    let gets_first = |host: &u8| {
        let peer = SocketAddr::from(([198, 51, 100, *host], 4711));
        let mut choice = Choice::begin(service, &clients, (peer, peer.ip()), now, 0);
        choice.next(service, &clients, now, 0).unwrap().server == 0
    };
    match (0..100).filter(gets_first).count() {
        0 => Share::None,
        1 => Share::One,
        30.. => Share::Full,
        other => panic!("{other} of 100 clients"),
    }
}

#[test]
fn the_same_evidence_takes_a_server_out_and_back_at_the_same_times() {
    for (event, steps) in TABLE {
        for (keys, is_bound) in SERVICES {
            for transport in ["tcp", "udp"] {
                let service = service(&format!("{keys}\ntransport = '{transport}'"));
                for step in *steps {
                    check(&service, *is_bound, *step, &format!("{event}, {transport}, {keys:?}, {step:?}"));
                }
            }
        }
    }
}

fn check(service: &ServicePlan, is_bound: bool, (ms, evidence, state): Step, case: &str) {
    let server = &service.servers[0];
    if let Some(evidence) = evidence {
        service.report(0, evidence, at(ms));
    }
    assert_eq!(server.state.availability(&service.settings, at(ms)), state, "{case}");
    let expected = match state {
        Good => Share::Full,
        Failing if is_bound => Share::Full,
        Failing | Out => Share::None,
        OnTrial => Share::One,
    };
    assert_eq!(share_of_first(service, at(ms)), expected, "{case}");
    if service.settings.transport == Transport::Udp && state != OnTrial {
        let leaves = |has_responses| {
            FlowFacts { has_responses, waited: Duration::from_secs(1) }.leaves(service, server, at(ms))
        };
        assert_eq!(leaves(true), state == Out, "a call: {case}");
        assert_eq!(leaves(false), expected == Share::None, "a one-way flow: {case}");
    }
}

#[test]
fn a_server_counts_as_failed_until_there_is_other_evidence() {
    let service = service("transport = 'udp'");
    let next_day = at(86_400_000);
    service.report(0, Failed(Refused), at(0));
    assert!(service.counts_as_failed(0, next_day));
    service.report(0, MayBeBack, next_day);
    assert!(!service.counts_as_failed(0, next_day));
}

#[test]
fn an_idle_flow_stays_at_a_server_that_only_seems_silent() {
    let service = service("transport = 'udp'");
    service.report(0, Failed(Silent), at(0));
    service.report(0, Failed(Silent), at(9000));
    assert!(!FlowFacts { has_responses: true, waited: Duration::ZERO }.leaves(
        &service,
        &service.servers[0],
        at(9000)
    ));
}

#[test]
fn in_a_rolling_restart_the_kernel_returns_to_the_server_that_failed_first() {
    let service = service("forward = 'kernel'");
    for (ms, refusing, expected) in [(0, 0, &[1][..]), (900, 1, &[0]), (950, 0, &[0, 1])] {
        service.report(refusing, Failed(Refused), at(ms));
        assert_eq!(serving(&service, true, at(ms)), expected);
    }
    service.report(1, MayBeBack, at(9000));
    assert_eq!(serving(&service, true, at(9000)), [1]);
}
