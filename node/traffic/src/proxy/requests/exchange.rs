//! One request with its response, whatever the protocols on its two sides.
//!
//! ```text
//!                      +------- a retry -------+
//!                      v                       |
//! Routing --+--> Selecting --> Transferring ---+--> Ended
//!           |         |             |                 ^
//!           |         v             v                 |
//!           +----> Failing ------> Responding --------+      the proxy's own response
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cygnet_ha::time::Time;

use super::attempt::{Attempt, Request};
use super::awaited::Awaited;
use super::outgoing::{Outgoing, recycle};
use super::own_response::{Addressee, OwnResponse};
use super::responder::{Context, Responder};
use super::route::{Route, Routing, Verdict};
use super::selection::Selection;
use super::sides::{Broken, ClientReuse, Progress, ResponseSink};
use super::trace::{Finished, Trace};
use super::{InFlight, Owner, Signal};
use crate::ending::{By, End, Phase};
use crate::http::message::{ParsedRequest, RequestFacts};
use crate::http::{Fault, NO_ROOM_FOR_HEAD, NO_SERVER};
use crate::plan::{RequestFailure, Role, ServerState, ServicePlan};
use crate::proxy::buffers::Buffers;
use crate::proxy::client::Client;
use crate::proxy::events;
use crate::proxy::local::Local;
use crate::proxy::reactor::Ready;
use crate::proxy::results::{self, Observation};
use crate::proxy::slots::Key;
use crate::proxy::stage::Stage;
use crate::proxy::upstream::{self, Downstream, ServerConnection, Upstream};

const RESPONSE_TIMEOUT: Fault = Fault { status: 504, reason: "the server did not respond in time" };
const BODY_TIMEOUT: Fault = Fault { status: 408, reason: "the request's body did not arrive in time" };
const BODY_TOO_LARGE: Fault = Fault { status: 413, reason: "the request's body is too large" };

pub(super) struct Exchange {
    key: Key,
    owner: Owner,
    state: State,
    signals: Signals,
    /// The head as the client has sent it; empty if it was refused.
    head: Vec<u8>,
    facts: RequestFacts,
    /// The share of the head budget that the head takes.
    charged: u32,
    route: Option<Route>,
    selection: Selection,
    attempt: Option<Attempt>,
    outgoing: Outgoing,
    /// The bytes of the request that were unsent after the last transfer.
    backlog: usize,
    responder: Responder,
    trace: Trace,
    /// The bytes of a tunnel from and to the client; while it is open, the connection's bytes before it.
    tunnel_bytes: (u64, u64),
}

enum State {
    Routing {
        is_resumed: bool,
    },
    /// A server is being selected, waited for or connected to.
    Selecting,
    Transferring,
    /// The client is to get this error.
    Failing(Fault),
    Responding(OwnResponse),
    Ended(Progress),
}

/// The events that are recorded and not handled yet.
#[derive(Default)]
struct Signals {
    /// An event of a connect in progress.
    ready: Option<Ready>,
    has_timed_out: bool,
    is_server_down: bool,
    /// Stays set: the client has shut its direction down.
    is_half_closed: bool,
}

impl Exchange {
    /// Uses the memory of `spare`, a finished exchange.
    pub(super) fn new(key: Key, owner: Owner, mut spare: Option<Box<Self>>, now: Time) -> Box<Self> {
        let (head, outgoing, responder) = spare.as_deref_mut().map(Self::take_buffers).unwrap_or_default();
        let exchange = Self {
            key,
            owner,
            state: State::Routing { is_resumed: false },
            signals: Signals::default(),
            head,
            facts: RequestFacts::default(),
            charged: 0,
            route: None,
            selection: Selection::default(),
            attempt: None,
            outgoing,
            backlog: 0,
            responder,
            trace: Trace { begun: now, parsed: now, ..Trace::default() },
            tunnel_bytes: (0, 0),
        };
        let Some(mut spare) = spare else { return Box::new(exchange) };
        *spare = exchange;
        spare
    }

