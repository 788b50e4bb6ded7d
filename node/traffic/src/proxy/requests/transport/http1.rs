//! An HTTP/1.1 connection to a server, while it carries an attempt of an exchange.

use std::time::Duration;

use super::{Broken, Transport};
use crate::http::message::{
    BodyLength, Part, RequestFacts, ResponseFacts, ResponseReader, write_chunk, write_last_chunk,
};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::{PipePool, SPLICE_MIN, SplicedPart};
use crate::proxy::io::stream::Stream;
use crate::proxy::pool::idle::{Idle, Scope, Standing};
use crate::proxy::pool::{Pool, is_quiet};
use crate::proxy::requests::outgoing::Outgoing;
use crate::proxy::requests::route::Route;
use crate::proxy::requests::transaction::Transaction;
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::Session;

/// How long before the server's own `Keep-Alive` timeout a connection is closed.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(1);

pub(in crate::proxy::requests) struct Http1Server {
    /// The connection's entry in the pool.
    key: Key,
    stream: Stream,
    scope: Scope,
    request: RequestFacts,
    reader: ResponseReader,
    sending: Sending,
    has_received: bool,
    /// False once the two sides may disagree on where a message ends.
    is_reusable: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Unsent,
    Partial,
    /// The stream has the whole request.
    Complete,
    /// The direction is shut down, or has failed. A response may still be read: a server may refuse an upload early.
    Closed,
}

impl Http1Server {
    pub(crate) fn new(key: Key, stream: Stream, scope: Scope, request: RequestFacts) -> Self {
        let reader = ResponseReader::default();
        Self {
            key,
            stream,
            scope,
            request,
            reader,
            sending: Sending::Unsent,
            has_received: false,
            is_reusable: true,
        }
    }

    fn stop_sending(&mut self) {
        self.sending = Sending::Closed;
        self.is_reusable = false;
    }

    fn has_sent_all(&self) -> bool {
        self.sending == Sending::Complete && self.stream.pending() == 0
    }

    fn broken(&self) -> Broken {
        if self.has_received { Broken::Truncated } else { Broken::Closed }
    }
}

