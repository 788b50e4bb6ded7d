//! Finds what is valid, but has no effect, was meant for another program, or needs newer nodes.

mod cookie_scopes;
pub(crate) mod features;
pub(crate) mod foreign_syntax;
pub(crate) mod ineffective;
pub(crate) mod kernel;
pub(crate) mod mistyped_addresses;
mod policies;
mod port_ranges;
