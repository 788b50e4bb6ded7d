mod deposed;
mod ejected;

use std::time::Duration;

use cygnet_base::time::Time;
use proptest::prelude::*;

use super::*;
use crate::health::CheckOutcome;
use crate::plan::Admission::{Closed, LastResort, Open, Pending};

const CHECKED: Rules = Rules {
    role: Role::Any,
    primaries: Primaries::One,
    tries_failed: true,
    has_check: true,
    closes: true,
    is_ordered: false,
    overflows: false,
};
const PRIMARY: Rules = Rules { role: Role::Primary, tries_failed: false, ..CHECKED };

/// One node's view of a service whose servers are called a, b, c.
struct Node {
    rules: Rules,
    pool: Pool,
    servers: Vec<Server>,
    link: Link,
    awaits_checks: bool,
    is_returning: bool,
    stands_by: bool,
    claims: Vec<Claim>,
    now: u64,
    decisions: Vec<Decision>,
}

#[derive(Default)]
struct Server {
    name: Arc<str>,
    address: String,
    verdict: CheckHistory,
    tier: u32,
    is_drained: bool,
    is_reported_down: bool,
    is_blacklisted: bool,
    streak: Streak,
    refuses: bool,
    passes_elsewhere: bool,
    writers: Writers,
}

impl Node {
    fn new(rules: Rules, servers: usize) -> Self {
        let server = |name: &&str| Server {
            name: Arc::from(*name),
            address: format!("/run/{name}"),
            ..Server::default()
        };
        let servers = ["a", "b", "c"].iter().take(servers).map(server).collect();
        let (pool, claims, decisions) = Default::default();
        let mut node = Self {
            rules,
            pool,
            servers,
            link: Link::Connected(Time::ZERO),
            awaits_checks: false,
            is_returning: false,
            stands_by: false,
            claims,
            now: 0,
            decisions,
        };
        node.decide();
        node
    }

    /// Runs rounds of checks. A letter for each server: Up, Multi-primary, Replica, Full, Starting, Down, rejected by the Sentinels (X), or `-` for no check.
    fn check(&mut self, rounds: &str) -> &mut Self {
        for (position, letter) in rounds.split(' ').flat_map(|round| round.chars().enumerate()) {
            let outcome = match letter {
                'U' => CheckOutcome::Passed(Duration::ZERO),
                'M' => CheckOutcome::MultiPrimary(Duration::ZERO),
                'R' => CheckOutcome::OtherRole("it is a replica".into()),
                'X' => CheckOutcome::Superseded("another primary".into()),
                'F' => CheckOutcome::Full("too many clients".into()),
                'S' => CheckOutcome::Starting("loading".into()),
                'D' => CheckOutcome::Failed("no response".into()),
                _ => continue,
            };
            self.now += 2;
            self.servers[position].verdict.take((Time(self.now - 1), Time(self.now)), (2, 3), outcome);
            self.decide();
        }
        self
    }

    fn decide(&mut self) -> &mut Self {
        let members = self.servers.iter().map(|server| Member {
            awaits_trial: false,
            is_untested: false,
            name: &server.name,
            address: &server.address,
            kind: plan::Role::Regular,
            tier: server.tier,
            is_drained: server.is_drained || server.is_reported_down,
            is_reported_down: server.is_reported_down,
            has_route: true,
            is_blacklisted: server.is_blacklisted,
            streak: server.streak,
            verdict: Some(&server.verdict),
            refuses: server.refuses,
            passes_elsewhere: server.passes_elsewhere,
            writers: server.writers,
        });
        let peers = Peers {
            link: self.link,
            awaits_checks: self.awaits_checks,
            is_returning: self.is_returning,
            claims: self.claims.iter().collect(),
            stands_by: self.stands_by,
        };
        self.decisions = self.pool.decide(
            self.rules,
            &members.collect::<Vec<_>>(),
            &peers,
            Now { time: Time(self.now), unix_ms: self.now },
        );
        self
    }

    fn hear(&mut self, other: &Self) -> &mut Self {
        self.claims = other.pool.claim().into_iter().collect();
        self.decide()
    }

    fn admissions(&self) -> Vec<Admission> {
        self.decisions.iter().map(|decision| decision.admission).collect()
    }

