//! State about clients that the nodes share: sticky sessions, and connection rates.

pub mod report;
pub(crate) mod sticky;
pub(crate) mod traffic_sync;
