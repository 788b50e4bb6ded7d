//! Examines a configuration without running it: its findings, and the explanation of a request.

pub(super) mod certificates;
pub(super) mod explain;
pub(super) mod findings;
pub(super) mod shared_trust;