    fn states(&self) -> Vec<Health> {
        self.decisions.iter().map(|decision| decision.health).collect()
    }

    /// The names of the servers whose sessions end.
    fn ending(&self) -> String {
        let ending = self.servers.iter().zip(&self.decisions).filter(|(_, decision)| decision.ends_sessions);
        ending.map(|(server, _)| &*server.name).collect()
    }
}

#[test]
fn failed_servers_are_a_last_resort_only_while_none_serves() {
    let mut node = Node::new(CHECKED, 2);
    assert_eq!(node.admissions(), [Open, Open], "unchecked");
    assert_eq!(node.check("DU").admissions(), [Closed, Open]);
    assert_eq!(node.check("DD DD DD").admissions(), [LastResort, LastResort]);
    assert_eq!(node.ending(), "", "the clients have nowhere else to go");
    node.rules.tries_failed = false;
    assert_eq!((node.decide().admissions(), node.ending()), (vec![Closed, Closed], "ab".into()));
}

#[test]
fn a_failed_primary_is_no_last_resort_once_it_has_reported_to_be_a_replica() {
    for primaries in [Primaries::One, Primaries::OneOfMany, Primaries::Many] {
        let mut node = Node::new(Rules { tries_failed: true, primaries, ..PRIMARY }, 2);
        assert_eq!(node.check("UR DR DR DR").admissions(), [LastResort, Closed], "{primaries:?}");
        assert_eq!(node.check("RR").admissions(), [Closed, Closed], "{primaries:?}");
    }
}

#[test]
fn a_start_does_not_lower_the_evidence_for_replacing_a_primary() {
    let stalled = || {
        let mut node = Node::new(PRIMARY, 2);
        node.pool = Pool::resuming(Some(Claim { server: "a".into(), since_ms: 4, ..Claim::default() }));
        node.check("DU DU");
        assert_eq!((node.admissions(), node.ending()), (vec![Closed, Pending], String::new()));
        node
    };
    assert_eq!(stalled().check("UU UU").admissions(), [Open, Closed]);
    assert_eq!(stalled().check("DU").admissions(), [Closed, Open]);
}

#[test]
fn sessions_end_on_strong_evidence_only() {
    assert_eq!(Node::new(CHECKED, 2).check("DU").ending(), "", "one failed check");
    assert_eq!(Node::new(CHECKED, 2).check("UU FU FU FU FU").ending(), "", "full");
    assert_eq!(Node::new(CHECKED, 2).check("UU SU SU SU SU").ending(), "", "starting");
    let mut node = Node::new(CHECKED, 2);
    node.servers[0].passes_elsewhere = true;
    assert_eq!(node.check("UU DU DU DU DU").ending(), "", "another node reaches it");
    node.servers[0].passes_elsewhere = false;
    assert_eq!(node.decide().ending(), "a");
    node.servers[0].refuses = true;
    assert_eq!(node.decide().ending(), "", "it has only closed its listener");
}

#[test]
fn no_session_ends_while_an_upgrade_hides_the_checks_of_the_other_node() {
    let mut node = Node::new(CHECKED, 2);
    node.link = Link::ClaimsOnly;
    node.awaits_checks = true;
    assert_eq!(node.check("UU DU DU DU DU").ending(), "");
    node.awaits_checks = false;
    assert_eq!(node.decide().ending(), "a");
}

#[test]
fn a_node_that_may_be_cut_off_ends_no_session() {
    let mut node = Node::new(Rules { tries_failed: false, ..CHECKED }, 2);
    node.link = Link::Lost;
    assert_eq!(node.check("UU DD DD D-").ending(), "");
    assert_eq!(node.check("DD DD").ending(), "");
    node.link = Link::Connected(Time(node.now + 1));
    assert_eq!(node.check("-U D-").ending(), "", "the failures are from before the repair");
    node.link = Link::Lost;
    assert_eq!(node.check("DU").ending(), "a", "its network works");
}

