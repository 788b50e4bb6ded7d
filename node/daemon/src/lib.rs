//! The daemon, in layers. Each imports only those before it, and no modules import each other in a circle.
//!
//! 1. [`base`]: the process, files, the API's server
//! 2. [`types`]: JSON, reports, facts and conditions
//! 3. [`shared`]: the state that all features read, and the view of the cluster
//! 4. [`features`]: health checks, hooks, ACME, DNS, kernel forwarding and others
//! 5. [`operations`]: applies, switchovers, drains and upgrades
//! 6. [`reporting`]: the status, alerts, metrics, statistics and the page
//! 7. [`run`]: builds all of these, connects them, and stops them

#![allow(
    missing_docs,
    reason = "only the program and its tests link this crate: a clear name needs no comment"
)]

pub mod base;
pub mod compat;
pub mod features;
pub mod operations;
pub mod reporting;
pub mod run;
pub mod shared;
#[cfg(test)]
mod tests;
pub mod types;

// The fake node is also compiled into the tests of the commands, and uses the same paths there.
#[cfg(test)]
extern crate self as cygnet_daemon;
