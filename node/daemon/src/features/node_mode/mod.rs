//! The mode that the operator has set for this node: ready, drained, or watching beside another daemon.

pub(crate) mod file;
pub(crate) mod other_daemon;
pub(crate) mod watching;