#[test]
fn a_backup_gets_clients_only_when_checks_or_drains_have_taken_out_the_others() {
    let mut node = Node::new(CHECKED, 3);
    (node.servers[1].tier, node.servers[2].tier) = (1, 2);
    assert_eq!(node.decide().admissions(), [Open, Closed, Closed]);
    node.servers[0].is_blacklisted = true;
    assert_eq!(node.check("UUU DUU DUU").admissions(), [Open, Closed, Closed]);
    assert_eq!(node.check("FUU").admissions(), [LastResort, Closed, Closed]);
    assert_eq!(node.check("DUU DUU DUU").admissions(), [Closed, Open, Closed]);
    node.servers[1].is_drained = true;
    assert_eq!(node.decide().admissions()[2], Open);
    assert_eq!(node.check("UUU UUU").admissions(), [Open, Closed, Closed]);
    assert_eq!((node.ending().as_str(), node.decisions[2].cause), ("", Cause::Backup));
}

#[test]
fn writers_wait_until_the_roles_are_known_and_never_reach_a_replica() {
    for tries_failed in [false, true] {
        let mut node = Node::new(Rules { tries_failed, ..PRIMARY }, 2);
        assert_eq!(node.admissions(), [Pending, Pending]);
        assert_eq!(node.check("U-").admissions(), [Pending, Pending]);
        assert_eq!(node.check("-R").admissions(), [Open, Closed]);
        assert_eq!(node.states(), [Health::Up, Health::OtherRole]);
        let last = if tries_failed { LastResort } else { Closed };
        assert_eq!(node.check("DD DD DD").admissions(), [last, Closed]);
        assert_eq!(node.check("RR RR").admissions(), [Closed, Closed]);
    }
}

#[test]
fn readers_fall_back_to_the_primary_unless_the_service_refuses() {
    let mut node = Node::new(Rules { role: Role::Replica, ..CHECKED }, 2);
    assert_eq!((node.check("RD RD RD").admissions(), node.ending()), (vec![LastResort, Closed], "b".into()));
    assert_eq!((node.check("RU RU").admissions(), node.ending()), (vec![Closed, Open], "a".into()));
    node.servers[1].is_drained = true;
    assert_eq!((node.decide().admissions()[0], node.ending()), (LastResort, String::new()));
    node.rules.tries_failed = false;
    assert_eq!(node.decide().admissions()[0], Closed);
}

#[test]
fn readers_fall_back_to_the_primary_of_the_writers_only() {
    let mut node = Node::new(Rules { role: Role::Replica, ..CHECKED }, 2);
    assert_eq!(node.check("RR RR").admissions(), [LastResort, LastResort], "no service has writers");
    (node.servers[0].writers, node.servers[1].writers) = (Writers::Elsewhere, Writers::Here);
    assert_eq!((node.decide().admissions(), node.ending()), (vec![Closed, LastResort], String::new()));
    node.servers[0].writers = Writers::SecondPrimary;
    assert_eq!((node.decide().admissions(), node.ending()), (vec![Closed, LastResort], "a".into()));
    node.servers[1].is_drained = true;
    assert_eq!(node.decide().admissions(), [Closed, Closed], "a drain is no promotion");
}

#[test]
fn a_promoted_replica_keeps_its_readers_while_the_writers_stay_with_a_dead_primary() {
    let mut node = Node::new(Rules { role: Role::Replica, ..CHECKED }, 2);
    (node.servers[0].writers, node.servers[1].writers) = (Writers::Elsewhere, Writers::Here);
    assert_eq!((node.check("UR UR RD").admissions()[0], node.ending()), (LastResort, String::new()));
}

#[test]
fn readers_leave_the_primary_only_for_a_known_replica() {
    let mut node = Node::new(Rules { role: Role::Replica, ..CHECKED }, 2);
    assert_eq!((node.check("R-").admissions(), node.ending()), (vec![Closed, Pending], String::new()));
    assert_eq!((node.check("RF").admissions(), node.ending()), (vec![LastResort, Closed], String::new()));
    assert_eq!((node.check("RU").admissions(), node.ending()), (vec![Closed, Open], "a".into()));
}

#[test]
fn a_drained_server_is_no_alternative_to_one_whose_check_fails() {
    let mut node = Node::new(CHECKED, 2);
    node.servers[1].is_drained = true;
    assert_eq!((node.check("UU DU DU DU").admissions()[0], node.ending()), (LastResort, String::new()));
}

