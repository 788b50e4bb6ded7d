//! The simulator's tests, in one program because each one takes long to link.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by a panic")]

mod acme;
mod alerts;
mod budgets;
mod campaigns;
mod clock;
mod dns;
mod fitness;
mod members;
mod mutations;
mod operations;
mod preemption;
mod primary;
mod probes;
mod races;
mod rows;
mod server_failures;
mod takeover;
mod verdict;
