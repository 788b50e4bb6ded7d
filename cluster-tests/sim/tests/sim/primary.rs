//! Races of the choice of the primary that random runs seldom meet. Each scenario must pass, and must fail with its mutations.

use std::time::Duration;

use cygnet_base::coverage;
use cygnet_daemon::features::health::saved::FILE;
use cygnet_daemon::shared::view::Presence;
use cygnet_sim::features::primary::databases::{Change, Db, State};
use cygnet_sim::features::primary::{self, Primary};
use cygnet_sim::ledger::ensure;
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;
use cygnet_sim::{Mutation, Options, Violation};

type Checked = Result<(), Violation>;

const LINKS: [(u64, u64); 2] = [(1, 2), (2, 1)];
/// A calm plan's seed selects how clients reach the service.
const BEHIND_VIP: u64 = 0;
const ON_BOTH_NODES: u64 = 1;

/// A pair in which node 1 holds the address, and server 0 is the primary.
struct Pair(World);

impl Pair {
    fn run(&mut self, seconds: u64) -> Checked {
        self.0.run_for(Duration::from_secs(seconds))
    }

    /// Changes the databases, and lets time pass.
    fn change(&mut self, changes: &[Change], seconds: u64) -> Checked {
        self.0.feature::<Primary>().unwrap().feature.databases.schedule(changes);
        self.run(seconds)
    }

    /// Server 1 succeeds server 0, which returns as a primary.
    fn fail_over(&mut self) -> Checked {
        self.0.feature::<Primary>().unwrap().feature.databases.primary = 1;
        self.change(&[Change::Set(0, State::Dead), Change::Set(1, State::Primary)], 5)?;
        self.change(&[Change::Set(0, State::Primary)], 4)
    }

    fn cut_adverts(&mut self, cuts: &[(u64, u64)]) {
        self.0.segment.cuts = cuts.iter().copied().collect();
        self.0.disturb();
    }

    /// Gives each node its own primary. Advertisements pass again after `duration`, but the links do not.
    fn split_briefly(&mut self, duration: Duration) -> Checked {
        self.0.part(&LINKS);
        self.cut_adverts(&LINKS);
        self.change(&[Change::Hide(1, 1), Change::Hide(2, 0), Change::Set(1, State::Primary)], 0)?;
        self.0.run_for(duration)?;
        self.expect_writer(1, Some(0))?;
        self.cut_adverts(&[]);
        self.0.run_for(Duration::from_millis(300))
    }

    fn writer(&mut self, node: u64) -> Option<Db> {
        let processes = &self.0.feature::<Primary>().unwrap().processes;
        processes.iter().rfind(|(id, _)| id.node == node).unwrap().1.writer()
    }

    fn expect_writer(&mut self, node: u64, expected: Option<Db>) -> Checked {
        let writer = self.writer(node);
        if writer == expected {
            Ok(())
        } else {
            Err(Violation(format!("node {node} uses {writer:?}, not {expected:?}")))
        }
    }
}

fn play(seed: u64, mutations: &[&'static str], scenario: fn(&mut Pair) -> Checked) {
    let run = |mutation: Option<&'static str>| {
        let options = Options {
            mutation: mutation.map(Mutation::Feature),
            only: Some("primary"),
            ..Options::default()
        };
        let mut pair = Pair(World::new(Plan::calm(seed, 2, false), options));
        pair.run(12).and_then(|()| scenario(&mut pair)).map_err(|Violation(what)| what)
    };
    assert_eq!(run(None), Ok(()));
    let missed = mutations
        .iter()
        .filter(|name| run(Some(**name)).inspect_err(|what| println!("{name}: {what}")).is_ok());
    assert_eq!(Vec::from_iter(missed), Vec::<&&str>::new(), "not found");
}

