//! Decides which site gets a request, and what its rules do with it.

pub(crate) mod admission;
pub(super) mod dispatch;
