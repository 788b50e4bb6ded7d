//! Decides where a request goes, by the newest plan, and writes its head for the server.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use cygnet_base::time::Time;
use cygnet_config::model::{Auth, Compress, Forwarded, Http};

use super::client::{ClientFacts, ClientState};
use super::handle::{ExchangeId, Owner, Version};
use super::responder::Responder;
use super::sink::ClientReuse;
use crate::access::bans::BanList;
use crate::access::is_unix;
use crate::balance::NoServer;
use crate::clients::Rates;
use crate::http::Fault;
use crate::http::fastcgi;
use crate::http::files::Download;
use crate::http::message::{BodyLength, ParsedRequest, RequestChanges};
use crate::http::rules::{self, FileRequest, History, Matched, Origin, Scratch};
use crate::local_arc::LocalArc;
use crate::outcome::Outcome;
use crate::plan::admission::{Coverage, coverage_of, leads_elsewhere};
use crate::plan::{Action, Forward, Plan, ServicePlan, ServiceState, dispatch, dispatch_routed};
use crate::proxy::io::slots::Key;
use crate::proxy::pool::host::{Host, HostId};
use crate::proxy::reporting::events;
use crate::proxy::worker_shared::WorkerShared;

pub(super) const TOO_MANY_CONNECTIONS: Fault =
    Fault { status: 429, reason: "too many connections; try again later" };
const BEYOND_TOTAL_RATE: Fault = Fault { status: 503, reason: "too many new clients; try again later" };

#[derive(Default)]
pub(super) struct Router {
    scratch: Scratch,
    /// The head of HTTP from which the parameters of a script are written.
    http_head: Vec<u8>,
    /// Indexed by the slots of the clients' connections.
    clients: Vec<ClientEntry>,
}

/// The state that the requests of one connection share.
#[derive(Default)]
struct ClientEntry {
    /// The generation of the plan that the client's service is known to be from.
    generation: u64,
    /// The site of the latest request. `None`: the connection is not counted yet.
    site: Option<Arc<ServicePlan>>,
    /// The sites whose `client_rate` has counted the connection, and whether it was beyond that rate.
    rated: Vec<(Arc<ServiceState>, bool)>,
    /// The counters of `total_rate` that have counted the connection, each with its turn.
    turns: Vec<(Arc<Rates>, Time)>,
    /// The services that have counted the connection because a rule has led to them.
    targets: Vec<Arc<ServiceState>>,
    /// The request that has turned the connection into a tunnel.
    tunnel: Option<ExchangeId>,
    /// The latest [`Route::host`].
    host: Option<Host>,
}

/// The services of a request.
pub(super) struct Route {
    /// The site or service that the client has addressed.
    pub(super) site: LocalArc<ServicePlan>,
    pub(super) matched: Matched,
    /// The service whose servers get the request: the same, or the one that a rule names.
    pub(super) service: LocalArc<ServicePlan>,
    /// The generation of the plan that `service` is from.
    pub(super) generation: u64,
    pub(super) origin: Origin,
    pub(super) max_body: Option<u64>,
    /// Set if a server of the service has `name_from_host`.
    pub(super) host: Option<Host>,
    /// The name of the script, if the servers get FastCGI.
    pub(super) script: Option<Vec<u8>>,
}

pub(super) enum RouteDecision {
    Forward {
        criteria: Criteria,
        /// Whether the server may switch protocols. An edit can remove the client's `Upgrade`.
        is_upgrade: bool,
    },
    /// The proxy responds by itself, and the responder has the head. `reason` is empty unless that is an error.
    Respond {
        body: Bytes,
        reason: &'static str,
        outcome: Outcome,
    },
    /// The head is that of a request to the authentication service with this route.
    Authenticate(Box<Route>, Arc<Auth>),
    Buffer,
    /// The head is a copy of the client's.
    Serve(FileRequest),
    Refuse(Fault),
    /// A password is being verified on another thread, or a rate limit delays the request.
    Wait,
}

