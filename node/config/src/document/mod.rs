//! Walks a parsed document by its keys: reads tables, locates problems, and suggests where an unknown key belongs.

pub mod directory;
mod foreign_keys;
pub(crate) mod locate;
mod misplaced;
pub(crate) mod section;
pub(crate) mod tables;
