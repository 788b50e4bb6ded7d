//! The client's side of an exchange, whatever its protocol.
//!
//! Heads cross it as the text of HTTP/1.1, bodies as plain data, and trailers as field lines.

use crate::http::message::BodyLength;
use crate::proxy::io::splice::SplicedPart;

/// The client's side: takes the response of one exchange.
pub(crate) trait ResponseSink {
    /// The most bytes to read from the server now. After 0, the driver advances the exchange when there is room again.
    fn capacity(&self) -> usize;

    /// Takes an interim (1xx) response, in the form of [`ResponseHead::lines`].
    fn interim(&mut self, lines: &[u8]);

    fn head(&mut self, head: &ResponseHead<'_>);

    fn data(&mut self, data: &[u8]);

    /// Takes data that stays in the kernel, if the sink does not need the bytes. Only the end may follow in that advance.
    fn pipe(&mut self) -> Option<&mut Option<SplicedPart>> {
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
    /// The connection is in the middle of an NTLM handshake, which a reconnect would break. After an early response,
    /// the exchange still takes the rest of the request.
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
    /// The request is part of a handshake on its connection, which HTTP/2 does not allow (RFC 9113 section 7).
    NeedsHttp1,
    /// No server has seen the request, and the client is to retry it on a new connection.
    Unprocessed,
}
