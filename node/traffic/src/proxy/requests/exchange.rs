//! Leads one request through its stages, whatever the protocols on its two sides.
//!
//! ```text
//!    +<--- Authenticating, Buffering, Serving with a script or without a file
//!    v            ^
//! Routing --------+--> Forwarding, Serving, Responding --> Ended
//! ```
//!
//! A response that names a file leads from `Forwarding` to `Serving`. After an error, any stage leads to `Responding`.
//! Compression lies between all of them and the client.

use std::sync::Arc;

use cygnet_base::time::Time;

use super::authentication::Authentication;
use super::buffering::response::ResponseBuffer;
use super::buffering::{self, BODY_TOO_LARGE, Buffering};
use super::client::{ClientFacts, ClientState, Transferred};
use super::compression::Compression;
use super::files::Serving;
use super::forwarding::{FILE_NOT_SENT, Forwarding};
use super::handle::{InFlight, Owner, Passed, Signal, Version};
use super::outgoing::{Outgoing, Stored};
use super::own_response::OwnResponse;
use super::route::{Route, RouteDecision, Router, Routing};
use super::sink::{ClientReuse, Progress, ResponseSink};
use super::trace::Finished;
use super::transaction::{Step, Transaction};
use super::{discarding, failure, outcome};
use crate::ending::{By, End, Phase};
use crate::http::message::{ParsedRequest, fields, is_login_handshake};
use crate::http::{Fault, NO_ROOM_FOR_HEAD};
use crate::outcome::Outcome;
use crate::plan::{Plan, ServerState, ServicePlan};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::slots::Key;
use crate::proxy::pool::Pool;
use crate::proxy::reporting::events;
use crate::proxy::upstream::ServerConnection;
use crate::proxy::worker_local::WorkerLocal;

const NO_LONGER_ADMITTED: Fault = Fault { status: 403, reason: "access denied" };
const BANNED: Fault = Fault { status: 403, reason: "the client is banned" };

pub(super) struct Exchange {
    tx: Transaction,
    state: State,
    /// The share of the head budget that the head takes.
    charged: u32,
    forwarding: Forwarding,
    response_buffer: Option<Box<ResponseBuffer>>,
    compression: Option<Box<Compression>>,
    /// The bytes of a tunnel from and to the client; while it is open, the connection's bytes before it.
    tunnel_bytes: Transferred,
}

enum State {
    Routing,
    Authenticating(Box<Authentication>),
    Buffering(Box<Buffering>),
    Forwarding,
    Serving(Box<Serving>),
    /// The client is to get this error.
    Failing(Fault),
    Responding(OwnResponse),
    Discarding,
    Ended(Progress),
}

impl Exchange {
    /// Uses the memory of `spare`, a finished exchange.
    pub(super) fn new(key: Key, owner: Owner, mut spare: Option<Box<Self>>, now: Time) -> Box<Self> {
        let memory = spare.as_mut().map(|spare| spare.tx.take_memory()).unwrap_or_default();
        let exchange = Self {
            tx: Transaction::new(key, owner, memory, now),
            state: State::Routing,
            charged: 0,
            forwarding: Forwarding::default(),
            response_buffer: None,
            compression: None,
            tunnel_bytes: Transferred::default(),
        };
        let Some(mut spare) = spare else { return Box::new(exchange) };
        *spare = exchange;
        spare
    }

    pub(super) fn accept(&mut self, request: Result<ParsedRequest<'_>, Fault>, local: &mut WorkerLocal) {
        let fault = match request {
            Ok(request) if local.head_budget.charge(&mut self.charged, request.head.len()) => {
                self.tx.head.extend_from_slice(request.head);
                self.tx.facts = request.facts;
                // Only clients of the Fetch standard send this header, and they repeat a request after status 421.
                self.tx.responder.diverts_logins = self.tx.owner.version == Version::Http3
                    && fields(request.lines()).any(|field| field.is("sec-fetch-mode"));
                return self.tx.outgoing.begin(request.facts.body);
            }
            Ok(request) => {
                self.tx.facts = request.facts;
                NO_ROOM_FOR_HEAD
            }
            Err(fault) => fault,
        };
        let by = if fault.status == 408 { By::ClientTimeout } else { By::Proxy };
        self.fail(fault, End::new(by, Phase::Request), local);
    }

