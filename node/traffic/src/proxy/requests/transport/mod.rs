//! The server's side of an exchange, with one implementation for each protocol.

pub(super) mod http1;
pub(super) mod http2;

use super::outgoing::Outgoing;
use crate::http::message::Part;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::worker_local::WorkerLocal;

/// The server's side: carries one attempt of an exchange.
pub(super) trait Transport {
    /// Passes on the unsent parts of `request`, if the server has room.
    fn send(
        &mut self,
        request: &mut Outgoing,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Result<(), Broken>;

    /// The bytes that [`Transport::send`] has accepted, and the server has not.
    fn pending(&self) -> usize;

    /// Whether the server's host has acknowledged none of the `sent` bytes of the request.
    fn is_unreachable(&self, sent: u64, local: &mut WorkerLocal) -> bool;

    /// Delivers the parts of the response in about `limit` bytes of input. Returns whether there may be more.
    fn receive(
        &mut self,
        limit: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<bool, Broken>;
}

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Broken {
    /// The server cannot have processed the request.
    Unprocessed,
    /// The connection ended before the first byte of a response.
    Closed,
    /// The connection ended within a response.
    Truncated,
    /// The response is invalid, for this reason.
    Invalid(&'static str),
    /// The request has no form in the server's version of HTTP, which is not the server's fault.
    Untranslatable,
}

impl Broken {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Unprocessed => "the server did not take the request",
            Self::Closed => "the server closed the connection without a response",
            Self::Truncated => "the server closed the connection within its response",
            Self::Invalid(reason) => reason,
            Self::Untranslatable => "the request's target or headers are not valid in HTTP/2",
        }
    }
}
