//! A FastCGI connection to a server. It carries one attempt of an exchange, and then ends.

use cygnet_base::time::Time;

use super::{Broken, Transport};
use crate::http::fastcgi::{self, Failure, ResponseReader};
use crate::http::message::{ParsedResponse, Part, RequestFacts};
use crate::plan::ServicePlan;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::{PipePool, SplicedPart};
use crate::proxy::io::stream::Stream;
use crate::proxy::pool::Pool;
use crate::proxy::pool::finishing::{Afterwards, Finishing};
use crate::proxy::pool::idle::Scope;
use crate::proxy::reporting::events;
use crate::proxy::requests::awaited::Awaited;
use crate::proxy::requests::outgoing::Outgoing;
use crate::proxy::requests::route::Route;
use crate::proxy::requests::transaction::Transaction;
use crate::proxy::upstream::start_keepalive;
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::Session;

pub(in crate::proxy::requests) struct FastCgiServer {
    /// The connection's entry in the pool, which directs its events.
    key: Key,
    stream: Stream,
    reader: ResponseReader,
    sending: Sending,
    /// The bytes of the body that the stream has got.
    body_sent: u64,
    has_received: bool,
    has_keepalive: bool,
    /// Whether the client waits for status 100 before it sends its body. FastCGI has no such response.
    owes_continue: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Unsent,
    Partial,
    /// The stream has the whole request.
    Complete,
    /// The direction is shut down, or has failed. A script may have responded without reading its body.
    Closed,
}

impl FastCgiServer {
    pub(crate) fn new(key: Key, stream: Stream, request: RequestFacts) -> Self {
        Self {
            key,
            stream,
            reader: ResponseReader::new(request),
            sending: Sending::Unsent,
            body_sent: 0,
            has_received: false,
            has_keepalive: false,
            owes_continue: request.expects_continue,
        }
    }

    pub(crate) fn start_keepalive(&mut self, service: &ServicePlan) {
        if !std::mem::replace(&mut self.has_keepalive, true) {
            start_keepalive(&self.stream.socket, &service.settings);
        }
    }

    fn shut_down(&mut self, buffers: &mut Buffers) {
        // If the socket fails here, the next read finds out.
        let _ = self.stream.write(b"", true, &mut buffers.scratch);
        let _ = self.stream.socket.shutdown_write();
        self.sending = Sending::Closed;
    }

    fn close(mut self, route: &Route, position: usize, local: &mut WorkerLocal) {
        let (service, script) = (&route.service, route.script.as_deref().unwrap_or_default());
        let end = self.reader.take_stderr_end();
        events::script_stderr(service, &service.servers[position], local.now, script, &end);
        local.requests.pool.discard(self.key, Scope::Shared);
    }

    /// Hands the connection to the pool, with the unsent part of a buffered body.
    fn finish(
        self,
        afterwards: Afterwards,
        tx: &Transaction,
        route: &Route,
        position: usize,
        local: &mut WorkerLocal,
    ) {
        let unsent = tx.spooled.as_ref().filter(|_| self.sending == Sending::Partial);
        let connection = Finishing {
            stream: self.stream,
            reader: self.reader,
            service: route.service.clone(),
            position,
            script: route.script.clone().unwrap_or_default(),
            rest: unsent.map(|body| body.rest(self.body_sent)),
            afterwards,
            running_timeout: None,
        };
        local.requests.pool.finish(self.key, connection);
    }

    fn broken(&self) -> Broken {
        if self.has_received { Broken::Truncated } else { Broken::Closed }
    }
}