#[test]
fn the_primary_that_has_served_keeps_the_clients() {
    let mut node = Node::new(PRIMARY, 2);
    assert_eq!(node.check("RU UU UU UU").admissions(), [Closed, Open]);
    assert_eq!((node.states(), node.ending()), (vec![Health::SecondPrimary, Health::Up], "a".into()));
    assert_eq!(node.check("UF UF UF UD UU").admissions(), [Closed, Open], "full, and one failed check");
    node.servers[1].is_drained = true;
    assert_eq!(node.decide().admissions()[0], Closed, "a drain is no promotion");
    assert_eq!((node.check("UR").admissions(), node.ending()), (vec![Open, Closed], "b".into()));
}

#[test]
fn a_dead_primary_is_replaced_and_returns_as_a_second_primary() {
    let mut node = Node::new(PRIMARY, 2);
    node.check("UR DU DU");
    assert_eq!(
        (node.states(), node.ending()),
        (vec![Health::Up; 2], String::new()),
        "no alarm during a failover"
    );
    assert_eq!((node.check("DU").admissions(), node.ending()), (vec![Closed, Open], "a".into()));
    assert_eq!(node.check("UU UU").admissions(), [Closed, Open]);
    assert_eq!(node.states(), [Health::SecondPrimary, Health::Up]);
}

#[test]
fn a_primary_that_another_node_reaches_is_not_replaced() {
    let mut node = Node::new(PRIMARY, 2);
    node.servers[0].passes_elsewhere = true;
    assert_eq!(node.check("UR UU UU DU DU DU DU").admissions(), [Closed, Closed]);
    assert!(node.states().iter().all(|state| !state.is_usable()), "so the address moves to that node");
}

#[test]
fn the_end_of_a_split_does_not_change_the_primary() {
    let mut node = Node::new(PRIMARY, 2);
    node.check("UR UU UU DD DD DD -U -U");
    assert_eq!(node.admissions(), [Closed, Pending]);
    assert_eq!(node.check("UU UU").admissions(), [Open, Closed]);
}

#[test]
fn a_replica_may_be_a_rival_unless_its_last_check_has_confirmed_it() {
    let mut node = Node::new(PRIMARY, 2);
    assert!(node.check("UR UD").pool.may_have_rival());
    assert!(!node.check("UR").pool.may_have_rival());
    node.servers[1].verdict = CheckHistory::assumed(Time::ZERO, State::OtherRole);
    node.link = Link::ClaimsOnly;
    assert!(!node.decide().pool.may_have_rival(), "an ordinary upgrade delays no writer");
    node.link = Link::Lost;
    assert!(node.decide().pool.may_have_rival());
}

#[test]
fn new_writers_wait_for_the_other_holders_choice_at_the_end_of_a_split() {
    let [mut one, mut other] = [0, 1].map(|_| Node::new(PRIMARY, 2));
    (one.link, other.link) = (Link::Lost, Link::Lost);
    assert!(!one.check("UR").pool.may_have_rival(), "a replica is the primary nowhere");
    assert_eq!(one.check("UD UD UD").admissions(), [Open, Closed]);
    assert_eq!(other.check("UR DR DU DU DU").admissions(), [Closed, Open]);
    assert!(one.pool.may_have_rival());
    one.is_returning = true;
    assert_eq!((one.decide().admissions(), one.states()[0]), (vec![Pending, Closed], Health::Up));
    assert!(!one.ending().contains('a'), "the report may confirm it");
    one.is_returning = false;
    (one.link, one.servers[1].passes_elsewhere) = (Link::Connected(Time(one.now)), true);
    assert_eq!(one.hear(&other).admissions(), [Closed, Pending]);
    assert_eq!(one.check("UD").admissions(), [Closed, Closed], "it still cannot reach the primary");
    assert_eq!(one.check("UU").admissions(), [Closed, Pending]);
    assert_eq!((one.check("UU").admissions(), one.ending()), (vec![Closed, Open], "a".into()));
}

