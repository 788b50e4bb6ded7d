//! One folder for each feature: its state and tasks, and as needed `routes.rs` (API) and `status.rs` (its conditions).

pub mod access;
pub mod acme;
pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod connections;
pub mod countries;
pub mod dns;
pub mod dsr;
pub mod events;
pub mod forward;
pub mod health;
pub mod hooks;
pub(crate) mod local_files;
pub mod machines;
pub(crate) mod node_check;
pub mod node_mode;
pub mod old_processes;
pub(crate) mod outages;
pub mod probes;
pub mod responses;
pub mod servers;
pub mod sessions;
pub mod spread;
pub mod transparent;
pub mod watch_mode;
