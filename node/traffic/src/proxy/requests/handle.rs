//! The types by which drivers and the event loop refer to an exchange.

use std::path::PathBuf;

use crate::plan::{ServerPlan, ServicePlan};
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;

/// A driver's handle of an exchange. The driver finishes each exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExchangeId(pub(crate) Key);

/// The client's side of an exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) connection: Key,
    /// The driver's own number for the exchange.
    pub(crate) stream: u32,
    pub(crate) version: Version,
}

/// The version of HTTP that a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Http1,
    Http2,
    Http3,
}

impl Version {
    /// Whether a connection carries several requests at once, so that none may authenticate it or end it.
    pub(super) fn is_multiplexed(self) -> bool {
        self != Self::Http1
    }
}

/// An event of an exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Signal {
    /// An event of the socket to its server.
    Ready(Ready),
    Timeout,
    /// Its server is down, and `on_down` or an operator ends the requests to it.
    ServerDown,
    Wake,
}

/// A request in flight, for `cygnet connections`.
pub(crate) struct InFlight<'a> {
    pub(crate) connection: Key,
    pub(crate) service: &'a ServicePlan,
    pub(crate) server: Option<&'a ServerPlan>,
}

/// A request that the rules have let through to a server or a file, and on which they do not decide again.
pub(crate) struct Passed<'a> {
    pub(crate) connection: Key,
    pub(crate) head: &'a [u8],
    pub(crate) site: &'a ServicePlan,
    pub(crate) service: &'a ServicePlan,
    /// The position of its server in `service`.
    pub(crate) server: Option<usize>,
    /// The names of the file or script that was found for it, with its own path last.
    pub(crate) found: Vec<PathBuf>,
}