#[test]
fn a_newer_choice_without_a_passed_check_makes_writers_wait_for_one_check() {
    for (next_checks, admissions) in [("UD", [Closed, Closed]), ("UU UU", [Closed, Open])] {
        let [mut one, mut restarted] = [0, 1].map(|_| Node::new(PRIMARY, 2));
        (one.link, restarted.link) = (Link::Lost, Link::Lost);
        one.check("UR UD UD UD");
        restarted.check("UR DR DU DU DU");
        one.now += 1;
        one.link = Link::Connected(Time(one.now));
        assert_eq!(one.hear(&restarted).admissions(), [Closed, Pending]);
        assert_eq!(one.check(next_checks).admissions(), admissions);
    }
}

#[test]
fn a_node_that_starts_makes_writers_wait_unless_the_other_servers_are_replicas() {
    for (checks, admission) in [("UD", Pending), ("UR", Open)] {
        let mut node = Node::new(PRIMARY, 2);
        (node.pool, node.link) = (
            Pool::resuming(Some(Claim { server: "a".into(), since_ms: 4, ..Claim::default() })),
            Link::Awaited,
        );
        assert_eq!(node.check(checks).admissions(), [admission, Closed]);
    }
}

#[test]
fn a_node_that_starts_follows_the_primary_of_the_other_node() {
    let mut holder = Node::new(PRIMARY, 2);
    holder.check("UR DU DU DU UU UU");
    for remembered in [None, Some(Claim { server: "a".into(), since_ms: 4, ..Claim::default() })] {
        let mut node = Node::new(PRIMARY, 2);
        (node.pool, node.link) = (Pool::resuming(remembered), Link::Awaited);
        assert_eq!(node.check("UU").admissions(), [Pending, Pending]);
        node.link = Link::Lost;
        assert_eq!(node.decide().admissions(), [Open, Closed], "it cannot know better");
        assert_eq!(holder.hear(&node).admissions(), [Closed, Open]);
        assert_eq!(node.hear(&holder).admissions(), [Closed, Open]);
    }
}

#[test]
fn the_choice_of_a_standby_does_not_move_the_clients_of_the_holder() {
    let (mut holder, mut standby) = (Node::new(PRIMARY, 2), Node::new(PRIMARY, 2));
    holder.check("UR UU UU");
    (standby.stands_by, standby.link) = (true, Link::Lost);
    assert_eq!(standby.check("UR DR DU DU DU DU").admissions(), [Closed, Open]);
    assert_eq!(holder.hear(&standby).admissions(), [Open, Closed]);
    standby.link = Link::Connected(Time(standby.now));
    assert_eq!(standby.check("UU UU").hear(&holder).admissions(), [Open, Closed]);
}

#[test]
fn a_standby_that_is_split_off_does_not_offer_a_second_primary() {
    let mut standby = Node::new(PRIMARY, 2);
    (standby.stands_by, standby.link) = (true, Link::Lost);
    assert_eq!(
        (standby.check("UR UU UU").admissions(), standby.ending()),
        (vec![Closed, Closed], String::new())
    );
    assert_eq!(standby.check("DU DU DU DU").admissions(), [Closed, Closed]);
    assert!(standby.states().iter().all(|state| !state.is_usable()), "so it does not preempt");
    standby.stands_by = false;
    assert_eq!(standby.decide().admissions(), [Closed, Open], "the holder has died");
}

#[test]
fn a_standby_that_is_split_off_follows_a_promotion_that_precedes_the_first_failed_check() {
    let mut standby = Node::new(PRIMARY, 2);
    (standby.stands_by, standby.link) = (true, Link::Lost);
    assert_eq!(standby.check("UR -U DU DU DU DU").admissions(), [Closed, Open]);
    standby.check("UU UU").stands_by = false;
    assert_eq!(
        standby.decide().admissions(),
        [Closed, Open],
        "the former primary is back, and the holder has died"
    );
}

#[test]
fn an_upgraded_standby_keeps_its_choice_among_two_primaries_while_it_reconnects() {
    let mut standby = Node::new(PRIMARY, 2);
    standby.check("RU UU UU");
    (standby.stands_by, standby.link) = (true, Link::ClaimsOnly);
    assert_eq!(standby.decide().admissions(), [Closed, Open]);
}

