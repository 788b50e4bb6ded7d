//! The state of servers and services that changes while traffic runs, and that outlives a plan.

pub(super) mod queue;
pub(super) mod request_limits;
pub(super) mod results;
pub(super) mod server;
pub(super) mod service;
pub(super) mod slow_start;
