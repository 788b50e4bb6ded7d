//! The server of a busy service fails for a moment, or for longer, while the address moves and the nodes are upgraded.
//!
//! Each second, the holder has 16 clients. The production judge gets their results, and goes through upgrades as JSON.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::features::verdict::judge::{CLIENTS, MINUTE, WORSEN_AFTER};
use cygnet_daemon::features::verdict::service::{Duty, Round, ServiceJudge};
use cygnet_daemon::types::verdict::Level;
use cygnet_ha::vip::Role;
use cygnet_traffic::outcome::{ClientResult, FailureCause};
use cygnet_traffic::plan::Sample;

use crate::feature::{Feature, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// The planted faults: the new process of an upgrade begins without votes, and a standby goes on as if it had clients.
const FORGET_VOTES: &str = "ForgetVotes";
const JUDGE_ON_STANDBY: &str = "JudgeOnStandby";

const INTERVAL: Duration = Duration::from_secs(1);
/// A client fails with its third failure in a row. Then the level must last for ten seconds.
const DOWN_STEPS_MAX: u64 = 3 + WORSEN_AFTER.as_secs();
const CLEAR_STEPS_MAX: u64 = 1 + MINUTE.as_secs();

pub struct ClientVerdict {
    server_fails: bool,
    phase_ends: Time,
    random: Random,
    mutation: Option<&'static str>,
}

pub struct Process {
    judge: ServiceJudge,
    /// The judge's time at `started`. It continues that of the old process of an upgrade.
    origin: Time,
    started: Time,
    next_step: Time,
    streak: Streak,
}

/// The last steps in a row in which a node's clients have all failed, or none has. A frozen process takes no steps.
#[derive(Clone, Copy, Default)]
pub struct Streak {
    is_failing: bool,
    began: Time,
    steps: u64,
}

impl Feature for ClientVerdict {
    const NAME: &'static str = "verdict";
    const MUTATIONS: &'static [(&'static str, u64)] = &[(FORGET_VOTES, 0), (JUDGE_ON_STANDBY, 0)];

    type Process = Process;
    type UpgradeData = (String, Time, Streak);

    fn new(_: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        let takes_part = mutation.is_some() || random.per_mille(200);
        takes_part.then(|| Self {
            server_fails: false,
            phase_ends: Time::ZERO + random.ms(2000, 8000),
            random,
            mutation,
        })
    }

    fn calm_time(&self) -> Duration {
        // Long enough for an all-clear in some runs.
        Duration::from_secs(30)
    }

    fn start(&mut self, host: &mut Host<'_>, handed: Option<Self::UpgradeData>) -> Option<Process> {
        if host.is_witness() {
            return None;
        }
        let (json, origin, streak) = handed.unwrap_or_default();
        let inherited = serde_json::from_str(&json).ok().filter(|_| self.mutation != Some(FORGET_VOTES));
        Some(Process {
            judge: inherited.unwrap_or_default(),
            origin,
            started: host.now,
            next_step: host.now + INTERVAL,
            streak,
        })
    }

    fn step(&mut self, process: &mut Process, host: &mut Host<'_>) -> Checked {
        if host.now < process.next_step {
            return Ok(());
        }
        process.next_step = host.now + INTERVAL;
        let now = process.now(host);
        let holds = host.vips.first().is_some_and(|vip| vip.role == Role::Active);
        let is_failing = holds && self.server_fails;
        if process.streak.is_failing != is_failing {
            process.streak = Streak { is_failing, began: now, steps: 0 };
        }
        process.streak.steps += 1;

        let is_serving = holds || self.mutation == Some(JUDGE_ON_STANDBY);
        let duty = if is_serving { Duty::Serving } else { Duty::Standby };
        let clients = if holds { self.clients() } else { Vec::new() };
        let before = process.judge.level();
        process.judge.step(now, duty, Round { clients, servers: Vec::new() });
        process.check(before, now, host)
    }

    fn upgrade_data(&mut self, process: &mut Process, host: &mut Host<'_>) -> Self::UpgradeData {
        let json = serde_json::to_string(&process.judge.upgrade_data()).unwrap_or_default();
        (json, process.now(host), process.streak)
    }

    fn tick(&mut self, _: &mut Processes<Process>, world: &World) -> Checked {
        if world.now >= self.phase_ends {
            self.server_fails = !self.server_fails;
            let (shortest_ms, longest_ms) = match (self.server_fails, self.random.per_mille(500)) {
                (_, true) => (1000, 8000),
                (true, false) => (14_000, 30_000),
                (false, false) => (62_000, 70_000),
            };
            self.phase_ends = world.now + self.random.ms(shortest_ms, longest_ms);
        }
        Ok(())
    }
}

impl ClientVerdict {
    fn clients(&self) -> Vec<Sample> {
        let result = if self.server_fails {
            ClientResult::Failed(FailureCause::Status(500))
        } else {
            ClientResult::Served
        };
        (0..CLIENTS as u8).map(|host| Sample::new([198, 51, 100, host].into(), result)).collect()
    }
}

impl Process {
    fn now(&self, host: &Host<'_>) -> Time {
        self.origin + host.now.since(self.started)
    }

    fn check(&self, before: Level, now: Time, host: &Host<'_>) -> Checked {
        let node = host.id.node;
        let level = self.judge.level();
        let Streak { is_failing, began, steps } = self.streak;
        if level > before {
            host.world.count("verdict: an alarm begins");
            ensure(is_failing && now.since(began) >= WORSEN_AFTER, || {
                format!("node {node} raises an alarm without ten seconds of failures")
            })?;
        } else if level < before {
            host.world.count("verdict: an alarm ends");
            // A client counts as failing from its third failure on.
            ensure(!is_failing || steps < 3, || format!("node {node} ends an alarm while all clients fail"))?;
        }
        if is_failing && steps >= DOWN_STEPS_MAX {
            ensure(level == Level::Down, || format!("all clients of node {node} fail under {level:?}"))?;
        }
        ensure(is_failing || steps < CLEAR_STEPS_MAX || level == Level::Ok, || {
            format!("the alarm of node {node} outlasts its failures by more than a minute")
        })
    }
}
