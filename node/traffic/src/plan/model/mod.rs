//! The immutable plan, with its services, servers, routes and sites.

pub(super) mod renames;
pub(super) mod routes;
pub(super) mod schedule;
pub(super) mod server_group;
pub(super) mod sites;
mod upgrade;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{
    Check, CountedFailures, DEFAULT_MAX_FAILS, DataPath, Direct, Endpoint, Http, PortRange, Server, Service,
    Transport,
};
use ipnet::IpNet;

use renames::Identities;
use routes::Routes;
use schedule::Schedule;
use sites::Sites;

use super::counters::samples::Sample;
use super::files::tls::{Fault, Ready};
use super::files::{roots, rule_state};
use super::state::request_limits::{RequestLimits, TotalRate};
use super::state::server::{Admission, ServerState, Standing};
use super::state::service::ServiceState;
use crate::access::Permits;
use crate::availability::{self, Change, Evidence, Trial};
use crate::challenges::HttpChallenges;
use crate::clients::NameId;
use crate::http::HttpPlan;
use crate::http::message::cookie;
use crate::http::rules::{Page, Rules};
use crate::observer::Observer;
use crate::outcome::ClientResult;
use crate::tls::{ClientContext, ClientPolicy, ServerContext};

/// Into how many parts the `sticky` time is divided: a client that connects again and again has its entry
/// renewed (and replicated) once in `sticky / 16`, not once a connection.
const REFRESHES_PER_STICKY: u64 = 16;

/// The state that the operator, or the server's agent, has set for a server. A later one is stricter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Admin {
    #[default]
    Ready,
    /// Gets no new clients. Its connections continue, and clients with a sticky entry still get it, as with
    /// other balancers. New connections do not refresh the entry, so that a drain ends eventually.
    Drain,
    /// Gets no clients at all, because its agent reports a failure. Its connections follow `on_down`.
    Down,
    /// Gets no clients at all. After a drain with `--move`, its connected clients are moved elsewhere by
    /// [`crate::proxy::Workers::close_server`].
    Away,
}

impl Admin {
    /// Whether clients that are bound to the server still get it.
    #[must_use]
    pub fn keeps_bound_clients(self) -> bool {
        matches!(self, Self::Ready | Self::Drain)
    }
}

/// Everything that the data path needs to know, at one moment.
#[derive(Debug, Default)]
pub struct Plan {
    /// Increases with each plan of a [`Registry`](super::Registry).
    pub generation: u64,
    /// The services, in the order of the configuration.
    pub services: Vec<Arc<ServicePlan>>,
    /// The positions in `services`, by name and by the serial number of the state.
    pub(super) by_name: HashMap<Arc<str>, usize>,
    pub(super) by_serial: HashMap<u64, usize>,
    /// The services with `idlers` or `slow_start`, which need periodic work.
    pub(super) ticking: Vec<Arc<ServicePlan>>,
    /// The ports that sites share, also those that cannot listen, sorted by their addresses.
    pub(super) ports: Vec<Arc<ServicePlan>>,
    pub(super) listeners: BTreeMap<ListenAt, Arc<ServicePlan>>,
    /// Those of the TCP listeners whose UDP port serves HTTP/3.
    pub(super) quic_listeners: BTreeMap<SocketAddr, Arc<ServicePlan>>,
    /// Another program on this node gets the clients: nothing listens, and the kernel forwards nothing.
    pub is_passive: bool,
    /// The errors in loading this node's files.
    pub faults: Vec<Fault>,
    /// The files of rules, sorted by the services that read them.
    pub(super) rule_files: Vec<(Arc<str>, Arc<rule_state::WatchedFile>)>,
    /// The directories of `files`.
    pub roots: roots::Roots,
    /// The counters of each `request_rate` and `total_rate`.
    pub request_limits: RequestLimits,
    /// Counts the reloads of files, which take effect without a new plan.
    pub(super) file_changes: Arc<AtomicU64>,
}

/// An address to listen on, with its transport.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenAt {
    pub transport: Transport,
    /// The address, or the path.
    pub endpoint: Endpoint,
}

