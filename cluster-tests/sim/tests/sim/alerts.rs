//! Alerts and hooks in situations that random runs seldom meet.

use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::Severity;
use cygnet_ha::vip::Role;
use cygnet_sim::disk::Health;
use cygnet_sim::features::alerts::{self, Alerts, HOST_NAME, Reach};
use cygnet_sim::ledger::{Checked, ensure};
use cygnet_sim::operation::{Upgrade, UpgradeFailure};
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;
use cygnet_sim::{Options, Violation};

const ALERT: &str = "no-server";
const ALL_CLEAR: &str = "no-server-cleared";
const SPLIT: [(u64, u64); 2] = [(1, 2), (2, 1)];

struct Pair(World);

impl Pair {
    fn new(seed: u64) -> Result<Self, Violation> {
        let options = Options { only: Some("alerts"), ..Options::default() };
        let mut pair = Self(World::new(Plan::calm(seed, 2, false), options));
        pair.run(15_000)?;
        Ok(pair)
    }

    fn run(&mut self, ms: u64) -> Result<(), Violation> {
        self.0.run_for(Duration::from_millis(ms))
    }

    fn alerts(&mut self) -> &mut Alerts {
        &mut self.0.feature::<Alerts>().unwrap().feature
    }

    fn set_outage(&mut self, has_outage: bool) {
        let now = self.0.now;
        self.alerts().surroundings.set_outage(has_outage, now);
    }

    fn set_reach_of_both(&mut self, reach: Reach) {
        let now = self.0.now;
        for node in [1, 2] {
            self.alerts().surroundings.set_reach(node, reach, now);
        }
    }

    fn expect_chat(&mut self, expected: &[&str]) -> Checked {
        let chat = self.chat();
        ensure(chat == expected, || format!("the chat has {chat:?}"))
    }

    fn expect_role(&mut self, node: u64, expected: Role) -> Checked {
        let role = self.alerts().last_role(node);
        ensure(role == Some(expected), || format!("the last run of the local hook was for {role:?}"))
    }

    /// The host name fails on a node, which finds that out after `seconds`.
    fn fail_name(&mut self, node: u64, seconds: u64) {
        let known = self.0.now + Duration::from_secs(seconds);
        self.alerts().surroundings.unresolved.insert(node, known);
    }

    fn warn(&self, node: u64, kind: &str) {
        let events = self.0.node(node).process.as_ref().unwrap().events(self.0.local(node));
        events.record_kind(Severity::Warning, "node", kind, kind, "");
    }

    /// The chat's messages about the outage.
    fn chat(&mut self) -> Vec<&str> {
        self.alerts().chat().map(|(kind, _)| kind).filter(|kind| kind.starts_with(ALERT)).collect()
    }
}

