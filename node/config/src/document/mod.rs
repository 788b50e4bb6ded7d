//! Walks a parsed document by its keys: reads tables, locates problems, and suggests where an unknown key belongs.
//!
//! A directory of files is one text. Its files are joined with a comment before each, so the log knows
//! no other format. Errors are traced back through those comments.

pub mod directory;
mod foreign_keys;
pub(crate) mod locate;
mod misplaced;
pub(crate) mod section;
pub(crate) mod tables;
