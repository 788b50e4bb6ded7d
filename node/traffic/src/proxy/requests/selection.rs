//! The selection of a server for one request, over all its attempts.

use cygnet_base::time::Time;

use super::attempt::Request;
use super::client::ClientFacts;
use super::retries::Retries;
use super::route::{Criteria, Route, TOO_MANY_CONNECTIONS};
use crate::balance::Choice;
use crate::ending::{By, End, Phase};
use crate::http::message::{ParsedRequest, cookie};
use crate::http::{Fault, NO_SERVER};
use crate::local_arc::LocalArc;
use crate::outcome::Outcome;
use crate::plan::{Plan, RequestKey, Role, ServicePlan};
use crate::proxy::io::proxy_protocol::TlsFacts;
use crate::proxy::io::slots::Key;
use crate::proxy::pool::host::Host;
use crate::proxy::pool::idle::Reuse;
use crate::proxy::reporting::events;
use crate::proxy::reporting::lifecycle::Lifecycle;
use crate::proxy::reporting::stage::Stage;
use crate::proxy::upstream::downstream::{Downstream, Presence};
use crate::proxy::upstream::{Progress, Unavailable, Upstream};
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::requester::Requester;

const SERVER_FAILED: Fault =
    Fault { status: 502, reason: "the server failed, and no other one is available" };
const DENIED: Fault = Fault { status: 403, reason: "access denied" };

#[derive(Default)]
pub(super) struct Selection {
    /// `None` before the request is routed, and after it has ended.
    upstream: Option<Upstream>,
    pub(super) lifecycle: Lifecycle,
    /// The server that the client's cookie names.
    pub(super) cookie: Option<cookie::Token>,
    pub(super) retries: Retries,
}

impl Selection {
    /// Looks up the server that the client is bound to.
    pub(super) fn begin(
        &mut self,
        route: &Route,
        request: ParsedRequest<'_>,
        Criteria { hash, is_rate_limited }: Criteria,
        connection: Key,
        client: &impl ClientFacts,
        local: &WorkerLocal,
    ) {
        let service = &*route.service;
        let by_cookie = service.server_of_cookie(request.lines());
        self.cookie = by_cookie.map(|position| service.servers[position].cookie);
        let bound = local.requests.pool.pinned_server(connection, service).or(by_cookie);
        let clients = &local.worker.clients;
        let addresses = (route.origin.client, route.sticky_key(client));
        let mut choice =
            Choice::for_request(service, clients, addresses, bound, is_rate_limited, local.unix(service));
        choice.set_hash(hash);
        if choice.may_be_bound(service) {
            choice.set_request(RequestKey::new(route.origin.client, request.target()));
        }
        self.upstream = Some(Upstream::with_choice(choice));
    }

    pub(super) fn stage(&self) -> Option<Stage> {
        self.upstream.as_ref().map(Upstream::stage)
    }

