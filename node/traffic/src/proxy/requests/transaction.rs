//! The data of a request and its response, which the stages of an exchange work on.

use std::time::Duration;

use cygnet_base::time::Time;

use super::handle::Owner;
use super::outgoing::{Outgoing, recycle};
use super::responder::{Addressee, Responder};
use super::route::Route;
use super::sink::{Progress, ResponseSink};
use super::trace::Trace;
use crate::ending::End;
use crate::http::Fault;
use crate::http::message::{ParsedRequest, RequestFacts};
use crate::http::rules::History;
use crate::outcome::Outcome;
use crate::plan::ServicePlan;
use crate::proxy::disk::spool::SpooledBody;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::reporting::events;
use crate::proxy::upstream::Unavailable;
use crate::proxy::worker_local::WorkerLocal;

pub(super) struct Transaction {
    /// The key of the exchange, for its events and its timeout.
    pub(super) key: Key,
    pub(super) owner: Owner,
    pub(super) signals: Signals,
    /// The head as the client has sent it; empty if it was refused.
    pub(super) head: Vec<u8>,
    pub(super) facts: RequestFacts,
    pub(super) history: History,
    pub(super) route: Option<Route>,
    /// Shortens the timeouts of the service.
    pub(super) timeout_max: Option<Duration>,
    pub(super) outgoing: Outgoing,
    /// A buffered body on the disk, until it is sent and no retry can need it.
    pub(super) spooled: Option<Box<SpooledBody>>,
    pub(super) responder: Responder,
    pub(super) trace: Trace,
    /// Set by a stage that knows more than the status and the end show.
    pub(super) outcome: Option<Outcome>,
    pub(super) recorded: Option<Outcome>,
    /// Why the proxy has refused the request, or has cut its response off; empty if it has not.
    pub(super) reason: &'static str,
    /// Set if no server has taken the request.
    pub(super) unavailable: Option<Box<Unavailable>>,
    /// Whether the proxy sends this request to an authentication service.
    pub(super) is_subrequest: bool,
}

/// The events that are recorded and not handled yet.
#[derive(Default)]
pub(super) struct Signals {
    /// An event of a connect in progress.
    pub(super) ready: Option<Ready>,
    pub(super) has_timed_out: bool,
    pub(super) is_server_down: bool,
    /// Stays set: the client has shut its direction down.
    pub(super) is_half_closed: bool,
}

/// The result of advancing a stage.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// The stage continues later.
    Yield(Progress),
    /// The stage has added its result to the history, and the rules decide again.
    Decide,
    /// The server has named a file, which the responder has.
    Download,
    /// The client gets this error, or a truncated response if one has begun.
    Fail(Fault),
    End(Progress),
}

/// The buffers that a transaction passes on to the next.
pub(super) type Memory = (Vec<u8>, Outgoing, Responder);

impl Transaction {
    pub(super) fn new(key: Key, owner: Owner, (head, outgoing, responder): Memory, now: Time) -> Self {
        Self {
            key,
            owner,
            signals: Signals::default(),
            head,
            facts: RequestFacts::default(),
            history: History::default(),
            route: None,
            timeout_max: None,
            outgoing,
            spooled: None,
            responder,
            trace: Trace { begun: now, parsed: now, ..Trace::default() },
            outcome: None,
            recorded: None,
            reason: "",
            unavailable: None,
            is_subrequest: false,
        }
    }

    pub(super) fn take_memory(&mut self) -> Memory {
        (
            std::mem::take(&mut self.head),
            std::mem::take(&mut self.outgoing),
            std::mem::take(&mut self.responder),
        )
    }

    /// Drops all but the empty buffers.
    pub(super) fn recycle(&mut self) {
        let (head, outgoing, responder) = self.take_memory();
        (self.head, self.outgoing, self.responder) = (recycle(head), outgoing.recycle(), responder.recycle());
        (self.route, self.history) = (None, History::default());
    }

    pub(super) fn request(&self) -> ParsedRequest<'_> {
        ParsedRequest { head: &self.head, facts: self.facts }
    }

    pub(super) fn service(&self) -> Option<&ServicePlan> {
        self.route.as_ref().map(|route| &**route.service)
    }

    pub(super) fn sent_bytes_of_client(&self) -> u64 {
        self.outgoing.sent_bytes_of_client(self.head.len())
    }

    /// See [`Responder::send_own_head`].
    pub(super) fn send_own_head(
        &mut self,
        length: Option<u64>,
        reason: &'static str,
        sink: &mut impl ResponseSink,
        local: &WorkerLocal,
    ) -> bool {
        let to = Addressee {
            logged_by: self.route.as_ref().and_then(Route::logged_http),
            is_head: self.facts.is_head,
        };
        let before = self.responder.bytes;
        let has_body = self.responder.send_own_head(length, reason, to, sink);
        self.count_status(local);
        if let Some(service) = self.service() {
            let shard = service.state.shard(local.worker.index);
            shard.local_to_client.add(self.responder.bytes - before);
            if self.trace.connected.is_none() {
                shard.local_from_client.add(self.head.len() as u64 + self.outgoing.received());
            }
        }
        has_body
    }

    /// Sends a part of the body that follows [`Self::send_own_head`].
    pub(super) fn send_own_data(&mut self, data: &[u8], sink: &mut impl ResponseSink, local: &WorkerLocal) {
        self.responder.send_data(data, sink);
        self.count_own_data(data.len() as u64, local);
    }

    /// Counts a part of that body which the sink has got in a pipe.
    pub(super) fn count_spliced(&mut self, length: u64, local: &WorkerLocal) {
        self.responder.bytes += length;
        self.count_own_data(length, local);
    }

    fn count_own_data(&self, length: u64, local: &WorkerLocal) {
        if let Some(service) = self.service() {
            service.state.shard(local.worker.index).local_to_client.add(length);
        }
    }

    /// Restarts the timeout, or cancels it.
    pub(super) fn set_timeout(&mut self, timeout: Option<Duration>, local: &mut WorkerLocal) {
        self.signals.has_timed_out = false;
        local.requests.timeouts.set(self.key.index(), timeout);
    }

    pub(super) fn fail(&mut self, fault: Fault, end: End) -> Step {
        self.trace.end = Some(end);
        Step::Fail(fault)
    }

    /// Records an event with the cause of a failure, which the client is not shown.
    pub(super) fn report(&self, cause: &str, local: &WorkerLocal) {
        let effect = if self.responder.has_begun() { "got an incomplete response" } else { "was refused" };
        self.report_as(effect, cause, local);
    }

    pub(super) fn report_as(&self, effect: &str, cause: &str, local: &WorkerLocal) {
        if let Some(route) = &self.route {
            events::client_affected(
                &route.site,
                &local.worker,
                local.now,
                route.origin.client,
                effect,
                cause,
            );
        }
    }

    /// Counts the status that the client gets. The proxy's own 502 and 504 count for the server that has caused them.
    pub(super) fn count_status(&self, local: &WorkerLocal) {
        let (status, worker) = (self.responder.status, local.worker.index);
        let Some(route) = &self.route else { return };
        route.site.state.shard(worker).responses.count(status);
        if route.has_other_service() {
            route.site.state.shard(worker).delegated.count(status);
            route.service.state.shard(worker).responses.count(status);
        }
        let is_of_server = self.trace.responded.is_some() || matches!(status, 502 | 504);
        // The response that has named a file has counted already.
        let position = self.trace.server.filter(|_| is_of_server && self.responder.download.is_none());
        if let Some(server) = position.and_then(|position| route.service.servers.get(position as usize)) {
            server.state.shard(worker).responses.count(status);
        }
    }
}