impl Transport for FastCgiServer {
    fn send(
        &mut self,
        request: &mut Outgoing,
        buffers: &mut Buffers,
        _: &mut WorkerLocal,
    ) -> Result<(), Broken> {
        if self.sending != Sending::Closed && self.stream.flush().is_err() {
            self.sending = Sending::Closed;
        }
        if matches!(self.sending, Sending::Complete | Sending::Closed) || self.stream.pending() > 0 {
            return Ok(());
        }
        let Buffers { edited, scratch, .. } = buffers;
        let has_ended = request.unsent_end().is_some();
        edited.clear();
        edited.extend_from_slice(request.unsent_head().unwrap_or_default());
        fastcgi::write_body(request.unsent_data(), edited);
        if has_ended {
            fastcgi::write_end(edited);
        }
        self.sending = match self.stream.write(edited, false, scratch) {
            Ok(()) if has_ended => Sending::Complete,
            Ok(()) => Sending::Partial,
            Err(_) if self.sending == Sending::Unsent => return Err(Broken::Unprocessed),
            Err(_) => Sending::Closed,
        };
        self.body_sent += request.unsent_data().len() as u64;
        request.mark_sent();
        Ok(())
    }

    fn pending(&self) -> usize {
        self.stream.pending()
    }

    fn is_unreachable(&self, sent: u64, _: &mut WorkerLocal) -> bool {
        !self.has_received && self.stream.is_unacknowledged(sent)
    }

    fn unread_memory(&self) -> usize {
        self.reader.held()
    }

    fn receive(
        &mut self,
        limit: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<bool, Broken> {
        if std::mem::take(&mut self.owes_continue)
            && let Ok(head) =
                ParsedResponse::parse(b"HTTP/1.1 100 Continue\r\n\r\n", &RequestFacts::default())
        {
            deliver(Part::Head(head));
        }
        if !self.stream.may_have_input() {
            return Ok(false);
        }
        let read = self.stream.read_at_most(limit, buffers, false).map_err(|_| self.broken())?;
        self.has_received |= read.count > 0;
        match self.reader.read(&buffers.plain[..read.count], local.worker.clock.unix(), deliver) {
            Err(Failure::Overloaded) => Err(Broken::Unprocessed),
            Err(Failure::Invalid(reason)) => Err(Broken::Invalid(reason)),
            Ok(()) if read.eof && !self.reader.is_complete() => Err(self.broken()),
            Ok(()) => Ok(self.stream.may_have_input()),
        }
    }

    fn log_script(&mut self, route: &Route, position: usize, now: Time) {
        let (service, script) = (&route.service, route.script.as_deref().unwrap_or_default());
        let server = &service.servers[position];
        events::script_stderr(service, server, now, script, &self.reader.take_stderr());
        if let Some(dropped) = self.reader.take_dropped_lines() {
            events::script_dropped_lines(service, server, now, script, &dropped);
        }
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
        if self.sending == Sending::Complete && self.stream.pending() == 0 {
            self.shut_down(buffers);
        }
    }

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

    /// Leaves the connection to the pool while the script still runs.
    fn release(
        mut self,
        tx: &Transaction,
        route: &Route,
        position: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) {
        // Closing a TCP connection before the server does would block a source port for a minute, for each request.
        if !route.service.servers[position].address.is_unix() {
            self.stream.socket.reset_on_close();
        }
        // The rest of a streamed body does not follow, and PHP would keep its worker waiting for it.
        if self.sending == Sending::Partial && tx.spooled.is_none() && !self.reader.has_ended() {
            self.shut_down(buffers);
        }
        if self.reader.has_ended() {
            return self.close(route, position, local);
        }
        let timeout = Awaited::ResponseHead.timeout(&RequestFacts::default(), &route.service.settings);
        self.finish(Afterwards::Read(timeout), tx, route, position, local);
    }

    /// Leaves the connection to the pool while a buffered body is on its way.
    fn abort(mut self, tx: &Transaction, position: usize, local: &mut WorkerLocal) {
        self.stream.socket.reset_on_close();
        let Some(route) = &tx.route else { return local.requests.pool.discard(self.key, Scope::Shared) };
        if tx.history.buffered.is_none() || self.sending == Sending::Unsent {
            return self.close(route, position, local);
        }
        self.reader.abandon();
        self.finish(Afterwards::Close, tx, route, position, local);
    }

    fn into_stream(self, pool: &mut Pool) -> Option<Stream> {
        self.stream.socket.reset_on_close();
        pool.discard(self.key, Scope::Shared);
        None
    }
}
