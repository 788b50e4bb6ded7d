use super::*;

/// Node 1 at version 5, which observes node 2 once a second.
struct Observer {
    tracker: ViewTracker,
    now: Time,
}

impl Observer {
    fn new(lost: &[u64]) -> Self {
        Self { tracker: ViewTracker::new(lost.iter().copied().collect()), now: Time::ZERO }
    }

    fn observe(&mut self, peer: &PeerObservation) -> Arc<ClusterView> {
        self.now = self.now + Duration::from_secs(1);
        let observation =
            Observation { id: 1, version: 5, peers: vec![peer.clone()], ..Observation::default() };
        self.tracker.update(self.now, observation)
    }

    /// The presence at the next observation, and the time until the peer is lost.
    fn until_lost(&mut self, peer: &PeerObservation) -> (Presence, Duration) {
        let (first, began) = (self.observe(peer).peers[0].clone(), self.now);
        let lost = std::iter::once(first.clone()).chain((0..60).map(|_| self.observe(peer).peers[0].clone()));
        let lost =
            lost.into_iter().find(|peer| peer.presence == Presence::Lost).expect("it is lost in the end");
        (first.presence, lost.since.since(began))
    }
}

fn connected(report: NodeReport) -> PeerObservation {
    PeerObservation { id: 2, has_link: true, report: Some(Arc::new(report)), ..PeerObservation::default() }
}

fn at_version(config_version: u64) -> NodeReport {
    NodeReport { config_version, ..NodeReport::default() }
}

#[test]
fn a_silent_node_is_expected_for_a_bounded_time() {
    for (phase, expected) in [
        (Phase::Running, (Presence::Restarting, RESTART_TIME)),
        (Phase::Stopping, (Presence::Restarting, RESTART_TIME)),
        (Phase::Upgrading, (Presence::Upgrading, UPGRADE_TIME)),
    ] {
        let (mut observer, peer) = (Observer::new(&[]), connected(NodeReport { phase, ..at_version(5) }));
        assert_eq!(observer.observe(&peer).peers[0].presence, Presence::Connected);
        assert_eq!(observer.until_lost(&PeerObservation { has_link: false, ..peer.clone() }), expected);
        assert_eq!(observer.observe(&peer).peers[0].presence, Presence::Connected);
    }
}

#[test]
fn a_node_that_returns_is_connected_only_by_a_new_report() {
    let (mut observer, peer) = (Observer::new(&[]), connected(at_version(5)));
    observer.observe(&peer);
    observer.observe(&PeerObservation { has_link: false, ..peer.clone() });
    let former = PeerObservation { report_age: Duration::from_secs(2), ..peer.clone() };
    assert_eq!(observer.observe(&former).peers[0].presence, Presence::Restarting);
    assert_eq!(observer.observe(&peer).peers[0].presence, Presence::Connected);
}

#[test]
fn a_link_without_current_reports_is_silence() {
    let (mut observer, peer) = (Observer::new(&[]), connected(at_version(5)));
    observer.observe(&peer);
    let stale = PeerObservation { report_age: REPORT_AGE_MAX, ..peer };
    assert!(observer.observe(&stale).peers[0].report().is_none());
    assert_eq!(observer.until_lost(&stale).0, Presence::Restarting);
}

#[test]
fn a_new_process_awaits_all_nodes_but_those_that_the_old_one_had_lost() {
    let unheard = PeerObservation { id: 2, ..PeerObservation::default() };
    assert_eq!(Observer::new(&[]).until_lost(&unheard), (Presence::Awaited, CONNECT_TIME));
    assert_eq!(Observer::new(&[2]).until_lost(&unheard), (Presence::Lost, Duration::ZERO));
}

#[test]
fn a_pause_of_this_process_loses_no_node() {
    let (mut observer, peer) = (Observer::new(&[]), connected(at_version(5)));
    observer.observe(&peer);
    observer.now = observer.now + Duration::from_secs(60);
    assert!(observer.observe(&PeerObservation { has_link: false, ..peer }).peers[0].is_expected());
}

#[test]
fn a_node_is_unfit_only_if_it_stays_behind() {
    let unfit_after = |seconds: u64, version| {
        let (mut observer, peer) = (Observer::new(&[]), connected(at_version(version)));
        observer.observe(&connected(at_version(5)));
        let view = (0..=seconds).map(|_| observer.observe(&peer)).last().unwrap();
        (view.unfit.clone(), view.peers[0].unfit.clone())
    };
    let long = CHANGE_TIME.as_secs();
    assert_eq!([4, 6].map(|version| unfit_after(long - 1, version)), [(None, None), (None, None)]);
    assert_eq!(unfit_after(long, 5), (None, None));
    assert_eq!(unfit_after(long, 4), (None, Some(Unfit::Behind { version: 4, newest: 5 })));
    assert_eq!(unfit_after(long, 6), (Some(Unfit::Behind { version: 5, newest: 6 }), None));
}

