//! One core, with peers that the test plays. The simulator runs whole clusters.

use std::sync::Arc;

use cygnet_ha::state::{Command, EventBatch, Kind, Origin, State, WireEvent};

use super::*;
use crate::shared::view::{Observation, PeerObservation, ViewTracker};
use crate::types::findings::degraded;
use crate::types::report::NodeReport;

fn no_marks() -> ConditionsReport {
    marks::encode(std::iter::empty())
}

/// The node 2.
struct Node {
    core: Core,
    now: Time,
    views: ViewTracker,
    peers: Vec<PeerObservation>,
    conditions: Vec<Condition>,
    log: State,
    signs: String,
}

impl Node {
    fn new() -> Self {
        let (now, views) = (Time::ZERO, ViewTracker::default());
        let core = Core::restore(Stored::default(), &Chronicle::default(), now);
        Self {
            core,
            now,
            views,
            peers: Vec::new(),
            conditions: Vec::new(),
            log: State::default(),
            signs: String::new(),
        }
    }

    fn restart(&mut self) {
        let stored = serde_json::from_slice(&serde_json::to_vec(&self.core.save()).unwrap()).unwrap();
        self.core = Core::restore(stored, &Chronicle::default(), self.now);
    }

    fn see(&mut self, kind: &str, subjects: &[&str]) {
        let condition = |subject: &&str| Condition {
            kind: kind.to_owned(),
            subject: (*subject).to_owned(),
            reason: degraded("it is broken", ""),
        };
        self.conditions = subjects.iter().map(condition).collect();
    }

    /// The node 1 is a member, and is connected if it has marks.
    fn hear(&mut self, conditions: Option<ConditionsReport>) {
        let has_link = conditions.is_some();
        let report =
            conditions.map(|it| Arc::new(NodeReport { conditions: Some(it), ..NodeReport::default() }));
        let report = report.or_else(|| self.peers.pop()?.report);
        self.peers =
            vec![PeerObservation { id: 1, name: "lb1".into(), has_link, report, ..Default::default() }];
    }

    /// An event of the node 1 enters the shared history.
    fn commit(&mut self, severity: Severity, kind: &str, subject: &str) {
        let (events, sequence) = (EventLog::new(1, || 0), self.log.index() + 1);
        events.record_kind(severity, subject, kind, kind, "");
        let events = events.after(0).iter().map(WireEvent::of).collect();
        let command = Command::new(Kind::Events(EventBatch { life: sequence, events }));
        self.log.apply(sequence, &Command { origin: Some(Origin { node: 1, sequence }), ..command }).unwrap();
    }

    /// Runs for `seconds`, and returns all announcements so far: `+` began, `-` ended.
    fn run(&mut self, seconds: u32) -> String {
        for _ in 0..2 * seconds {
            self.now = self.now + Duration::from_millis(500);
            let view = self
                .views
                .update(self.now, Observation { id: 2, peers: self.peers.clone(), ..Default::default() });
            let inputs = Inputs {
                name: "lb2",
                view: &view,
                conditions: self.conditions.clone(),
                covered_losses: &[],
                config: &ClusterConfig::default(),
                vips: &[],
                is_caught_up: true,
                chronicle: self.log.chronicle(),
            };
            let sign = |it: &Announcement| if matches!(it, Announcement::Began(_)) { '+' } else { '-' };
            self.signs.extend(self.core.step(&inputs, self.now).iter().map(sign));
        }
        self.signs.clone()
    }
}

#[test]
fn an_outage_is_announced_once_and_a_blip_not_at_all() {
    let mut node = Node::new();
    node.see("no-server", &["service web"]);
    node.run(2);
    node.see("no-server", &[]);
    assert_eq!(node.run(10), "");
    node.see("no-server", &["service web"]);
    assert_eq!([node.run(2), node.run(600)], ["", "+"]);
    node.see("no-server", &[]);
    assert_eq!(node.run(5), "+-");
    node.run(10);
    assert_eq!((node.core.save(), node.core.marks()), (Stored::default(), no_marks()));
}

#[test]
fn a_node_that_restarts_waits_for_its_first_checks_and_lookups() {
    for (kind, seconds) in [("no-server", 8), ("name-unresolved", 32)] {
        let mut node = Node::new();
        node.see(kind, &["service web"]);
        node.run(5);
        node.restart();
        node.see(kind, &[]);
        node.run(seconds);
        node.see(kind, &["service web"]);
        assert_eq!(node.run(60), "+", "{kind}");
    }
}

