//! Loads and watches what a plan takes from this node's files: certificates, lists, pages and directories.

pub(super) mod lists;
pub mod parallel;
pub mod roots;
pub(super) mod rule_state;
pub(super) mod tls;
pub(super) mod tls_stamps;
