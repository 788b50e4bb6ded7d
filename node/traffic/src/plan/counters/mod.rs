//! Counters and samples that workers write, and that any thread may read.

pub(super) mod counter;
pub(super) mod event_limiter;
pub(super) mod histogram;
pub(super) mod last_time;
pub(super) mod responses;
pub(super) mod samples;
pub(super) mod shards;
pub(super) mod unknown_hosts;
