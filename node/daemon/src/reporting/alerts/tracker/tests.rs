use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const TURN: Duration = Duration::from_millis(500);
/// The conditions that stand for the loss of each node.
const LOSSES: [&str; 2] = ["lost-0", "lost-1"];

#[derive(Default)]
struct Node {
    /// `None`: the node is dead.
    tracker: Option<Tracker>,
    disk: Vec<(Key, Record)>,
    report: String,
    /// The services without a server, and the host names that do not resolve, as the node sees them.
    sees: BTreeSet<String>,
    /// The other node's announcements that have entered the history since this node's last turn.
    unread: Vec<(u64, Announcement)>,
}

/// Two nodes with the ids 0 and 1, whose reports arrive one turn later.
struct Pair {
    nodes: [Node; 2],
    is_split: bool,
    grace: Duration,
    now: Time,
    announced: Vec<Announcement>,
}

fn description(service: &str) -> Description {
    let (kind, service) = match service.strip_suffix(" here") {
        Some(service) => ("cannot-serve", service),
        None if service.contains('.') => ("name-unresolved", service),
        None => ("no-server", service),
    };
    let (kind, subject) = (kind.to_owned(), format!("service {service}"));
    Description { kind, subject, what: "no usable server".to_owned(), remedy: String::new() }
}

impl Pair {
    fn new() -> Self {
        let mut pair = Self {
            nodes: Default::default(),
            is_split: false,
            grace: Duration::ZERO,
            now: Time::ZERO,
            announced: Vec::new(),
        };
        pair.start(0);
        pair.start(1);
        pair.run(15);
        pair
    }

    fn start(&mut self, id: usize) {
        let tracker = Tracker::new(id as u64, self.nodes[id].disk.clone(), self.now);
        self.nodes[id].report = tracker.marks();
        self.nodes[id].tracker = Some(tracker);
        self.nodes[id].unread.clear();
    }

    fn kill(&mut self, id: usize) {
        self.nodes[id].tracker = None;
    }

    fn fail(&mut self, services: &[&str]) {
        for node in &mut self.nodes {
            node.sees = services.iter().map(|service| (*service).to_owned()).collect();
        }
    }

    fn step(&mut self) {
        self.now = self.now + TURN;
        let reports = self
            .nodes
            .each_ref()
            .map(|node| marks::decode(&node.report).filter(|_| node.tracker.is_some() && !self.is_split));
        for id in 0..2 {
            let node = &mut self.nodes[id];
            let Some(tracker) = &mut node.tracker else { continue };
            let sighting =
                |service: &String| Sighting { description: description(service), grace: self.grace };
            let history = |key| {
                self.announced.iter().find_map(|announced| match announced {
                    Announcement::Began(description) if description.key() == key => Some(description.clone()),
                    _ => None,
                })
            };
            let peers = &BTreeMap::from([(1 - id as u64, reports[1 - id].clone())]);
            let sightings = node.sees.iter().map(sighting).collect();
            let announced = if self.is_split { Vec::new() } else { std::mem::take(&mut node.unread) };
            let own_loss = reports[1 - id].is_none().then(|| description(LOSSES[id]).key());
            let view = View { sightings, peers, announced, is_isolated: false, own_loss, history: &history };
            let new = tracker.step(view, self.now);
            (node.report, node.disk) = (tracker.marks(), tracker.records());
            self.nodes[1 - id].unread.extend(new.iter().map(|new| (id as u64, new.clone())));
            self.announced.extend(new);
        }
    }

    /// Runs for `seconds`, and returns all announcements so far: `+` began, `-` ended.
    fn run(&mut self, seconds: u32) -> String {
        (0..2 * seconds).for_each(|_| self.step());
        let sign =
            |announced: &Announcement| if matches!(announced, Announcement::Began(_)) { '+' } else { '-' };
        self.announced.iter().map(sign).collect()
    }
}

