//! Writes a response for an HTTP/1 client: its framing, and whether the connection stays open.

use crate::http::message::{BodyLength, RequestFacts, write_chunk, write_last_chunk};
use crate::proxy::io::splice::SplicedPart;
use crate::proxy::requests::sink::{ClientReuse, ResponseHead, ResponseSink};

/// The state of one response between the turns of its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Framing {
    is_http10: bool,
    is_chunked: bool,
    /// Whether the connection ends with this response.
    pub(super) is_last: bool,
}

impl Framing {
    pub(super) fn new(request: &RequestFacts) -> Self {
        Self { is_http10: request.is_http10, is_chunked: false, is_last: !request.keep_alive }
    }
}

/// Collects the output of one turn, so that it takes one write.
pub(super) struct Writer<'a> {
    pub(super) framing: &'a mut Framing,
    pub(super) out: &'a mut Vec<u8>,
    /// Data that follows `out`.
    pub(super) spliced: Option<SplicedPart>,
    pub(super) is_tls: bool,
    /// 0 while earlier output still waits for the client.
    pub(super) capacity: usize,
    /// Whether the request's body is incomplete. The client may send the rest or not, so its next bytes are ambiguous.
    pub(super) is_early: bool,
    /// Whether the client is to reconnect when that does no harm.
    pub(super) is_leaving: bool,
}

impl ResponseSink for Writer<'_> {
    fn capacity(&self) -> usize {
        self.capacity
    }

    fn interim(&mut self, lines: &[u8]) {
        // HTTP/1.0 has no interim responses (RFC 9110 section 15.2).
        if !self.framing.is_http10 {
            self.out.extend_from_slice(lines);
            self.out.extend_from_slice(b"\r\n");
        }
    }

    fn head(&mut self, head: &ResponseHead<'_>) {
        self.out.extend_from_slice(head.lines);
        if head.status == 101 {
            return self.out.extend_from_slice(b"Connection: Upgrade\r\n\r\n");
        }
        let framing = &mut *self.framing;
        let has_no_length = head.body == BodyLength::Unknown;
        framing.is_chunked = has_no_length && !framing.is_http10;
        framing.is_last |= has_no_length && framing.is_http10
            || match head.reuse {
                ClientReuse::Allowed => self.is_early || self.is_leaving,
                ClientReuse::Needed => false,
                ClientReuse::Forbidden => true,
            };
        if framing.is_chunked {
            self.out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        if framing.is_last {
            self.out.extend_from_slice(b"Connection: close\r\n");
        } else if framing.is_http10 {
            self.out.extend_from_slice(b"Connection: keep-alive\r\n");
        }
        self.out.extend_from_slice(b"\r\n");
    }

    fn data(&mut self, data: &[u8]) {
        if self.framing.is_chunked { write_chunk(data, self.out) } else { self.out.extend_from_slice(data) }
    }

    fn pipe(&mut self) -> Option<&mut Option<SplicedPart>> {
        (!self.is_tls && !self.framing.is_chunked).then_some(&mut self.spliced)
    }

    fn end(&mut self, trailers: &[u8]) {
        if self.framing.is_chunked {
            write_last_chunk(trailers, self.out);
        }
    }
}
