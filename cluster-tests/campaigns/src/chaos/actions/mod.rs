//! The actions. Each is a blocking function that claims its resources, records its facts, injects its fault, calls
//! [`Turn::hold`], and repairs the fault.

mod bans;
mod databases;
mod disks;
mod drains;
mod firewalls;
mod names;
mod network;
mod nodes;
mod operator;
mod requests;
mod servers;
mod settings;

use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use cygnet_lab::pair::{BALANCERS, WITNESS};
use cygnet_lab::wait;

use super::excuses::Excuse;
use super::history::{During, Fact};
use super::rounds::Busy;
use super::schedule::{Repair, Step};
use super::topology::{Name, other_balancer, other_database};
use super::world::{World, lock};

pub(super) use databases::readmit_primary;
pub(super) use settings::try_setting;

/// How long a step waits for a resource that another step has claimed.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// The targets of most actions on nodes. The holder is drawn twice as often.
const BALANCER: &[Name] = &["holder", "holder", "standby"];

/// How long the fault of an action may last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lasts {
    /// The action has no duration.
    No,
    /// The fault ends before the judgement, because no promise holds meanwhile.
    Briefly,
    /// The fault may last through the judgement.
    Freely,
    /// The fault takes a node or a link, so only one such fault may last through a judgement.
    Exclusively,
}

#[derive(Debug)]
pub(super) struct Action {
    pub name: Name,
    /// The action's share of the steps that are drawn.
    pub weight: usize,
    pub targets: &'static [Name],
    pub lasts: Lasts,
    run: fn(&Turn<'_>) -> Result<()>,
}

impl Action {
    const fn new(
        name: Name,
        weight: usize,
        targets: &'static [Name],
        lasts: Lasts,
        run: fn(&Turn<'_>) -> Result<()>,
    ) -> Self {
        Self { name, weight, targets, lasts, run }
    }
}

pub(super) fn all() -> impl Iterator<Item = &'static Action> {
    let tables = [
        operator::ACTIONS,
        drains::ACTIONS,
        names::ACTIONS,
        nodes::ACTIONS,
        disks::ACTIONS,
        network::ACTIONS,
        firewalls::ACTIONS,
        servers::ACTIONS,
        databases::ACTIONS,
        requests::ACTIONS,
        settings::ACTIONS,
        bans::ACTIONS,
    ];
    tables.into_iter().flatten()
}

/// Waits for the time of a step, and carries it out.
pub(super) fn perform(world: &World, step: Step, busy: Busy<'_>) -> Result<()> {
    sleep(step.delay);
    world.history.log(format_args!("> {step}"));
    let turn = Turn { world, step, busy };
    match (step.action.run)(&turn) {
        Err(error) if error.is::<Skipped>() => {
            world.history.log(format_args!("skipped {step}: {error}"));
            lock(&world.skipped).push(format!("{step}: {error}"));
        }
        outcome => outcome.with_context(|| step.to_string())?,
    }
    Ok(())
}

/// The reason why a step is left out: the world is not in a state that allows it. This is no failure.
#[derive(Debug)]
struct Skipped(String);

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Skipped {}

/// Skips the step unless `condition` is true.
fn require(condition: bool, otherwise: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(Skipped(otherwise.to_owned()).into()) }
}

/// A step that is being carried out.
struct Turn<'a> {
    world: &'a World,
    step: Step,
    busy: Busy<'a>,
}

impl Turn<'_> {
    /// The node or machine that the step's target means now.
    fn target(&self) -> Result<Name> {
        require(self.step.target != "witness" || self.world.nodes.members.contains(&WITNESS), "no witness")?;
        Ok(match self.step.target {
            "holder" => self.holder(),
            "standby" => other_balancer(self.holder()),
            "witness" => WITNESS,
            "primary" => self.primary(),
            "replica" => other_database(self.primary()),
            name => name,
        })
    }

    fn holder(&self) -> Name {
        self.world.holder().unwrap_or(BALANCERS[0])
    }

    fn primary(&self) -> Name {
        self.world.history.timeline().primary()
    }

    /// Reserves a resource of a host, such as its `process` or its `links`, or skips the step.
    fn claim(&self, resource: Name, host: Name) -> Result<Claim<'_>> {
        let key = (resource, host);
        let is_ours =
            wait::until(CLAIM_TIMEOUT, "", || Ok(lock(&self.world.claims).insert(key).then_some(())));
        require(is_ours.is_ok(), &format!("another step has the {resource} of {host}"))?;
        Ok(Claim { world: self.world, key })
    }

    /// Records `fact` as true until the result is dropped.
    #[must_use]
    fn during(&self, fact: Fact) -> During<'_> {
        self.world.history.during(fact)
    }

    /// Blocks until the fault is to be repaired.
    fn hold(&self) {
        match self.step.repair {
            Repair::Never => {}
            Repair::After(time) => sleep(time),
            Repair::Judged => drop(self.busy.park()),
        }
    }

    /// Runs a command, and returns whether it succeeded.
    fn command(&self, node: Name, args: &[&str]) -> Result<bool> {
        Ok(self.world.nodes.command(node, args)?.status.success())
    }

    /// Repeats a repair until it succeeds. If another fault blocks the repair, the next round retries it.
    fn repair_until_done(&self, mut repair: impl FnMut() -> Result<bool>) -> Result<()> {
        const ATTEMPTS: usize = 6;
        loop {
            for _ in 0..ATTEMPTS {
                if repair()? {
                    return Ok(());
                }
                sleep(Duration::from_secs(1));
            }
            if !self.busy.park() {
                return Ok(());
            }
        }
    }

    /// Reports a command whose result contradicts the manual.
    fn wrong_result(&self, evidence: &str) {
        lock(&self.world.wrong_results).push(format!("{}: {evidence}", self.step));
    }

    fn wrong_result_unless(&self, excuse: Option<Excuse>, evidence: &str) {
        match excuse {
            Some(excuse) => lock(&self.world.excuses).count("commands", &[excuse]),
            None => self.wrong_result(evidence),
        }
    }
}

/// Releases a resource when it is dropped.
struct Claim<'a> {
    world: &'a World,
    key: (Name, Name),
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.world.claims).remove(&self.key);
    }
}