/// The inputs from the rules for selecting a server.
#[derive(Clone, Copy, Default)]
pub(super) struct Criteria {
    pub(super) hash: Option<u64>,
    /// Whether the connection is beyond `client_rate`.
    pub(super) is_rate_limited: bool,
}

/// A request to be routed, with the buffers for the result.
pub(super) struct Routing<'a> {
    pub(super) request: ParsedRequest<'a>,
    pub(super) owner: Owner,
    pub(super) history: &'a History,
    pub(super) bans: &'a BanList,
    pub(super) head: &'a mut Vec<u8>,
    pub(super) responder: &'a mut Responder,
}

impl Route {
    /// The route of a request that is refused before its host is known.
    pub(super) fn unknown(site: &Arc<ServicePlan>, client: &impl ClientFacts) -> Self {
        Self {
            origin: direct(client),
            site: LocalArc::new(site),
            matched: Matched::default(),
            service: LocalArc::new(site),
            generation: 0,
            max_body: None,
            host: None,
            script: None,
        }
    }

    /// The HTTP settings of the service whose servers get the request.
    pub(super) fn http(&self) -> Option<&Http> {
        self.service.settings.http.as_ref()
    }

    pub(super) fn host_id(&self) -> Option<HostId> {
        self.host.as_ref().map(|host| host.id)
    }

    /// The position of the rule that has matched.
    pub(super) fn rule(&self) -> Option<usize> {
        self.matched.rule
    }

    /// The limit for the body, and the position of the policy that sets it.
    pub(super) fn body_limit(&self) -> Option<(u64, Option<usize>)> {
        self.site.rules.as_ref()?.body_limit(self.matched)
    }

    pub(super) fn compress(&self) -> Option<&Arc<Compress>> {
        self.site.rules.as_ref()?.compress(self.matched.rule)
    }

    pub(super) fn buffers_responses(&self) -> bool {
        self.site.rules.as_ref().is_some_and(|rules| rules.buffers_responses(self.matched.rule))
    }

    /// The file that a server has named, if it lies in the `downloads` of its service or of the site.
    pub(super) fn file_of(&self, download: &Download) -> Option<FileRequest> {
        let mut services = [&self.service, &self.site].into_iter();
        services.find_map(|service| service.rules.as_ref()?.downloads.as_ref()?.find(download))
    }

    pub(super) fn sticky_key(&self, client: &impl ClientFacts) -> IpAddr {
        if self.origin.is_proxied { self.origin.client.ip() } else { client.sticky_key() }
    }

    pub(super) fn has_other_service(&self) -> bool {
        !Arc::ptr_eq(&self.site.state, &self.service.state)
    }

    /// Whether a field is dropped from the request's trailer. Some servers add those fields to the headers.
    pub(super) fn removes_trailer(&self, name: &[u8]) -> bool {
        self.site.rules.as_ref().is_none_or(|rules| rules.removes_trailer(self.matched, name))
    }

    /// The service whose log gets the request's line: the site, or else the service that its rule names.
    pub(super) fn logger(&self) -> Option<&Arc<ServicePlan>> {
        [&*self.site, &*self.service].into_iter().find(|service| service.is_logged)
    }

    /// The HTTP settings of [`Self::logger`].
    pub(super) fn logged_http(&self) -> Option<&Http> {
        self.logger()?.settings.http.as_ref()
    }
}

