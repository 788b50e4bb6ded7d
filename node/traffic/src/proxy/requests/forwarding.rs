//! The stage in which a request goes to a server, and its response comes back.
//!
//! ```text
//!              +------- a retry -------+
//!              v                       |
//! Idle --> Selecting --> Transferring -+--> Ended
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cygnet_config::model::Http;

use super::attempt::{Attempt, Request};
use super::awaited::{Awaited, BODY_TIMED_OUT};
use super::client::ClientFacts;
use super::handle::{InFlight, Signal};
use super::outcome;
use super::responder::{Context, Discarded};
use super::route::{Criteria, Route};
use super::selection::Selection;
use super::sink::{ClientReuse, Progress, ResponseSink};
use super::transaction::{Signals, Step, Transaction};
use super::transport::{Broken, Transport};
use crate::ending::{By, End, Phase};
use crate::http::message::ParsedRequest;
use crate::http::message::cookie::SetCookie;
use crate::http::{Fault, NO_SERVER};
use crate::outcome::Outcome;
use crate::plan::{Plan, RequestFailure, RequestKey, Role, ServerState};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::pool::Pool;
use crate::proxy::reporting::events;
use crate::proxy::reporting::stage::Stage;
use crate::proxy::upstream::downstream::Downstream;
use crate::proxy::upstream::results::{self, Observation};
use crate::proxy::upstream::{self, Upstream};
use crate::proxy::worker_local::WorkerLocal;

const RESPONSE_TIMEOUT: Fault = Fault { status: 504, reason: "the server did not respond in time" };
pub(super) const FILE_NOT_SENT: Fault =
    Fault { status: 502, reason: "the server has named a file instead of sending its content" };
/// The first read of a response whose body may be spliced. A longer one would copy the body as well.
const FIRST_READ: usize = 8 * 1024;

#[derive(Default)]
pub(super) struct Forwarding {
    state: State,
    selection: Selection,
    attempt: Option<Attempt>,
    /// The bytes of the request that were unsent after the last transfer.
    backlog: usize,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// A server is being selected, waited for or connected to.
    Selecting,
    Transferring,
    Ended(Step),
}

impl Forwarding {
    /// Selects a server for a routed request.
    pub(super) fn begin(
        &mut self,
        tx: &mut Transaction,
        criteria: Criteria,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) {
        if let Some(route) = &tx.route {
            self.selection.begin(route, tx.request(), criteria, tx.owner.connection, client, local);
            self.connect(tx, client, local);
        }
    }

