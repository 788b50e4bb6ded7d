//! State about clients that the nodes share: sticky sessions, and connection rates.

pub(crate) mod expiry;
pub(crate) mod rates;
mod remote_counts;
pub(crate) mod routes;
pub(crate) mod sticky;
