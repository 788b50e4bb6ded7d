//! The front end that is compatible with Pen 0.34: its options, commands, files and output, on Cygnet's data
//! path.
//!
//! One half is pure. [`Pen`] is the state that options and commands change. [`options::parse`] creates it
//! from a command line, [`Pen::command`] runs a command of the control socket, and [`Pen::service`]
//! translates it to the configuration of the data path. Input from the system comes through [`Environment`]
//! (statistics, name look-ups, files), and output goes through [`Effect`]s. `docs/develop/pen.md` lists
//! the differences from Pen.
//!
//! The other half runs it: [`run::main`] is the program `pen` (start, signals, control socket, logs, client
//! statistics), and [`penctl::main`] the program `penctl`.

#![allow(
    missing_docs,
    reason = "only Cygnet's own crates link this one: a name that says it all needs no comment"
)]

mod accounts;
mod balancer;
mod clock;
mod command;
mod control;
mod daemon;
mod direct;
mod environment;
#[cfg(test)]
mod fixture;
mod logs;
mod messages;
mod model;
mod observe;
pub mod options;
pub mod pages;
pub mod penctl;
pub mod penctl_refusals;
pub mod run;
pub mod service;
mod signals;
mod stats;
mod system;
mod words;
mod write;

pub use command::{INCLUDES_DEPTH_MAX, LINES_MAX};
pub use environment::{
    ClientStats, CommandOutput, ConnectionStats, Effect, Environment, Files, Names, ServerStats, Statistics,
};
pub use model::{
    ACL_ENTRIES_MAX, ACLS, BLACKLIST_DEFAULT, CLIENTS_DEFAULT, CLIENTS_MAX, CONNECTIONS_DEFAULT,
    CONNECTIONS_MAX, COUNTRIES, Events, FILE_BYTES_MAX, Host, LISTEN_QUEUE_DEFAULT, LogTarget,
    MULTI_ACCEPT_DEFAULT, PENDING_DEFAULT, Pen, SLOTS_MAX, ServerId, Slot, TIMEOUT_DEFAULT, TlsSettings,
    listen_address,
};
pub use stats::StartupStatistics;
pub use system::System;
pub use words::{LINE_BYTES_MAX, first_line};

#[cfg(test)]
mod tests;
