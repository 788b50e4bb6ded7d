use super::*;
use crate::reporting::alerts::marks::Mark;
use crate::tests::fake::facts;
use crate::types::facts::{ServiceFacts, Trouble};
use crate::types::findings::down;
use crate::types::health::{CheckView, HealthReport, ServerCheck};
use crate::types::report::NodeReport;

/// One node over time. Conditions are written as `KIND NAME`.
struct Node {
    incidents: Incidents,
    facts: Facts,
}

impl Node {
    /// Has the services `a`, `b` and `c`. They have lost the servers at these addresses.
    fn new(lost: [&[&str]; 3]) -> Self {
        let mut node = Self { incidents: Incidents::default(), facts: facts() };
        node.lose(lost);
        node
    }

    fn lose(&mut self, lost: [&[&str]; 3]) {
        let trouble = |address: &&str| Trouble {
            server: "s".into(),
            address: (*address).into(),
            host: address.split(':').next().unwrap().into(),
            what: "down".into(),
            here: true,
            ..Trouble::default()
        };
        let service = |(name, lost): (&str, &[&str])| ServiceFacts {
            name: name.into(),
            troubles: lost.iter().map(trouble).collect(),
            ..facts().services.remove(0)
        };
        self.facts.services = ["a", "b", "c"].into_iter().zip(lost).map(service).collect();
    }

    /// The conditions to announce, each with the others that it names.
    fn reduce(&mut self, second: u64, present: &[&str], open: &[&str]) -> Vec<String> {
        let condition = |text: &&str| {
            let (kind, name) = text.split_once(' ').unwrap();
            let noun = match kind {
                SERVER_DOWN => "machine",
                "node-lost" | "node-fault" => "node",
                _ => "service",
            };
            Condition { kind: kind.into(), subject: format!("{noun} {name}"), reason: down(*text, "") }
        };
        let step = Step {
            now: Time::ZERO + Duration::from_secs(second),
            facts: &self.facts,
            marks: open
                .iter()
                .map(|it| (key(&condition(it)), Mark { count: 1, ..Mark::default() }))
                .collect(),
            is_wanted: &|it| it.subject == "service hooked",
        };
        let (mut all, covered) =
            self.incidents.reduce(&step, present.iter().map(condition).collect(), |all| all);
        all.retain(|it| !covered.contains(&it.subject));
        let describe = |it: &Condition| {
            let others = it.reason.what.find(';').map_or("", |at| &it.reason.what[at..]);
            format!("{} {}{others}", it.kind, name(it))
        };
        all.iter().map(describe).collect()
    }
}

const NONE: [&str; 0] = [];
const ALL: [&[&str]; 3] = [&["s1:80"], &["s1:81"], &["s2:80"]];

#[test]
fn an_outage_of_several_services_is_one_condition_until_the_last_has_recovered() {
    let mut node = Node::new(ALL);
    let all = ["no-server c", "no-server b", "no-server a", "server-failed a", "server-failed b"];
    assert_eq!(node.reduce(0, &all, &[]), ["no-server a; also affected: b, c"]);
    assert_eq!(node.reduce(58, &all, &["no-server a"]).len(), 1);
    let rest = ["no-server c", "server-failed a", "server-failed b"];
    assert_eq!(node.reduce(60, &rest, &["no-server a"]), ["no-server a; also affected: c"]);
    node.lose([&[], &["s1:81"], &[]]);
    assert_eq!(node.reduce(70, &["server-failed b"], &[]), NONE);
    assert_eq!(node.reduce(120, &["server-failed b"], &[]), ["server-down s1:81"], "it has not recovered");
}

#[test]
fn another_outage_has_its_own_alert() {
    let open = ["no-server a"];
    let mut node = Node::new([&["s1:80"], &[], &[]]);
    node.reduce(0, &open, &[]);
    node.lose([&["s1:80"], &[], &["s2:80"]]);
    assert_eq!(node.reduce(5, &["no-server a", "no-server c"], &open).len(), 2, "another machine");
    node.lose([&["s1:80"], &["s1:81"], &[]]);
    assert_eq!(node.reduce(60, &["no-server a", "no-server b"], &open).len(), 2, "much later");
    assert_eq!(Node::new([&[]; 3]).reduce(0, &["no-server a", "no-server hooked"], &[]).len(), 2);
}