#[test]
fn a_deposed_primary_that_boots_first_after_a_power_cut_gets_no_write() {
    play(BEHIND_VIP, &[primary::FORGET_CLAIMS, primary::FORGET_DEPOSED], |pair| {
        pair.fail_over()?;
        pair.0.stop(1, true);
        pair.0.stop(2, true);
        pair.change(&[Change::Set(1, State::Silent)], 1)?;
        pair.0.machine(1).powered = true;
        pair.0.start(1)?;
        pair.run(12)?;
        pair.expect_writer(1, None)?;
        pair.change(&[Change::Set(1, State::Primary)], 3)?;
        pair.expect_writer(1, Some(1))
    });
}

#[test]
fn the_standby_knows_of_a_deposed_primary_when_it_takes_over() {
    play(BEHIND_VIP, &[primary::HIDE_CLAIMS], |pair| {
        pair.fail_over()?;
        pair.change(&[Change::Set(1, State::Dead)], 4)?;
        pair.0.stop(1, false);
        pair.run(6)?;
        pair.expect_writer(2, None)
    });
}

#[test]
fn a_lone_holder_keeps_its_choice_through_an_upgrade_without_the_file() {
    play(BEHIND_VIP, &[primary::UPGRADE_NO_CLAIMS], |pair| {
        pair.0.stop(2, true);
        pair.fail_over()?;
        pair.0.node(1).directory.remove(FILE).unwrap();
        pair.0.upgrade(1, Upgrade::USUAL);
        pair.run(5)?;
        pair.expect_writer(1, Some(1))
    });
}

#[test]
fn a_lone_holder_serves_one_of_two_primaries_throughout_an_upgrade() {
    play(BEHIND_VIP, &[primary::UPGRADE_NO_ROLE], |pair| {
        pair.0.stop(2, true);
        pair.change(&[Change::Set(1, State::Primary)], 10)?;
        pair.0.upgrade(1, Upgrade::USUAL);
        pair.run(3)?;
        pair.expect_writer(1, Some(0))
    });
}

#[test]
fn writers_wait_through_an_upgrade_that_begins_before_the_other_node_could_connect() {
    play(ON_BOTH_NODES, &[], |pair| {
        pair.0.stop(2, true);
        pair.change(&[Change::Set(1, State::Primary)], 10)?;
        pair.0.stop(1, false);
        pair.0.start(1)?;
        pair.run(2)?;
        pair.0.upgrade(1, Upgrade { opens: Duration::from_secs(7), ..Upgrade::USUAL });
        pair.run(7)?;
        pair.expect_writer(1, None)?;
        pair.run(8)?;
        pair.expect_writer(1, Some(0))
    });
}

#[test]
fn a_standby_keeps_its_choice_among_two_primaries_through_an_upgrade() {
    play(BEHIND_VIP, &[primary::UPGRADE_DOUBT], |pair| {
        pair.change(&[Change::Set(1, State::Primary)], 5)?;
        pair.0.upgrade(2, Upgrade::USUAL);
        pair.run(4)?;
        pair.expect_writer(2, Some(0))
    });
}

#[test]
fn a_primary_that_the_standby_reaches_is_not_replaced() {
    play(BEHIND_VIP, &[primary::HIDE_PASSING], |pair| {
        pair.change(&[Change::Set(1, State::Primary), Change::Hide(1, 0)], 6)?;
        pair.expect_writer(1, None)
    });
}

#[test]
fn an_exchange_of_names_does_not_hide_that_the_standby_reaches_the_primary() {
    play(BEHIND_VIP, &[primary::REPORT_NAME_ONLY], |pair| {
        pair.change(&[Change::Set(1, State::Primary), Change::Hide(1, 0), Change::Hide(2, 1)], 6)?;
        pair.0.feature::<Primary>().unwrap().feature.selected = Some(1);
        pair.run(3)?;
        pair.expect_writer(1, None)
    });
}

#[test]
fn a_standby_without_links_offers_no_second_primary() {
    play(BEHIND_VIP, &[primary::FORGET_LOST_PEERS, primary::STANDBY_ELECTS], |pair| {
        pair.0.part(&LINKS);
        pair.change(&[Change::Set(1, State::Primary)], 12)?;
        pair.change(&[Change::Hide(2, 0)], 5)?;
        pair.expect_writer(2, None)
    });
}