/// Plays a scenario with several seeds. All must pass, and with each planted fault one must fail.
fn check(faults: &[&'static str], play: impl Fn(&mut Pair, u64) -> Checked) {
    let run = |seed, fault| {
        let mut pair = Pair::new(seed).unwrap();
        pair.alerts().plant(fault);
        play(&mut pair, seed)
    };
    for seed in 0..4 {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
    for fault in faults {
        assert!((0..40).any(|seed| run(seed, Some(*fault)).is_err()), "{fault} is not found");
    }
}

#[test]
fn an_alert_reaches_the_chat_through_the_node_that_can_reach_it() -> Result<(), Violation> {
    for (node, reach) in [(1, Reach::Refused), (1, Reach::TimesOut), (2, Reach::TimesOut)] {
        let mut pair = Pair::new(1)?;
        let now = pair.0.now;
        pair.alerts().surroundings.set_reach(node, reach, now);
        pair.set_outage(true);
        pair.run(12_000)?;
        assert_eq!(pair.chat(), [ALERT], "{node}: {reach:?}");
    }
    Ok(())
}

#[test]
fn an_upgrade_at_any_moment_around_an_alert_causes_no_second_one() -> Result<(), Violation> {
    for ms in (2000..6000).step_by(500) {
        let mut pair = Pair::new(1)?;
        pair.set_outage(true);
        pair.run(ms)?;
        pair.0.upgrade(1, Upgrade { opens: Duration::from_secs(4), ..Upgrade::USUAL });
        pair.run(20_000)?;
        pair.set_outage(false);
        pair.run(10_000)?;
        assert_eq!(pair.chat(), [ALERT, ALL_CLEAR], "after {ms} ms");
    }
    Ok(())
}

#[test]
fn an_upgrade_on_a_full_disk_repeats_no_alert_and_forgets_no_all_clear() {
    check(&[], |pair, _| {
        pair.0.stop(2, false);
        pair.0.fail_disk(1, Health::Full, Duration::from_secs(600));
        pair.set_outage(true);
        pair.run(12_000)?;
        pair.0.upgrade(1, Upgrade::USUAL);
        pair.run(20_000)?;
        pair.set_outage(false);
        pair.run(10_000)?;
        pair.expect_chat(&[ALERT, ALL_CLEAR])
    });
}

#[test]
fn the_full_disk_of_one_node_excuses_no_lost_all_clear_of_another() {
    check(&[alerts::FORGET_CONDITIONS], |pair, _| {
        pair.0.fail_disk(2, Health::Full, Duration::from_secs(600));
        pair.set_outage(true);
        pair.run(10_000)?;
        pair.0.stop(2, false);
        pair.0.restart(1, Duration::from_millis(500));
        pair.set_outage(false);
        pair.run(5000)?;
        pair.0.finish().map(drop)
    });
}

/// Both nodes know of an alert, and those in `unwritable` cannot store it. It ends while both restart.
fn restart_both_after_an_alert(pair: &mut Pair, unwritable: &[u64]) -> Checked {
    for node in unwritable {
        pair.0.fail_disk(*node, Health::ReadOnly, Duration::from_secs(9));
    }
    pair.set_outage(true);
    pair.run(8000)?;
    pair.expect_chat(&[ALERT])?;
    [1, 2].into_iter().for_each(|node| pair.0.stop(node, false));
    pair.set_outage(false);
    pair.run(2000)?;
    pair.0.finish().map(drop)
}

#[test]
fn an_all_clear_is_owed_until_the_last_node_has_lost_its_record() {
    for unwritable in [1, 2] {
        check(&[alerts::FORGET_CONDITIONS], |pair, _| restart_both_after_an_alert(pair, &[unwritable]));
    }
    check(&[], |pair, _| {
        restart_both_after_an_alert(pair, &[1, 2])?;
        pair.expect_chat(&[ALERT])
    });
}

#[test]
fn an_alert_is_cleared_although_its_node_dies_just_after_the_commit() {
    check(&[alerts::HIDE_HISTORY], |pair, seed| {
        pair.set_outage(true);
        let has_alert = |world: &World| {
            world.core(2).unwrap().state().chronicle().after(0).any(|it| it.event.kind == ALERT)
        };
        for _ in 0..2000 {
            pair.run(if has_alert(&pair.0) { 0 } else { 5 })?;
        }
        // After a power cut, the node's last marks count for another second, and they lack the alert.
        pair.0.stop(1, seed % 2 == 1);
        pair.set_outage(false);
        pair.run(15_000)?;
        pair.expect_chat(&[ALERT, ALL_CLEAR])
    });
}

#[test]
fn a_node_that_leaves_just_after_its_all_clear_does_not_repeat_the_next_alert() {
    let ((), marks) = coverage::record(|| {
        check(&[], |pair, seed| {
            pair.set_outage(true);
            pair.run(10_000 + seed * 500)?;
            pair.set_outage(false);
            for _ in 0..1000 {
                let ms = if pair.chat() == [ALERT] { 10 } else { 0 };
                pair.run(ms)?;
            }
            // The other node has heard of the all-clear by then.
            pair.run(600)?;
            pair.0.stop(1, false);
            pair.set_outage(true);
            pair.run(15_000)?;
            pair.0.start(1)?;
            pair.run(10_000)?;
            pair.expect_chat(&[ALERT, ALL_CLEAR, ALERT])
        });
    });
    assert!(marks.contains("alerts: a node has left before its count was confirmed"));
}

#[test]
fn each_restart_that_loses_a_record_repeats_its_alert_at_most_once() {
    check(&[], |pair, _| {
        pair.0.fail_disk(2, Health::ReadOnly, Duration::from_secs(600));
        pair.set_outage(true);
        pair.run(12_000)?;
        for _ in 0..2 {
            pair.0.stop(2, false);
            pair.0.start(2)?;
            pair.run(8000)?;
        }
        let chat = pair.chat();
        ensure(!chat.is_empty() && chat.len() <= 3 && !chat.contains(&ALL_CLEAR), || format!("{chat:?}"))
    });
}

#[test]
fn a_process_that_resumes_after_a_failed_upgrade_does_not_repeat_a_running_hook() {
    for ms in (3400..4400).step_by(200) {
        check(&[], |pair, _| {
            // After a failure, node 2 draws a ticket for its next event, so node 1 would have the turn.
            let now = pair.0.now;
            pair.alerts().surroundings.set_reach(2, Reach::TimesOut, now);
            pair.warn(2, "earlier");
            pair.run(4000)?;
            let failure = Some(UpgradeFailure::Crashes);
            pair.0.upgrade(1, Upgrade { opens: Duration::from_millis(ms), failure, ..Upgrade::USUAL });
            pair.run(600)?;
            pair.warn(2, "later");
            pair.run(15_000)
        });
    }
}

#[test]
fn a_slow_upgrade_raises_no_alert() {
    check(&[alerts::LOSE_UPGRADING], |pair, _| {
        pair.0.upgrade(1, Upgrade { opens: Duration::from_secs(7), ..Upgrade::USUAL });
        pair.run(20_000)?;
        ensure(pair.alerts().chat().all(|(kind, _)| kind != "node-lost"), || "a node is lost".to_owned())
    });
}

#[test]
fn a_node_does_not_clear_its_own_loss_when_a_split_returns() {
    check(&[alerts::CLEAR_OWN_LOSS], |pair, seed| {
        pair.0.part(&SPLIT);
        pair.run(12_000)?;
        pair.0.join(&SPLIT);
        pair.run(1000 + seed % 8 * 300)?;
        pair.0.part(&SPLIT);
        pair.run(20_000)
    });
}

#[test]
fn a_standby_that_is_cut_off_does_not_clear_an_outage() {
    check(&[alerts::TRUST_HOLDER], |pair, _| {
        pair.set_outage(true);
        pair.run(12_000)?;
        pair.0.part(&SPLIT);
        pair.run(20_000)?;
        pair.expect_chat(&[ALERT])
    });
}

#[test]
fn the_second_outage_of_a_split_is_cleared_although_the_other_node_has_cleared_the_first() {
    check(&[], |pair, _| {
        pair.set_outage(true);
        pair.run(8000)?;
        pair.0.part(&SPLIT);
        pair.run(8000)?;
        pair.set_outage(false);
        pair.run(8000)?;
        pair.set_outage(true);
        pair.run(8000)?;
        pair.set_outage(false);
        pair.run(1000)?;
        pair.0.join(&SPLIT);
        pair.run(15_000)?;
        pair.expect_chat(&[ALERT, ALL_CLEAR, ALL_CLEAR, ALERT, ALL_CLEAR])
    });
}

#[test]
fn nodes_that_restart_together_wait_for_their_first_checks() {
    check(&[alerts::SKIP_WARM_UP], |pair, _| {
        pair.set_outage(true);
        pair.run(20_000)?;
        [1, 2].into_iter().for_each(|node| pair.0.stop(node, false));
        [1, 2].into_iter().try_for_each(|node| pair.0.start(node))?;
        pair.run(20_000)?;
        pair.expect_chat(&[ALERT])
    });
}

#[test]
fn a_lone_node_that_restarts_waits_for_its_first_checks() {
    check(&[], |pair, _| {
        pair.0.stop(2, false);
        pair.set_outage(true);
        pair.run(12_000)?;
        pair.0.restart(1, Duration::from_millis(500));
        pair.run(20_000)?;
        pair.expect_chat(&[ALERT])
    });
}

#[test]
fn a_node_that_boots_later_than_the_other_one_raises_no_alert() {
    check(&[alerts::SKIP_BOOT_GRACE], |pair, _| {
        pair.0.stop(1, false);
        pair.0.stop(2, false);
        pair.0.start(1)?;
        pair.run(20_000)?;
        pair.0.start(2)?;
        pair.run(5000)?;
        ensure(pair.alerts().chat().all(|(kind, _)| kind != "node-lost"), || "a node is lost".to_owned())
    });
}

#[test]
fn a_name_stays_unresolved_until_a_new_process_or_the_other_node_has_looked_it_up() {
    for next in [1, 2] {
        check(&[alerts::HURRY_NAMES], |pair, _| {
            pair.fail_name(1, 0);
            pair.run(10_000)?;
            pair.0.stop(1, false);
            pair.fail_name(next, 25);
            if next == 1 {
                pair.0.start(1)?;
            }
            pair.run(30_000)?;
            let count = pair.alerts().chat().filter(|(_, subject)| *subject == HOST_NAME).count();
            ensure(count == 1, || format!("the chat has {count} messages about the name"))
        });
    }
}

#[test]
fn a_stopping_node_does_not_wait_for_the_timeout_of_another_one() {
    check(&[], |pair, _| {
        let now = pair.0.now;
        pair.alerts().surroundings.set_reach(1, Reach::TimesOut, now);
        pair.warn(1, "earlier");
        pair.run(500)?;
        pair.warn(2, "later");
        pair.0.restart(2, Duration::from_secs(5));
        pair.run(2200)?;
        ensure(pair.alerts().chat().any(|(kind, _)| kind == "later"), || "the event still waits".to_owned())
    });
}

#[test]
fn a_node_that_has_put_its_own_event_first_at_a_stop_returns_to_the_order_of_the_log() {
    let ((), marks) = coverage::record(|| {
        check(&[], |pair, _| {
            pair.set_reach_of_both(Reach::Refused);
            pair.warn(1, "earlier");
            pair.run(500)?;
            pair.set_reach_of_both(Reach::TimesOut);
            pair.warn(2, "later");
            pair.run(2000)?;
            pair.0.restart(2, Duration::from_secs(1));
            pair.run(15_000)?;
            pair.set_reach_of_both(Reach::Good);
            pair.run(30_000)?;
            ensure(pair.alerts().chat().any(|(kind, _)| kind == "later"), || {
                "the event still waits".to_owned()
            })
        });
    });
    assert!(marks.contains("hooks: a queue was stored out of order"));
}

#[test]
fn a_crashed_holder_that_stays_down_through_an_upgrade_runs_its_local_hook_with_down() {
    check(&[alerts::HIDE_ROLES], |pair, _| {
        pair.0.stop(1, false);
        pair.run(500)?;
        pair.0.machine(1).wish.ready = false;
        pair.0.start(1)?;
        pair.run(1500)?;
        pair.0.upgrade(1, Upgrade::USUAL);
        pair.run(6000)?;
        pair.expect_role(1, Role::Down)
    });
}

#[test]
fn a_crashed_holder_that_is_set_to_coexist_runs_its_local_hook_with_standby() {
    check(&[alerts::FORGET_ROLES], |pair, _| {
        pair.0.stop(1, false);
        pair.run(500)?;
        pair.alerts().surroundings.watching = Some(1);
        pair.0.start(1)?;
        pair.run(6000)?;
        pair.expect_role(1, Role::Standby)
    });
}

#[test]
fn a_stop_during_a_slow_run_of_a_local_hook_ends_with_down() {
    check(&[alerts::IGNORE_CANCEL], |pair, _| {
        pair.alerts().surroundings.slow_scripts = 1000;
        pair.0.stop(1, false);
        pair.run(1000)?;
        pair.0.restart(2, Duration::from_secs(1));
        pair.run(14_000)
    });
}

#[test]
fn a_crashed_holder_that_is_stopped_as_it_starts_runs_its_local_hook_with_down() {
    check(&[alerts::SKIP_EARLY_STOP], |pair, seed| {
        pair.0.stop(2, false);
        pair.0.stop(1, false);
        pair.run(500)?;
        pair.0.start(1)?;
        pair.run(seed % 8 * 50)?;
        pair.0.restart(1, Duration::from_secs(1));
        pair.run(12_000)
    });
}
