//! The two sides of a move as an upgrade passes them on. Later versions read this form, so fields are only added.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A [`super::OldHolder`] whose move is complete or aborted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedOldHolder {
    pub(super) outcome: MoveEnd,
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
pub(super) enum MoveEnd {
    Moved { age: Duration },
    Returned,
    Aborted,
}

/// A [`super::NewHolder`] whose move is complete or aborted. Its flows stay in the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedNewHolder {
    pub(super) is_aborted: bool,
    pub(super) is_external: bool,
    pub(super) flows: usize,
}
