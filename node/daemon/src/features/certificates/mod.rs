//! TLS certificates of the services: their storage in the cluster, reloading, and expiry warnings.

pub(crate) mod expiry;
pub(crate) mod page;
pub(crate) mod reload;
pub(crate) mod routes;
pub(crate) mod store;
