//! The immutable plan.

pub(super) mod hand_over;
pub(super) mod renames;
pub(super) mod routes;
pub(super) mod schedule;
pub(super) mod sites;