    pub(super) fn owner(&self) -> Owner {
        self.tx.owner
    }

    pub(super) fn outgoing(&mut self) -> &mut Outgoing {
        &mut self.tx.outgoing
    }

    pub(super) fn set_begun(&mut self, begun: Time) {
        self.tx.trace.begun = begun;
    }

    /// The request that deals with servers now: the client's, or the one to an authentication service.
    fn upstream(&self) -> (&Forwarding, &Transaction) {
        match &self.state {
            State::Authenticating(stage) => (&stage.forwarding, &stage.tx),
            _ => (&self.forwarding, &self.tx),
        }
    }

    fn upstream_mut(&mut self) -> (&mut Forwarding, &mut Transaction) {
        match &mut self.state {
            State::Authenticating(stage) => (&mut stage.forwarding, &mut stage.tx),
            _ => (&mut self.forwarding, &mut self.tx),
        }
    }

    pub(super) fn service(&self) -> Option<&ServicePlan> {
        self.upstream().1.service()
    }

    pub(super) fn has_lease_of(&self, server: &Arc<ServerState>) -> bool {
        self.upstream().0.has_lease_of(server)
    }

    pub(super) fn server_refusal(&self, plan: &Plan, pool: &Pool) -> Option<&'static str> {
        let (forwarding, tx) = self.upstream();
        forwarding.server_refusal(tx, plan, pool)
    }

    pub(super) fn in_flight(&self) -> Option<InFlight<'_>> {
        let (forwarding, tx) = self.upstream();
        forwarding.in_flight(tx)
    }

    pub(super) fn record(&mut self, signal: Signal) {
        let (forwarding, tx) = self.upstream_mut();
        forwarding.record(tx, signal);
    }

    pub(super) fn start_keepalive(&mut self) {
        let (forwarding, tx) = self.upstream_mut();
        forwarding.start_keepalive(tx);
    }

    pub(super) fn try_dequeue(&mut self, client: &impl ClientFacts, local: &mut WorkerLocal) -> bool {
        let (forwarding, tx) = self.upstream_mut();
        forwarding.try_dequeue(tx, client, local)
    }

    pub(super) fn half_close(&mut self, local: &mut WorkerLocal) {
        self.forwarding.half_close(&mut self.tx, local);
    }

    pub(super) fn unsent(&mut self) -> usize {
        let unwritten = if let State::Buffering(stage) = &self.state { stage.unwritten() } else { 0 };
        self.forwarding.unsent(&self.tx) + unwritten
    }

    pub(super) fn takes_spliced(&mut self) -> bool {
        matches!(self.state, State::Forwarding) && self.forwarding.takes_spliced(&self.tx)
    }

    pub(super) fn response_memory(&mut self) -> usize {
        let source = match &self.state {
            State::Serving(stage) => stage.memory(),
            _ => {
                self.forwarding.response_memory() + self.response_buffer.as_ref().map_or(0, |it| it.memory())
            }
        };
        size_of::<Self>() + self.tx.head.len() + self.tx.outgoing.head.len() + source
    }

    pub(super) fn forbids_reuse(&self) -> bool {
        self.tx.responder.reuse == ClientReuse::Forbidden
    }

    /// The phase in which the exchange would end now.
    pub(super) fn phase(&self) -> Phase {
        match self.state {
            State::Routing | State::Authenticating(_) | State::Buffering(_) | State::Failing(_) => {
                Phase::Request
            }
            State::Forwarding => self.forwarding.phase(&self.tx),
            State::Serving(_) | State::Responding(_) | State::Discarding | State::Ended(_) => Phase::Data,
        }
    }

    pub(super) fn advance(
        &mut self,
        sink: &mut impl ResponseSink,
        client: &mut impl ClientState,
        router: &mut Router,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Progress {
        loop {
            if matches!(self.state, State::Routing) {
                self.route(client, router, local);
            }
            let max_body = self.tx.route.as_ref().and_then(|route| route.max_body);
            if max_body.is_some_and(|max| self.tx.outgoing.received() > max) {
                self.fail(BODY_TOO_LARGE, End::new(By::Proxy, Phase::Request), local);
            }
            let step = match self.compression.take() {
                None => self.step(sink, client, router, buffers, local),
                Some(mut compression) => {
                    let step = compression
                        .around(sink, local, |sink, local| self.step(sink, client, router, buffers, local));
                    self.compression = Some(compression);
                    step
                }
            };
            match step {
                Step::Yield(progress) => return progress,
                Step::Decide => self.enter(State::Routing, local),
                Step::Download => self.begin_download(local),
                Step::Fail(fault) => self.enter_error(fault, local),
                Step::End(progress) => {
                    self.enter(State::Ended(progress), local);
                    // In HTTP/1 a truncated response ends the connection.
                    if progress == Progress::Truncated
                        && !self.tx.owner.version.is_multiplexed()
                        && let Some(end) = self.tx.trace.end
                    {
                        client.blame(end);
                    }
                    return progress;
                }
            }
        }
    }

    /// Enters the stage that the rules select, unless the request waits for its password or for a rate limit.
    fn route(&mut self, client: &mut impl ClientState, router: &mut Router, local: &mut WorkerLocal) {
        let tx = &mut self.tx;
        if tx.owner.version.is_multiplexed()
            && tx.facts.authenticates_connection
            && is_login_handshake(tx.request().lines())
        {
            tx.trace.end = Some(End::new(By::Proxy, Phase::Request));
            self.state = State::Ended(Progress::NeedsHttp1);
            return;
        }
        if !tx.history.delay(local.now).is_zero() {
            local.requests.sleeping.insert(tx.key);
            return;
        }
        local.requests.follow_plan();
        let routing = Routing {
            request: ParsedRequest { head: &tx.head, facts: tx.facts },
            owner: tx.owner,
            history: &tx.history,
            bans: &local.bans,
            head: &mut tx.outgoing.head,
            responder: &mut tx.responder,
        };
        let (route, verdict) = router.route(routing, client, local.requests.plan(), &local.worker, local.now);
        self.compression = route.compress().map(|types| Compression::begin(types, tx));
        tx.route = Some(route);
        tx.history.is_resumed = true;
        self.state = match verdict {
            RouteDecision::Forward { criteria, is_upgrade } => {
                tx.facts.is_upgrade = is_upgrade;
                self.forwarding.begin(tx, criteria, client, local);
                State::Forwarding
            }
            RouteDecision::Authenticate(route, settings) => {
                State::Authenticating(Authentication::begin(*route, settings, tx, client, local))
            }
            RouteDecision::Buffer => State::Buffering(Buffering::begin(tx, local)),
            RouteDecision::Serve(request) => State::Serving(Serving::begin(request, tx, local)),
            RouteDecision::Respond { body, reason, outcome } => {
                tx.outcome = Some(outcome);
                tx.reason = reason;
                let by = if reason.is_empty() { By::LocalResponse } else { By::Proxy };
                tx.trace.end = Some(End::new(by, Phase::Request));
                State::Responding(OwnResponse::new(body, reason))
            }
            RouteDecision::Refuse(fault) => {
                return self.fail(fault, End::new(By::Proxy, Phase::Request), local);
            }
            RouteDecision::Wait => {
                local.requests.sleeping.insert(tx.key);
                State::Routing
            }
        };
    }

    /// Sends the file that the server has named.
    fn begin_download(&mut self, local: &mut WorkerLocal) {
        let tx = &mut self.tx;
        let named = tx.route.as_ref().zip(tx.responder.download.as_ref());
        let Some(file) = named.and_then(|(route, download)| route.file_of(download)) else {
            return self.fail(FILE_NOT_SENT, End::new(By::Server, Phase::Response), local);
        };
        // The conditions and the range are those of the client's head, and not of the one for the server.
        tx.outgoing.head.clone_from(&tx.head);
        if let Some(compression) = &self.compression {
            compression.restore_tags(&mut tx.outgoing.head);
        }
        self.state = State::Serving(Serving::begin(file, tx, local));
    }

    fn step(
        &mut self,
        sink: &mut impl ResponseSink,
        client: &impl ClientFacts,
        router: &Router,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Step {
        let tx = &mut self.tx;
        match &mut self.state {
            State::Routing => Step::Yield(Progress::Pending),
            State::Authenticating(stage) => stage.advance(tx, client, buffers, local),
            State::Buffering(stage) => stage.advance(tx, sink, local),
            State::Forwarding => self.forward(sink, client, buffers, local),
            State::Serving(stage) => stage.advance(tx, sink, client, buffers, local),
            &mut State::Failing(fault) => {
                let mut response = self.error_response(fault, client, router, local);
                let step = response.advance(&mut self.tx, sink, local);
                self.state = State::Responding(response);
                step
            }
            State::Responding(response) => match response.advance(tx, sink, local) {
                Step::End(Progress::Complete) if tx.responder.reuse == ClientReuse::Needed => {
                    self.state = State::Discarding;
                    discarding::restart_timeout(tx, local);
                    discarding::advance(tx, local)
                }
                step => step,
            },
            State::Discarding => discarding::advance(tx, local),
            State::Ended(progress) => Step::End(*progress),
        }
    }

    /// Advances the forwarding, and feeds it the body from the disk in place of the client's driver.
    fn forward(
        &mut self,
        sink: &mut impl ResponseSink,
        client: &impl ClientFacts,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Step {
        let Self { tx, forwarding, response_buffer, .. } = self;
        if response_buffer.is_none() && sink.capacity() == 0 && ResponseBuffer::suits(tx) {
            *response_buffer = Some(Box::default());
        }
        let mut step = match response_buffer {
            None => forwarding.advance(tx, sink, client, buffers, local),
            Some(buffer) => buffer.advance(tx, sink, buffers, local, |tx, inlet, buffers, local| {
                forwarding.advance(tx, inlet, client, buffers, local)
            }),
        };
        if tx.spooled.is_none() {
            return step;
        }
        if !tx.outgoing.has_ended() && forwarding.wants_body(tx) {
            match buffering::feed(tx, buffers, local) {
                Ok(false) => return step,
                Ok(true) => {}
                Err(fault) => forwarding.fail(tx, fault, End::new(By::Exhausted, Phase::Data), local),
            }
            step = Step::Yield(Progress::Again);
        }
        let may_retry = tx.outgoing.stored() == Stored::OnDisk && !tx.responder.has_begun();
        let is_sent = tx.outgoing.has_ended() && tx.outgoing.unsent_end().is_none();
        if let Some(body) = tx.spooled.take_if(|_| is_sent && !may_retry) {
            tx.outgoing.set_stored(Stored::Nowhere);
            body.close(&mut local.disk);
        }
        step
    }

    /// Releases what the current stage holds.
    fn enter(&mut self, next: State, local: &mut WorkerLocal) {
        match std::mem::replace(&mut self.state, next) {
            State::Authenticating(mut stage) => stage.forwarding.release_server(&stage.tx, local),
            State::Buffering(stage) => stage.close(local),
            State::Serving(stage) => stage.close(local),
            _ => return,
        }
        self.tx.set_timeout(None, local);
    }

    fn enter_error(&mut self, fault: Fault, local: &mut WorkerLocal) {
        self.tx.reason = fault.reason;
        let has_begun = self.tx.responder.has_begun();
        self.enter(if has_begun { State::Ended(Progress::Truncated) } else { State::Failing(fault) }, local);
    }

    /// Ends the exchange with an error response, or truncates a response that has begun.
    pub(super) fn fail(&mut self, fault: Fault, end: End, local: &mut WorkerLocal) {
        if !matches!(self.state, State::Failing(_) | State::Responding(_) | State::Ended(_)) {
            self.forwarding.fail(&mut self.tx, fault, end, local);
            self.enter_error(fault, local);
        }
    }

    /// Fails the request if a trusted proxy has sent it for a banned client, and returns whether that is so.
    pub(super) fn fail_if_banned(&mut self, local: &mut WorkerLocal) -> bool {
        let origin = self.tx.route.as_ref().map(|route| route.origin);
        let is_banned = origin.is_some_and(|it| it.is_proxied && local.bans.refuses(it.client.ip()));
        if is_banned {
            self.deny(BANNED, local);
        }
        is_banned
    }

    pub(super) fn passed(&self) -> Option<Passed<'_>> {
        let has_passed =
            matches!(self.state, State::Forwarding | State::Serving(_) | State::Ended(Progress::Upgraded));
        let route = self.tx.route.as_ref().filter(|_| has_passed)?;
        let found = match &self.state {
            State::Serving(serving) if self.tx.responder.download.is_none() => serving.names.clone(),
            _ => self.tx.history.script.iter().flat_map(|found| found.1.names()).cloned().collect(),
        };
        Some(Passed {
            found,
            connection: self.tx.owner.connection,
            head: &self.tx.head,
            site: &route.site,
            service: &route.service,
            server: self.tx.trace.server.map(|position| position as usize),
        })
    }

    pub(super) fn fail_as_refused(&mut self, local: &mut WorkerLocal) {
        self.deny(NO_LONGER_ADMITTED, local);
    }

    fn deny(&mut self, fault: Fault, local: &mut WorkerLocal) {
        self.tx.outcome = Some(Outcome::Denied);
        self.fail(fault, End::new(By::Operator, self.phase()), local);
    }

    fn error_response(
        &mut self,
        fault: Fault,
        client: &impl ClientFacts,
        router: &Router,
        local: &WorkerLocal,
    ) -> OwnResponse {
        let tx = &mut self.tx;
        let route = tx.route.get_or_insert_with(|| {
            let site = router.site_of(tx.owner.connection).unwrap_or(client.service());
            events::client_refused(site, &local.worker, local.now, client.peer(), fault.reason);
            Route::unknown(site, client)
        });
        // The address may have moved because this node has lost its servers, so the client must not wait for its turn.
        if (502..=504).contains(&fault.status) && local.reconnects.applies_to(|| client.local_ip()) {
            tx.responder.reuse = ClientReuse::Forbidden;
        }
        OwnResponse::error(fault, route, &mut tx.responder, local)
    }

    /// Hands the server's connection over to the client's relay.
    pub(super) fn take_tunnel(
        &mut self,
        client: &mut impl ClientState,
        local: &mut WorkerLocal,
    ) -> Option<ServerConnection> {
        self.tunnel_bytes = client.transferred();
        let service = &self.tx.route.as_ref()?.service;
        let server = self.forwarding.take_attempt()?.into_tunnel(self.tx.owner.connection, service, local)?;
        client.set_service(Arc::clone(service));
        Some(server)
    }

    /// Records the bytes of the tunnel, at its end.
    pub(super) fn count_tunnel(&mut self, client: &impl ClientFacts) {
        self.tunnel_bytes = client.transferred().since(self.tunnel_bytes);
    }

    /// Releases everything but the buffers, and records and logs the request. `end` counts if it has not ended by itself.
    pub(super) fn finish(&mut self, end: End, client: &impl ClientFacts, local: &mut WorkerLocal) {
        if self.tx.trace.end.get_or_insert(end).by == By::Client {
            self.forwarding.observe_departure(&mut self.tx, client, local);
            if let State::Authenticating(stage) = &mut self.state {
                stage.abandon(end, client, local);
            }
        }
        let outcome = outcome::record(&mut self.tx, client, local);
        self.enter(State::Ended(Progress::Truncated), local);
        self.forwarding.release_server(&self.tx, local);
        if let Some(body) = self.tx.spooled.take() {
            body.close(&mut local.disk);
        }
        if let Some(buffer) = self.response_buffer.take() {
            buffer.close(&mut self.tx, local);
        }
        if let Some(compression) = self.compression.take() {
            compression.finish(&mut self.tx, local);
        }
        local.head_budget.charge(&mut self.charged, 0);
        if failure::has_failed(&self.tx, outcome) {
            failure::record(&self.tx, outcome, client, local);
        }
        self.log(outcome, client, local);
        self.tx.recycle();
    }

    fn log(&mut self, outcome: Outcome, client: &impl ClientFacts, local: &mut WorkerLocal) {
        let tx = &mut self.tx;
        let (logged_by, service, peer) = match &tx.route {
            Some(route) => (route.logger(), &*route.service, route.origin.client),
            None => {
                (Some(client.service()).filter(|service| service.is_logged), client.service(), client.peer())
            }
        };
        let Some(logged_by) = logged_by else { return };
        let body = tx.history.buffered.unwrap_or(tx.outgoing.received());
        let finished = Finished {
            owner: tx.owner,
            peer,
            history: &tx.history,
            logged_by,
            service,
            head: &tx.head,
            response_headers: &tx.responder.logged,
            status: tx.responder.status,
            outcome,
            from_client: tx.head.len() as u64 + body + self.tunnel_bytes.from_client,
            to_client: tx.responder.bytes + self.tunnel_bytes.to_client,
        };
        tx.trace.log(&finished, client, &mut tx.outgoing.head, local);
    }
}
