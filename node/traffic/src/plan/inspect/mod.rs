//! Examines a configuration without running it: warnings, and the explanation of a request.

pub(super) mod certificate_warnings;
pub(super) mod explain;
pub(super) mod guard_warnings;
pub(super) mod shared_trust;
pub(super) mod warnings;
