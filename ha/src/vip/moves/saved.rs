//! The two sides of a transfer as an upgrade passes them on. Later versions read this form, so fields are only added.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A [`super::TransferSource`] whose move is complete or aborted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSource {
    pub(super) outcome: Outcome,
    pub(super) is_external: bool,
    pub(super) hands_over: bool,
    /// The client and the service of each connection.
    pub(super) flows: Vec<(SocketAddr, SocketAddr)>,
    pub(super) moved: usize,
    pub(super) closed: usize,
    pub(super) is_overdue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    Moved { age: Duration },
    Returned,
    Aborted,
}

/// A [`super::TransferTarget`] whose move is complete or aborted. Its flows stay in the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTarget {
    pub(super) is_aborted: bool,
    pub(super) is_external: bool,
    pub(super) flows: usize,
}