impl ListenAt {
    /// An address for TCP connections.
    #[must_use]
    pub fn tcp(address: SocketAddr) -> Self {
        Self { transport: Transport::Tcp, endpoint: Endpoint::Inet(address) }
    }

    /// An address for datagrams.
    #[must_use]
    pub fn udp(address: SocketAddr) -> Self {
        Self { transport: Transport::Udp, endpoint: Endpoint::Inet(address) }
    }

    /// The address of each socket: a range has one for each port.
    pub(super) fn expand(self) -> impl Iterator<Item = Self> {
        self.endpoint.expand().map(move |endpoint| Self { transport: self.transport, endpoint })
    }

    /// The first and the last address of [`Self::expand`].
    pub(super) fn bounds(self) -> RangeInclusive<Self> {
        let Endpoint::Range(range) = self.endpoint else { return self.clone()..=self };
        let at = |address| Self { transport: self.transport, endpoint: Endpoint::Inet(address) };
        at(range.first())..=at(SocketAddr::new(range.ip(), range.last_port()))
    }
}

impl fmt::Display for ListenAt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.transport {
            Transport::Tcp => self.endpoint.fmt(out),
            Transport::Udp => write!(out, "udp {}", self.endpoint),
        }
    }
}

/// The source address of connections to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceAddress {
    Fixed(IpAddr),
    /// The kernel chooses: for Unix sockets, and for Pen's front end, which has no virtual addresses.
    Kernel,
}

impl SourceAddress {
    /// The address, if it is fixed.
    #[must_use]
    pub fn address(self) -> Option<IpAddr> {
        match self {
            Self::Fixed(address) => Some(address),
            Self::Kernel => None,
        }
    }
}

/// A service with everything that the data path needs.
#[derive(Debug)]
pub struct ServicePlan {
    /// The settings from the configuration; the other fields are derived from them.
    pub settings: Arc<Service>,
    pub name: Arc<str>,
    /// The service's id in the client table.
    pub id: NameId,
    /// How long a client is bound to its server.
    pub sticky: Option<Sticky>,
    /// The clients that the service permits; others get the `abuse` server, or are refused.
    pub clients: Option<Arc<dyn Permits>>,
    pub total_rate: Option<TotalRate>,
    /// The balancers in front, which send a PROXY header.
    pub fronts: Option<Arc<dyn Permits>>,
    /// The health check of its servers. Not used by the workers.
    pub check: Option<Arc<Check>>,
    /// TLS of the health checks, if it differs from that of the servers' connections
    /// ([`ServicePlan::tls_of_check`]).
    pub check_tls: Option<Ready<ClientContext>>,
    /// Direct server return: frames are forwarded without the workers.
    pub direct: Option<DirectPlan>,
    /// How HTTP heads are changed; `None`: bytes pass unchanged.
    pub http: Option<Arc<HttpPlan>>,
    /// The pending http-01 challenges, which are the same for all services.
    pub challenges: Arc<HttpChallenges>,
    /// False if the service lacks something essential, such as its certificate: then it has no listeners.
    pub may_listen: bool,
    /// Observes the traffic. `None` costs nothing.
    pub observer: Option<Arc<dyn Observer>>,
    /// TLS with the clients, or why it is not available, in which case no client is served. `None`: bytes
    /// pass unchanged.
    pub tls: Option<Ready<ServerContext>>,
    /// Routes for TLS that passes through: which server names and protocols belong to which other service.
    pub routes: Option<Routes>,
    /// The rules for requests; set if the service balances by request.
    pub rules: Option<Rules<Arc<Self>>>,
    /// Set if this is no configured service, but a port that these sites share.
    pub sites: Option<Sites>,
    /// The servers, in the order of the configuration: `regular` ones first, then `emergency` and `abuse`.
    pub servers: Vec<ServerPlan>,
    /// How many servers take part in the usual choice.
    pub regular: usize,
    /// The position of the server that is used when no other is available.
    pub emergency: Option<usize>,
    /// The position of the server for clients that `clients` does not permit.
    pub abuse: Option<usize>,
    /// The order of round robin over the regular servers.
    pub schedule: Schedule,
    /// Whether any server has the port `*`.
    pub has_same_port: bool,
    /// Whether any server gets the facts of the client's TLS in its PROXY header.
    pub sends_tls_facts: bool,
    /// Whether any server has an agent.
    pub has_agents: bool,
    /// Whether the service has an access log.
    pub is_logged: bool,
    /// The state that changes while traffic runs.
    pub state: Arc<ServiceState>,
}

