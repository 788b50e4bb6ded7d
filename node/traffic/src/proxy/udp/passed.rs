//! The flows that an upgrade passes to the new process, each with its socket, so that its server sees the same source.
//!
//! Only one process reads the sockets at any time. The old one stops and passes all flows on, and only then does the new one
//! begin. Meanwhile the datagrams wait in the kernel.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::flow::Progress;

/// A flow on its way to the new process.
#[derive(Debug)]
pub struct PassedFlow {
    pub state: FlowState,
    /// Connected to the flow's server.
    pub socket: OwnedFd,
}

/// Later versions read this form, so fields are only added, and keep their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowState {
    /// The inode of the listening socket to which the kernel delivers the client's datagrams.
    pub(crate) listener: u64,
    pub(super) client: SocketAddr,
    pub(super) to: Option<SocketAddr>,
    /// The name of the server, and the address that the socket is connected to.
    pub(super) server: String,
    pub(super) target: SocketAddr,
    /// Whether the socket has `UDP_GRO`.
    pub(super) coalesces: bool,
    pub(super) idle: Duration,
    pub(super) progress: Progress,
}
