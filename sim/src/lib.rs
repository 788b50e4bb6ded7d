//! The simulator: whole clusters in one thread, under one seed.
//!
//! The production cores run as they are: [`cygnet_ha::consensus::core`] with its log, [`cygnet_ha::state`], the queue before each
//! connection, the frames; [`cygnet_ha::vip::watch`], [`cygnet_ha::vip::holder`] and the elections beneath it. Simulated are
//! the clocks, both networks, the disks, the kernels with their guards, and the operators.
//!
//! ```text
//!   seed ──> plan: nodes, settings, classes of faults
//!             │
//!             ▼             one queue of events, one clock, one source of chance
//!          ┌─────────────────────────────────────────────────────────────┐
//!          │ process (core, pending changes)  ──frames──> network        │
//!          │ station (watcher, holder)        ──packets─> segment        │──> trace: a hash, or text
//!          │ disk, kernel, guard, clock       <──faults── plan           │
//!          └─────────────────────────────────────────────────────────────┘
//!             │ after each event
//!             ▼
//!          ledger (log), holders (address): a broken invariant ends the run
//! ```
//! A run lasts 60 simulated seconds: faults for 45, then none. [`CONVERGE_WITHIN`] later there must be one leader, one
//! holder, and equal states, and it must stay so; a last change must come through.
//!
//! Every tenth seed also runs a cluster with a spread address, and follows its clients' packets (`spread`).

#![allow(
    missing_docs,
    reason = "only its own program and tests link this crate: a clear name needs no comment"
)]

pub mod campaign;
pub mod changes;
pub mod clock;
pub mod disk;
pub mod faults;
pub mod holders;
pub mod kernel;
pub mod ledger;
pub mod log;
pub mod machine;
pub mod members;
pub mod moves;
pub mod mutation;
pub mod network;
pub mod plan;
pub mod process;
pub mod random;
pub mod recovery;
pub mod servers;
pub mod spread;
pub mod station;
pub mod trace;
pub mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

pub use campaign::{Campaign, Report};
pub use ledger::Violation;
pub use mutation::Mutation;

use cygnet_ha::state::members::VOTERS_MAX;
use cygnet_ha::time::Time;
use ledger::ensure;
use machine::Machine;
use world::{Event, World};

/// Faults happen until this time.
const FAULTS_END: Time = Time(45_000_000_000);

/// The end of a run.
const RUN_ENDS: Time = Time(60_000_000_000);

/// After the last fault there are a leader, a holder and equal states within this time: a failed change of the address is
/// tried again after at most 10 s (`vip::holder::RETRY_MAX`), all else takes less.
pub const CONVERGE_WITHIN: Duration = Duration::from_millis(10_500);

/// The time within which a node that has taken the address becomes the leader.
const LEADS_WITHIN: Duration = Duration::from_secs(2);

/// The last change is proposed at this time, and must be on all nodes at the end.
const LAST_CHANGE: Time = Time(56_000_000_000);

/// One seed in this many also runs a cluster with a spread address.
const SPREAD_EVERY: u64 = 10;

/// Interval between checks whether the cluster has converged.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Two runs of a seed have the same.
    pub hash: u64,
    /// The number of simulated events.
    pub events: u64,
    /// Changes whose result was returned to an operator.
    pub answers: u64,
    /// The time from the last fault to convergence.
    pub converged: Duration,
    /// The longest time for which two nodes held the address in a network that was whole.
    pub overlap: Duration,
    /// The longest time for which no node held the address in a network that was whole.
    pub gap: Duration,
    /// The broken invariant, if one is.
    pub violation: Option<Violation>,
    /// The trace, if requested.
    pub trace: String,
}

/// Runs a seed; with a text trace if `trace` is set.
#[must_use]
pub fn run(seed: u64, mutation: Option<Mutation>, trace: bool) -> Run {
    let mut world = World::new(seed, mutation, trace);
    let mut converged = Duration::ZERO;
    let spreads = mutation.is_none() && seed.is_multiple_of(SPREAD_EVERY);
    let lived = catch_unwind(AssertUnwindSafe(|| {
        live(&mut world, &mut converged)?;
        if spreads { spread::run(seed, None) } else { Ok(()) }
    }));
    let result = lived.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        Err(Violation(format!("panic: {}", text.unwrap_or_default())))
    });
    if let Err(Violation(what)) = &result {
        world.trace.note(world.now, 0, format_args!("VIOLATION: {what}"));
    }
    Run {
        hash: world.trace.hash(),
        events: world.trace.events(),
        answers: world.ledgers.answers,
        converged,
        overlap: world.watch.longest_overlap,
        gap: world.watch.longest_gap,
        violation: result.err(),
        trace: world.trace.into_text(),
    }
}

