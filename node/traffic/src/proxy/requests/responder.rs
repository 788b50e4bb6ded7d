//! A response on its way to the client: a server's with its edits and the cookie, or the proxy's own.

use std::io::Write;

use cygnet_config::model::Http;

use super::outgoing::recycle;
use super::sink::{ClientReuse, ResponseHead, ResponseSink};
use super::trace::capture;
use crate::http::files::Download;
use crate::http::message::{
    BodyLength, ParsedResponse, Part, cookie, offers_connection_login, write_trailers,
};
use crate::http::rules::ResponseEdits;
use crate::http::write_date;

#[derive(Default)]
pub(super) struct Responder {
    pub(super) edits: ResponseEdits,
    /// The header lines with the cookies of authentication services, which any response gets.
    pub(super) auth_cookies: Vec<u8>,
    /// The head or trailer that is being written.
    lines: Vec<u8>,
    /// The values of `log_response_headers`.
    pub(super) logged: Vec<u8>,
    pub(super) reuse: ClientReuse,
    /// Whether the client is a browser that has to leave HTTP/3 for a login with NTLM.
    pub(super) diverts_logins: bool,
    /// The status of the proxy's own response, while its head is being written.
    own_status: u16,
    /// The status of the final head that the client has got; 0 before.
    pub(super) status: u16,
    /// Whether the server has sent an interim response.
    pub(super) has_interim: bool,
    pub(super) is_complete: bool,
    /// Whether the response has no stated length, as streams and tunnels have none.
    pub(super) is_open_ended: bool,
    /// The bytes for the client so far.
    pub(super) bytes: u64,
    pub(super) discarded: Option<Discarded>,
    /// Set if the server has named a file in place of its body. Its response is then discarded.
    pub(super) download: Option<Box<Download>>,
}

/// A response that the client does not get.
#[derive(Clone, Copy)]
pub(super) struct Discarded {
    pub(super) status: u16,
    pub(super) is_complete: bool,
}

/// The facts about a request that the head of its response depends on.
pub(super) struct Context<'a> {
    /// The settings of the service that logs the request.
    pub(super) logged_by: Option<&'a Http>,
    /// The sticky cookie, unless the client has sent the server's token in a cookie of the proxy's own.
    pub(super) cookie: Option<cookie::SetCookie<'a>>,
    /// The statuses of the responses to discard.
    pub(super) retry_statuses: &'a [u16],
    /// The request's header lines.
    pub(super) request: &'a [u8],
    pub(super) is_https: bool,
    /// Whether the server's connection is authenticated for this client, so that both end together.
    pub(super) is_pinned: bool,
}

/// The request that the proxy responds to by itself.
#[derive(Clone, Copy)]
pub(super) struct Addressee<'a> {
    pub(super) logged_by: Option<&'a Http>,
    pub(super) is_head: bool,
}

