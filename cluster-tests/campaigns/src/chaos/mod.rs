//! `make chaos`: overlapping faults and commands against a real cluster, judged from outside (docs/develop/chaos.md).
//!
//! ```text
//!   seed ──► schedule ──► actions ──► world: nodes, servers, network, hooks, clients
//!               ▲            │           │
//!               │            ▼           ▼
//!            shrink       history ──► promises ──► violations
//!               └──────────────────────────────────────┘
//! ```
//! Actions change the world and record in the history what they did. Promises compare the history with what clients, servers
//! and kernels saw. Neither knows the other, so an action or a promise can be added alone.

mod actions;
mod campaign;
mod config;
mod excuses;
mod history;
mod promises;
mod rounds;
mod run;
mod schedule;
mod shrink;
mod topology;
mod world;

pub use campaign::{ChaosArguments, LabArguments, campaign, lab};
pub use excuses::Tally;
pub use run::{ChaosResult, Programs, Report, Until, Violation, run};
pub use schedule::Schedule;
