//! Validation across the tables of a cluster file: unknown references, loops, and conflicting settings.

mod check;
pub(crate) mod combined;
pub(crate) mod dns;
pub(crate) mod dsr;
pub(crate) mod forward;
pub(crate) mod hops;
mod http;
pub(crate) mod placement;
pub(crate) mod rate_counters;
pub(crate) mod rules;
pub(crate) mod same_port;
pub(crate) mod scripts;
pub(crate) mod service;
pub(crate) mod sites;
pub(crate) mod spread;
pub(crate) mod sync_group;