#[test]
fn a_standby_without_links_follows_a_promotion_that_is_quicker_than_the_timeout_of_a_check() {
    play(BEHIND_VIP, &[primary::MISDATE_RESULTS], |pair| {
        pair.0.part(&LINKS);
        pair.run(7)?;
        pair.0.feature::<Primary>().unwrap().feature.databases.primary = 1;
        pair.change(&[Change::Set(0, State::Silent), Change::Set(1, State::Primary)], 8)?;
        pair.expect_writer(2, Some(1))
    });
}

#[test]
fn two_primaries_that_are_lost_and_return_together_keep_their_order() {
    play(BEHIND_VIP, &[primary::MISDATE_RESULTS], |pair| {
        pair.0.stop(2, true);
        pair.change(&[Change::Set(1, State::Primary)], 6)?;
        pair.0.machine(1).lost = 1;
        pair.run(8)?;
        pair.0.machine(1).lost = 0;
        pair.run(6)?;
        pair.expect_writer(1, Some(0))
    });
}

#[test]
fn a_node_that_starts_alone_does_not_wait_for_the_other_one_if_there_is_only_one_primary() {
    play(ON_BOTH_NODES, &[], |pair| {
        pair.0.stop(1, false);
        pair.0.stop(2, false);
        pair.0.start(1)?;
        pair.run(2)?;
        pair.expect_writer(1, Some(0))
    });
}

#[test]
fn writers_wait_at_the_end_of_a_split_and_through_an_upgrade() {
    play(BEHIND_VIP, &[primary::IGNORE_SPLIT_END, primary::UPGRADE_NO_WAIT], |pair| {
        pair.0.part(&LINKS);
        pair.cut_adverts(&LINKS);
        pair.change(&[Change::Hide(1, 1), Change::Hide(2, 0), Change::Set(1, State::Primary)], 12)?;
        pair.expect_writer(1, Some(0))?;
        // Only a few advertisements get through.
        pair.cut_adverts(&[(1, 2)]);
        pair.0.run_for(Duration::from_millis(300))?;
        pair.cut_adverts(&LINKS);
        pair.0.upgrade(1, Upgrade::USUAL);
        pair.run(2)?;
        pair.expect_writer(1, None)?;
        pair.cut_adverts(&[]);
        pair.0.join(&LINKS);
        pair.change(&[Change::RevealAll], 6)?;
        pair.expect_writer(1, Some(1))
    });
}

#[test]
fn writers_wait_at_the_end_of_a_split_that_an_upgrade_hides() {
    play(BEHIND_VIP, &[primary::IGNORE_SPLIT_END], |pair| {
        pair.0.upgrade(1, Upgrade::USUAL);
        pair.split_briefly(Duration::from_millis(2800))?;
        pair.expect_writer(1, None)
    });
}

#[test]
fn writers_wait_at_the_end_of_a_split_that_the_other_nodes_upgrade_hides() {
    play(BEHIND_VIP, &[primary::IGNORE_SPLIT_END], |pair| {
        pair.0.upgrade(2, Upgrade { opens: Duration::from_secs(1), ..Upgrade::USUAL });
        pair.run(1)?;
        pair.split_briefly(Duration::from_secs(7))?;
        pair.expect_writer(1, None)
    });
}

#[test]
fn a_node_that_has_missed_a_failover_waits_for_the_other_one() {
    play(ON_BOTH_NODES, &[primary::AWAIT_NO_PEER], |pair| {
        pair.0.stop(1, false);
        pair.fail_over()?;
        pair.0.part(&LINKS);
        pair.0.start(1)?;
        pair.run(2)?;
        pair.expect_writer(1, None)?;
        pair.0.join(&LINKS);
        pair.run(5)?;
        pair.expect_writer(1, Some(1))
    });
}

