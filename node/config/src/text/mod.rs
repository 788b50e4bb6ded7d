//! Reads the text of a file: its encoding, its TOML and its tables, with a position and a remedy for each problem.

pub(crate) mod bounded;
pub(crate) mod encoding;
pub(crate) mod origin;
pub(crate) mod problem;
pub(crate) mod programs;
pub(crate) mod syntax;