impl Router {
    pub(super) fn route(
        &mut self,
        routing: Routing<'_>,
        client: &mut impl ClientState,
        plan: &Plan,
        worker: &WorkerShared,
        now: Time,
    ) -> (Route, RouteDecision) {
        let Routing { mut request, owner, history, bans, head, responder } = routing;
        head.clear();
        let entry = entry(&mut self.clients, owner.connection);
        if entry.generation != plan.generation {
            entry.follow(plan, client, responder);
        }
        let view = for_rules(request, client, history);
        let decision = match client.routed_by() {
            Some(front) => dispatch_routed(front, client.service(), &view, bans, &mut self.scratch, now),
            None => dispatch(client.service(), &view, bans, &mut self.scratch, now),
        };
        let site = decision.site;
        entry.visit(site, client, worker);
        let (service, max_body) = match &decision.action {
            Action::Forward(forward) => (forward.service, forward.max_body),
            _ => (site, None),
        };
        let mut route = Route {
            site: LocalArc::new(site),
            matched: decision.matched,
            origin: decision.origin,
            service: LocalArc::new(service),
            generation: entry.generation,
            max_body,
            host: None,
            script: None,
        };
        if coverage_of(site, &view) == Coverage::Outdated {
            responder.reuse = ClientReuse::Forbidden;
        }
        let is_rate_limited = !route.origin.is_proxied
            && (entry.is_rate_limited(site, client, now)
                || (route.has_other_service() && entry.is_rate_limited(service, client, now)));
        let has_abuse_server = matches!(decision.action, Action::Forward(_)) && service.abuse.is_some();
        if let Action::Forward(forward) = &decision.action {
            request.facts.is_upgrade = request.facts.is_upgrade && !forward.request_edits.removes(b"upgrade");
        }
        let has_total_rate = site.total_rate.is_some() || service.total_rate.is_some();
        let is_denied = is_rate_limited
            || matches!(&decision.action, Action::Respond(response) if response.outcome == Outcome::Denied);
        if has_total_rate && !is_denied {
            let Some(turn) = entry.turn(site, now).and_then(|turn| Some(turn.max(entry.turn(service, now)?)))
            else {
                events::no_server(site, worker, now, client.peer(), &NoServer::beyond_total_rate(), None);
                responder.reuse = ClientReuse::Forbidden;
                return (route, RouteDecision::Refuse(BEYOND_TOTAL_RATE));
            };
            if turn > now {
                history.delayed_until.set(turn.max(history.delayed_until.get()));
                return (route, RouteDecision::Wait);
            }
        }
        let verdict = match decision.action {
            _ if is_rate_limited && !has_abuse_server => {
                let why = NoServer { rate_limited: Some(client.peer().ip()), ..NoServer::default() };
                events::no_server(site, worker, now, client.peer(), &why, None);
                responder.reuse = ClientReuse::Forbidden;
                RouteDecision::Refuse(TOO_MANY_CONNECTIONS)
            }
            Action::Forward(forward) if history.buffered.is_none() && needs_buffer(&request, &forward) => {
                responder.edits.prepare(forward.response);
                RouteDecision::Buffer
            }
            Action::Forward(forward) => {
                write_head(&request, &forward, (route.origin, history), client, head);
                service.remove_cookie_prefixes(head);
                if route.has_other_service() {
                    entry.count_for_target(service, worker);
                    site.remove_cookie_prefixes(head);
                }
                route.host = entry.host_for(service, head);
                responder.edits.prepare(forward.response);
                let mut written = Ok(());
                if let Some(call) = forward.script {
                    self.http_head.clear();
                    self.http_head.append(head);
                    let connection = cgi_connection(&request, owner.version, route.origin, client);
                    written = fastcgi::write_head(&call, &self.http_head, &connection, head);
                    route.script = Some(call.script_name);
                }
                match written {
                    Ok(()) => RouteDecision::Forward {
                        criteria: Criteria { hash: forward.hash, is_rate_limited },
                        is_upgrade: request.facts.is_upgrade,
                    },
                    Err(fault) => RouteDecision::Refuse(fault),
                }
            }
            Action::Authenticate(subrequest) => {
                entry.count_for_target(subrequest.service, worker);
                head.extend_from_slice(subrequest.head);
                site.remove_cookie_prefixes(head);
                subrequest.service.remove_cookie_prefixes(head);
                let generation = route.generation;
                let origin = route.origin;
                let host = entry.host_for(subrequest.service, head);
                let route = Route { generation, origin, host, ..Route::unknown(subrequest.service, client) };
                RouteDecision::Authenticate(Box::new(route), Arc::clone(subrequest.settings))
            }
            Action::Serve(file, edits) => {
                head.extend_from_slice(request.head);
                responder.edits.prepare(edits);
                RouteDecision::Serve(file)
            }
            Action::Respond(response) => {
                responder.prepare_own(
                    response.status,
                    response.headers,
                    response.needs_date.then(|| worker.clock.unix()),
                );
                RouteDecision::Respond {
                    body: response.body,
                    reason: response.reason,
                    outcome: response.outcome,
                }
            }
            Action::Wait(_) => RouteDecision::Wait,
        };
        (route, verdict)
    }

