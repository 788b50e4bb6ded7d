//! Finds and reads the source files.

pub(crate) mod discover;
pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod sources;

pub use error::{Error, Position};
pub use files::{File, Files};
pub use sources::{Host, Program, Sources};
