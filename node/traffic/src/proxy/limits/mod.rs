//! The bounds on the descriptors and the memory that clients can take.

pub(crate) mod body_budget;
pub(crate) mod capacity;
pub(crate) mod handshakes;
pub(crate) mod head_budget;