    pub(super) fn site_of(&self, connection: Key) -> Option<&Arc<ServicePlan>> {
        self.clients.get(connection.index()).filter(|entry| entry.tunnel.is_none())?.site.as_ref()
    }

    /// Whether a request of this connection has been routed.
    pub(super) fn has_requests(&self, connection: Key) -> bool {
        self.clients.get(connection.index()).is_some_and(|entry| entry.generation > 0 || entry.site.is_some())
    }

    pub(super) fn keep_tunnel(&mut self, connection: Key, exchange: ExchangeId) {
        entry(&mut self.clients, connection).tunnel = Some(exchange);
    }

    pub(super) fn is_tunnel(&self, connection: Key) -> bool {
        self.clients.get(connection.index()).is_some_and(|entry| entry.tunnel.is_some())
    }

    /// Forgets a connection that ends. Returns its last site, and the request of its tunnel.
    pub(super) fn forget(&mut self, connection: Key) -> (Option<Arc<ServicePlan>>, Option<ExchangeId>) {
        let entry = self.clients.get_mut(connection.index()).map(std::mem::take).unwrap_or_default();
        (entry.site, entry.tunnel)
    }
}

fn entry(clients: &mut Vec<ClientEntry>, connection: Key) -> &mut ClientEntry {
    if connection.index() >= clients.len() {
        clients.resize_with(connection.index() + 1, ClientEntry::default);
    }
    &mut clients[connection.index()]
}

impl ClientEntry {
    /// Gives the client its service of a newer plan.
    fn follow(&mut self, plan: &Plan, client: &mut impl ClientState, responder: &mut Responder) {
        if let Some(front) = client.routed_by().and_then(|front| plan.version_of(front)) {
            // A route that has changed must not fail the request: the client reconnects after it.
            let (_, name) = client.tls_version_and_name();
            if leads_elsewhere(front, client.service(), name.as_bytes()) {
                responder.reuse = ClientReuse::Forbidden;
            } else {
                client.set_routed_by(Arc::clone(front));
            }
        }
        match plan.successor(client.service()) {
            Some(newer) => {
                client.set_service(Arc::clone(newer));
                self.generation = plan.generation;
            }
            // The service is gone. The client gets this response from its former servers, and has to reconnect.
            None => responder.reuse = ClientReuse::Forbidden,
        }
    }

    /// The host in a `head` for the servers of `service`, if they get it as their server name.
    fn host_for(&mut self, service: &ServicePlan, head: &[u8]) -> Option<Host> {
        service.rules.as_ref().filter(|rules| rules.sends_host).and_then(|_| Host::of(head, &mut self.host))
    }

    /// Records the site of a request. The first one counts the connection: a shared port cannot know the site earlier.
    fn visit(&mut self, site: &Arc<ServicePlan>, client: &impl ClientFacts, worker: &WorkerShared) {
        if site.sites.is_some() || self.site.as_ref().is_some_and(|last| Arc::ptr_eq(last, site)) {
            return;
        }
        if self.site.replace(Arc::clone(site)).is_none() && client.service().sites.is_some() {
            site.state.shard(worker.index).accepted.add(1);
        }
    }