#[test]
fn the_designated_node_is_a_fit_one_and_the_leader_if_possible() {
    let unfit = NodeReport { unfit: Some(Unfit::Other), ..at_version(5) };
    let designated = |id, leader, peer: &PeerObservation| {
        let observation =
            Observation { id, version: 5, leader, peers: vec![peer.clone()], ..Observation::default() };
        ViewTracker::default().update(Time::ZERO, observation).designated()
    };
    let fit = connected(at_version(5));
    assert_eq!([1, 2].map(|leader| designated(1, Some(leader), &fit)), [Some(1), Some(2)]);
    assert_eq!([1, 3].map(|id| designated(id, Some(9), &fit)), [Some(1), Some(2)], "a witness leads");
    assert_eq!(designated(3, Some(9), &PeerObservation { has_link: false, ..fit.clone() }), Some(3));
    assert_eq!(designated(3, Some(2), &connected(unfit)), Some(3));
    assert_eq!(designated(1, None, &fit), None);
}

#[test]
fn a_process_that_starts_behind_is_unfit_at_once_and_stays_so_without_a_quorum() {
    let (mut observer, peer) = (Observer::new(&[]), connected(at_version(6)));
    assert_eq!(observer.observe(&PeerObservation { id: 2, ..PeerObservation::default() }).unfit, None);
    let behind = Some(Unfit::Behind { version: 5, newest: 6 });
    assert_eq!(observer.observe(&peer).unfit, behind);
    assert_eq!(observer.observe(&PeerObservation { has_link: false, ..peer }).unfit, behind);
}

#[test]
fn a_node_that_trails_a_series_of_changes_is_fit() {
    let mut tracker = ViewTracker::default();
    for second in 0..20 {
        let peers = vec![connected(at_version(second + u64::from(second > 0)))];
        let observation = Observation { version: second, peers, ..Observation::default() };
        assert_eq!(tracker.update(Time::ZERO + Duration::from_secs(second), observation).unfit, None);
    }
}

#[test]
fn a_log_that_is_closed_for_an_upgrade_has_not_stopped() {
    let unfit = |phase| {
        let observation = Observation { phase, log_problem: Some("closed".into()), ..Observation::default() };
        ViewTracker::default().update(Time::ZERO, observation).unfit.is_some()
    };
    assert_eq!([Phase::Running, Phase::Upgrading, Phase::Stopping].map(unfit), [true, false, false]);
}

#[test]
fn a_process_in_an_upgrade_loses_no_node_only_while_it_has_closed_its_links() {
    for is_suspended in [true, false] {
        let (mut observer, peer) = (Observer::new(&[]), connected(at_version(5)));
        observer.observe(&peer);
        let silent = PeerObservation { has_link: false, ..peer };
        for _ in 0..20 {
            observer.now = observer.now + Duration::from_secs(1);
            let (phase, log_problem, peers) =
                (Phase::Upgrading, Some("closed".to_owned()), vec![silent.clone()]);
            let observation =
                Observation { phase, log_problem, is_suspended, peers, ..Observation::default() };
            observer.tracker.update(observer.now, observation);
        }
        assert_eq!(observer.observe(&silent).peers[0].is_expected(), is_suspended);
    }
}

#[test]
fn a_crash_loop_makes_a_node_unsteady_until_it_stays_but_planned_restarts_do_not() {
    // The node is gone in each fourth of the first 16 s, after a report with this phase.
    let unsteady_seconds = |phase: Phase| {
        let mut tracker = ViewTracker::default();
        let is_unsteady = |second: &u64| {
            let is_gone = *second < 16 && second % 4 == 3;
            let report =
                NodeReport { phase: if is_gone { phase } else { Phase::Running }, ..NodeReport::default() };
            let peers = vec![PeerObservation { has_link: !is_gone, ..connected(report) }];
            let now = Time::ZERO + Duration::from_secs(*second);
            tracker.update(now, Observation { peers, ..Observation::default() }).peers[0].is_unsteady()
        };
        Vec::from_iter((0..60).filter(is_unsteady))
    };
    assert_eq!(unsteady_seconds(Phase::Running), Vec::from_iter(11..31));
    assert_eq!(unsteady_seconds(Phase::Stopping), [0; 0]);
    assert_eq!(unsteady_seconds(Phase::Upgrading), [0; 0]);
}
