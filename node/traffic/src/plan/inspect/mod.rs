//! Examines a configuration: its findings, the explanation of a request, and what holds a client back.

pub(super) mod certificates;
pub(super) mod explain;
pub(super) mod findings;
pub(super) mod restraints;
pub(super) mod shared_trust;