#[test]
fn the_grace_of_a_condition_does_not_shrink_while_it_lasts() {
    let mut pair = Pair { grace: Duration::from_secs(27), ..Pair::new() };
    pair.fail(&["web"]);
    pair.run(15);
    pair.grace = Duration::ZERO;
    assert_eq!([pair.run(5), pair.run(15)], ["", "+"]);
}

#[test]
fn an_outage_is_announced_once_and_a_blip_not_at_all() {
    let mut pair = Pair::new();
    pair.fail(&["web"]);
    pair.run(2);
    pair.fail(&[]);
    assert_eq!(pair.run(10), "");
    pair.fail(&["web"]);
    assert_eq!(pair.run(2), "");
    assert_eq!(pair.run(600), "+");
    pair.fail(&[]);
    assert_eq!(pair.run(5), "+-");
    pair.run(200);
    assert!(pair.nodes.iter().flat_map(|node| &node.tracker).all(|tracker| tracker.entries.is_empty()));
}

#[test]
fn a_condition_that_moves_with_the_address_is_not_announced_again() {
    let mut pair = Pair::new();
    pair.nodes[1].sees.insert("web".to_owned());
    assert_eq!(pair.run(7), "+");
    pair.nodes[0].sees = std::mem::take(&mut pair.nodes[1].sees);
    assert_eq!(pair.run(60), "+");
    pair.fail(&[]);
    assert_eq!(pair.run(60), "+-");
}

#[test]
fn the_survivor_announces_the_end_and_the_former_owner_does_not_repeat_it() {
    let mut pair = Pair::new();
    pair.fail(&["web"]);
    pair.run(5);
    pair.kill(0);
    assert_eq!(pair.run(60), "+");
    pair.fail(&[]);
    assert_eq!(pair.run(5), "+-");
    pair.start(1);
    pair.run(20);
    pair.start(0);
    assert_eq!(pair.run(60), "+-");
    assert!(pair.nodes.iter().all(|node| node.disk.is_empty()));
}

#[test]
fn a_node_that_dies_between_an_announcement_and_its_mark_leaves_one_alert_and_one_all_clear() {
    for last in ["+", "+-"] {
        let mut pair = Pair::new();
        pair.fail(&["web"]);
        while pair.run(0) != last {
            if pair.run(0) == "+" {
                pair.fail(&[]);
            }
            pair.step();
        }
        pair.kill(0);
        pair.fail(&[]);
        assert_eq!(pair.run(20), "+-", "killed after {last}");
        pair.start(0);
        assert_eq!(pair.run(60), "+-", "started again after {last}");
    }
}

#[test]
fn a_condition_that_only_a_dead_node_saw_ends_with_the_text_from_the_history() {
    let mut pair = Pair::new();
    pair.nodes[0].sees.insert("web".to_owned());
    pair.run(5);
    pair.kill(0);
    pair.run(10);
    assert_eq!(pair.announced[1..], [Announcement::Ended(description("web"))]);
}

#[test]
fn a_single_node_that_restarts_waits_for_its_first_checks_and_lookups() {
    for (subject, seconds) in [("web", 8), ("db.example.org", 32)] {
        let mut pair = Pair::new();
        pair.kill(1);
        pair.fail(&[subject]);
        pair.run(5);
        pair.start(0);
        pair.fail(&[]);
        pair.run(seconds);
        pair.fail(&[subject]);
        assert_eq!(pair.run(60), "+", "{subject}");
    }
}

#[test]
fn a_name_that_only_a_dead_node_has_looked_up_stays_unresolved_until_the_survivor_knows() {
    let mut pair = Pair::new();
    pair.nodes[0].sees.insert("db.example.org".to_owned());
    pair.run(45);
    pair.kill(0);
    assert_eq!([pair.run(30), pair.run(30)], ["+", "+-"]);
}

#[test]
fn a_cut_off_standby_does_not_clear_the_outage_of_a_service_that_it_cannot_serve() {
    let mut pair = Pair::new();
    pair.fail(&["web"]);
    pair.run(5);
    (pair.is_split, pair.nodes[0].sees) = (true, ["web here".to_owned()].into());
    assert_eq!(pair.run(30), "++");
}