fn live(world: &mut World, converged: &mut Duration) -> Result<(), Violation> {
    world.run_until(FAULTS_END)?;
    world.heal()?;
    world.at(LAST_CHANGE, Event::LastChange);
    let mut trouble = None;
    while world.now < RUN_ENDS {
        world.run_until(world.now + POLL_INTERVAL)?;
        // The last change takes a moment.
        let settling = world.last_change.is_some() && world.now < RUN_ENDS;
        world.follow_the_list();
        // Leadership follows the address.
        let moved =
            |machine: &Machine| machine.active.is_some_and(|since| world.now.since(since) < LEADS_WITHIN);
        trouble = if world.machines.iter().any(moved) { None } else { unsettled(world) };
        if let Some(trouble) = trouble.as_ref().filter(|_| !settling) {
            *converged = world.now.since(FAULTS_END);
            ensure(*converged <= CONVERGE_WITHIN, || {
                format!("{converged:?} after the last fault: {trouble}")
            })?;
        }
    }
    ensure(trouble.is_none(), || trouble.unwrap_or_default())?;
    let machine = world.machines.iter().find(|machine| world.core(machine.id).is_some());
    let Some(core) = machine.and_then(|machine| machine.process.as_ref()?.core()) else {
        return Err(Violation("no node has a voice".to_owned()));
    };
    let last = core.state().configuration().current().map(|version| version.text.to_string());
    ensure(last == world.last_change, || format!("the last change did not come through: {last:?}"))?;
    world.ledgers.of(core).kept(core.state())
}

/// Why the cluster has not converged yet, if so.
pub fn unsettled(world: &World) -> Option<String> {
    let admitted = world.machines.iter().filter(|machine| machine.admitted);
    let admitted: Vec<u64> = admitted.map(|machine| machine.id).collect();
    let cores: Vec<_> = admitted.iter().filter_map(|id| Some((*id, world.core(*id)?))).collect();
    if cores.len() < admitted.len() {
        return Some(format!("only {} nodes have a voice", cores.len()));
    }
    let leaders: Vec<u64> = cores.iter().filter(|(_, core)| core.is_leader()).map(|(id, _)| *id).collect();
    let &[leader] = &leaders[..] else { return Some(format!("the leaders are {leaders:?}")) };
    if let Some((id, core)) = cores.iter().find(|(_, core)| core.leader() != Some(leader)) {
        return Some(format!("node {id} follows {:?}, not {leader}", core.leader()));
    }
    let (_, first) = cores[0];
    if let Some((id, _)) = cores.iter().find(|(_, core)| core.state() != first.state()) {
        return Some(format!("the state of node {id} is not that of node {}", cores[0].0));
    }
    let members = first.state().members();
    let voters = members.voters();
    if voters.len() != admitted.len().min(VOTERS_MAX) || voters.iter().any(|voter| !admitted.contains(voter))
    {
        return Some(format!("the voters are {voters:?}, not {admitted:?}"));
    }
    // A lone node has no peers that need its address.
    let alone = members.iter().count() == 1;
    let is_lost = |machine: &&Machine| {
        !alone && members.get(machine.id).is_some_and(|member| !member.addresses().eq([machine.address]))
    };
    if let Some(lost) = world.machines.iter().find(is_lost) {
        return Some(format!("node {} listens on {}, which nobody knows", lost.id, lost.address));
    }
    let last = cores.iter().map(|(_, core)| core.last()).max();
    if Some(first.state().index()) != last {
        return Some(format!("{last:?} entries were written, {} are applied", first.state().index()));
    }
    if let Some(waiting) = first.state().configuration().unconfirmed() {
        return Some(format!("v{} still waits for its confirmation", waiting.version));
    }
    let holders = world.holders();
    // Two nodes may have the address for a moment while it moves.
    let moves = holders.len() == 2 && world.is_moving();
    if holders.len() != 1 && !moves {
        return Some(format!("the holders are {holders:?}"));
    }
    // A member beyond the most voters cannot lead.
    let could_lead = |machine: &Machine| holders.contains(&machine.id) && voters.contains(&machine.id);
    let elsewhere = !holders.contains(&leader) && world.machines.iter().any(could_lead);
    elsewhere.then(|| format!("node {leader} leads, and {holders:?} have the address"))
}
