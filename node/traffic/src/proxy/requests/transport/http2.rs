//! A stream to a server, while it carries an attempt of an exchange.

use super::{Broken, Transport};
use crate::http::message::{BodyLength, ParsedResponse, Part, RequestFacts};
use crate::http2::{Body, Error, Stream};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::{PipePool, SplicedPart};
use crate::proxy::io::stream;
use crate::proxy::limits::window_growth::WindowGrowth;
use crate::proxy::pool::Pool;
use crate::proxy::pool::sessions::Traffic;
use crate::proxy::requests::outgoing::Outgoing;
use crate::proxy::requests::route::Route;
use crate::proxy::requests::transaction::Transaction;
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::Session;

/// Dropping it cancels the stream, and leaves the connection to the other requests.
pub(in crate::proxy::requests) struct Http2Server {
    session: Key,
    exchange: Key,
    request: RequestFacts,
    is_upload: bool,
    /// Opened by the first send.
    stream: Option<Stream>,
    /// The traffic of the connection before the stream.
    opened_at: Traffic,
    has_response: bool,
    growth: WindowGrowth,
}

impl Http2Server {
    pub(crate) fn new(session: Key, exchange: Key, mut request: RequestFacts, is_upload: bool) -> Self {
        // The server does not get the `Upgrade` header.
        request.is_upgrade = false;
        Self {
            session,
            exchange,
            request,
            is_upload,
            stream: None,
            opened_at: Traffic::default(),
            has_response: false,
            growth: WindowGrowth::default(),
        }
    }
}

impl Transport for Http2Server {
    fn send(
        &mut self,
        request: &mut Outgoing,
        _: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Result<(), Broken> {
        let has_body = self.request.body != BodyLength::None;
        if let Some(head) = request.unsent_head() {
            let token = Token::Exchange(self.exchange).to_bits();
            let opened =
                local.requests.pool.sessions.open(self.session, head, !has_body, self.is_upload, token);
            let (stream, traffic) = opened.map_err(|error| broken(error, false))?;
            self.stream = Some(stream);
            self.opened_at = traffic;
        }
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.pending() == 0) else { return Ok(()) };
        if has_body {
            let end = request.unsent_end();
            stream.send_data(request.unsent_data(), end.is_some_and(<[u8]>::is_empty));
            if let Some(trailers) = end.filter(|trailers| !trailers.is_empty()) {
                stream.send_trailers(trailers).map_err(|error| broken(error, false))?;
            }
        }
        request.mark_sent();
        Ok(())
    }

    fn pending(&self) -> usize {
        self.stream.as_ref().map_or(0, Stream::pending)
    }

    fn is_unreachable(&self, _: u64, local: &mut WorkerLocal) -> bool {
        local.requests.pool.sessions.retire_if_silent(self.session, self.opened_at)
    }

    fn unread_memory(&self) -> usize {
        self.stream.as_ref().map_or(0, Stream::unread_memory)
    }

    fn receive(
        &mut self,
        limit: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<bool, Broken> {
        let (Some(stream), bytes) = (&mut self.stream, &mut buffers.edited) else { return Ok(false) };
        bytes.clear();
        if !self.has_response {
            if !stream.read_head(bytes).map_err(|error| broken(error, false))? {
                return Ok(false);
            }
            let response =
                ParsedResponse::parse(bytes, &self.request).map_err(|fault| Broken::Invalid(fault.reason))?;
            deliver(Part::Head(response));
            if response.facts.is_interim() {
                return Ok(true);
            }
            self.has_response = true;
            if response.facts.body == BodyLength::None {
                deliver(Part::End(b""));
                return Ok(false);
            }
            bytes.clear();
        }
        // The exchange receives only when the client has taken the earlier data.
        stream.release();
        let next = stream.read_some(limit, bytes);
        if next == Ok(Body::More)
            && !local.responses.is_scarce()
            && let Some(session) = local.requests.pool.sessions.session(self.session)
            && self.growth.on_read(bytes.len(), session.window(), local.now)
        {
            session.double_window();
        }
        if !bytes.is_empty() {
            deliver(Part::Data(bytes));
        }
        match next.map_err(|error| broken(error, true))? {
            Body::More => return Ok(!bytes.is_empty()),
            Body::End => deliver(Part::End(b"")),
            Body::Trailers(lines) => deliver(Part::End(&lines)),
        }
        Ok(false)
    }

    /// The session has the socket, and wakes its streams.
    fn tls<'a>(&'a self, pool: &'a Pool) -> Option<&'a Session> {
        pool.sessions.tls(self.session)
    }

    fn on_ready(&mut self, _: Ready) {}

    fn can_half_close(&self) -> bool {
        false
    }

    fn half_close(&mut self, _: &mut Buffers) {}

    fn is_pinned(&self) -> bool {
        false
    }

    fn awaits_request(&self) -> bool {
        false
    }

    fn can_splice(&self) -> bool {
        false
    }

    fn splice(&mut self, _: usize, _: &mut PipePool) -> Option<(SplicedPart, bool)> {
        None
    }

    fn release(self, _: &Transaction, _: &Route, _: usize, _: &mut Buffers, _: &mut WorkerLocal) {}

    fn abort(self, _: &Transaction, _: usize, _: &mut WorkerLocal) {}

    fn into_stream(self, _: &mut Pool) -> Option<stream::Stream> {
        None
    }
}

fn broken(error: Error, has_response: bool) -> Broken {
    match error {
        Error::Closed | Error::Unprocessed if has_response => Broken::Truncated,
        Error::Closed => Broken::Closed,
        Error::Unprocessed => Broken::Unprocessed,
        Error::Remote(_) => Broken::Invalid("the server reset the request's stream"),
        Error::Http11Required => {
            Broken::Invalid("the server requires HTTP/1.1 for this request, and has `http2 = true`")
        }
        Error::Protocol(_) => {
            Broken::Invalid("the server has `http2 = true`, and its response is not valid HTTP/2")
        }
        Error::Untranslatable => Broken::Untranslatable,
    }
}
