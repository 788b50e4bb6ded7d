//! Alerts and hooks in situations that random runs seldom meet.

use std::time::Duration;

use cygnet_sim::features::alerts::{Alerts, HIDE_HISTORY, Reach};
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;
use cygnet_sim::{Options, Violation};

const ALERT: &str = "no-server";
const ALL_CLEAR: &str = "no-server-cleared";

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

    /// The chat's messages about the outage.
    fn chat(&mut self) -> Vec<&str> {
        self.alerts().chat().map(|(kind, _)| kind).filter(|kind| kind.starts_with(ALERT)).collect()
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
fn an_alert_is_cleared_although_its_node_dies_just_after_the_commit() -> Result<(), Violation> {
    let is_cleared = |seed, mutation| {
        let mut pair = Pair::new(seed)?;
        pair.alerts().plant(mutation);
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
        Ok::<_, Violation>(pair.chat() == [ALERT, ALL_CLEAR])
    };
    for seed in 0..8 {
        assert!(is_cleared(seed, None)?, "seed {seed}");
    }
    assert!(
        (0..40).any(|seed| !is_cleared(seed, Some(HIDE_HISTORY)).unwrap_or(false)),
        "the planted fault is missed"
    );
    Ok(())
}