/// Direct server return.
#[derive(Clone, Debug)]
pub struct DirectPlan {
    pub settings: Direct,
    /// The addresses of the tarpit.
    pub tarpit: Option<Arc<dyn Permits>>,
}

/// The times of sticky clients in whole seconds, the unit of the client table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sticky {
    /// A client that was not seen for longer is a new one, s.
    pub keep: u32,
    /// An entry that is older than this is renewed by the next connection, s.
    pub refresh: u32,
}

impl From<Duration> for Sticky {
    fn from(sticky: Duration) -> Self {
        let keep = sticky.as_secs().max(1);
        let refresh = (keep / REFRESHES_PER_STICKY).max(1);
        let whole = |seconds: u64| u32::try_from(seconds).unwrap_or(u32::MAX);
        Self { keep: whole(keep), refresh: whole(refresh) }
    }
}

/// A server with everything that the data path needs.
#[derive(Debug)]
pub struct ServerPlan {
    /// The server's configuration.
    pub settings: Server,
    pub name: Arc<str>,
    /// The server's id in the client table.
    pub id: NameId,
    pub address: Endpoint,
    /// The clients that the server permits.
    pub acl: Option<Arc<dyn Permits>>,
    /// The hash of the server's name, the same on all nodes.
    pub hash: u64,
    /// The value by which a cookie names the server, the same on all nodes.
    pub cookie: cookie::Token,
    pub admin: Admin,
    /// The source address of connections to the server, or why there is none. Never a virtual address.
    pub source: Result<SourceAddress, Arc<str>>,
    /// The source addresses that connections use in turn, if there are several.
    pub sources: Box<[IpAddr]>,
    /// TLS towards the server, or why it is not available, in which case every attempt fails.
    pub tls: Option<Ready<ClientContext>>,
    /// The state that changes while traffic runs.
    pub state: Arc<ServerState>,
}

impl ServerPlan {
    /// Whether the `other` plan has the same server under this name, so that its connections are connections
    /// to this one.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        // A slot of Pen keeps its state at another address.
        Arc::ptr_eq(&self.state, &other.state) && self.address == other.address
    }

    /// The address for a client that has used `port`, given the server's own `address`.
    pub(crate) fn target(&self, mut address: SocketAddr, port: Option<u16>) -> SocketAddr {
        if self.settings.same_port
            && let Some(port) = port
        {
            address.set_port(port);
        }
        address
    }

    /// Whether the server gets no new clients now, because it is drained, down or blacklisted.
    #[must_use]
    pub fn is_away(&self, now: Time, service: &Service) -> bool {
        self.admin != Admin::Ready || self.state.standing(now, service).is_excluded()
    }

    /// Maximum number of connections at once, 0: no limit. `own`: for a client that is remembered with this server.
    #[must_use]
    pub fn limit(&self, own: bool) -> u32 {
        let Server { max, hard, .. } = self.settings;
        if own && max > 0 { max.max(hard) } else { max }
    }
}

