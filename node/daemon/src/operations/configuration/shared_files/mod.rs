//! The files that travel with the configuration (`shared:PATH`).
//!
//! 1. The command, or a standalone node, reads their `sources`, and appends their digests to the text.
//! 2. The node that gets the request takes the `contents` that it lacks from the history.
//! 3. Each node writes `copies` for its preflight, and again before it runs the committed version.
//!
//! A rollback keeps newer `revocations`, and needs `--force` if it restores someone's `access`.

pub(crate) mod access;
pub(crate) mod contents;
pub(crate) mod copies;
pub(crate) mod revocations;
pub mod sources;
#[cfg(test)]
mod tests;
pub(crate) mod warnings;