#[test]
fn all_galera_nodes_accept_writers() {
    let mut node = Node::new(Rules { is_ordered: true, ..PRIMARY }, 3);
    assert_eq!(node.check("MMM MMM").admissions(), [Open; 3]);
    assert_eq!((node.check("FMM").admissions(), node.ending()), (vec![Open; 3], String::new()));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn there_is_never_more_than_one_writer_and_the_nodes_agree_on_it(
        steps in prop::collection::vec((0..2usize, "[URFSD-]{3}", any::<[bool; 3]>()), 1..60),
        tries_failed: bool,
    ) {
        let mut nodes = [0, 1].map(|_| Node::new(Rules { tries_failed, ..PRIMARY }, 3));
        for (which, round, [hears, stands_by, drains]) in steps {
            let [one, other] = &mut nodes;
            let (node, peer) = if which == 0 { (one, other) } else { (other, one) };
            (node.stands_by, node.servers[0].is_drained) = (stands_by, drains);
            if hears {
                node.hear(peer);
            }
            node.check(&round).decide();
            let admitted = |decision: &&Decision| matches!(decision.admission, Open | LastResort);
            prop_assert!(node.decisions.iter().filter(admitted).count() <= 1, "{:?}", node.decisions);
            prop_assert!(node.decisions.iter().filter(admitted).all(|decision| decision.health != Health::OtherRole));
            prop_assert!(node.decisions.iter().all(|decision| decision.admission != Open || !decision.ends_sessions));
        }
        let [one, other] = &mut nodes;
        // Two standbys may keep different tentative choices, which no client uses.
        one.stands_by &= !other.stands_by;
        for _ in 0..3 {
            one.check("UUU").hear(other);
            other.check("UUU").hear(one);
        }
        prop_assert_eq!(one.admissions(), other.admissions());
        prop_assert!(one.admissions().contains(&Open));
    }
}

#[test]
fn a_role_from_before_an_upgrade_ends_sessions_only_when_a_check_confirms_it() {
    let mut node = Node::new(PRIMARY, 2);
    node.servers
        .iter_mut()
        .for_each(|server| server.verdict = CheckHistory::assumed(Time::ZERO, State::OtherRole));
    assert_eq!(node.decide().ending(), "");
    assert_eq!(node.check("RU").ending(), "a");
    assert_eq!(node.admissions(), [Closed, Closed]);
    assert_eq!(node.check("RU").admissions(), [Closed, Open]);
}

#[test]
fn with_overflow_a_backup_is_admitted_before_it_is_needed() {
    let mut node = Node::new(Rules { overflows: true, ..CHECKED }, 3);
    node.servers[1].tier = 1;
    node.servers[2].tier = 2;
    node.check("UUD");
    assert_eq!(node.admissions(), [Open, Open, Closed]);
    assert_eq!(node.decisions[1].cause, Cause::Backup);
}

#[test]
fn a_server_that_has_lost_its_role_loses_its_sessions_whatever_on_down_says() {
    let keeps = Rules { closes: false, ..PRIMARY };
    for (rules, rounds, ending) in [
        (keeps, "UR UR RU RU RU", "a"),
        (keeps, "UR UR XU XU XU", "a"),
        (keeps, "UR UR DU DU DU DU", "a"),
        (Rules { role: Role::Replica, ..keeps }, "UU RU RU RU", "a"),
        (Rules { role: Role::Replica, ..keeps }, "UU DU DU DU DU", ""),
        (keeps, "UR UR DR DR DR DR", "b"),
    ] {
        assert_eq!(Node::new(rules, 2).check(rounds).ending(), ending, "{rounds}");
    }
}

#[test]
fn the_report_of_an_agent_follows_on_down() {
    for (rules, rounds, ending) in [
        (CHECKED, "UU", "a"),
        (Rules { closes: false, ..CHECKED }, "UU", ""),
        (CHECKED, "UD", ""),
        (Rules { tries_failed: false, ..CHECKED }, "UD", "a"),
    ] {
        let mut node = Node::new(rules, 2);
        node.servers[0].is_reported_down = true;
        assert_eq!((node.check(rounds).admissions()[0], node.ending()), (Closed, ending.into()), "{rounds}");
    }
}
