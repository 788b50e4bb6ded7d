//! The cluster's configuration: its API, and the checks before a change is committed.

pub(crate) mod cluster_file;
pub mod guard;
pub(crate) mod preflight;
pub mod routes;
pub mod types;