impl Responder {
    /// A new responder that uses this one's memory.
    pub(super) fn recycle(mut self) -> Self {
        self.edits.clear();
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

    /// The final head, while its body is being sent.
    pub(super) fn head(&self) -> Option<&[u8]> {
        (self.status >= 200 && !self.is_complete).then_some(&self.lines)
    }

    /// Passes a part of the server's response on.
    pub(super) fn forward(&mut self, part: Part<'_>, context: &Context<'_>, sink: &mut impl ResponseSink) {
        if let Some(discarded) = &mut self.discarded {
            discarded.is_complete = matches!(part, Part::End(_));
            return;
        }
        match part {
            Part::Head(response)
                if context.retry_statuses.contains(&response.facts.status) && !self.has_interim =>
            {
                self.discard(response.facts.status);
            }
            Part::Head(response) if response.facts.is_interim() => {
                let Self { edits, lines, .. } = self;
                lines.clear();
                edits.select(response.facts.status, response.lines());
                response.write(|name| edits.keeps(name), lines);
                self.has_interim = true;
                self.bytes += self.lines.len() as u64 + 2;
                sink.interim(&self.lines);
            }
            Part::Head(response) => self.forward_head(&response, context, sink),
            Part::Data(data) => self.send_data(data, sink),
            Part::End(trailers) => self.send_end(trailers, sink),
        }
    }

    fn discard(&mut self, status: u16) {
        self.discarded = Some(Discarded { status, is_complete: false });
    }

    fn forward_head(
        &mut self,
        response: &ParsedResponse<'_>,
        context: &Context<'_>,
        sink: &mut impl ResponseSink,
    ) {
        let Self { edits, lines, .. } = self;
        lines.clear();
        edits.select(response.facts.status, response.lines());
        response.write(|name| edits.keeps(name), lines);
        if let Some((header, value)) = response.file_header(|name| edits.exempts(name)) {
            if let Some(cookie) = context.cookie {
                cookie.write(context.request, context.is_https, lines);
            }
            self.download = Some(Box::new(Download::new(header, value, lines)));
            return self.discard(response.facts.status);
        }
        edits.apply(response.facts.status, lines);
        // A browser keeps the last of two cookies with one name, which must be that of this server.
        lines.extend_from_slice(&self.auth_cookies);
        if let Some(cookie) = context.cookie {
            cookie.write(context.request, context.is_https, lines);
        }
        if let Some(http) = context.logged_by {
            capture(&http.log_response_headers, response.lines(), &mut self.logged);
        }
        let facts = &response.facts;
        if context.is_pinned && !facts.keep_alive {
            self.reuse = ClientReuse::Forbidden;
        } else if context.is_pinned && facts.is_challenge() {
            self.reuse = ClientReuse::Needed;
        }
        self.send_head(facts.status, facts.body, None, sink);
    }

    /// Begins the head of the proxy's own response. `headers` are complete lines, and `date` is in seconds since 1970.
    pub(super) fn prepare_own(&mut self, status: u16, headers: &[u8], date: Option<u32>) {
        let phrase = ::http::StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        self.own_status = status;
        self.lines.clear();
        // Writing to memory cannot fail.
        let _ = write!(self.lines, "HTTP/1.1 {status} {}\r\n", phrase.unwrap_or_default());
        self.lines.extend_from_slice(headers);
        if let Some(date) = date {
            write_date(date, &mut self.lines);
        }
    }

    /// Like [`Self::prepare_own`], with the same edits as a server's response would get.
    pub(super) fn prepare_edited(&mut self, status: u16, headers: &[u8], date: u32) {
        self.prepare_own(status, headers, Some(date));
        self.edits.apply_to_own(status, &mut self.lines);
    }

    /// Sends the prepared head for a body of `length` bytes, if that is known. Returns whether the body is to follow.
    pub(super) fn send_own_head(
        &mut self,
        length: Option<u64>,
        reason: &'static str,
        to: Addressee<'_>,
        sink: &mut impl ResponseSink,
    ) -> bool {
        let (status, has_length) = (self.own_status, !matches!(self.own_status, 204 | 304));
        self.lines.extend_from_slice(&self.auth_cookies);
        if let Some(length) = length.filter(|_| has_length) {
            let _ = write!(self.lines, "Content-Length: {length}\r\n");
        }
        if let Some(http) = to.logged_by {
            let status_line = memchr::memchr(b'\n', &self.lines).map_or(0, |end| end + 1);
            capture(&http.log_response_headers, &self.lines[status_line..], &mut self.logged);
        }
        let has_body = has_length && length != Some(0) && !to.is_head;
        let body =
            if has_body { length.map_or(BodyLength::Unknown, BodyLength::Known) } else { BodyLength::None };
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
        let status = if self.diverts_logins && status == 401 { self.divert_login() } else { status };
        self.status = status;
        self.is_open_ended = body == BodyLength::Unknown || status == 101;
        self.bytes += self.lines.len() as u64 + 2;
        sink.head(&ResponseHead { status, lines: &self.lines, body, reuse: self.reuse, own_error });
    }

    /// Turns a challenge for NTLM into status 421, so that the browser repeats its request over TCP (RFC 7838 section 6).
    /// Its first message would be too late for that, because Chromium cannot send it twice. Returns the status.
    fn divert_login(&mut self) -> u16 {
        let status_line = memchr::memchr(b'\n', &self.lines).map_or(0, |end| end + 1);
        if !offers_connection_login(&self.lines[status_line..]) {
            return 401;
        }
        self.lines.splice(..status_line, *b"HTTP/1.1 421 Misdirected Request\r\n");
        421
    }

    pub(super) fn send_data(&mut self, data: &[u8], sink: &mut impl ResponseSink) {
        self.bytes += data.len() as u64;
        sink.data(data);
    }

    pub(super) fn send_end(&mut self, trailers: &[u8], sink: &mut impl ResponseSink) {
        let Self { edits, lines, .. } = self;
        lines.clear();
        if !trailers.is_empty() {
            write_trailers(trailers, |name| edits.removes_trailer(name), lines);
        }
        self.bytes += self.lines.len() as u64;
        self.is_complete = true;
        sink.end(&self.lines);
    }
}