impl Plan {
    /// The service with this name.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&Arc<ServicePlan>> {
        self.services.get(*self.by_name.get(name)?)
    }

    /// This plan's version of a service of any plan, also under another name.
    #[must_use]
    pub fn version_of(&self, service: &ServicePlan) -> Option<&Arc<ServicePlan>> {
        self.services.get(*self.by_serial.get(&service.state.serial)?)
    }

    /// The services with `idlers` or `slow_start`.
    #[must_use]
    pub fn ticking(&self) -> &[Arc<ServicePlan>] {
        &self.ticking
    }

    /// The number of requests that were refused before a site was chosen.
    #[must_use]
    pub fn requests_without_site(&self) -> u64 {
        // All ports have one state.
        let [.., client_errors, server_errors] =
            self.ports.first().map_or([0; 5], |port| port.state.responses());
        client_errors + server_errors
    }

    /// Takes the samples of the clients that have failed at a port of sites before they could name one.
    #[must_use]
    pub fn take_samples_without_site(&self) -> Vec<Sample> {
        self.ports.first().map(|port| port.state.take_samples()).unwrap_or_default()
    }

    /// The hosts that clients have requested lately, and that still no site has; the most frequent first.
    #[must_use]
    pub fn unknown_hosts(&self, now: Time) -> Vec<String> {
        let mut hosts =
            self.ports.first().map(|port| port.state.unknown_hosts.recent(now)).unwrap_or_default();
        let sites = || self.ports.iter().filter_map(|port| port.sites.as_ref());
        hosts.retain(|host| sites().all(|sites| sites.host(host.as_bytes()).is_none()));
        hosts
    }

    /// The service that listens on `address`.
    #[must_use]
    pub fn service_at(&self, address: &ListenAt) -> Option<&Arc<ServicePlan>> {
        self.listeners.get(address)
    }

    #[must_use]
    pub fn identities(&self) -> Identities {
        Identities::of(self.services.iter().map(|service| &*service.settings))
    }

    /// The networks in `trusted_proxies` and `accept_proxy`, each with a service that trusts it. A network of all
    /// addresses names no proxy, and is left out.
    #[must_use]
    pub fn trusted_networks(&self) -> BTreeMap<IpNet, Arc<str>> {
        let mut networks = BTreeMap::new();
        let mut seen = HashSet::new();
        for service in &self.services {
            let mut add = |list: &dyn Permits| {
                if seen.insert(std::ptr::from_ref(list).cast::<()>()) {
                    for network in list.named_networks().into_iter().filter(|it| it.prefix_len() > 0) {
                        networks.entry(network).or_insert_with(|| Arc::clone(&service.name));
                    }
                }
            };
            service.fronts.iter().for_each(|list| add(&**list));
            service.rules.iter().for_each(|rules| rules.for_each_proxy_list(&mut add));
        }
        networks
    }

    /// Why a service refuses clients on this node although it listens. `now`: seconds since 1970.
    #[must_use]
    pub fn local_problem(&self, service: &str, now: i64) -> Option<String> {
        if let Some(path) = self.rule_files_of(service).find_map(rule_state::WatchedFile::missed) {
            return Some(format!(
                "{} is missing or invalid, so requests that need it get status 503",
                path.display()
            ));
        }
        if let Some(problem) = self.roots.problem(service) {
            return Some(problem);
        }
        let service = self.service(service)?;
        if service.clients.as_ref().is_some_and(|list| list.lacks_countries()) {
            return Some("its access list needs the country database, which cannot be read".to_owned());
        }
        let tls = service.tls.as_ref()?.as_ref().ok()?;
        tls.acme_defect(now).map(str::to_owned)
    }

    /// Whether the newest version of a file that a service's rules read cannot be used.
    #[must_use]
    pub fn has_unusable_rule_file(&self, service: &str) -> bool {
        self.rule_files_of(service).any(|file| file.problem().is_some())
    }

    fn rule_files_of(&self, service: &str) -> impl Iterator<Item = &rule_state::WatchedFile> {
        let first = self.rule_files.partition_point(|(reader, _)| **reader < *service);
        self.rule_files[first..]
            .iter()
            .take_while(move |(reader, _)| **reader == *service)
            .map(|(_, file)| &**file)
    }

    /// The service or port that takes further requests on a connection to `entry`, which may be of an older plan.
    #[must_use]
    pub fn successor(&self, entry: &ServicePlan) -> Option<&Arc<ServicePlan>> {
        let found = match entry.sites {
            Some(_) => {
                let at = self.ports.binary_search_by(|port| port.settings.listen.cmp(&entry.settings.listen));
                at.ok().map(|at| &self.ports[at])
            }
            None => self.version_of(entry).filter(|service| service.settings.site.is_none()),
        };
        // A connection without TLS must not reach what needs TLS now, and likewise for client certificates.
        let policy = |service: &ServicePlan| service.settings.tls.as_ref().map(ClientPolicy::of);
        found.filter(|next| {
            next.balances_requests()
                && next.tls.is_some() == entry.tls.is_some()
                && policy(next) == policy(entry)
        })
    }

    /// Keeps the listeners of `old` open for addresses that switch to kernel forwarding, until the kernel forwards them. Their
    /// clients get the old service. Returns these addresses.
    pub fn keep_listeners(&mut self, old: &Self, is_forwarded: impl Fn(&ListenAt) -> bool) -> Vec<ListenAt> {
        let forwards = |service: &&Arc<ServicePlan>| service.settings.data_path() == DataPath::Kernel;
        let all = self.services.iter().filter(forwards).flat_map(|service| service.addresses());
        let kept = all.flat_map(|at| old.listeners.range(at.bounds())).filter(|(at, _)| !is_forwarded(at));
        let kept: Vec<_> = kept.map(|(at, service)| (at.clone(), Arc::clone(service))).collect();
        self.listeners.extend(kept.iter().cloned());
        kept.into_iter().map(|(at, _)| at).collect()
    }

    /// Leaves all ports to another program. Health checks and open connections go on.
    pub fn make_passive(&mut self) {
        self.listeners.clear();
        self.quic_listeners.clear();
        self.is_passive = true;
    }

    /// All listening addresses.
    pub fn listeners(&self) -> impl Iterator<Item = (&ListenAt, &Arc<ServicePlan>)> {
        self.listeners.iter()
    }

    /// The UDP addresses of HTTP/3, each with its service or its port of sites.
    #[must_use]
    pub fn quic_listeners(&self) -> &BTreeMap<SocketAddr, Arc<ServicePlan>> {
        &self.quic_listeners
    }
}

