//! State about clients that the nodes share: sticky sessions, and connection rates.

pub(crate) mod expiry;
pub(crate) mod rates;
pub(crate) mod routes;
pub(crate) mod sticky;