#[test]
fn a_lost_node_that_returns_for_a_moment_of_its_upgrade_stays_lost() {
    let scenario: fn(&mut Pair) -> Checked = |pair| {
        // Only some of these delays put that moment between two observations.
        for delay in (0..600).step_by(100) {
            pair.0.part(&LINKS);
            pair.run(15)?;
            pair.0.upgrade(2, Upgrade { prepares: Duration::from_secs(12), ..Upgrade::USUAL });
            pair.0.run_for(Duration::from_millis(1000 + delay))?;
            pair.0.join(&LINKS);
            for _ in 0..8000 {
                if pair.0.in_charge(1).unwrap().view.peer(2).unwrap().presence == Presence::Connected {
                    break;
                }
                pair.0.run_for(Duration::from_millis(1))?;
            }
            pair.0.stop(2, false);
            pair.run(2)?;
            pair.0.start(2)?;
            pair.run(10)?;
        }
        Ok(())
    };
    let ((), marks) = coverage::record(|| play(ON_BOTH_NODES, &[], scenario));
    assert!(marks.contains("primary: a node upgrades before its claims are read"), "{marks:?}");
}

#[test]
fn switchovers_need_no_operator() {
    play(BEHIND_VIP, &[primary::OVERLOOK_REPLICAS, primary::KEEP_SESSIONS], |pair| {
        for (old, new) in [(0, 1), (1, 0)] {
            pair.0.feature::<Primary>().unwrap().feature.databases.primary = new;
            pair.change(&[Change::Set(old, State::Replica), Change::Set(new, State::Primary)], 7)?;
            pair.expect_writer(1, Some(new))?;
        }
        Ok(())
    });
}

#[test]
fn an_exchange_of_names_during_an_upgrade_does_not_exchange_the_roles() {
    play(BEHIND_VIP, &[primary::UPGRADE_NAMES_ONLY], |pair| {
        for (node, names) in [(2, 1), (1, 0)] {
            pair.0.upgrade(node, Upgrade { opens: Duration::from_secs(3), ..Upgrade::USUAL });
            pair.run(2)?;
            pair.0.feature::<Primary>().unwrap().feature.selected = Some(names);
            // The promises give a new process some seconds, and its first check comes sooner.
            for _ in 0..500 {
                pair.0.run_for(Duration::from_millis(20))?;
                ensure(pair.writer(node) != Some(1), || format!("node {node} offers the replica"))?;
            }
        }
        pair.expect_writer(1, Some(0))
    });
}

#[test]
fn an_exchange_of_names_during_a_restart_does_not_move_the_writers() {
    play(BEHIND_VIP, &[primary::STORE_NAME_ONLY], |pair| {
        pair.fail_over()?;
        pair.0.stop(1, false);
        pair.0.stop(2, false);
        pair.0.feature::<Primary>().unwrap().feature.selected = Some(1);
        pair.0.start(1)?;
        pair.run(10)?;
        pair.expect_writer(1, Some(1))
    });
}

#[test]
fn a_service_that_is_renamed_during_a_restart_keeps_its_deposed_primary() {
    play(BEHIND_VIP, &[primary::FORGET_DEPOSED], |pair| {
        pair.fail_over()?;
        pair.0.stop(1, false);
        pair.0.stop(2, false);
        pair.change(&[Change::Set(1, State::Silent)], 1)?;
        pair.0.feature::<Primary>().unwrap().feature.selected = Some(primary::RENAMED_SERVICE);
        pair.0.start(1)?;
        pair.run(12)?;
        pair.expect_writer(1, None)?;
        pair.change(&[Change::Set(1, State::Primary)], 3)?;
        pair.expect_writer(1, Some(1))
    });
}

#[test]
fn a_service_that_is_renamed_during_an_upgrade_keeps_its_deposed_primary() {
    play(BEHIND_VIP, &[primary::FORGET_DEPOSED], |pair| {
        pair.0.stop(2, true);
        pair.fail_over()?;
        pair.change(&[Change::Set(1, State::Silent)], 3)?;
        pair.0.upgrade(1, Upgrade { opens: Duration::from_secs(3), ..Upgrade::USUAL });
        pair.run(2)?;
        pair.0.feature::<Primary>().unwrap().feature.selected = Some(primary::RENAMED_SERVICE);
        pair.run(10)?;
        pair.expect_writer(1, None)
    });
}
