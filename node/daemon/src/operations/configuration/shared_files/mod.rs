//! The files that travel with the configuration (`shared:PATH`).
//!
//! 1. The command, or a standalone node, reads their `sources`, and appends their digests to the text.
//! 2. The node that gets the request takes the `contents` that it lacks from earlier versions.
//! 3. Each node writes `copies` for its preflight, and again before it runs the committed version.

pub(crate) mod contents;
pub(crate) mod copies;
pub mod sources;
#[cfg(test)]
mod tests;
