//! The version that this process reports: in the status, the metrics, the events and an upgrade.

use std::sync::OnceLock;

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Sets the version with its commit, which only the program's crate knows (its `build.rs`). The first call counts.
pub fn set(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// The version of the program, or of this crate in its tests.
pub fn get() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