    fn take_buffers(&mut self) -> (Vec<u8>, Outgoing, Responder) {
        (
            std::mem::take(&mut self.head),
            std::mem::take(&mut self.outgoing),
            std::mem::take(&mut self.responder),
        )
    }

    pub(super) fn accept(&mut self, request: Result<ParsedRequest<'_>, Fault>, local: &mut Local) {
        let fault = match request {
            Ok(request) if local.head_budget.charge(&mut self.charged, request.head.len()) => {
                self.head.extend_from_slice(request.head);
                self.facts = request.facts;
                return self.outgoing.begin(request.facts.body);
            }
            Ok(request) => {
                self.facts = request.facts;
                NO_ROOM_FOR_HEAD
            }
            Err(fault) => fault,
        };
        let by = if fault.status == 408 { By::ClientTimeout } else { By::Proxy };
        self.fail(fault, End::new(by, Phase::Request), local);
    }

    pub(super) fn owner(&self) -> Owner {
        self.owner
    }

    pub(super) fn service(&self) -> Option<&ServicePlan> {
        self.route.as_ref().map(|route| &*route.service)
    }

    pub(super) fn outgoing(&mut self) -> &mut Outgoing {
        &mut self.outgoing
    }

    pub(super) fn set_begun(&mut self, begun: Time) {
        self.trace.begun = begun;
    }

    pub(super) fn half_close(&mut self, local: &mut Local) {
        if !std::mem::replace(&mut self.signals.is_half_closed, true)
            && self.awaited() == Awaited::AfterHalfClose
        {
            self.restart_timeout(local);
        }
    }

    pub(super) fn record(&mut self, signal: Signal) {
        match (signal, &mut self.attempt) {
            (Signal::Ready(ready), Some(attempt)) => {
                if let Some(server) = attempt.http1() {
                    server.mark_ready(ready);
                }
            }
            (Signal::Ready(ready), None) => {
                self.signals.ready = Some(ready.with(self.signals.ready.unwrap_or_default()));
            }
            (Signal::Timeout, _) => self.signals.has_timed_out = true,
            (Signal::ServerDown, _) => self.signals.is_server_down = true,
            (Signal::Wake, _) => {}
        }
    }

    pub(super) fn unsent(&mut self) -> usize {
        let pending = self.attempt.as_mut().map_or(0, |attempt| attempt.transport().pending());
        self.outgoing.unsent_data().len() + pending
    }