impl Transport for Http1Server {
    fn send(
        &mut self,
        request: &mut Outgoing,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Result<(), Broken> {
        if let Some(pipe) = request.take_spliced()
            && self.stream.write_spliced(b"", pipe, &mut local.pipes).is_err()
        {
            self.stop_sending();
        }
        if self.sending != Sending::Closed && self.stream.flush().is_err() {
            self.stop_sending();
        }
        if matches!(self.sending, Sending::Complete | Sending::Closed) || self.stream.pending() > 0 {
            return Ok(());
        }
        let Buffers { edited, scratch, .. } = buffers;
        let head = request.unsent_head();
        let data = request.unsent_data();
        let end = request.unsent_end();
        edited.clear();
        let bytes = match (head, self.request.body) {
            (Some(head), BodyLength::None) => head,
            (None, BodyLength::None | BodyLength::Known(_)) => data,
            (Some(head), BodyLength::Known(_)) => {
                [head, data].iter().for_each(|part| edited.extend_from_slice(part));
                edited
            }
            (head, BodyLength::Unknown) => {
                edited.extend_from_slice(head.unwrap_or_default());
                write_chunk(data, edited);
                end.into_iter().for_each(|trailers| write_last_chunk(trailers, edited));
                edited
            }
        };
        match self.stream.write(bytes, false, scratch) {
            Ok(()) => self.sending = if end.is_some() { Sending::Complete } else { Sending::Partial },
            Err(_) if self.sending == Sending::Unsent => return Err(Broken::Unprocessed),
            Err(_) => self.stop_sending(),
        }
        request.mark_sent();
        Ok(())
    }

    fn pending(&self) -> usize {
        self.stream.pending()
    }

    fn is_unreachable(&self, sent: u64, _: &mut WorkerLocal) -> bool {
        !self.has_received && self.stream.is_unacknowledged(sent)
    }

    fn receive(
        &mut self,
        limit: usize,
        buffers: &mut Buffers,
        _: &mut WorkerLocal,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<bool, Broken> {
        if !self.stream.may_have_input() {
            return Ok(false);
        }
        // Without a close_notify, a body that ends with its connection may be truncated.
        let read = self.stream.read_at_most(limit, buffers, true).map_err(|_| self.broken())?;
        self.has_received |= read.count > 0;
        let has_sent_all = self.has_sent_all();
        let mut request = self.request;
        request.is_upgrade &= has_sent_all || self.sending == Sending::Closed;
        let used = self.reader.read(&buffers.plain[..read.count], &request, deliver);
        let used = used.map_err(|fault| Broken::Invalid(fault.reason))?;
        // A server that responds early may never read the rest of the body, or take it for the next request.
        // One that sends a challenge has to read it, because the handshake continues behind it.
        let is_early = !has_sent_all
            && self.reader.facts().is_some_and(|response| !(self.is_pinned() && response.is_challenge()));
        self.is_reusable &= used == read.count && !read.eof && !is_early;
        // A tunnel passes the end of stream on by itself.
        if self.reader.facts().is_some_and(ResponseFacts::is_upgrade) {
            return Ok(false);
        }
        if read.eof {
            self.reader.read_end(deliver);
            if !self.reader.is_complete() {
                return Err(self.broken());
            }
        }
        Ok(self.stream.may_have_input())
    }

    fn tls<'a>(&'a self, _: &'a Pool) -> Option<&'a Session> {
        self.stream.tls()
    }

    fn on_ready(&mut self, ready: Ready) {
        self.stream.socket.mark_ready(ready);
    }

    fn can_half_close(&self) -> bool {
        true
    }

    fn half_close(&mut self, buffers: &mut Buffers) {
        if self.has_sent_all() {
            // If the socket fails here, the next read finds out.
            let _ = self.stream.write(b"", true, &mut buffers.scratch);
            let _ = self.stream.socket.shutdown_write();
            self.stop_sending();
        }
    }

    fn is_pinned(&self) -> bool {
        matches!(self.scope, Scope::Pinned(_))
    }

    fn awaits_request(&self) -> bool {
        self.is_reusable && !self.has_sent_all()
    }

    fn can_splice(&self) -> bool {
        self.stream.tls().is_none()
    }

    fn takes_spliced(&self) -> bool {
        self.can_splice() && self.sending == Sending::Partial && self.stream.pending() == 0
    }

    fn splice(&mut self, limit: usize, pipes: &mut PipePool) -> Option<(SplicedPart, bool)> {
        debug_assert!(self.can_splice(), "the client would get TLS records");
        let rest = self.reader.known_rest()?;
        if rest < SPLICE_MIN || !self.stream.may_have_input() {
            return None;
        }
        let filled = pipes.fill(&mut self.stream.socket, rest.min(limit as u64) as usize)?;
        self.reader.skip(filled.length() as u64);
        Some((filled, self.reader.is_complete()))
    }

    /// Returns the connection to the pool if it is fit for another request, or closes it.
    fn release(
        mut self,
        tx: &Transaction,
        route: &Route,
        position: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) {
        let owner = tx.owner;
        let response = self.reader.facts().copied().unwrap_or_default();
        if self.request.authenticates_connection || response.authenticates_connection {
            // The server may take the next request for the same user's, and the next stream may be another's.
            self.is_reusable &= !owner.version.is_multiplexed();
            if !owner.version.is_multiplexed() && response.keep_alive {
                self.scope = Scope::Pinned(owner.connection);
            }
        }
        let pool_timeout = route.http().map_or(Duration::ZERO, |http| http.pool_timeout);
        let by_server =
            response.idle_timeout.map_or(Duration::MAX, |time| time.saturating_sub(TIMEOUT_MARGIN));
        let timeout = (!self.is_pinned()).then_some(pool_timeout.min(by_server));
        if !self.has_sent_all() && self.sending != Sending::Closed {
            return self.abort(tx, position, local);
        }
        let is_fit = self.is_reusable
            && response.keep_alive
            && timeout != Some(Duration::ZERO)
            && is_quiet(&mut self.stream, buffers);
        let is_suspect = response.status >= 500 || (response.status >= 400 && tx.outgoing.received() > 0);
        let mut idle = Idle {
            stream: self.stream,
            scope: self.scope,
            host: route.host_id(),
            service: route.service.clone(),
            position,
            since: local.now,
            timeout,
            standing: if is_suspect { Standing::Suspect } else { Standing::Ordinary },
        };
        let requests = &mut local.requests;
        let plan = requests.plan();
        if is_fit && (route.generation == plan.generation || idle.follow(plan)) && !idle.is_distrusted(plan) {
            requests.pool.checkin(self.key, idle);
        } else {
            requests.pool.discard(self.key, self.scope);
        }
    }

    fn abort(self, _: &Transaction, _: usize, local: &mut WorkerLocal) {
        self.stream.socket.reset_on_close();
        local.requests.pool.discard(self.key, self.scope);
    }

    fn into_stream(self, pool: &mut Pool) -> Option<Stream> {
        pool.discard(self.key, Scope::Shared);
        Some(self.stream)
    }
}