/// The role of a server in its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A server that the algorithm selects from.
    Regular,
    /// The server that is used when no other is available.
    Emergency,
    /// The server for clients that the service does not permit.
    Abuse,
}

impl ServicePlan {
    /// The addresses on which the service listens, with its transport.
    pub fn addresses(&self) -> impl Iterator<Item = ListenAt> {
        self.settings
            .listeners()
            .map(|endpoint| ListenAt { transport: self.settings.transport, endpoint: endpoint.clone() })
    }

    /// The range in `listen` that has this port.
    #[must_use]
    pub fn range_of(&self, at: &ListenAt) -> Option<PortRange> {
        match self.settings.listen.iter().find(|endpoint| endpoint.includes(&at.endpoint))? {
            Endpoint::Range(range) => Some(*range),
            _ => None,
        }
    }

    /// Whether a client reaches a data port of the server at this position. `port`: the one that it has used, if that matters.
    #[must_use]
    pub fn is_data_port(&self, position: usize, port: Option<u16>) -> bool {
        port.is_some_and(|port| self.settings.is_data_port(&self.servers[position].settings, port))
    }

    /// Adds a client's result to the samples of the server at this position, or without one to those of the service.
    #[inline]
    pub fn sample(&self, client: IpAddr, result: ClientResult, server: Option<usize>, worker: usize) {
        let samples = match server.and_then(|position| self.servers.get(position)) {
            Some(server) => &server.state.shard(worker).samples,
            None => &self.state.shard(worker).samples,
        };
        samples.add(client, result);
    }

    /// Whether a server is selected for each HTTP request.
    #[must_use]
    pub fn balances_requests(&self) -> bool {
        self.rules.is_some()
    }

    /// The site that a client has named in its handshake, or else this service or port.
    pub(crate) fn site_named(&self, name: Option<&str>) -> &Self {
        name.and_then(|name| self.find_site(name)).map_or(self, Arc::as_ref)
    }

    /// The site with this name, if this is a port of sites.
    pub(crate) fn find_site(&self, name: &str) -> Option<&Arc<Self>> {
        self.sites.as_ref()?.host(name.as_bytes()).map(|found| &found.site)
    }

    /// The operator's page for one of Cygnet's own responses.
    #[must_use]
    pub fn page(&self, status: u16) -> Option<Page> {
        self.rules.as_ref()?.page(status)
    }

