//! Reads keys and passwords.

pub mod keys;
pub(crate) mod passwords;
