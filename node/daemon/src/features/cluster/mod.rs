//! This node as a member of the cluster: its identity, the other members, and its replica of the shared state.

pub(crate) mod catch_up;
pub mod fitness;
pub(crate) mod former;
pub(crate) mod identity;
pub(crate) mod membership;
pub(crate) mod routes;
pub(crate) mod status;
