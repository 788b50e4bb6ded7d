//! Derives one configuration, or its text, from another.

pub mod grow;
pub(crate) mod print;
pub(crate) mod resolved;
pub(crate) mod secrets;
pub(crate) mod standalone;
