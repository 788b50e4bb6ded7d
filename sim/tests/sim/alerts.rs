//! Alerts and hooks in situations that random runs seldom meet.

use std::time::Duration;

use cygnet_sim::features::alerts::{self, Alerts, Reach};
use cygnet_sim::ledger::{Checked, ensure};
use cygnet_sim::operation::Upgrade;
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

    fn expect_chat(&mut self, expected: &[&str]) -> Checked {
        let chat = self.chat();
        ensure(chat == expected, || format!("the chat has {chat:?}"))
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
fn an_alert_is_cleared_although_its_node_dies_just_after_the_commit() {
    check(&[alerts::HIDE_HISTORY], |pair, _| {
        pair.set_outage(true);
        let has_alert = |world: &World| {
            world.core(2).unwrap().state().chronicle().after(0).any(|it| it.event.kind == ALERT)
        };
        for _ in 0..2000 {
            pair.run(if has_alert(&pair.0) { 0 } else { 5 })?;
        }
        pair.0.stop(1, false);
        pair.set_outage(false);
        pair.run(15_000)?;
        pair.expect_chat(&[ALERT, ALL_CLEAR])
    });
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
fn a_lone_node_that_restarts_waits_for_its_first_checks() {
    check(&[alerts::SKIP_WARM_UP], |pair, _| {
        pair.0.stop(2, false);
        pair.set_outage(true);
        pair.run(12_000)?;
        pair.0.restart(1, Duration::from_millis(500));
        pair.run(20_000)?;
        pair.expect_chat(&[ALERT])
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
