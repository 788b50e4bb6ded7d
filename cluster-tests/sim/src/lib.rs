//! The simulator: whole clusters in one thread, under one seed.
//!
//! Each simulated process runs the production cores: the Raft node, the core of the elections of the virtual addresses, the view of the
//! cluster, and the daemon's [`features`]. Simulated are their drivers, the clocks, both networks, the disks, the kernels
//! with their guards, and the operators.
//!
//! ```text
//!   seed ──> plan: nodes, settings, classes of faults
//!             │
//!             ▼             one queue of events, one clock
//!          ┌─────────────────────────────────────────────────────────────┐
//!          │ daemon (view, features)          ──reports─> network        │
//!          │ process (Raft node, state)       ──frames──> network        │
//!          │ core of the elections (watcher, holder)        ──packets─> segment        │──> trace: a hash, or text
//!          │ disk, kernel, guard, clock       <──faults, operations      │
//!          └─────────────────────────────────────────────────────────────┘
//!             │
//!             ▼
//!          ledger (log), holders (address), features: a broken invariant ends the run
//! ```
//! A run has faults for 45 or 90 simulated seconds, and then a calm end ([`convergence`]).
//! Every tenth seed also runs a cluster with a spread address, and follows its clients' packets ([`spread`]).

#![allow(
    missing_docs,
    reason = "only its own program and tests link this crate: a clear name needs no comment"
)]

pub mod budget;
pub mod campaign;
pub mod changes;
pub mod clock;
pub mod convergence;
pub mod daemon;
mod dialogue;
pub mod digest;
pub mod directory;
pub mod disk;
pub mod elections;
pub mod fault_log;
pub mod faults;
pub mod feature;
pub mod features;
pub mod holders;
pub mod host;
pub mod kernel;
pub mod ledger;
pub mod lifecycle;
pub mod log;
pub mod machine;
pub mod members;
pub mod moves;
pub mod mutation;
pub mod network;
pub mod operation;
pub mod plan;
pub mod process;
pub mod queue;
pub mod random;
pub mod recovery;
pub mod reports;
pub mod servers;
pub mod spread;
pub mod takeover;
pub mod trace;
pub mod truth;
pub mod turnover;
pub mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use cygnet_base::coverage::{self, Marks};

pub use campaign::{Campaign, Report};
use feature::Registration;
pub use ledger::Violation;
pub use mutation::Mutation;
use plan::Plan;
use trace::Counts;
use world::World;

/// One seed in this many also runs a cluster with a spread address.
const SPREAD_EVERY: u64 = 10;

/// How to run a seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The deliberate fault in the program. No other feature than its own runs, so the seed that finds it stays the same.
    pub mutation: Option<Mutation>,
    /// Runs this feature alone.
    pub only: Option<&'static str>,
    /// Keeps the text of the trace.
    pub trace: bool,
    /// Computes the [`digest`].
    pub digest: bool,
}

impl Options {
    fn includes(self, feature: &Registration) -> bool {
        match self.mutation {
            // A scripted test may plant a fault that random runs do not look for.
            Some(Mutation::Feature(_)) if self.only == Some(feature.name) => true,
            Some(mutation) => feature.mutations.iter().any(|(name, _)| mutation == Mutation::Feature(name)),
            None => self.only.is_none_or(|only| only == feature.name),
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Two runs of a seed have the same.
    pub hash: u64,
    /// See [`digest`]; `None` unless it was requested.
    pub digest: Option<u64>,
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
    /// The simulated time.
    pub lasted: Duration,
    /// See [`World::count`].
    pub counts: Counts,
    /// The coverage marks that the run has reached.
    pub marks: Marks,
    /// The broken rule, exceeded budget or failed assertion, if there is one.
    pub violation: Option<Violation>,
    /// The trace, if requested.
    pub trace: String,
}

/// Runs a seed.
#[must_use]
pub fn run(seed: u64, options: Options) -> Run {
    if !options.digest {
        return play(seed, options);
    }
    let (run, digest) = digest::record(|| play(seed, options));
    Run { digest: Some(digest), ..run }
}

fn play(seed: u64, options: Options) -> Run {
    let mut world = World::new(Plan::draw(seed), options);
    let mut converged = Duration::ZERO;
    let spreads = options.mutation.is_none() && options.only.is_none() && seed.is_multiple_of(SPREAD_EVERY);
    let play = AssertUnwindSafe(|| {
        if options.only == Some(spread::NAME) {
            return spread::run(seed, None);
        }
        world.run_until(world.plan.faults_end)?;
        converged = world.finish()?;
        if spreads { spread::run(seed, None) } else { Ok(()) }
    });
    let (lived, marks) = coverage::record(|| catch_unwind(play));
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
        digest: None,
        events: world.trace.events(),
        answers: world.ledgers.answers,
        converged,
        overlap: world.watch.longest_overlap,
        gap: world.watch.longest_gap,
        violation: result.err(),
        trace: world.trace.text(),
        lasted: Duration::from_nanos(world.now.0),
        counts: world.trace.counts(),
        marks,
    }
}
