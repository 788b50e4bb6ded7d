//! The interfaces between an exchange and the protocols on its two sides.
//!
//! Heads cross them as the text of HTTP/1.1, bodies as plain data, and trailers as field lines.

use super::outgoing::Outgoing;
use crate::http::message::{BodyLength, Part};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::splice::FilledPipe;
use crate::proxy::worker_local::WorkerLocal;

/// The client's side: takes the response of one exchange.
pub(crate) trait ResponseSink {
    /// The most bytes to read from the server now. After 0, the driver advances the exchange when there is room again.
    fn capacity(&self) -> usize;

    /// Takes an interim (1xx) response, in the form of [`ResponseHead::lines`].
    fn interim(&mut self, lines: &[u8]);

    fn head(&mut self, head: &ResponseHead<'_>);

    fn data(&mut self, data: &[u8]);

    /// Takes data that stays in the kernel, if the sink does not need the bytes. Only the end may follow in that advance.
    fn pipe(&mut self) -> Option<&mut Option<FilledPipe>> {
        None
    }

    /// Ends a complete response. Not called for a truncated one.
    fn end(&mut self, trailers: &[u8]);
}

/// The final head of a response.
pub(crate) struct ResponseHead<'a> {
    pub(crate) status: u16,
    /// The status line and the header lines, without hop-by-hop headers and without the empty line.
    pub(crate) lines: &'a [u8],
    pub(crate) body: BodyLength,
    pub(crate) reuse: ClientReuse,
    /// The reason, if this is an error response of the proxy itself.
    pub(crate) own_error: Option<&'static str>,
}

/// Whether the client's connection serves further requests after a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClientReuse {
    /// The driver decides.
    #[default]
    Allowed,
    /// The connection is in the middle of an NTLM handshake, which a reconnect would break.
    Needed,
    /// The client has to reconnect.
    Forbidden,
}

/// The state of an exchange after it was advanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// An event, more of the request, or capacity is awaited.
    Pending,
    /// There may be more to do at once.
    Again,
    /// The response is complete. The request may not be.
    Complete,
    /// The response cannot be completed, and the client must notice that.
    Truncated,
    /// The server has switched protocols.
    Upgraded,
    /// The request authenticates its connection, which HTTP/2 does not allow (RFC 9113 section 7).
    NeedsHttp1,
    /// No server has seen the request, and the client is to retry it on a new connection.
    Unprocessed,
}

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