#[test]
fn a_name_that_only_a_lost_node_has_looked_up_stays_unresolved_until_this_one_knows() {
    let (mut owner, mut node) = (Node::new(), Node::new());
    for it in [&mut owner, &mut node] {
        it.see("name-unresolved", &["name db.example.org"]);
    }
    owner.run(5);
    node.hear(Some(owner.core.marks()));
    node.run(45);
    node.hear(None);
    node.see("name-unresolved", &[]);
    assert_eq!([node.run(30), node.run(30)], ["+", "+-"], "the alert is for the lost node");
}

#[test]
fn a_node_is_lost_after_five_seconds_or_thirty_if_it_may_be_booting() {
    let mut node = Node::new();
    node.hear(None);
    assert_eq!([node.run(30), node.run(5)], ["", "+"]);
    node.hear(Some(no_marks()));
    assert_eq!(node.run(10), "+-");
    node.hear(None);
    assert_eq!([node.run(5), node.run(1)], ["+-", "+-+"]);
}

#[test]
fn a_node_that_keeps_returning_for_a_moment_is_lost_too() {
    let mut node = Node::new();
    for _ in 0..10 {
        node.hear(Some(no_marks()));
        node.run(1);
        node.hear(None);
        node.run(4);
    }
    assert_eq!(node.run(0), "+");
}

#[test]
fn a_node_with_a_lower_id_goes_first_but_cannot_withhold_an_alert() {
    let (mut other, mut node) = (Node::new(), Node::new());
    for it in [&mut other, &mut node] {
        it.see("no-server", &["service web"]);
    }
    other.run(1);
    node.hear(Some(other.core.marks()));
    assert_eq!([node.run(15), node.run(2)], ["", "+"]);
}

#[test]
fn a_node_keeps_its_turn_through_a_short_interruption() {
    let (mut other, mut node) = (Node::new(), Node::new());
    other.see("no-server", &["service web"]);
    other.run(3);
    other.see("no-server", &[]);
    node.see("no-server", &["service web"]);
    assert_eq!(other.run(2), "");
    node.hear(Some(other.core.marks()));
    assert_eq!(node.run(5), "");
    other.run(2);
    node.hear(Some(other.core.marks()));
    assert_eq!(node.run(1), "+");
}

#[test]
fn a_peers_all_clear_is_repeated_only_if_it_may_have_come_before_this_nodes_alert() {
    for (has_agreed, signs) in [(false, "+-"), (true, "+")] {
        let (mut other, mut node) = (Node::new(), Node::new());
        for it in [&mut other, &mut node] {
            it.see("no-server", &["service web"]);
            it.run(15);
            it.see("no-server", &[]);
        }
        if has_agreed {
            other.run(1);
            node.hear(Some(other.core.marks()));
            assert_eq!(node.run(10), "+");
        }
        assert_eq!(other.run(5), "+-");
        node.hear(Some(other.core.marks()));
        assert_eq!(node.run(10), signs);
    }
}

#[test]
fn an_alert_that_only_the_history_has_gets_its_all_clear() {
    let mut node = Node::new();
    node.hear(Some(no_marks()));
    node.commit(Severity::Alert, "no-server", "service web");
    assert_eq!(node.run(20), "-");
}

#[test]
fn a_dead_server_is_announced_like_a_condition_and_the_finding_of_a_node_is_no_announcement() {
    let mut node = Node::new();
    node.hear(Some(no_marks()));
    node.commit(Severity::Warning, SERVER_DOWN, "service web");
    assert_eq!(node.run(20), "");
    node.see(SERVER_DOWN, &["machine 10.1.0.11:80"]);
    assert_eq!(node.run(5), "+");
    node.see(SERVER_DOWN, &[]);
    assert_eq!(node.run(5), "+-");
}