    /// Whether the request is in the queue, or in the pause before another round of connects.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.stage(), Some(Stage::Queued | Stage::Retrying))
    }

    /// The position of the server that is being connected to.
    pub(super) fn server(&self) -> Option<usize> {
        self.upstream.as_ref()?.status().server.map(|position| position as usize)
    }

    /// Whether the client belongs to this server, by a cookie or a sticky entry.
    pub(super) fn is_bound_to(&mut self, position: usize) -> bool {
        self.upstream.as_mut().is_some_and(|upstream| upstream.choice().is_bound_to(position))
    }

    /// The number of servers that were selected after the first.
    pub(super) fn reselections(&mut self) -> u16 {
        let count = self.upstream.as_mut().map_or(0, |upstream| upstream.choice().retries());
        u16::try_from(count).unwrap_or(u16::MAX)
    }

    /// Continues with the servers of `plan`, and translates `last`, a position in the route's service. Only allowed
    /// while the request has no server.
    pub(super) fn follow(&mut self, plan: &Plan, route: &mut Route, last: &mut Option<u32>) {
        if route.generation != plan.generation
            && let Some(upstream) = &mut self.upstream
            && let Some(newer) = plan.version_of(&route.service)
            && newer.balances_requests()
        {
            upstream.change_service(&route.service, newer);
            let server = last.and_then(|position| route.service.servers.get(position as usize));
            *last = server.and_then(|server| newer.position(server.id)).map(|position| position as u32);
            route.service = LocalArc::new(newer);
            route.generation = plan.generation;
        }
    }

    /// Calls the upstream on behalf of `request`.
    pub(super) fn drive(
        &mut self,
        request: &Request<'_>,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
        call: impl FnOnce(&mut Upstream, &mut Downstream<'_>, &mut WorkerLocal) -> Option<Progress>,
    ) -> Option<Progress> {
        // After a lost connection, the other pooled ones may be as dead.
        let may_reuse = request.route.script.is_none() && !self.retries.has_lost_connection();
        let mut downstream = Downstream {
            port: None,
            requester: Requester::Exchange(request.exchange),
            service: &request.route.service,
            peer: client.peer(),
            sticky_key: request.route.sticky_key(client),
            destination: client.destination(),
            presence: if client.has_closed() { Presence::Closed } else { Presence::Open },
            alpn: None,
            tls: request.route.service.sends_tls_facts.then(|| tls_facts(client)).flatten(),
            host: request.route.host.as_ref().map(Host::name),
            has_data: true,
            lifecycle: &mut self.lifecycle,
            reuse: may_reuse.then_some(Reuse {
                client: request.client,
                host: request.route.host_id(),
                is_repeatable: request.is_repeatable,
                is_upload: request.is_upload,
                authenticates: request.facts.authenticates_connection,
            }),
        };
        call(self.upstream.as_mut()?, &mut downstream, local)
    }

    /// Prepares another attempt after the server at `failed` has dropped the request. Returns true if that may have
    /// been only the close of an idle connection.
    pub(super) fn prepare_retry(
        &mut self,
        service: &ServicePlan,
        failed: usize,
        was_reused: bool,
        now: Time,
    ) -> bool {
        let upstream = self.upstream.as_mut();
        upstream.is_some_and(|upstream| upstream.choice().prepare_retry(service, failed, was_reused, now))
    }

    /// Whether another server could replace the response of the one at `position`. It would lack a bound client's session.
    pub(super) fn has_alternative(&mut self, service: &ServicePlan, position: usize, now: Time) -> bool {
        service.role(position) == Role::Regular
            && !self.is_bound_to(position)
            && self.upstream.as_mut().is_some_and(|upstream| upstream.choice().has_free_server(service, now))
    }

    /// Excludes a server from all further attempts.
    pub(super) fn exclude(&mut self, position: usize) {
        if let Some(upstream) = &mut self.upstream {
            upstream.choice().prepare_status_retry(position);
        }
    }

    /// Reports a request that no server takes. Returns the error for the client, the end for the log, and the outcome.
    pub(super) fn refuse(
        &mut self,
        unavailable: &Unavailable,
        route: &Route,
        local: &WorkerLocal,
    ) -> (Fault, End, Outcome) {
        let Unavailable { why, local_error, .. } = unavailable;
        let local_error = local_error.as_ref().map(|(error, source)| (error, *source));
        events::no_server(&route.service, &local.worker, local.now, route.origin.client, why, local_error);
        let outcome = self.lifecycle.blame_refusal(why, local_error.is_some());
        let fault = match why {
            _ if why.rate_limited.is_some() => TOO_MANY_CONNECTIONS,
            _ if why.denied => DENIED,
            // Status 503 would suggest that no server has seen the request.
            _ if self.retries.may_be_processed() => SERVER_FAILED,
            _ => NO_SERVER,
        };
        (fault, self.lifecycle.known_end().unwrap_or(End::new(By::Server, Phase::Connect)), outcome)
    }

    /// Leaves the queue, or gives up the connect in progress.
    pub(super) fn cancel(&mut self, service: &ServicePlan, local: &mut WorkerLocal) {
        if let Some(mut upstream) = self.upstream.take() {
            upstream.cancel(service, local);
        }
    }
}

fn tls_facts(client: &impl ClientFacts) -> Option<TlsFacts<'_>> {
    let (version, server_name) = client.tls_version_and_name();
    Some(TlsFacts { version, server_name, certificate: client.tls()?.certificate })
}