    /// The position of the server with this name, if the service still has it.
    #[must_use]
    pub fn position(&self, server: NameId) -> Option<usize> {
        self.servers.iter().position(|known| known.id == server)
    }

    /// The servers that take part in the usual choice.
    #[must_use]
    pub fn regular(&self) -> &[ServerPlan] {
        &self.servers[..self.regular]
    }

    /// The position of the server that the sticky cookie in a request's header `lines` names.
    #[inline]
    pub(crate) fn server_of_cookie(&self, lines: &[u8]) -> Option<usize> {
        let http = self.settings.http.as_ref()?;
        let name = http.cookie.as_deref()?;
        let by_token = |token| self.regular().iter().position(|server| server.cookie == token);
        if !http.cookie_prefix {
            return cookie::tokens(lines, name).find_map(by_token);
        }
        cookie::prefixes(lines, name).find_map(|prefix| {
            cookie::Token::parse(prefix).and_then(by_token).or_else(|| self.server_named(prefix))
        })
    }

    /// Restores the application's own cookie in the `head` of a request, if the service has `cookie_prefix`.
    #[inline]
    pub(crate) fn remove_cookie_prefixes(&self, head: &mut Vec<u8>) {
        if let Some(Http { cookie: Some(name), cookie_prefix: true, .. }) = &self.settings.http {
            cookie::remove_prefixes(head, name, |prefix| self.server_named(prefix).is_some());
        }
    }

    fn server_named(&self, name: &[u8]) -> Option<usize> {
        self.regular().iter().position(|server| server.name.as_bytes() == name)
    }

