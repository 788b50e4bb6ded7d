use std::sync::Arc;

use cygnet_config::parse_cluster;

use super::*;
use crate::shared::view::{Observation, PeerObservation, ViewTracker};
use crate::types::report::{NodeReport, Unable};

/// A node's version, and whether its log has stopped.
type State = (u64, bool);

fn peer((config_version, has_stopped_log): State) -> PeerObservation {
    let report = Some(Arc::new(NodeReport { config_version, ..NodeReport::default() }));
    PeerObservation { id: 2, has_link: true, has_stopped_log, report, ..PeerObservation::default() }
}

fn view((version, has_stopped_log): State, peers: Vec<PeerObservation>) -> Arc<ClusterView> {
    let log_problem = has_stopped_log.then(|| "the disk is full".to_owned());
    let observation = Observation { id: 1, version, log_problem, peers, ..Observation::default() };
    ViewTracker::default().update(Time::ZERO, observation)
}

fn yields(own: State, other: State) -> bool {
    let backlogs = backlogs(&view(own, vec![peer(other)]), true);
    backlogs.own > backlogs.peers.get(&2).copied().unwrap_or_default()
}

#[test]
fn a_node_yields_to_a_newer_configuration_and_then_to_a_log_that_works() {
    let best_first = [(5, false), (5, true), (4, false), (4, true)];
    for (own_rank, own) in best_first.into_iter().enumerate() {
        for (other_rank, other) in best_first.into_iter().enumerate() {
            assert_eq!(yields(own, other), other_rank < own_rank, "{own:?} beside {other:?}");
        }
    }
}

#[test]
fn a_survivor_without_a_quorum_and_a_single_balancer_have_no_backlog() {
    for view in [
        view((5, false), vec![PeerObservation { has_link: false, ..peer((5, false)) }]),
        view((5, true), vec![PeerObservation { is_witness: true, ..peer((6, false)) }]),
    ] {
        let backlogs = backlogs(&view, true);
        assert_eq!(backlogs, Backlogs { log: backlogs.log, ..Backlogs::default() });
    }
}

#[test]
fn a_new_process_does_not_preempt_before_it_knows_whether_it_is_outdated() {
    let unknown =
        backlogs(&view((5, false), vec![PeerObservation { report: None, ..peer((6, false)) }]), true);
    assert_eq!((unknown.state, unknown.own), (Some(CheckState::Pending), Backlog::default()));
    let behind = backlogs(&view((4, false), vec![peer((5, false))]), false);
    assert_eq!((behind.state, behind.own), (Some(CheckState::Pending), Backlog::default()));
}

#[test]
fn a_node_whose_links_work_in_one_direction_does_not_preempt() {
    let is_last_resort = |leader: Option<u64>, peers: Vec<PeerObservation>| {
        let observation = Observation { id: 1, version: 5, leader, peers, ..Observation::default() };
        backlogs(&ViewTracker::new([2].into()).update(Time::ZERO, observation), true).state.is_some()
    };
    let dead = PeerObservation { id: 2, ..PeerObservation::default() };
    let sends_only = PeerObservation { has_contact: true, ..dead.clone() };
    // After a recovery, a lower version can be the newer one.
    let receives_only = PeerObservation { has_link: false, has_contact: true, ..peer((4, false)) };
    let witness = PeerObservation { id: 3, is_witness: true, ..peer((5, false)) };
    assert!(is_last_resort(None, vec![sends_only.clone()]));
    assert!(is_last_resort(None, vec![receives_only]));
    assert!(!is_last_resort(None, vec![dead]));
    assert!(!is_last_resort(Some(1), vec![sends_only.clone()]));
    assert!(!is_last_resort(None, vec![sends_only, witness]));
}

#[test]
fn a_start_waits_for_the_log_for_a_bounded_time() {
    let waits_ms = |view: Arc<ClusterView>, is_confirmed| {
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        (0..).find(|ms| has_caught_up(at(*ms), &view, is_confirmed, Duration::from_millis(300)))
    };
    assert_eq!(waits_ms(view((5, false), Vec::new()), false), Some(0));
    assert_eq!(waits_ms(view((5, false), vec![peer((5, false))]), true), Some(0));
    assert_eq!(waits_ms(view((5, false), vec![peer((5, false))]), false), Some(3000));
    assert_eq!(waits_ms(view((4, false), vec![peer((5, false))]), true), Some(3000));
    assert_eq!(waits_ms(view((5, false), vec![PeerObservation::default()]), false), Some(2700));
}

#[test]
fn a_new_service_that_is_down_everywhere_is_lost_on_an_outdated_node_too() {
    let text = "[[service]]\nname = \"web\"\nlisten = [\"192.0.2.1:80\"]\nservers = [\"10.1.0.11:80\"]\n";
    let cluster = parse_cluster(text, "c").unwrap();
    let unknown = |config_version| {
        let services = ["shop", "web"].map(|name| (name.to_owned(), "".into())).into();
        let report = NodeReport {
            config_version,
            unable: Some(Unable { services, more: 0 }),
            ..NodeReport::default()
        };
        let view =
            view((5, true), vec![PeerObservation { report: Some(Arc::new(report)), ..peer((0, false)) }]);
        unknown_services(&view, &cluster).cloned().collect::<Vec<_>>()
    };
    assert_eq!((unknown(6), unknown(4)), (vec!["shop".to_owned()], Vec::new()));
}