#[test]
fn an_outage_that_was_too_short_for_an_alert_hides_nothing_afterwards() {
    let mut node = Node::new([&["s1:80"], &[], &[]]);
    assert_eq!(node.reduce(0, &["no-server a", "server-failed a"], &[]), ["no-server a"]);
    assert_eq!(node.reduce(1, &["server-failed a"], &[]), ["server-down s1:80"]);
}

#[test]
fn a_dead_machine_is_announced_once_and_so_is_the_next_one_although_no_condition_changes() {
    let mut node = Node::new([&["s1:80"], &["s1:80"], &["s1:81"]]);
    let first = "server-down s1:80; also affected: s1:81";
    assert_eq!(node.reduce(0, &["server-failed a"], &[]), [first]);
    node.lose([&["s1:80", "s2:80"], &["s1:80"], &["s1:81"]]);
    assert_eq!(node.reduce(60, &["server-failed a"], &["server-down s1:80"]), [first, "server-down s2:80"]);
}

#[test]
fn a_server_that_passes_its_checks_again_is_no_news() {
    let mut node = Node::new([&["s1:80"], &[], &[]]);
    let check = CheckView { passed_row: 1, ..CheckView::default() };
    node.facts.services[0].checks = vec![ServerCheck { server: "s".into(), check }];
    assert_eq!(node.reduce(0, &["server-failed a"], &[]), NONE);
    assert_eq!(node.reduce(1, &["server-failed a"], &["server-down s1:80"]), ["server-down s1:80"]);
}

#[test]
fn a_dead_switch_with_the_cluster_link_is_one_alert_on_each_node() {
    let mut holder = Node::new([&[]; 3]);
    let health = HealthReport { wavering: Some(vec![("a".into(), "s".into())]), ..HealthReport::default() };
    holder.facts.members[0].report = Some(NodeReport { health: Some(health), ..NodeReport::default() });
    assert_eq!(holder.reduce(0, &["node-lost lb2"], &[]), NONE, "the checks have begun to fail");
    holder.lose(ALL);
    let all = ["node-lost lb2", "no-server a", "no-server b", "no-server c"];
    assert_eq!(
        holder.reduce(5, &all, &[]),
        ["no-server a; also affected: b, c; lb2 is not connected either"]
    );
    assert_eq!(holder.reduce(60, &all, &["no-server a"]).len(), 1);
    holder.lose([&[]; 3]);
    assert_eq!(holder.reduce(70, &["node-lost lb2"], &[]), ["node-lost lb2"], "it has outlasted the outage");

    let mut standby = Node::new(ALL);
    let all = ["node-lost lb1", "cannot-serve a", "cannot-serve b", "cannot-serve c"];
    assert_eq!(standby.reduce(0, &all, &[]), ["node-lost lb1"]);
    assert_eq!(standby.reduce(60, &all, &["node-lost lb1"]), ["node-lost lb1"]);
    assert_eq!(standby.reduce(65, &all[1..], &[]), NONE, "the link is back before the checks pass");
}

#[test]
fn a_node_that_is_lost_during_an_outage_has_its_own_alert() {
    let mut node = Node::new([&["s1:80"], &[], &[]]);
    node.reduce(0, &["no-server a"], &[]);
    assert_eq!(node.reduce(5, &["no-server a", "node-lost lb2"], &["no-server a"]).len(), 2);
}

#[test]
fn a_lack_of_ports_or_of_room_is_one_alert() {
    let ports =
        ["cannot-connect a", "cannot-connect b", "cannot-serve a", "cannot-serve b", "requests-fail b"];
    assert_eq!(Node::new([&[]; 3]).reduce(0, &ports, &[]), ["cannot-connect a; also affected: b"]);
    assert_eq!(Node::new([&[]; 3]).reduce(0, &["node-fault lb1", "cannot-serve a"], &[]), ["node-fault lb1"]);
}
