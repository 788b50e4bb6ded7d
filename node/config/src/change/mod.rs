//! Compares a configuration with the one that it replaces.

pub mod diff;
pub mod interruptions;
pub mod losses;
pub mod removal;
