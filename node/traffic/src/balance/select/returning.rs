//! Tests of slow start and of agents: the share of clients that a server gets while its weight is scaled.

use super::tests::{client, config, plan};
use super::*;
use crate::plan::Plan;
use cygnet_config::model::ClusterConfig;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const BACK: Time = Time(1_000_000_000);

fn slowly(servers: usize, algorithm: Algorithm) -> ClusterConfig {
    let mut config = config(servers, algorithm);
    config.services[0].slow_start = Some(MINUTE);
    config
}

/// These servers come back at [`BACK`].
fn returned(plan: &Plan, servers: &[usize]) {
    let service = &plan.services[0];
    servers.iter().for_each(|n| service.servers[*n].state.set_admission(crate::plan::Admission::Closed));
    service.update_slow_start(Time(5));
    servers.iter().for_each(|n| service.servers[*n].state.set_admission(crate::plan::Admission::Open));
    service.update_slow_start(BACK);
}

/// How many of 3,000 clients each server gets. Their connections end at once, or last.
fn shares(plan: &Plan, now: Time, last: bool) -> Vec<usize> {
    let (service, mut leases) = (&plan.services[0], Vec::new());
    let mut shares = vec![0; service.servers.len()];
    for n in 0..3_000u16 {
        let [high, low] = n.to_be_bytes();
        let pick = pick(service, &client([10, 9, high, low], None), &Tried::default(), now).unwrap();
        shares[pick.server] += 1;
        leases.extend(last.then_some(pick.lease));
    }
    shares
}

const ALL: [Algorithm; 4] = [
    Algorithm::RoundRobin,
    Algorithm::LeastConnections,
    Algorithm::Priority,
    Algorithm::SourceHash { with_port: false },
];

#[test]
fn a_returning_server_ramps_up_with_every_algorithm() {
    for algorithm in ALL {
        for last in [false, true] {
            let plan = plan(&slowly(3, algorithm), &[]);
            returned(&plan, &[1]);
            // After half the time, the returning server gets a fifth of the clients.
            for (after, expected) in [(0, 0..60), (30, 480..720), (60, 900..1_100), (600, 900..1_100)] {
                let got = shares(&plan, BACK + Duration::from_secs(after), last)[1];
                assert!(expected.contains(&got), "{algorithm:?}, {after} s, last: {last}: {got}");
            }
        }
    }
}

#[test]
fn servers_that_return_together_share_evenly_and_a_lone_one_gets_all_clients() {
    for algorithm in ALL {
        let plan = plan(&slowly(3, algorithm), &[]);
        returned(&plan, &[0, 1, 2]);
        for got in shares(&plan, BACK, true) {
            assert!((900..1_100).contains(&got), "{algorithm:?}: {got}");
        }
        let service = &plan.services[0];
        [0, 2]
            .into_iter()
            .for_each(|n| service.servers[n].state.set_admission(crate::plan::Admission::Closed));
        assert_eq!(shares(&plan, BACK, false), [0, 3_000, 0], "{algorithm:?}");
    }
}

#[test]
fn slow_start_refuses_no_client_when_the_other_servers_are_full() {
    for algorithm in ALL {
        let mut config = slowly(3, algorithm);
        (config.services[0].servers[0].max, config.services[0].servers[2].max) = (1, 1);
        let plan = plan(&config, &[]);
        returned(&plan, &[1]);
        assert_eq!(shares(&plan, BACK, true), [1, 2_998, 1], "{algorithm:?}");
    }
}

#[test]
fn there_is_no_slow_start_after_startup_or_a_takeover() {
    let plan = plan(&slowly(3, Algorithm::RoundRobin), &[]);
    assert_eq!(shares(&plan, BACK, false), [1_000; 3], "it has just started");
    // A standby has observed the server's return long ago.
    returned(&plan, &[1]);
    assert_eq!(shares(&plan, BACK + 2 * MINUTE, false), [1_000; 3]);
}

#[test]
fn the_percentage_of_an_agent_scales_the_weight_unless_clients_are_hashed() {
    for algorithm in ALL {
        let mut config = config(2, algorithm);
        config.services[0].servers[0].agent_port = Some(9999);
        config.services[0].servers[0].weight = 2;
        let plan = plan(&config, &[]);
        for (percent, expected) in [(100, 1_900..2_100), (25, 900..1_100), (450, 2_600..2_800)] {
            plan.services[0].servers[0].state.set_agent_percent(percent);
            let is_hash = matches!(algorithm, Algorithm::SourceHash { .. } | Algorithm::RequestHash(_));
            let expected = if is_hash { 1_900..2_100 } else { expected };
            let got = shares(&plan, BACK, true)[0];
            assert!(expected.contains(&got), "{algorithm:?}, {percent} %: {got}");
        }
    }
}

#[test]
fn a_low_percentage_sends_no_client_to_a_server_of_another_priority() {
    let mut config = config(2, Algorithm::Priority);
    config.services[0].servers[0].agent_port = Some(9999);
    config.services[0].servers[1].priority = 1;
    let plan = plan(&config, &[]);
    plan.services[0].servers[0].state.set_agent_percent(10);
    assert_eq!(shares(&plan, BACK, true), [3_000, 0]);
}