    /// The time from which the `total_rate` of `service` admits the connection; `None` if that is too far away.
    fn turn(&mut self, service: &ServicePlan, now: Time) -> Option<Time> {
        let Some(limit) = &service.total_rate else { return Some(now) };
        if let Some((_, turn)) = self.turns.iter().find(|(known, _)| Arc::ptr_eq(known, &limit.counters)) {
            return Some(*turn);
        }
        let turn = limit.reserve(now)?;
        self.turns.push((Arc::clone(&limit.counters), turn));
        Some(turn)
    }

    /// Counts the connection once for each service that a rule sends one of its requests to.
    fn count_for_target(&mut self, target: &ServicePlan, worker: &WorkerShared) {
        if !self.targets.iter().any(|state| Arc::ptr_eq(state, &target.state)) {
            self.targets.push(Arc::clone(&target.state));
            target.state.shard(worker.index).accepted.add(1);
        }
    }

    /// Whether the connection is beyond the `client_rate` of a site. Each site counts it once.
    fn is_rate_limited(&mut self, site: &ServicePlan, client: &impl ClientFacts, now: Time) -> bool {
        let Some(rate) = site.settings.client_rate else { return false };
        if is_unix(client.peer()) {
            return false;
        }
        if let Some((_, is_limited)) = self.rated.iter().find(|(state, _)| Arc::ptr_eq(state, &site.state)) {
            return *is_limited;
        }
        let is_limited = !site.state.rates().admit(client.peer().ip(), rate, now);
        self.rated.push((Arc::clone(&site.state), is_limited));
        is_limited
    }
}

/// A request as the rules see it, before they have applied `trusted_proxies`.
pub(super) fn for_rules<'a>(
    request: ParsedRequest<'a>,
    client: &'a impl ClientFacts,
    history: &'a History,
) -> rules::Request<'a> {
    rules::Request {
        method: request.method(),
        target: request.target(),
        host: request.host(),
        fields: request.lines(),
        content_length: if let BodyLength::Known(length) = request.facts.body { Some(length) } else { None },
        origin: direct(client),
        tls: client.tls(),
        history,
    }
}

fn direct(client: &impl ClientFacts) -> Origin {
    Origin::direct(client.peer(), client.tls().is_some())
}

/// Whether the whole body is read before a server is selected.
fn needs_buffer(ParsedRequest { facts, .. }: &ParsedRequest<'_>, forward: &Forward<'_>) -> bool {
    match (facts.body, &forward.script) {
        (BodyLength::None, _) => false,
        // A script reads only as much as `CONTENT_LENGTH` states.
        (BodyLength::Unknown, Some(_)) => true,
        (BodyLength::Known(_), Some(_)) => forward.buffers,
        // The body of a tunnel or a stream does not end without the server's response.
        (_, None) => forward.buffers && !facts.is_upgrade && !facts.is_streaming,
    }
}

fn cgi_connection(
    request: &ParsedRequest<'_>,
    version: Version,
    origin: Origin,
    client: &impl ClientFacts,
) -> fastcgi::Connection {
    fastcgi::Connection {
        client: origin.client,
        destination: client.destination().address().ok().flatten(),
        is_https: origin.is_https,
        protocol: match version {
            Version::Http1 if request.facts.is_http10 => "HTTP/1.0",
            Version::Http1 => "HTTP/1.1",
            Version::Http2 => "HTTP/2.0",
            Version::Http3 => "HTTP/3.0",
        },
    }
}

fn write_head(
    request: &ParsedRequest<'_>,
    forward: &Forward<'_>,
    (origin, history): (Origin, &History),
    client: &impl ClientFacts,
    out: &mut Vec<u8>,
) {
    let changes = RequestChanges {
        target: forward.target,
        removes: &|name| forward.removes(name),
        filters: &|name| forward.filters(name),
        checked: forward.checked,
        edit: &|head| forward.edit(history, head),
        buffered: history.buffered,
        forwarded: forward.forwarded,
        // The list of a proxy has the client already.
        client: if forward.forwarded == Forwarded::Append { client.peer().ip() } else { origin.client.ip() },
        is_https: origin.is_https,
        destination: &|| client.destination().address().ok().flatten(),
    };
    request.write(&changes, out);
}