    pub(super) fn has_lease_of(&self, server: &Arc<ServerState>) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| Arc::ptr_eq(attempt.lease.server(), server))
    }

    pub(super) fn in_flight(&self) -> Option<InFlight<'_>> {
        let service = &self.route.as_ref()?.service;
        let position = match (&self.state, &self.attempt) {
            (_, Some(attempt)) => Some(attempt.position),
            (State::Selecting, None) => self.selection.server(),
            _ => return None,
        };
        let server = position.and_then(|position| service.servers.get(position));
        Some(InFlight { connection: self.owner.connection, service, server })
    }

    /// The phase in which the exchange would end now.
    pub(super) fn phase(&self) -> Phase {
        match self.state {
            State::Routing { .. } | State::Failing(_) => Phase::Request,
            State::Selecting if self.selection.stage() == Some(Stage::Queued) => Phase::Queue,
            State::Selecting => Phase::Connect,
            State::Transferring if !self.responder.has_begun() => Phase::Response,
            State::Transferring | State::Responding(_) | State::Ended(_) => Phase::Data,
        }
    }

    pub(super) fn advance(
        &mut self,
        sink: &mut impl ResponseSink,
        client: &mut Client,
        buffers: &mut Buffers,
        local: &mut Local,
    ) -> Progress {
        // Each step returns `None` after it has entered another state.
        loop {
            let max_body = self.route.as_ref().and_then(|route| route.max_body);
            if max_body.is_some_and(|max| self.outgoing.received() > max) {
                self.fail(BODY_TOO_LARGE, End::new(By::Proxy, Phase::Request), local);
            }
            let progress = match self.state {
                State::Routing { is_resumed } => self.route(is_resumed, sink, client, local),
                State::Selecting => self.select(client, local),
                State::Transferring => self.transfer(sink, client, buffers, local),
                State::Failing(fault) => self.begin_error(fault, sink, client, local),
                State::Responding(_) => self.continue_own_response(sink),
                State::Ended(progress) => {
                    // In HTTP/1 a truncated response ends the connection.
                    if let (Progress::Truncated, false, Some(end)) =
                        (progress, self.owner.is_http2, self.trace.end)
                    {
                        client.lifecycle.blame(end.by, end.phase);
                    }
                    Some(progress)
                }
            };
            if let Some(progress) = progress {
                return progress;
            }
        }
    }

    fn route(
        &mut self,
        is_resumed: bool,
        sink: &mut impl ResponseSink,
        client: &mut Client,
        local: &mut Local,
    ) -> Option<Progress> {
        if self.owner.is_http2 && self.facts.authenticates_connection {
            self.trace.end = Some(End::new(By::Proxy, Phase::Request));
            self.state = State::Ended(Progress::NeedsHttp1);
            return None;
        }
        local.requests.follow_plan();
        let request = ParsedRequest { head: &self.head, facts: self.facts };
        let (connection, head, responder) =
            (self.owner.connection, &mut self.outgoing.head, &mut self.responder);
        let routing = Routing { request, connection, is_resumed, head, responder };
        let (route, verdict) = local.requests.router.route(routing, client, &local.worker, local.now);
        let route = &*self.route.insert(route);
        match verdict {
            Verdict::Forward { hash, is_rate_limited } => {
                self.selection.begin(
                    route,
                    request.lines(),
                    (hash, is_rate_limited),
                    (connection, &*client),
                    local,
                );
                self.connect(client, local);
            }
            Verdict::Respond { body, reason } => {
                let by = if reason.is_empty() { By::LocalResponse } else { By::Proxy };
                self.trace.end = Some(End::new(by, Phase::Request));
                let to = Addressee { route, is_head: self.facts.is_head, unix: local.worker.clock.unix() };
                let response = OwnResponse::begin(body, reason, to, &mut self.responder, sink);
                self.state = State::Responding(response);
                self.count_status(local);
            }
            Verdict::Refuse(fault) => self.fail(fault, End::new(By::Proxy, Phase::Request), local),
            Verdict::Wait => {
                self.state = State::Routing { is_resumed: true };
                local.requests.sleeping.insert(self.key);
                return Some(Progress::Pending);
            }
        }
        None
    }

    fn connect(&mut self, client: &Client, local: &mut Local) {
        self.drive_upstream(client, local, |upstream, downstream, local| {
            Some(upstream.connect(downstream, local))
        });
    }

    fn select(&mut self, client: &Client, local: &mut Local) -> Option<Progress> {
        if let Some(ready) = self.signals.ready.take() {
            self.drive_upstream(client, local, |upstream, downstream, local| {
                Some(upstream.on_event(ready, downstream, local))
            });
        } else if std::mem::take(&mut self.signals.has_timed_out) {
            if self.selection.is_waiting() {
                self.follow_plan(local);
            }
            self.drive_upstream(client, local, |upstream, downstream, local| {
                Some(upstream.on_timeout(downstream, local))
            });
        } else if self.selection.is_waiting() && client.stream.socket.ready().any(Ready::READ_CLOSED) {
            self.truncate(End::new(By::Client, self.phase()), local);
        } else {
            return Some(Progress::Pending);
        }
        None
    }

    pub(super) fn try_dequeue(&mut self, client: &Client, local: &mut Local) -> bool {
        self.follow_plan(local);
        self.drive_upstream(client, local, Upstream::try_dequeue)
    }

    /// Continues with the servers of the newest plan. Only allowed while the exchange has none.
    fn follow_plan(&mut self, local: &mut Local) {
        local.requests.follow_plan();
        if let Some(route) = &mut self.route {
            self.selection.follow(local.requests.router.plan(), route, &mut self.trace.server);
        }
    }

    /// Calls the upstream, and enters the state that its result leads to. Returns false if there is no result.
    fn drive_upstream(
        &mut self,
        client: &Client,
        local: &mut Local,
        call: impl FnOnce(&mut Upstream, &mut Downstream<'_>, &mut Local) -> Option<upstream::Progress>,
    ) -> bool {
        let Some(route) = &self.route else { return false };
        let request = Request {
            exchange: self.key,
            client: self.owner.connection,
            facts: self.facts,
            is_repeatable: self.may_retry(),
            is_upload: !self.facts.is_grpc && !self.outgoing.is_short(self.facts.body),
            route,
        };
        let Some(progress) = self.selection.drive(&request, client, local, call) else { return false };
        self.trace.retries = self.selection.reselections();
        self.state = State::Selecting;
        if !self.selection.is_waiting() && !matches!(progress, upstream::Progress::Unavailable(_)) {
            self.trace.selected.get_or_insert(local.now);
        }
        match progress {
            upstream::Progress::Pending => {}
            upstream::Progress::Connected(connection) => {
                let attempt = Attempt::on_new(connection, &request, local);
                self.attach(attempt, local);
            }
            upstream::Progress::Pooled { connection, lease, position } => {
                let attempt = Attempt::on_pooled(connection, lease, position, &request, local);
                self.attach(attempt, local);
            }
            upstream::Progress::Unavailable(unavailable) => {
                let (fault, end) = self.selection.refuse(&unavailable, &route.service, client, local);
                self.refuse(fault, end, local);
            }
            upstream::Progress::ClientGone => self.truncate(End::new(By::Client, Phase::Queue), local),
        }
        true
    }

    fn attach(&mut self, attempt: Option<Attempt>, local: &mut Local) {
        let Some(attempt) = attempt else {
            return self.fail(NO_SERVER, End::new(By::Exhausted, Phase::Connect), local);
        };
        (self.trace.server, self.trace.connected) = (Some(attempt.position as u32), Some(local.now));
        self.signals = Signals { is_half_closed: self.signals.is_half_closed, ..Signals::default() };
        if self.selection.is_bound_to(attempt.position) {
            attempt.lease.server().bound_request.set_coarsely(local.now);
        }
        self.attempt = Some(attempt);
        self.state = State::Transferring;
        self.restart_timeout(local);
    }

    /// Handles a request that no server takes.
    fn refuse(&mut self, fault: Fault, end: End, local: &mut Local) {
        let is_outdated = self.service().is_some_and(|it| it.state.is_outdated.load(Ordering::Relaxed));
        // A client that retries reaches the process that has taken over. It would not retry after status 503.
        if is_outdated && fault.status == NO_SERVER.status {
            self.truncate(end, local);
            self.state = State::Ended(Progress::Unprocessed);
        } else {
            self.fail(fault, end, local);
        }
    }

    fn transfer(
        &mut self,
        sink: &mut impl ResponseSink,
        client: &Client,
        buffers: &mut Buffers,
        local: &mut Local,
    ) -> Option<Progress> {
        if std::mem::take(&mut self.signals.is_server_down) {
            self.on_broken(Broken::Closed, By::ServerDown, client, local);
            return None;
        }
        let before = (self.sent_bytes_of_client(), self.responder.bytes, self.unsent());
        // An HTTP/2 session writes between two advances, so `before` does not show that the server has taken data.
        let has_drained = before.2 < self.backlog;
        let had_begun = self.responder.has_begun();
        let result = self.move_bytes(sink, client, buffers, local);
        self.backlog = self.unsent();
        let has_moved =
            has_drained || before != (self.sent_bytes_of_client(), self.responder.bytes, self.backlog);
        if let Some(attempt) = &self.attempt {
            let shard = attempt.lease.server().shard(local.worker.index);
            shard.count_bytes(self.sent_bytes_of_client() - before.0, self.responder.bytes - before.1);
        }
        if self.responder.has_begun() && !had_begun {
            self.on_response_head(local);
            self.observe(Observation::Response(self.responder.status), client, local);
        } else if self.signals.is_half_closed {
            self.observe_departure(client, local);
        }
        let has_timed_out = std::mem::take(&mut self.signals.has_timed_out);
        match result {
            _ if self.responder.is_complete => self.complete(buffers, local),
            Ok(_) if self.responder.status == 101 => {
                local.requests.timeouts.set(self.key.index(), None);
                self.state = State::Ended(Progress::Upgraded);
            }
            Err(broken @ Broken::Untranslatable) => {
                let fault = Fault { status: 400, reason: broken.reason() };
                self.fail(fault, End::new(By::Proxy, Phase::Request), local);
            }
            Err(broken) => self.on_broken(broken, By::Server, client, local),
            // The driver has the timeout for a client that does not read.
            Ok(_) if has_timed_out && !has_moved && sink.capacity() > 0 => self.on_timeout(client, local),
            Ok(has_more) => {
                if has_moved || has_timed_out {
                    self.restart_timeout(local);
                }
                return Some(if has_more { Progress::Again } else { Progress::Pending });
            }
        }
        None
    }

    fn sent_bytes_of_client(&self) -> u64 {
        self.outgoing.sent_bytes_of_client(self.head.len())
    }

    /// Sends and receives once. Returns whether the server may have more.
    fn move_bytes(
        &mut self,
        sink: &mut impl ResponseSink,
        client: &Client,
        buffers: &mut Buffers,
        local: &mut Local,
    ) -> Result<bool, Broken> {
        let (Some(route), Some(attempt)) = (&self.route, &mut self.attempt) else {
            return Err(Broken::Closed);
        };
        self.outgoing.filter_trailers(|name| route.removes_trailer(name), &mut buffers.edited);
        attempt.transport().send(&mut self.outgoing, buffers, local)?;
        if self.outgoing.has_discarded() && attempt.transport().pending() > 0 {
            // The transport has its own copy, and the server may take long.
            self.outgoing.shrink();
        }
        if let Some(server) = attempt.http1().filter(|_| self.signals.is_half_closed) {
            server.half_close(buffers);
        }
        let is_pinned = attempt.http1().is_some_and(|server| server.is_pinned());
        let token = &route.service.servers[attempt.position].cookie;
        let binds = self.selection.cookie.as_ref() != Some(token)
            && route.service.role(attempt.position) == Role::Regular;
        let context = Context {
            logged_by: route.logged_http(),
            cookie: route.http().and_then(|http| http.cookie.as_deref()).filter(|_| binds).zip(Some(token)),
            request: ParsedRequest { head: &self.head, facts: self.facts }.lines(),
            is_https: client.stream.tls().is_some(),
            is_pinned,
        };
        let (limit, responder) = (sink.capacity(), &mut self.responder);
        if limit == 0 {
            return Ok(false);
        }
        attempt
            .transport()
            .receive(limit, buffers, local, &mut |part| responder.forward(part, &context, sink))
    }

    fn on_response_head(&mut self, local: &Local) {
        self.trace.responded = Some(local.now);
        if let (Some(service), Some(connected)) = (self.service(), self.trace.connected) {
            let (waited, worker) = (local.now.since(connected), local.worker.index);
            service.state.shard(worker).first_byte.add(waited);
            if let Some(attempt) = &self.attempt {
                attempt.lease.server().shard(worker).count_first_byte(waited);
            }
        }
        self.count_status(local);
    }

    fn observe(&mut self, observation: Observation, client: &Client, local: &Local) {
        if let (Some(route), Some(attempt)) = (&self.route, &self.attempt) {
            let lifecycle = &mut self.selection.lifecycle;
            results::record(observation, &route.service, attempt.position, client.peer, lifecycle, local);
        }
    }

    /// Records that the client has left, if it was waiting for a response. A gRPC stream may rightly have none.
    fn observe_departure(&mut self, client: &Client, local: &Local) {
        let is_waiting = self.outgoing.has_ended() && !self.responder.has_begun() && !self.facts.is_grpc;
        if let Some(since) = self.trace.connected.filter(|_| is_waiting) {
            self.observe(Observation::ClientLeft(local.now.since(since)), client, local);
        }
    }

    fn awaited(&mut self) -> Awaited {
        let is_sent = self.unsent() == 0;
        let hides_half_close = self.signals.is_half_closed
            && self.attempt.as_mut().is_some_and(|attempt| attempt.http1().is_none());
        let awaits_continue =
            self.facts.expects_continue && !self.responder.has_interim && self.outgoing.received() == 0;
        if hides_half_close && is_sent {
            Awaited::AfterHalfClose
        } else if self.responder.has_begun() {
            Awaited::Data
        } else if self.outgoing.has_ended() || awaits_continue || !is_sent {
            Awaited::ResponseHead
        } else {
            Awaited::RequestBody
        }
    }

    /// The longest time without progress.
    fn timeout(&mut self) -> Option<Duration> {
        self.awaited().timeout(&self.facts, &self.route.as_ref()?.service.settings)
    }

    /// A machine that has lost power or its link does not close its pooled connections. So a reused one has to
    /// acknowledge the request within `connect_timeout`, as a new one has to accept the connect.
    fn restart_timeout(&mut self, local: &mut Local) {
        let mut timeout = self.timeout();
        if let (Some(route), Some(attempt)) = (&self.route, &mut self.attempt) {
            let connect_timeout = route.service.settings.connect_timeout;
            let is_checked = attempt.unconfirmed_since.is_some()
                && self.responder.bytes == 0
                && timeout.is_none_or(|timeout| timeout > connect_timeout);
            attempt.unconfirmed_since = is_checked.then_some(local.now);
            timeout = if is_checked { Some(connect_timeout) } else { timeout };
        }
        local.requests.timeouts.set(self.key.index(), timeout);
    }

    fn on_timeout(&mut self, client: &Client, local: &mut Local) {
        if let Some(attempt) = &mut self.attempt
            && let Some(since) = attempt.unconfirmed_since.take()
        {
            if attempt.transport().is_unreachable(self.outgoing.sent_bytes(), local) {
                // An idle close does not look like this, so the server gets no second chance.
                attempt.is_reused = false;
                return self.on_broken(Broken::Closed, By::ServerTimeout, client, local);
            }
            let rest = self.timeout().map(|timeout| timeout.saturating_sub(local.now.since(since)));
            return local.requests.timeouts.set(self.key.index(), rest);
        }
        let phase = self.phase();
        match self.awaited() {
            Awaited::RequestBody => self.fail(BODY_TIMEOUT, End::new(By::ClientTimeout, Phase::Data), local),
            Awaited::ResponseHead => self.on_response_timeout(client, local),
            Awaited::Data => self.fail(RESPONSE_TIMEOUT, End::new(By::ServerTimeout, phase), local),
            Awaited::AfterHalfClose => self.truncate(End::new(By::Client, phase), local),
        }
    }

    /// Only a timeout that ejects its server is retried: a request that is slow everywhere must not double the load.
    fn on_response_timeout(&mut self, client: &Client, local: &mut Local) {
        self.observe(Observation::Failure(RequestFailure::Timeout), client, local);
        let may_retry = self.may_retry() && !self.responder.has_interim && !self.signals.is_half_closed;
        if let (Some(route), Some(attempt)) = (&self.route, &mut self.attempt)
            && may_retry
            && results::leaves_rotation(&route.service, attempt.position, local.now)
            && self.outgoing.rewind()
        {
            attempt.is_reused = false;
            return self.retry(Broken::Closed, client, local);
        }
        self.fail(RESPONSE_TIMEOUT, End::new(By::ServerTimeout, Phase::Response), local);
    }

    fn complete(&mut self, buffers: &mut Buffers, local: &mut Local) {
        if let (Some(route), Some(attempt)) = (&self.route, self.attempt.take()) {
            attempt.release(self.owner, route, buffers, local);
        }
        self.trace.end = Some(End::NORMAL);
        self.state = State::Ended(Progress::Complete);
    }

    fn may_retry(&self) -> bool {
        let http = self.route.as_ref().and_then(Route::http);
        self.selection.retries.allows_processed(http, &self.facts, &self.outgoing)
    }

    /// Retries the request if that is safe, and fails it otherwise. The server is not blacklisted: one request must not
    /// take out every server that it reaches.
    fn on_broken(&mut self, broken: Broken, by: By, client: &Client, local: &mut Local) {
        let phase = self.phase();
        if self.signals.is_half_closed && by == By::Server && !matches!(broken, Broken::Invalid(_)) {
            return self.truncate(End::new(By::Client, phase), local);
        }
        let may_be_idle_close =
            broken == Broken::Closed && self.attempt.as_ref().is_some_and(|it| it.is_reused);
        if by != By::ServerDown
            && broken != Broken::Unprocessed
            && !may_be_idle_close
            && !self.responder.has_begun()
        {
            let failure =
                if by == By::ServerTimeout { RequestFailure::Timeout } else { RequestFailure::Closed };
            self.observe(Observation::Failure(failure), client, local);
        }
        let has_status = self.responder.has_begun() || self.responder.has_interim;
        let is_safe = broken == Broken::Unprocessed || broken == Broken::Closed && self.may_retry();
        if is_safe && !has_status && self.selection.retries.has_more() && self.outgoing.rewind() {
            return self.retry(broken, client, local);
        }
        let reason = match by {
            By::ServerDown => "the server is down",
            By::ServerTimeout => "the server is unreachable",
            _ => broken.reason(),
        };
        if let (Some(service), Some(attempt)) = (self.service(), &self.attempt) {
            events::request_failed(
                service,
                &service.servers[attempt.position],
                &local.worker,
                local.now,
                reason,
            );
        }
        self.fail(Fault { status: 502, reason }, End::new(by, phase), local);
    }

    fn retry(&mut self, broken: Broken, client: &Client, local: &mut Local) {
        let was_reused = self.attempt.as_ref().is_some_and(|attempt| attempt.is_reused);
        self.abort_attempt(local);
        self.follow_plan(local);
        let is_probe = self.route.as_ref().zip(self.trace.server).is_some_and(|(route, failed)| {
            self.selection.prepare_retry(&route.service, failed as usize, was_reused, local.now)
        });
        self.selection.retries.record(broken == Broken::Closed && !is_probe);
        self.connect(client, local);
    }

    /// Ends the exchange with an error response, or truncates a response that has begun.
    pub(super) fn fail(&mut self, fault: Fault, end: End, local: &mut Local) {
        if matches!(self.state, State::Routing { .. } | State::Selecting | State::Transferring) {
            // The client has got another status, but the server has failed all the same.
            if let Some(attempt) = self
                .attempt
                .as_ref()
                .filter(|_| self.responder.has_begun() && fault.status >= 500 && end.by != By::Proxy)
            {
                attempt.lease.server().shard(local.worker.index).responses.count(fault.status);
            }
            self.truncate(end, local);
            if !self.responder.has_begun() {
                self.state = State::Failing(fault);
            }
        }
    }

    fn truncate(&mut self, end: End, local: &mut Local) {
        self.trace.end = Some(end);
        self.release_server(local);
        self.state = State::Ended(Progress::Truncated);
    }

    fn release_server(&mut self, local: &mut Local) {
        if let Some(route) = &self.route {
            self.selection.cancel(&route.service, local);
        }
        self.abort_attempt(local);
        local.requests.timeouts.set(self.key.index(), None);
    }

    fn abort_attempt(&mut self, local: &mut Local) {
        if let Some(attempt) = self.attempt.take() {
            attempt.abort(&mut local.requests.pool);
        }
    }

    fn begin_error(
        &mut self,
        fault: Fault,
        sink: &mut impl ResponseSink,
        client: &Client,
        local: &Local,
    ) -> Option<Progress> {
        let route = self.route.get_or_insert_with(|| {
            let site = local.requests.site_of(self.owner.connection).unwrap_or(&client.service);
            events::client_refused(site, &local.worker, local.now, client.peer, fault.reason);
            Route::unknown(site)
        });
        // The address may have moved because this node has lost its servers, so the client must not wait for its turn.
        if (502..=504).contains(&fault.status) && local.reconnects.applies_to(client) {
            self.responder.reuse = ClientReuse::Forbidden;
        }
        let to = Addressee { route, is_head: self.facts.is_head, unix: local.worker.clock.unix() };
        self.state = State::Responding(OwnResponse::begin_error(fault, to, &mut self.responder, sink));
        self.count_status(local);
        None
    }

    fn continue_own_response(&mut self, sink: &mut impl ResponseSink) -> Option<Progress> {
        let State::Responding(response) = &mut self.state else { return None };
        let progress = response.advance(&mut self.responder, sink);
        if progress == Progress::Complete {
            self.state = State::Ended(progress);
        }
        Some(progress)
    }

    /// Counts the status that the client gets. The proxy's own 502 and 504 count for the server that has caused them.
    fn count_status(&self, local: &Local) {
        let (status, worker) = (self.responder.status, local.worker.index);
        let Some(route) = &self.route else { return };
        route.site.state.shard(worker).responses.count(status);
        if route.has_other_service() {
            route.site.state.shard(worker).delegated.count(status);
            route.service.state.shard(worker).responses.count(status);
        }
        let is_of_server = self.trace.responded.is_some() || matches!(status, 502 | 504);
        let position = self.trace.server.filter(|_| is_of_server);
        if let Some(server) = position.and_then(|position| route.service.servers.get(position as usize)) {
            server.state.shard(worker).responses.count(status);
        }
    }

    /// Hands the server's connection over to the client's relay.
    pub(super) fn take_tunnel(&mut self, client: &mut Client, local: &mut Local) -> Option<ServerConnection> {
        self.tunnel_bytes = (client.bytes_in, client.bytes_out);
        let service = &self.route.as_ref()?.service;
        let server = self.attempt.take()?.into_tunnel(self.owner.connection, service, local)?;
        client.service = Arc::clone(service);
        Some(server)
    }

    /// Records the bytes of the tunnel, at its end.
    pub(super) fn count_tunnel(&mut self, client: &Client) {
        self.tunnel_bytes = (client.bytes_in - self.tunnel_bytes.0, client.bytes_out - self.tunnel_bytes.1);
    }

    /// Releases everything but the buffers, and logs the request. `end` counts if it has not ended by itself.
    pub(super) fn finish(&mut self, end: End, client: &Client, local: &mut Local) {
        if self.trace.end.get_or_insert(end).by == By::Client {
            self.observe_departure(client, local);
        }
        self.release_server(local);
        local.head_budget.charge(&mut self.charged, 0);
        let route = self.route.take();
        let (logged_by, service) = match &route {
            Some(route) => (route.logger(), &route.service),
            None => (Some(&client.service).filter(|service| service.is_logged), &client.service),
        };
        if let Some(logged_by) = logged_by {
            let finished = Finished {
                owner: self.owner,
                logged_by,
                service,
                head: &self.head,
                response_headers: &self.responder.logged,
                status: self.responder.status,
                from_client: self.head.len() as u64 + self.outgoing.received() + self.tunnel_bytes.0,
                to_client: self.responder.bytes + self.tunnel_bytes.1,
            };
            self.trace.log(&finished, client, &mut self.outgoing.head, local);
        }
        self.state = State::Ended(Progress::Truncated);
        let (head, outgoing, responder) = self.take_buffers();
        (self.head, self.outgoing, self.responder) = (recycle(head), outgoing.recycle(), responder.recycle());
    }
}