#[test]
fn a_condition_that_the_other_side_of_a_split_has_cleared_is_announced_again() {
    let mut pair = Pair::new();
    pair.fail(&["web"]);
    pair.run(5);
    pair.is_split = true;
    pair.nodes[0].sees.clear();
    assert_eq!(pair.run(30), "+-");
    pair.is_split = false;
    assert_eq!(pair.run(30), "+-+");
    pair.fail(&[]);
    assert_eq!(pair.run(30), "+-+-");
}

#[test]
fn after_a_split_one_owner_remains() {
    let mut pair = Pair::new();
    pair.is_split = true;
    pair.fail(&["web"]);
    assert_eq!(pair.run(10), "++");
    pair.is_split = false;
    pair.run(2);
    pair.fail(&[]);
    assert_eq!(pair.run(60), "++-");
}

#[test]
fn a_node_does_not_clear_its_own_loss_when_a_split_returns() {
    let mut pair = Pair::new();
    let mut split = |is_split: bool, seconds| {
        pair.is_split = is_split;
        for (node, other) in pair.nodes.iter_mut().zip([LOSSES[1], LOSSES[0]]) {
            node.sees = is_split.then(|| other.to_owned()).into_iter().collect();
        }
        pair.run(seconds)
    };
    assert_eq!([split(true, 9), split(false, 2), split(true, 60)], ["++"; 3]);
    assert_eq!(split(false, 10), "++--");
}

#[test]
fn flapping_is_bounded_and_its_end_is_announced() {
    for (down, up, expected) in [(2, 1, "+"), (5, 5, "+-+-+-+")] {
        let mut pair = Pair::new();
        for _ in 0..200 {
            pair.fail(&["web"]);
            pair.run(down);
            pair.fail(&[]);
            pair.run(up);
        }
        assert_eq!(pair.run(0), expected);
        assert_eq!(pair.run(61), format!("{expected}-"));
    }
}

#[test]
fn none_of_256_services_is_lost_or_announced_twice() {
    let names: Vec<String> = (0..256).map(|n| format!("shop{n}")).collect();
    let mut pair = Pair::new();
    pair.fail(&names.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(pair.run(10), "+".repeat(256));
    pair.kill(0);
    pair.fail(&[]);
    assert_eq!(pair.run(15), "+".repeat(256) + &"-".repeat(256));
}

#[test]
fn malformed_marks_are_ignored() {
    assert_eq!((marks::decode("0000000g"), marks::decode("0000000\u{e4}")), (None, None));
}

proptest! {
    /// The nodes die, restart and are upgraded in turn, but never both within ten seconds.
    #[test]
    fn announcements_alternate_and_end_with_the_current_state(steps in prop::collection::vec((0..4u8, 0..2usize, 1..15u32), 0..30)) {
        let mut pair = Pair::new();
        let mut is_down = false;
        for (step, id, seconds) in steps {
            match step {
                0 if pair.nodes[1 - id].tracker.is_some() => {
                    pair.run(10);
                    pair.kill(id);
                }
                1 => pair.start(id),
                _ => {
                    is_down = !is_down;
                    pair.fail(if is_down { &["web"] } else { &[] });
                }
            }
            pair.run(seconds);
        }
        let signs = pair.run(90);
        prop_assert!(!signs.starts_with('-') && !signs.contains("++") && !signs.contains("--"), "{}", signs);
        prop_assert_eq!(signs.ends_with('+'), is_down);
    }
}

#[test]
fn a_short_gap_in_the_reports_causes_no_second_alert() {
    for turns in 0..12 {
        let mut pair = Pair::new();
        pair.fail(&["web"]);
        (0..turns).for_each(|_| pair.step());
        pair.is_split = true;
        pair.run(1);
        pair.is_split = false;
        assert_eq!(pair.run(20), "+", "after {turns} turns");
    }
}
