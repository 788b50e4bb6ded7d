//! A response on its way to the client: a server's with its edits and the cookie, or the proxy's own.

use std::io::Write;
use std::sync::Arc;

use cygnet_config::model::Http;

use super::outgoing::recycle;
use super::own_response::Addressee;
use super::sides::{ClientReuse, ResponseHead, ResponseSink};
use super::trace::capture;
use crate::http::message::{BodyLength, ParsedResponse, Part, cookie, write_trailers};
use crate::http::rules::{HeaderEdits, ResponseEdits};
use crate::http::write_date;

#[derive(Default)]
pub(super) struct Responder {
    edits: ResponseEdits,
    /// Whether `edits` are for this request, and not left from an earlier one.
    has_edits: bool,
    /// The head or trailer that is being written.
    lines: Vec<u8>,
    /// The values of `log_response_headers`.
    pub(super) logged: Vec<u8>,
    pub(super) reuse: ClientReuse,
    /// The status of the proxy's own response, while its head is being written.
    own_status: u16,
    /// Whether that response gets `Date`, because no edit sets or removes it.
    needs_date: bool,
    /// The status of the final head that the client has got; 0 before.
    pub(super) status: u16,
    /// Whether the server has sent an interim response.
    pub(super) has_interim: bool,
    pub(super) is_complete: bool,
    /// The bytes for the client so far.
    pub(super) bytes: u64,
}

/// The facts about a request that the head of its response depends on.
pub(super) struct Context<'a> {
    /// The settings of the service that logs the request.
    pub(super) logged_by: Option<&'a Http>,
    /// The cookie's name and the server's token, unless the client has sent that token.
    pub(super) cookie: Option<(&'a str, &'a cookie::Token)>,
    /// The request's header lines.
    pub(super) request: &'a [u8],
    pub(super) is_https: bool,
    /// Whether the server's connection is authenticated for this client, so that both end together.
    pub(super) is_pinned: bool,
}

impl Responder {
    /// A new responder that uses this one's memory.
    pub(super) fn recycle(self) -> Self {
        Self {
            edits: self.edits,
            lines: recycle(self.lines),
            logged: recycle(self.logged),
            ..Self::default()
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.status != 0
    }

    pub(super) fn prepare_edits(&mut self, edits: &Arc<HeaderEdits>, lines: &[u8]) {
        self.edits.prepare(edits, lines);
        self.has_edits = !self.edits.is_empty();
    }

    /// Passes a part of the server's response on.
    pub(super) fn forward(&mut self, part: Part<'_>, context: &Context<'_>, sink: &mut impl ResponseSink) {
        match part {
            Part::Head(response) if response.facts.is_interim() => {
                let Self { edits, has_edits, lines, .. } = self;
                lines.clear();
                response.write(|name| !*has_edits || !edits.removes(name), lines);
                self.has_interim = true;
                self.bytes += self.lines.len() as u64 + 2;
                sink.interim(&self.lines);
            }
            Part::Head(response) => self.forward_head(&response, context, sink),
            Part::Data(data) => self.send_data(data, sink),
            Part::End(trailers) => self.send_end(trailers, sink),
        }
    }

    fn forward_head(
        &mut self,
        response: &ParsedResponse<'_>,
        context: &Context<'_>,
        sink: &mut impl ResponseSink,
    ) {
        let Self { edits, has_edits, lines, .. } = self;
        lines.clear();
        response.write(|name| !*has_edits || edits.keeps(name), lines);
        if *has_edits {
            edits.write(lines);
        }
        if let Some((name, token)) = context.cookie {
            cookie::write(name, token, context.request, context.is_https, lines);
        }
        if let Some(http) = context.logged_by {
            capture(&http.log_response_headers, response.lines(), &mut self.logged);
        }
        let facts = &response.facts;
        if context.is_pinned && !facts.keep_alive {
            self.reuse = ClientReuse::Forbidden;
        } else if context.is_pinned && facts.authenticates_connection && matches!(facts.status, 401 | 407) {
            self.reuse = ClientReuse::Needed;
        }
        self.send_head(facts.status, facts.body, None, sink);
    }

    /// Begins the head of the proxy's own response. `headers` are complete lines.
    pub(super) fn prepare_own(&mut self, status: u16, headers: &[u8], needs_date: bool) {
        let phrase = ::http::StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        (self.own_status, self.needs_date) = (status, needs_date);
        self.lines.clear();
        // Writing to memory cannot fail.
        let _ = write!(self.lines, "HTTP/1.1 {status} {}\r\n", phrase.unwrap_or_default());
        self.lines.extend_from_slice(headers);
    }

    /// Begins the head of an error response, which gets the same edits as a server's response would.
    pub(super) fn prepare_error(&mut self, status: u16, content_type: &str) {
        let [needs_date, needs_type] =
            ["date", "content-type"].map(|name| !self.has_edits || !self.edits.removes(name.as_bytes()));
        self.prepare_own(status, b"", needs_date);
        if needs_type {
            let _ = write!(self.lines, "Content-Type: {content_type}\r\n");
        }
        if self.has_edits {
            self.edits.write(&mut self.lines);
        }
    }

    /// Sends the prepared head for a body of `length` bytes. Returns whether that body is to follow.
    pub(super) fn send_own_head(
        &mut self,
        length: usize,
        reason: &'static str,
        to: Addressee<'_>,
        sink: &mut impl ResponseSink,
    ) -> bool {
        let (status, has_length) = (self.own_status, !matches!(self.own_status, 204 | 304));
        if self.needs_date {
            write_date(to.unix, &mut self.lines);
        }
        if has_length {
            let _ = write!(self.lines, "Content-Length: {length}\r\n");
        }
        if let Some(http) = to.route.logged_http() {
            let status_line = memchr::memchr(b'\n', &self.lines).map_or(0, |end| end + 1);
            capture(&http.log_response_headers, &self.lines[status_line..], &mut self.logged);
        }
        let has_body = has_length && length > 0 && !to.is_head;
        let body = if has_body { BodyLength::Known(length as u64) } else { BodyLength::None };
        self.send_head(status, body, Some(reason).filter(|reason| !reason.is_empty()), sink);
        has_body
    }

    fn send_head(
        &mut self,
        status: u16,
        body: BodyLength,
        own_error: Option<&'static str>,
        sink: &mut impl ResponseSink,
    ) {
        self.status = status;
        self.bytes += self.lines.len() as u64 + 2;
        sink.head(&ResponseHead { status, lines: &self.lines, body, reuse: self.reuse, own_error });
    }

    pub(super) fn send_data(&mut self, data: &[u8], sink: &mut impl ResponseSink) {
        self.bytes += data.len() as u64;
        sink.data(data);
    }

    pub(super) fn send_end(&mut self, trailers: &[u8], sink: &mut impl ResponseSink) {
        let Self { edits, has_edits, lines, .. } = self;
        lines.clear();
        if !trailers.is_empty() {
            write_trailers(trailers, |name| *has_edits && edits.removes_trailer(name), lines);
        }
        self.bytes += self.lines.len() as u64;
        self.is_complete = true;
        sink.end(&self.lines);
    }
}