    pub(super) fn advance(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        client: &impl ClientFacts,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Step {
        // Each state returns `None` after it has entered another one.
        loop {
            let progress = match self.state {
                State::Idle => return Step::Fail(NO_SERVER),
                State::Selecting => self.select(tx, client, local),
                State::Transferring => self.transfer(tx, sink, client, buffers, local),
                State::Ended(step) => return step,
            };
            if let Some(progress) = progress {
                return Step::Yield(progress);
            }
        }
    }

    /// Whether a server has taken all of the request so far.
    pub(super) fn wants_body(&mut self, tx: &Transaction) -> bool {
        matches!(self.state, State::Transferring) && self.unsent(tx) == 0
    }

    /// Whether the next part of the body may bypass the request's buffer.
    pub(super) fn takes_spliced(&mut self, tx: &Transaction) -> bool {
        self.wants_body(tx)
            && !tx.outgoing.is_kept(tx.facts.body)
            && self.attempt.as_mut().is_some_and(|attempt| attempt.transport().takes_spliced())
    }

    /// The attempt whose server has switched protocols.
    pub(super) fn take_attempt(&mut self) -> Option<Attempt> {
        self.attempt.take()
    }

    pub(super) fn half_close(&mut self, tx: &mut Transaction, local: &mut WorkerLocal) {
        if !std::mem::replace(&mut tx.signals.is_half_closed, true)
            && self.awaited(tx) == Awaited::AfterHalfClose
        {
            self.restart_timeout(tx, local);
        }
    }

    pub(super) fn record(&mut self, tx: &mut Transaction, signal: Signal) {
        match (signal, &mut self.attempt) {
            (Signal::Ready(ready), Some(attempt)) => attempt.transport().on_ready(ready),
            (Signal::Ready(ready), None) => {
                tx.signals.ready = Some(ready.with(tx.signals.ready.unwrap_or_default()));
            }
            (Signal::Timeout, _) => tx.signals.has_timed_out = true,
            (Signal::ServerDown, _) => tx.signals.is_server_down = true,
            (Signal::Wake, _) => {}
        }
    }

    pub(super) fn unsent(&mut self, tx: &Transaction) -> usize {
        let pending = self.attempt.as_mut().map_or(0, |attempt| attempt.transport().pending());
        tx.outgoing.unsent_length() + pending
    }

    pub(super) fn start_keepalive(&mut self, tx: &Transaction) {
        if let (Some(service), Some(attempt)) = (tx.service(), &mut self.attempt) {
            attempt.start_keepalive(service);
        }
    }

    pub(super) fn response_memory(&mut self) -> usize {
        self.attempt.as_mut().map_or(0, |attempt| attempt.transport().unread_memory())
    }

    pub(super) fn has_lease_of(&self, server: &Arc<ServerState>) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| Arc::ptr_eq(attempt.lease.server(), server))
    }

    /// Why `plan` no longer accepts the certificate of the request's server.
    pub(super) fn server_refusal(&self, tx: &Transaction, plan: &Plan, pool: &Pool) -> Option<&'static str> {
        let attempt = self.attempt.as_ref()?;
        plan.server_refusal(tx.service()?, attempt.position, attempt.tls(pool)?)
    }

    pub(super) fn in_flight<'t>(&self, tx: &'t Transaction) -> Option<InFlight<'t>> {
        let service = &tx.route.as_ref()?.service;
        let position = match (&self.state, &self.attempt) {
            (_, Some(attempt)) => Some(attempt.position),
            (State::Selecting, None) => self.selection.server(),
            _ => return None,
        };
        let server = position.and_then(|position| service.servers.get(position));
        Some(InFlight { connection: tx.owner.connection, service, server })
    }

    /// The phase in which the exchange would end now.
    pub(super) fn phase(&self, tx: &Transaction) -> Phase {
        match self.state {
            State::Idle | State::Ended(Step::Fail(_)) => Phase::Request,
            State::Selecting if self.selection.stage() == Some(Stage::Queued) => Phase::Queue,
            State::Selecting => Phase::Connect,
            State::Transferring if !tx.responder.has_begun() => Phase::Response,
            State::Transferring | State::Ended(_) => Phase::Data,
        }
    }

    fn connect(&mut self, tx: &mut Transaction, client: &impl ClientFacts, local: &mut WorkerLocal) {
        self.drive_upstream(tx, client, local, |upstream, downstream, local| {
            Some(upstream.connect(downstream, local))
        });
    }

    fn select(
        &mut self,
        tx: &mut Transaction,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) -> Option<Progress> {
        if let Some(ready) = tx.signals.ready.take() {
            self.drive_upstream(tx, client, local, |upstream, downstream, local| {
                Some(upstream.on_event(ready, downstream, local))
            });
        } else if std::mem::take(&mut tx.signals.has_timed_out) {
            if self.selection.is_waiting() {
                self.follow_plan(tx, local);
            }
            self.drive_upstream(tx, client, local, |upstream, downstream, local| {
                Some(upstream.on_timeout(downstream, local))
            });
        } else if self.selection.is_waiting() && client.has_closed() {
            self.truncate(tx, End::new(By::Client, self.phase(tx)), local);
        } else {
            return Some(Progress::Pending);
        }
        None
    }

    pub(super) fn try_dequeue(
        &mut self,
        tx: &mut Transaction,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) -> bool {
        self.follow_plan(tx, local);
        self.drive_upstream(tx, client, local, Upstream::try_dequeue)
    }

    /// Continues with the servers of the newest plan. Only allowed while the exchange has none.
    fn follow_plan(&mut self, tx: &mut Transaction, local: &mut WorkerLocal) {
        local.requests.follow_plan();
        if let Some(route) = &mut tx.route {
            self.selection.follow(local.requests.plan(), route, &mut tx.trace.server);
        }
    }

    /// Calls the upstream, and enters the state that its result leads to. Returns false if there is no result.
    fn drive_upstream(
        &mut self,
        tx: &mut Transaction,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
        call: impl FnOnce(&mut Upstream, &mut Downstream<'_>, &mut WorkerLocal) -> Option<upstream::Progress>,
    ) -> bool {
        let Some(route) = &tx.route else { return false };
        let request = Request {
            exchange: tx.key,
            client: tx.owner.connection,
            is_multiplexed: tx.owner.version.is_multiplexed(),
            facts: tx.facts,
            is_repeatable: self.may_retry(tx),
            is_upload: !tx.facts.is_grpc && !tx.outgoing.is_short(tx.facts.body),
            route,
        };
        let Some(progress) = self.selection.drive(&request, client, local, call) else { return false };
        tx.trace.retries = self.selection.reselections();
        self.state = State::Selecting;
        if !self.selection.is_waiting() && !matches!(progress, upstream::Progress::Unavailable(_)) {
            tx.trace.selected.get_or_insert(local.now);
        }
        match progress {
            upstream::Progress::Pending => {}
            upstream::Progress::Connected(connection) => {
                let attempt = Attempt::on_new(connection, &request, local);
                self.attach(tx, attempt, local);
            }
            upstream::Progress::Pooled { connection, lease, position } => {
                let attempt = Attempt::on_pooled(connection, lease, position, &request, local);
                self.attach(tx, attempt, local);
            }
            upstream::Progress::Unavailable(unavailable) => {
                let (fault, end, outcome) = self.selection.refuse(&unavailable, route, local);
                tx.outcome = Some(outcome);
                tx.unavailable = Some(Box::new(unavailable));
                self.refuse(tx, fault, end, local);
            }
            upstream::Progress::ClientGone => self.truncate(tx, End::new(By::Client, Phase::Queue), local),
        }
        true
    }

    fn attach(&mut self, tx: &mut Transaction, attempt: Option<Attempt>, local: &mut WorkerLocal) {
        let Some(attempt) = attempt else {
            return self.fail(tx, NO_SERVER, End::new(By::Exhausted, Phase::Connect), local);
        };
        tx.trace.server = Some(attempt.position as u32);
        tx.trace.connected = Some(local.now);
        tx.signals = Signals { is_half_closed: tx.signals.is_half_closed, ..Signals::default() };
        if self.selection.is_bound_to(attempt.position) {
            attempt.lease.server().bound_request.set_coarsely(local.now);
        }
        debug_assert!(self.attempt.is_none(), "an attempt ends before the next begins");
        self.attempt = Some(attempt);
        self.state = State::Transferring;
        self.restart_timeout(tx, local);
    }

    /// Handles a request that no server takes.
    fn refuse(&mut self, tx: &mut Transaction, fault: Fault, end: End, local: &mut WorkerLocal) {
        let is_outdated = tx.service().is_some_and(|it| it.state.is_outdated.load(Ordering::Relaxed));
        // A client that retries reaches the process that has taken over. It would not retry after status 503.
        if is_outdated && fault.status == NO_SERVER.status {
            self.truncate(tx, end, local);
            self.state = State::Ended(Step::End(Progress::Unprocessed));
        } else {
            self.fail(tx, fault, end, local);
        }
    }

    fn transfer(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        client: &impl ClientFacts,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Option<Progress> {
        if std::mem::take(&mut tx.signals.is_server_down) {
            self.on_broken(tx, Broken::Closed, By::ServerDown, client, local);
            return None;
        }
        let before = (tx.sent_bytes_of_client(), tx.responder.bytes, self.unsent(tx));
        // An HTTP/2 session writes between two advances, so `before` does not show that the server has taken data.
        let has_drained = before.2 < self.backlog;
        let had_begun = tx.responder.has_begun();
        let result = self.move_bytes(tx, sink, buffers, local);
        self.log_script(tx, local);
        self.backlog = self.unsent(tx);
        let has_moved =
            has_drained || before != (tx.sent_bytes_of_client(), tx.responder.bytes, self.backlog);
        if let Some(attempt) = &self.attempt {
            let shard = attempt.lease.server().shard(local.worker.index);
            shard.count_bytes(tx.sent_bytes_of_client() - before.0, tx.responder.bytes - before.1);
        }
        if let Some(response) = tx.responder.discarded.take() {
            if tx.responder.download.is_some() {
                self.hand_over_to_file(tx, response, buffers, local);
            } else {
                self.retry_after_status(tx, response, client, buffers, local);
            }
            return None;
        }
        if tx.responder.has_begun() && !had_begun {
            self.record_first_byte(tx, local);
            tx.count_status(local);
            let observation = match (is_judged_by_body(tx), tx.responder.is_open_ended) {
                (true, true) => Observation::StreamHead,
                (true, false) => Observation::Head,
                (false, _) => Observation::Response(tx.responder.status),
            };
            if self.observe(tx, observation, local) == Some(Outcome::Denied) {
                tx.outcome = Some(Outcome::Denied);
            }
            // A stream may last for days, and any end is normal for it.
            if tx.responder.is_open_ended {
                outcome::record(tx, client, local);
            }
        } else if tx.signals.is_half_closed {
            self.observe_departure(tx, client, local);
        }
        let has_timed_out = std::mem::take(&mut tx.signals.has_timed_out);
        let is_broken = result.is_err() || (has_timed_out && !has_moved);
        match result {
            _ if tx.responder.is_complete && (is_broken || !self.awaits_request(tx)) => {
                self.complete(tx, buffers, local);
            }
            Ok(_) if tx.responder.status == 101 => {
                local.requests.timeouts.set(tx.key.index(), None);
                self.state = State::Ended(Step::End(Progress::Upgraded));
            }
            Err(broken @ Broken::Untranslatable) => {
                let fault = Fault { status: 400, reason: broken.reason() };
                self.fail(tx, fault, End::new(By::Proxy, Phase::Request), local);
            }
            Err(broken) => self.on_broken(tx, broken, By::Server, client, local),
            // The driver has the timeout for a client that does not read.
            Ok(_) if has_timed_out && !has_moved && sink.capacity() > 0 => self.on_timeout(tx, client, local),
            Ok(has_more) => {
                if has_moved || has_timed_out {
                    self.restart_timeout(tx, local);
                }
                return Some(if has_more { Progress::Again } else { Progress::Pending });
            }
        }
        None
    }

    fn log_script(&mut self, tx: &Transaction, local: &WorkerLocal) {
        if let (Some(route), Some(attempt)) = (&tx.route, &mut self.attempt) {
            let position = attempt.position;
            attempt.transport().log_script(route, position, local.now);
        }
    }

    /// Whether the server has sent a challenge before the end of the request, and reads the rest.
    fn awaits_request(&mut self, tx: &Transaction) -> bool {
        tx.responder.reuse == ClientReuse::Needed
            && self.attempt.as_mut().is_some_and(|attempt| attempt.transport().awaits_request())
    }

    /// Sends and receives once. Returns whether the server may have more.
    fn move_bytes(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Result<bool, Broken> {
        let (Some(route), Some(attempt)) = (&tx.route, &mut self.attempt) else {
            return Err(Broken::Closed);
        };
        tx.outgoing.filter_trailers(|name| route.removes_trailer(name), &mut buffers.edited);
        let position = attempt.position;
        let transport = attempt.transport();
        transport.send(&mut tx.outgoing, buffers, local)?;
        if tx.outgoing.has_discarded() && transport.pending() > 0 {
            // The transport has its own copy, and the server may take long.
            tx.outgoing.shrink();
        }
        if tx.signals.is_half_closed {
            transport.half_close(buffers);
        }
        let token = &route.service.servers[position].cookie;
        let binds = |http: &&Http| {
            http.cookie.is_some()
                && (http.cookie_prefix || self.selection.cookie.as_ref() != Some(token))
                && route.service.role(position) == Role::Regular
        };
        let request = ParsedRequest { head: &tx.head, facts: tx.facts };
        let with_cookie = route.http().filter(binds);
        let with_retry = route.http().filter(|http| {
            !http.retry_statuses.is_empty()
                && !tx.responder.has_begun()
                && self.selection.retries.allows_after_status(http, &tx.facts, &tx.outgoing)
                && self.selection.has_alternative(&route.service, position, local.now)
        });
        let context = Context {
            retry_statuses: with_retry.map(|http| http.retry_statuses.as_slice()).unwrap_or_default(),
            logged_by: route.logged_http(),
            cookie: with_cookie.map(|settings| SetCookie { settings, token, host: request.host() }),
            request: request.lines(),
            is_https: route.origin.is_https,
            is_pinned: transport.is_pinned(),
        };
        let limit = sink.capacity();
        if limit == 0 {
            return Ok(false);
        }
        let responder = &mut tx.responder;
        if transport.can_splice() && sink.pipe().is_some() {
            if !responder.has_begun() {
                let has_more = transport.receive(FIRST_READ, buffers, local, &mut |part| {
                    responder.forward(part, &context, sink);
                })?;
                if !has_more || responder.is_complete || responder.discarded.is_some() {
                    return Ok(has_more);
                }
            }
            if let Some(pipe) = sink.pipe()
                && let Some((filled, is_last)) = transport.splice(limit, &mut local.pipes)
            {
                responder.bytes += pipe.insert(filled).length() as u64;
                if is_last {
                    responder.send_end(b"", sink);
                }
                return Ok(true);
            }
        }
        transport.receive(limit, buffers, local, &mut |part| responder.forward(part, &context, sink))
    }

    fn record_first_byte(&self, tx: &mut Transaction, local: &WorkerLocal) {
        tx.trace.responded = Some(local.now);
        if let (Some(service), Some(connected)) = (tx.service(), tx.trace.connected) {
            let waited = local.now.since(connected);
            let worker = local.worker.index;
            service.state.shard(worker).first_byte.add(waited);
            if let Some(attempt) = &self.attempt {
                attempt.lease.server().shard(worker).count_first_byte(waited);
                if attempt.is_reused {
                    attempt.lease.server().set_keeps_connections(true);
                }
            }
        }
    }

    fn observe(
        &mut self,
        tx: &Transaction,
        observation: Observation,
        local: &WorkerLocal,
    ) -> Option<Outcome> {
        let attempt = self.attempt.as_ref()?;
        let route = tx.route.as_ref()?;
        if matches!(
            observation,
            Observation::Closed(_) | Observation::BrokenBody(_) | Observation::Failure(_)
        ) {
            let request = RequestKey::new(route.origin.client, tx.request().target());
            attempt.lease.server().passive.note_failed(request);
        }
        results::record(observation, &route.service, attempt.position, &mut self.selection.lifecycle, local)
    }

    /// Records that the client has left, if it was waiting for a response. A gRPC stream may rightly have none.
    pub(super) fn observe_departure(
        &mut self,
        tx: &mut Transaction,
        client: &impl ClientFacts,
        local: &WorkerLocal,
    ) {
        if !tx.outgoing.has_ended() || tx.responder.has_begun() || tx.facts.is_grpc {
            return;
        }
        let Some(since) = tx.trace.connected else { return };
        self.observe(tx, Observation::ClientLeft(local.now.since(since)), local);
        // After a half-close, a server that hangs keeps the request until its timeout.
        if self.selection.lifecycle.has_failed() {
            tx.outcome.get_or_insert(Outcome::Abandoned);
            outcome::record(tx, client, local);
        }
    }

    fn awaited(&mut self, tx: &Transaction) -> Awaited {
        let is_sent = self.unsent(tx) == 0;
        let hides_half_close = tx.signals.is_half_closed
            && self.attempt.as_mut().is_some_and(|attempt| !attempt.transport().can_half_close());
        let awaits_continue =
            tx.facts.expects_continue && !tx.responder.has_interim && tx.outgoing.received() == 0;
        if hides_half_close && is_sent {
            Awaited::AfterHalfClose
        } else if tx.responder.is_complete {
            Awaited::RequestBody
        } else if tx.responder.has_begun() {
            Awaited::Data
        } else if tx.outgoing.has_ended() || awaits_continue || !is_sent {
            Awaited::ResponseHead
        } else {
            Awaited::RequestBody
        }
    }

    /// The longest time without progress.
    fn timeout(&mut self, tx: &Transaction) -> Option<Duration> {
        let timeout = self.awaited(tx).timeout(&tx.facts, &tx.service()?.settings);
        timeout.into_iter().chain(tx.timeout_max).min()
    }

    /// A machine that has lost power or its link does not close its pooled connections. So a reused one has to
    /// acknowledge the request within `connect_timeout`, as a new one has to accept the connect.
    fn restart_timeout(&mut self, tx: &Transaction, local: &mut WorkerLocal) {
        let mut timeout = self.timeout(tx);
        if let (Some(route), Some(attempt)) = (&tx.route, &mut self.attempt) {
            let connect_timeout = route.service.settings.connect_timeout;
            let is_checked = attempt.unconfirmed_since.is_some()
                && tx.responder.bytes == 0
                && timeout.is_none_or(|timeout| timeout > connect_timeout);
            attempt.unconfirmed_since = is_checked.then_some(local.now);
            timeout = if is_checked { Some(connect_timeout) } else { timeout };
        }
        local.requests.timeouts.set(tx.key.index(), timeout);
    }

    fn on_timeout(&mut self, tx: &mut Transaction, client: &impl ClientFacts, local: &mut WorkerLocal) {
        if let Some(attempt) = &mut self.attempt
            && let Some(since) = attempt.unconfirmed_since.take()
        {
            if attempt.transport().is_unreachable(tx.outgoing.sent_bytes(), local) {
                // An idle close does not look like this, so the server gets no second chance.
                attempt.is_reused = false;
                return self.on_broken(tx, Broken::Closed, By::ServerTimeout, client, local);
            }
            let rest = self.timeout(tx).map(|timeout| timeout.saturating_sub(local.now.since(since)));
            return local.requests.timeouts.set(tx.key.index(), rest);
        }
        let phase = self.phase(tx);
        match self.awaited(tx) {
            Awaited::RequestBody => {
                self.fail(tx, BODY_TIMED_OUT, End::new(By::ClientTimeout, Phase::Data), local);
            }
            Awaited::ResponseHead => self.on_response_timeout(tx, client, local),
            Awaited::Data => self.fail(tx, RESPONSE_TIMEOUT, End::new(By::ServerTimeout, phase), local),
            Awaited::AfterHalfClose => self.truncate(tx, End::new(By::Client, phase), local),
        }
    }

    /// Only a timeout that ejects its server is retried: a request that is slow everywhere must not double the load.
    fn on_response_timeout(
        &mut self,
        tx: &mut Transaction,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) {
        self.observe(tx, Observation::Failure(RequestFailure::Timeout), local);
        let may_retry = self.may_retry(tx) && !tx.responder.has_interim && !tx.signals.is_half_closed;
        if let (Some(route), Some(attempt)) = (&tx.route, &mut self.attempt)
            && may_retry
            && results::leaves_rotation(&route.service, attempt.position, local.now)
            && tx.outgoing.rewind()
        {
            attempt.is_reused = false;
            return self.retry(tx, Broken::Closed, client, local);
        }
        self.fail(tx, RESPONSE_TIMEOUT, End::new(By::ServerTimeout, Phase::Response), local);
    }

    fn complete(&mut self, tx: &mut Transaction, buffers: &mut Buffers, local: &mut WorkerLocal) {
        if is_judged_by_body(tx) {
            self.observe(tx, Observation::Response(tx.responder.status), local);
        }
        if let (Some(route), Some(attempt)) = (&tx.route, self.attempt.take()) {
            attempt.release(tx, route, buffers, local);
        }
        tx.trace.end = Some(End::NORMAL);
        self.state = State::Ended(Step::End(Progress::Complete));
    }

    fn may_retry(&self, tx: &Transaction) -> bool {
        let http = tx.route.as_ref().and_then(Route::http);
        self.selection.retries.allows_processed(http, &tx.facts, &tx.outgoing)
    }

    /// Retries the request if that is safe, and fails it otherwise. The server is not blacklisted: one request must not
    /// take out every server that it reaches.
    fn on_broken(
        &mut self,
        tx: &mut Transaction,
        broken: Broken,
        by: By,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) {
        let phase = self.phase(tx);
        if tx.signals.is_half_closed && by == By::Server && !matches!(broken, Broken::Invalid(_)) {
            return self.truncate(tx, End::new(By::Client, phase), local);
        }
        let may_be_idle_close = broken == Broken::Closed
            && !tx.responder.has_begun()
            && self.attempt.as_ref().is_some_and(|it| it.is_reused);
        if may_be_idle_close && let Some(attempt) = &self.attempt {
            attempt.lease.server().set_keeps_connections(false);
        }
        let lasted = local.now.since(tx.trace.connected.unwrap_or(local.now));
        if by != By::ServerDown
            && broken != Broken::Unprocessed
            && !may_be_idle_close
            && !tx.responder.has_begun()
        {
            let observation = if by == By::ServerTimeout {
                Observation::Failure(RequestFailure::Timeout)
            } else {
                Observation::Closed(lasted)
            };
            self.observe(tx, observation, local);
        } else if by == By::Server && is_judged_by_body(tx) {
            self.observe(tx, Observation::BrokenBody(lasted), local);
        }
        let has_status = tx.responder.has_begun() || tx.responder.has_interim;
        let is_safe = broken == Broken::Unprocessed || broken == Broken::Closed && self.may_retry(tx);
        if is_safe && !has_status && self.selection.retries.has_more() && tx.outgoing.rewind() {
            return self.retry(tx, broken, client, local);
        }
        let reason = match by {
            By::ServerDown => "the server is down",
            By::ServerTimeout => "the server is unreachable",
            _ => broken.reason(),
        };
        if let (Some(service), Some(attempt)) = (tx.service(), &self.attempt) {
            events::request_failed(
                service,
                &service.servers[attempt.position],
                &local.worker,
                local.now,
                reason,
            );
        }
        self.fail(tx, Fault { status: 502, reason }, End::new(by, phase), local);
    }

    fn retry(
        &mut self,
        tx: &mut Transaction,
        broken: Broken,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) {
        let was_reused = self.attempt.as_ref().is_some_and(|attempt| attempt.is_reused);
        self.abort_attempt(tx, local);
        self.follow_plan(tx, local);
        let is_probe = tx.route.as_ref().zip(tx.trace.server).is_some_and(|(route, failed)| {
            self.selection.prepare_retry(&route.service, failed as usize, was_reused, local.now)
        });
        self.selection.retries.record(broken == Broken::Closed && !is_probe);
        self.connect(tx, client, local);
    }

    /// Ends the stage after a response that names a file. The server works, so a wrong name does not count against it.
    fn hand_over_to_file(
        &mut self,
        tx: &mut Transaction,
        response: Discarded,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) {
        let (Some(route), Some(download)) = (&tx.route, &tx.responder.download) else { return };
        if !tx.is_subrequest && route.file_of(download).is_some() {
            self.record_first_byte(tx, local);
            self.end_discarded(tx, response, buffers, local);
            self.release_server(tx, local);
            self.state = State::Ended(Step::Download);
            return;
        }
        if let Some(attempt) = &self.attempt {
            let header = download.header.name();
            let file = cygnet_config::shortened(&download.value.escape_ascii().to_string());
            let reason = format!(
                "its {header} names {file}, which is in no directory of `http.downloads`; add the directory there, or pass the \
                 header to a proxy in front with `response_headers = {{ {header} = true }}`"
            );
            let server = &route.service.servers[attempt.position];
            events::request_failed(&route.service, server, &local.worker, local.now, &reason);
        }
        tx.responder.download = None;
        self.fail(tx, FILE_NOT_SENT, End::new(By::Server, Phase::Response), local);
    }

    /// Counts a response that the client does not get for its server, and ends its attempt.
    fn end_discarded(
        &mut self,
        tx: &Transaction,
        Discarded { status, is_complete }: Discarded,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) {
        self.observe(tx, Observation::Response(status), local);
        if let (Some(route), Some(attempt)) = (&tx.route, self.attempt.take()) {
            attempt.lease.server().shard(local.worker.index).responses.count(status);
            if is_complete {
                attempt.release(tx, route, buffers, local);
            } else {
                attempt.abort(tx, local);
            }
        }
    }

    /// Counts a discarded response against its server, and sends the request to another one.
    fn retry_after_status(
        &mut self,
        tx: &mut Transaction,
        response: Discarded,
        client: &impl ClientFacts,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) {
        if let Some(attempt) = &self.attempt {
            let waited = local.now.since(tx.trace.connected.unwrap_or(local.now));
            attempt.lease.server().shard(local.worker.index).count_first_byte(waited);
        }
        self.end_discarded(tx, response, buffers, local);
        let has_body = tx.outgoing.rewind();
        debug_assert!(has_body, "a response is only discarded while the whole request is kept");
        tx.signals.has_timed_out = false;
        self.follow_plan(tx, local);
        // If no other server connects, the 502 is not this one's.
        if let Some(position) = tx.trace.server.take() {
            self.selection.exclude(position as usize);
        }
        self.selection.retries.record_status();
        self.connect(tx, client, local);
    }

    pub(super) fn fail(&mut self, tx: &mut Transaction, fault: Fault, end: End, local: &mut WorkerLocal) {
        // The client has got another status, but the server has failed all the same.
        if let Some(attempt) = &self.attempt
            && tx.responder.has_begun()
            && fault.status >= 500
            && end.by != By::Proxy
        {
            attempt.lease.server().shard(local.worker.index).responses.count(fault.status);
        }
        self.release_server(tx, local);
        self.state = State::Ended(tx.fail(fault, end));
    }

    fn truncate(&mut self, tx: &mut Transaction, end: End, local: &mut WorkerLocal) {
        tx.trace.end = Some(end);
        self.release_server(tx, local);
        self.state = State::Ended(Step::End(Progress::Truncated));
    }

    pub(super) fn release_server(&mut self, tx: &Transaction, local: &mut WorkerLocal) {
        if let Some(route) = &tx.route {
            self.selection.cancel(&route.service, local);
        }
        self.abort_attempt(tx, local);
        local.requests.timeouts.set(tx.key.index(), None);
    }

    fn abort_attempt(&mut self, tx: &Transaction, local: &mut WorkerLocal) {
        if let Some(attempt) = self.attempt.take() {
            attempt.abort(tx, local);
        }
    }
}

/// Whether the passive check waits for the end of a response that has begun. A tunnel or a gRPC stream may end in any way, and an
/// error is known by its status.
fn is_judged_by_body(tx: &Transaction) -> bool {
    tx.responder.has_begun() && !tx.facts.is_grpc && (200..400).contains(&tx.responder.status)
}