    /// Whether new clients wait for a health check, or for the choice of the primary.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        let waits = |server: &ServerPlan| {
            server.admin == Admin::Ready && server.state.admission() == Admission::Pending
        };
        self.regular().iter().any(waits)
    }

    /// The TLS for health checks of the server at this position: the check's own settings, or else those of
    /// the server's connections, or else settings that accept any certificate. `None`: no TLS.
    #[must_use]
    pub fn tls_of_check(&self, position: usize) -> Option<Ready<ClientContext>> {
        let has_own = self.check.as_ref().is_some_and(|check| check.tls.is_some());
        let of_server = || self.servers.get(position)?.tls.clone();
        let of_server = if has_own { None } else { of_server() };
        of_server.or_else(|| self.check_tls.clone())
    }

    /// Counts a connection against the service's `max`. Returns false if the limit is reached. Connections
    /// from before the limit was set count too.
    pub(crate) fn acquire_connection(&self) -> bool {
        let max = self.settings.max;
        let ours = self.servers.iter().enumerate().filter(|(at, _)| self.role(*at) != Role::Abuse);
        let open: u64 = ours.map(|(_, server)| u64::from(server.state.connections())).sum();
        open < u64::from(max) && self.state.queue().acquire_connection(max)
    }

    /// Whether a server that can take one client can take any client.
    #[must_use]
    pub fn has_same_servers_for_all(&self) -> bool {
        let has_cookie = self.settings.http.as_ref().is_some_and(|http| http.cookie.is_some());
        let binds = self.settings.stubborn || has_cookie || self.sticky.is_some();
        !binds && self.regular().iter().all(|server| server.acl.is_none())
    }

    /// The role of the server at this position.
    #[must_use]
    pub fn role(&self, position: usize) -> Role {
        match Some(position) {
            at if at == self.emergency => Role::Emergency,
            at if at == self.abuse => Role::Abuse,
            _ => Role::Regular,
        }
    }

    /// The availability of the server at this position, by its health checks and its past failures.
    #[must_use]
    pub fn standing(&self, position: usize, now: Time) -> Standing {
        let server = self.servers.get(position);
        server.map_or(Standing::Good, |server| server.state.standing(now, &self.settings))
    }

    /// Reports an observation about the server at this position.
    pub fn report(&self, position: usize, evidence: Evidence, now: Time) -> Change {
        let server = self.servers.get(position);
        server.map_or(Change::None, |server| server.state.report(evidence, &self.settings, now))
    }

    /// Whether the latest evidence about the server at this position is a failure. Time alone ends that only for a backup,
    /// an emergency or an abuse server, which no client may ever try.
    #[must_use]
    pub fn counts_as_failed(&self, position: usize, now: Time) -> bool {
        let server = &self.servers[position];
        let Some(outage) = server.state.outage(&self.settings) else { return false };
        let is_spare = position >= self.regular || server.settings.tier > 0;
        outage.trial != Trial::Due && (!is_spare || now < outage.last + self.settings.blacklist)
    }

    /// The end of the blacklisting of the server at this position, while it lasts. It is `now` for a server that waits
    /// for the result of a trial.
    #[must_use]
    pub fn blacklisted_until(&self, position: usize, now: Time) -> Option<Time> {
        let server = self.servers.get(position)?;
        let Some(outage) = server.state.outage(&self.settings) else {
            return server.state.fixed_blacklist.until(now, self.settings.blacklist);
        };
        let trial_at = outage.trial_at(&availability::Rules::of(&self.settings));
        if trial_at > now {
            return Some(trial_at);
        }
        let gets_trials = server.admin == Admin::Ready && server.state.admission() == Admission::Open;
        (gets_trials && self.counts_as_failed(position, now)).then_some(now)
    }

    /// The failed requests in a row that eject a server; 0: none do. A drained server keeps its clients only for the sake of
    /// their sessions, so it has a limit even if its service has none.
    #[must_use]
    pub fn max_fails(&self, server: &ServerPlan) -> u32 {
        if server.admin == Admin::Drain && self.settings.max_fails == 0 && self.settings.http.is_some() {
            return DEFAULT_MAX_FAILS;
        }
        self.settings.max_fails
    }

    /// Whether statuses, and each broken request, count for [`Self::max_fails`]. A drained server may be worked on.
    #[must_use]
    pub fn counts_all_failures(&self, server: &ServerPlan) -> bool {
        self.settings.counted_failures == CountedFailures::All || server.admin == Admin::Drain
    }

    /// Whether a drained server has had a request of one of its own clients within `keep_alive`. Such clients will
    /// come again, though they count for nothing between two requests.
    #[must_use]
    pub fn has_bound_clients(&self, server: &ServerPlan, now: Time) -> bool {
        let is_recent = |http: &Http| server.state.bound_request.is_within(http.keep_alive, now);
        server.admin == Admin::Drain && self.settings.http.as_ref().is_some_and(is_recent)
    }

    /// Records which servers are available, so that those that return get a slow start.
    pub fn update_slow_start(&self, now: Time) {
        for server in self.regular() {
            server.state.slow_start.observe(now, server.is_away(now, &self.settings));
        }
    }

    /// The fraction of its normal share of new connections that the server at this position gets: above 0, and at most
    /// 1.
    #[must_use]
    pub fn slow_start_fraction(&self, position: usize, now: Time) -> f64 {
        let Some(slow_start) = self.settings.slow_start else { return 1.0 };
        self.servers.get(position).map_or(1.0, |server| server.state.slow_start.fraction(now, slow_start))
    }

    /// The factor for the weight of the server at this position, by its slow start and its agent; above 0.
    #[must_use]
    pub fn weight_factor(&self, position: usize, now: Time) -> f64 {
        let fraction = self.slow_start_fraction(position, now);
        if self.has_agents { fraction * self.servers[position].state.agent_factor() } else { fraction }
    }

    /// Whether the protocol requires clients to send something before a server would.
    #[must_use]
    pub fn client_speaks_first(&self) -> bool {
        // A lenient service may carry another protocol, in which the server speaks first.
        let is_http = self.http.as_ref().is_some_and(|http| http.is_strict());
        self.tls.is_some() || self.routes.is_some() || is_http
    }

    /// Whether the proxy responds by itself, without a server.
    #[must_use]
    pub fn responds_locally(&self) -> bool {
        self.settings.dummy || self.http.as_ref().is_some_and(|http| http.redirects())
    }

    /// Whether the kernel sends keepalive probes to idle clients.
    #[must_use]
    pub fn probes_clients(&self) -> bool {
        self.settings.keepalive || self.settings.quirks.probes_clients
    }
}