#[test]
fn the_stored_alert_of_a_released_version_gets_its_all_clear() {
    let description =
        serde_json::json!({"kind": "no-server", "subject": "service web", "what": "", "remedy": ""});
    let record =
        serde_json::json!({"description": description, "owner": "here", "taken_from": null, "unaware": [1]});
    let stored =
        serde_json::from_value(serde_json::json!([[Key::of("no-server", "service web"), record]])).unwrap();
    let mut node = Node { core: Core::restore(stored, &Chronicle::default(), Time::ZERO), ..Node::new() };
    node.see("no-server", &["service web"]);
    assert_eq!(node.run(20), "");
    node.see("no-server", &[]);
    assert_eq!(node.run(5), "-");
}

#[test]
fn a_node_without_a_network_reports_that_once() {
    let mut node = Node::new();
    node.hear(Some(no_marks()));
    node.run(10);
    node.hear(None);
    node.see("no-server", &["vip www", "service web", "service shop"]);
    node.conditions[0].kind = "no-holder".to_owned();
    assert_eq!(node.run(60), "+");
    node.conditions.remove(0);
    assert_eq!(node.run(10), "+-+++", "what outlasts it has its own alert");
}

#[test]
fn flapping_is_bounded_and_its_end_is_announced() {
    for (down, up, expected) in [(2, 1, "+"), (5, 5, "+-+-+-+")] {
        let mut node = Node::new();
        node.run(15);
        for _ in 0..200 {
            node.see("no-server", &["service web"]);
            node.run(down);
            node.see("no-server", &[]);
            node.run(up);
        }
        assert_eq!([node.run(0), node.run(61)], [expected.to_owned(), format!("{expected}-")]);
    }
}

#[test]
fn none_of_256_services_is_lost_or_announced_twice() {
    let names: Vec<String> = (0..256).map(|n| format!("service shop{n}")).collect();
    let mut node = Node::new();
    node.see("no-server", &names.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(node.run(10), "+".repeat(256));
    assert_eq!(marks::decode(&node.core.marks()).unwrap().len(), 256);
    node.see("no-server", &[]);
    assert_eq!(node.run(15), "+".repeat(256) + &"-".repeat(256));
}

#[test]
fn malformed_marks_are_ignored() {
    for text in ["0000000g", "0000000\u{e4}"] {
        assert!(
            marks::decode(&ConditionsReport { marks: text.to_owned(), counters: vec![0], ..no_marks() })
                .is_none()
        );
    }
}

#[test]
fn a_node_whose_log_has_stopped_announces_last() {
    for (unfit, signs) in
        [(None, ""), (Some(Unfit::LogStopped { reason: String::new(), is_stalled: false }), "+")]
    {
        let mut node = Node::new();
        node.see("no-server", &["service web"]);
        node.run(1);
        node.hear(Some(node.core.marks()));
        Arc::make_mut(node.peers[0].report.as_mut().unwrap()).unfit = unfit;
        assert_eq!(node.run(5), signs);
    }
}

#[test]
fn a_stopped_log_is_not_cleared_while_its_node_is_silent() {
    let mut node = Node::new();
    node.hear(Some(no_marks()));
    node.see("log-stopped", &["node lb1"]);
    assert_eq!(node.run(20), "+");
    node.see("log-stopped", &[]);
    node.hear(None);
    assert_eq!(node.run(20), "++", "only its loss is announced");
    node.hear(Some(no_marks()));
    assert_eq!(node.run(5), "++--");
}

#[test]
fn a_node_that_cannot_serve_gets_no_all_clear_by_leaving() {
    let mut node = Node::new();
    node.hear(Some(no_marks()));
    node.see("cannot-serve", &["service web"]);
    assert_eq!(node.run(20), "+");
    node.hear(Some(node.core.marks()));
    node.run(1);
    node.see("cannot-serve", &[]);
    node.hear(None);
    assert_eq!(node.run(120), "++", "only its loss is announced");
    node.hear(Some(no_marks()));
    assert_eq!(node.run(15), "++--");
}

#[test]
fn a_node_that_could_not_serve_waits_for_a_comparison_after_its_restart() {
    let mut node = Node::new();
    node.hear(Some(no_marks()));
    node.see("cannot-serve", &["service web"]);
    assert_eq!(node.run(20), "+");
    node.see("cannot-serve", &[]);
    node.peers[0] = PeerObservation { id: 1, name: "lb1".into(), ..Default::default() };
    node.restart();
    assert!(!node.run(120).contains('-'));
    node.hear(Some(no_marks()));
    assert!(node.run(20).ends_with("--"));
}
