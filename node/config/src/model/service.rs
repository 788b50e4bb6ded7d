//! Services and their load-balancing settings.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use super::{
    Auth, Balance, Check, ClientRate, Direct, Endpoint, Forward, Http, HttpFile, LogFormat, LogTo, Policy,
    PortRange, Quirks, Route, Rule, Selector, Server, Site, TlsListen,
};

/// Default of `connect_timeout`.
pub const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Default of `blacklist`.
pub const DEFAULT_BLACKLIST: Duration = Duration::from_secs(30);
/// Default of `queue_timeout`.
pub const DEFAULT_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Default of `idle_timeout` for TCP. Without a timeout, the connections of vanished clients would never end.
pub const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Default of `idle_timeout` for UDP. Clients never close a flow, and each flow holds a socket.
pub const DEFAULT_UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Default of `keepalive`.
pub const DEFAULT_KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// Default of `max_fails` where requests are balanced.
pub const DEFAULT_MAX_FAILS: u32 = 3;

/// The transport protocol of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    /// Connections.
    #[default]
    Tcp,
    /// Datagrams.
    Udp,
}

/// A balanced service.
///
/// The large tables that most services lack are boxed, because the model and the plan each have a copy of every service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The name, unique among the services.
    pub name: String,
    /// TCP or UDP.
    pub transport: Transport,
    /// Where clients connect: virtual addresses or own ones.
    pub listen: Vec<Endpoint>,
    /// Whether the proxy or the kernel forwards the traffic.
    pub forward: Forward,
    /// The listening ports that servers with the port `*` open only while a session needs them; `None` for the ranges in `listen`.
    pub data_ports: Option<Vec<RangeInclusive<u16>>>,
    /// The algorithm for clients that have no sticky server.
    pub algorithm: Algorithm,
    /// How long a client stays sticky after its last connection. [`Duration::MAX`] keeps it until the table is full.
    pub sticky: Option<Duration>,
    /// The identity by which clients are sticky.
    pub sticky_by: StickyBy,
    /// Whether a client is closed when its server fails, instead of being sent to another one.
    pub stubborn: bool,
    /// The server of last resort.
    pub emergency: Option<Box<Server>>,
    /// The server for clients that `clients` denies or that exceed `client_rate`.
    pub abuse: Option<Box<Server>>,
    /// The access list that clients must pass.
    pub clients: Option<String>,
    /// The access list of the balancers in front, which send a PROXY protocol header.
    pub accept_proxy: Option<String>,
    /// The connection rate limit for each client.
    pub client_rate: Option<ClientRate>,
    /// The connection rate limit for all clients together.
    pub total_rate: Option<ClientRate>,
    /// The name under which several services share the count of `total_rate`.
    pub rate_counter: Option<String>,
    /// The time after which a connect fails, and the next server is tried.
    pub connect_timeout: Duration,
    /// How long a client that has no other server retries those that refuse it. Default 2 s.
    pub connect_retry: Duration,
    /// How long a server is avoided after a failed connect.
    pub blacklist: Duration,
    /// The number of failures in a row after which a server leaves the rotation; 0 for no passive checks.
    pub max_fails: u32,
    /// The failures that count for `max_fails`.
    pub counted_failures: CountedFailures,
    /// The time between the trials of a server that has left the rotation.
    pub fail_timeout: Duration,
    /// The statuses that count for `max_fails`.
    pub fail_statuses: Vec<u16>,
    /// The maximum number of concurrent connections on one node; 0 for no limit.
    pub max: u32,
    /// The number of clients that may wait while the servers are full.
    pub queue: u32,
    /// The maximum time in the queue.
    pub queue_timeout: Duration,
    /// Whether a backup gets every client that no server of a lower tier can take.
    pub overflow: bool,
    /// The time over which a returning server ramps up to its full share.
    pub slow_start: Option<Duration>,
    /// The time without data after which a connection is closed; `None` for never.
    pub idle_timeout: Option<Duration>,
    /// The side whose end of stream closes the whole connection.
    pub fast_close: FastClose,
    /// `SO_KEEPALIVE` towards clients and servers.
    pub keepalive: bool,
    /// The idle time before the first keepalive probe; `None`: that of the kernel.
    pub keepalive_time: Option<Duration>,
    /// Whether connections to servers use the client's address as their source.
    pub transparent: bool,
    /// Whether servers respond directly to clients. Only with kernel forwarding.
    pub direct_return: bool,
    /// The source address of connections to servers, instead of the node's `source`.
    pub source: Option<IpAddr>,
    /// Whether every client gets a fixed page instead of a server.
    pub dummy: bool,
    /// The number of idle connections that are kept open to the servers.
    pub idlers: u32,
    /// The health check.
    pub check: Option<Box<Check>>,
    /// The number of usable servers below which the service is degraded; `None` for all.
    pub min_usable: Option<u32>,
    /// The action for clients while no server passes its check.
    pub when_none: WhenNone,
    /// Whether one or all primaries get clients.
    pub primaries: Primaries,
    /// Direct server return in user space. Such a service has no connections.
    pub dsr: Option<Direct>,
    /// The destination of the access log.
    pub log: Option<LogTo>,
    /// The format of the access log.
    pub log_format: LogFormat,
    /// The HTTP processing.
    pub http: Option<Http>,
    /// The TLS termination.
    pub tls: Option<TlsListen>,
    /// TLS passthrough to other services, by server name. The first match wins; other clients stay with this service.
    pub routes: Vec<Route>,
    /// The rules for requests. The first match wins; other requests go to the service's own servers.
    pub rules: Vec<Rule>,
    /// The restrictions and header edits for requests. Every match applies.
    pub policies: Vec<Policy>,
    /// Set if the service is a site.
    pub site: Option<Site>,
    /// For a service that was generated from the `servers` of a rule: the site or service that has the rule.
    pub parent: Option<String>,
    /// The regular servers; their names are unique within the service.
    pub servers: Vec<Server>,
    /// Compatibility switches that no configuration key sets.
    pub quirks: Quirks,
}

impl Service {
    /// The name under which the sticky cookie binds a client.
    #[must_use]
    pub fn cookie_scope(&self) -> &str {
        self.http.as_ref().and_then(|http| http.cookie_scope.as_deref()).unwrap_or(&self.name)
    }

    /// The range of [`Self::keepalive_time`]. The kernel accepts 32,767 s at most.
    pub const KEEPALIVE_TIMES: RangeInclusive<Duration> =
        Duration::from_secs(10)..=Duration::from_secs(9 * 3600);

    /// A TCP service with the default values, and no listeners or servers.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            transport: Transport::Tcp,
            listen: Vec::new(),
            forward: Forward::Proxy,
            data_ports: None,
            algorithm: Algorithm::RoundRobin,
            sticky: None,
            sticky_by: StickyBy::Address,
            stubborn: false,
            emergency: None,
            abuse: None,
            clients: None,
            accept_proxy: None,
            client_rate: None,
            total_rate: None,
            rate_counter: None,
            connect_timeout: DEFAULT_CONNECT_TIMEOUT,
            connect_retry: Duration::from_secs(2),
            blacklist: DEFAULT_BLACKLIST,
            max_fails: 0,
            counted_failures: CountedFailures::All,
            fail_timeout: Duration::from_secs(10),
            fail_statuses: vec![500, 502, 503, 504],
            max: 0,
            queue: 0,
            queue_timeout: DEFAULT_QUEUE_TIMEOUT,
            overflow: false,
            slow_start: None,
            idle_timeout: Some(DEFAULT_IDLE_TIMEOUT),
            fast_close: FastClose::Off,
            keepalive: true,
            keepalive_time: Some(DEFAULT_KEEPALIVE_TIME),
            transparent: false,
            direct_return: false,
            source: None,
            dummy: false,
            idlers: 0,
            check: None,
            min_usable: None,
            when_none: WhenNone::Try,
            primaries: Primaries::One,
            dsr: None,
            log: None,
            log_format: LogFormat::default(),
            http: None,
            tls: None,
            routes: Vec::new(),
            rules: Vec::new(),
            policies: Vec::new(),
            site: None,
            parent: None,
            servers: Vec::new(),
            quirks: Quirks::default(),
        }
    }

    /// Whether a server is selected for each HTTP request.
    #[must_use]
    pub fn balances_requests(&self) -> bool {
        self.http.as_ref().is_some_and(|http| http.balance == Balance::Request)
    }

    /// Whether the UDP ports of `listen` serve HTTP/3.
    #[must_use]
    pub fn has_http3(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.quic)
    }

    /// Whether this is a site with `tls = "refuse"`.
    #[must_use]
    pub fn refuses_tls(&self) -> bool {
        self.site.as_ref().is_some_and(|site| site.refuses_tls)
    }

    /// All addresses on which the service listens: `listen`, and those on which a site redirects.
    pub fn listeners(&self) -> impl Iterator<Item = &Endpoint> {
        self.listen.iter().chain(self.site.iter().flat_map(|site| &site.redirect_listen))
    }

    /// Whether clients of this listening port reach a data port of `server`. Such a port is open only while a session needs
    /// it, so its state says nothing about the server.
    #[must_use]
    pub fn is_data_port(&self, server: &Server, port: u16) -> bool {
        server.same_port && self.data_port_ranges().any(|ports| ports.contains(&port))
    }

    /// The value of [`Self::data_ports`], or else the ranges in `listen`.
    pub fn data_port_ranges(&self) -> impl Iterator<Item = RangeInclusive<u16>> + Clone {
        let by_default = if self.data_ports.is_none() { &self.listen[..] } else { &[] };
        let ranges = by_default.iter().filter_map(Endpoint::range).filter(|range| !range.is_single());
        self.data_ports.iter().flatten().cloned().chain(ranges.map(PortRange::ports))
    }

    /// Whether one session of a client may use several ports of its server: a range, or data ports.
    #[must_use]
    pub fn has_session_ports(&self) -> bool {
        let has_range = self.listen.iter().any(|at| matches!(at, Endpoint::Range(_)));
        (has_range || self.data_port_ranges().next().is_some()) && self.has_same_port()
    }

    /// The port by which a server with `*` is known, and on which it is checked: the first listening port that is no
    /// data port, or else the very first.
    #[must_use]
    pub fn control_port(&self) -> Option<u16> {
        let data_ports = || self.data_port_ranges();
        let ranges = || self.listen.iter().filter_map(Endpoint::range);
        let ordinary = ranges().find_map(|range| {
            // Only the start of a range, or a port behind some data ports, can be the first ordinary one.
            let behind = data_ports().filter_map(|ports| ports.end().checked_add(1));
            let candidates = behind.chain([range.first().port()]).filter(|port| range.ports().contains(port));
            candidates.filter(|port| !data_ports().any(|ports| ports.contains(port))).min()
        });
        ordinary.or_else(|| Some(ranges().next()?.first().port()))
    }

    /// Whether clients of this listening port may reach a data port.
    #[must_use]
    pub fn has_data_port(&self, port: u16) -> bool {
        self.all_servers().any(|server| self.is_data_port(server, port))
    }

    /// Whether any server has the port `*`.
    #[must_use]
    pub fn has_same_port(&self) -> bool {
        self.all_servers().any(|server| server.same_port)
    }

    /// The [`Server::address`] of the server that a client of the port `listen` has `reached`, which may have been removed since.
    #[must_use]
    pub fn server_address(&self, listen: u16, reached: SocketAddr) -> SocketAddr {
        let Some(control_port) = self.control_port() else { return reached };
        let is_other_port = reached.port() == listen && listen != control_port;
        let is_fixed = || self.all_servers().any(|server| server.address.inet() == Some(reached));
        if is_other_port && self.has_same_port() && !is_fixed() {
            return SocketAddr::new(reached.ip(), control_port);
        }
        reached
    }

    pub(crate) fn all_servers(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().chain(self.emergency.as_deref()).chain(self.abuse.as_deref())
    }

    /// The regular servers, then the emergency and abuse servers.
    pub fn all_servers_mut(&mut self) -> impl Iterator<Item = &mut Server> {
        self.servers.iter_mut().chain(self.emergency.as_deref_mut()).chain(self.abuse.as_deref_mut())
    }

    /// The names of the services that its routes, rules and forward authentication lead to.
    pub fn targets(&self) -> impl Iterator<Item = &str> {
        let routed = self.routes.iter().map(|route| route.service.as_str());
        routed.chain(self.rules.iter().filter_map(|rule| rule.service.as_deref())).chain(self.auth_services())
    }

    /// The other services to which its rules forward requests, sorted.
    #[must_use]
    pub fn rule_targets(&self) -> Vec<String> {
        let named = self.rules.iter().filter(|rule| rule.forwards()).filter_map(|rule| rule.service.as_ref());
        let mut names: Vec<String> = named.filter(|name| **name != self.name).cloned().collect();
        names.sort();
        names.dedup();
        names
    }

    /// The position of a rule without conditions that responds with status 503 in place of the servers or of later rules.
    #[must_use]
    pub fn maintenance_rule(&self) -> Option<usize> {
        let closes = |rule: &Rule| rule.respond == Some(503) && rule.when == super::Conditions::default();
        let position = self.rules.iter().position(closes)?;
        let hides_something = !self.servers.is_empty() || position + 1 < self.rules.len();
        hides_something.then_some(position)
    }

    /// The `auth` settings of the service itself, of its rules and of its policies.
    pub fn auths(&self) -> impl Iterator<Item = &Auth> {
        let own = self.http.iter().flat_map(|http| &http.auth);
        own.chain(self.rules.iter().filter_map(Rule::own_auth))
            .chain(self.policies.iter().flat_map(|policy| &policy.auth))
    }

    /// The names of the services in [`Self::auths`].
    pub fn auth_services(&self) -> impl Iterator<Item = &str> {
        self.auths().map(|auth| auth.service.as_str())
    }

    /// The conditions of its rules and policies.
    pub fn selectors(&self) -> impl Iterator<Item = Selector<'_>> {
        self.rules.iter().map(Rule::selector).chain(self.policies.iter().map(Policy::selector))
    }

    /// The names of the services whose usable servers its conditions count.
    pub fn counted_services(&self) -> impl Iterator<Item = &str> {
        let conditions = self.selectors().flat_map(Selector::conditions);
        conditions.flat_map(|when| &when.usable_below).filter_map(|condition| condition.service.as_deref())
    }

    /// The pages, password files and lists that the service reads, each with its key below the service.
    #[must_use]
    pub fn http_files(&self) -> Vec<(String, HttpFile, &Path)> {
        let Some(http) = &self.http else { return Vec::new() };
        let pages = http.pages.values().map(|path| ("http.pages".to_owned(), HttpFile::Page, path.as_path()));
        let passwords =
            http.basic_auth.as_deref().map(|path| ("http.basic_auth".to_owned(), HttpFile::Passwords, path));
        let of_rules = (1..).zip(&self.rules).flat_map(|(number, rule): (usize, _)| {
            rule.files().map(move |(content, path)| (format!("rule[#{number}]"), content, path))
        });
        let of_policies = (1..).zip(&self.policies).flat_map(|(number, policy): (usize, _)| {
            policy.files().map(move |(content, path)| (format!("policy[#{number}]"), content, path))
        });
        let proxies = http.trusted_proxies.iter().filter_map(super::Listed::file);
        let proxies = proxies
            .map(|path| ("http.trusted_proxies".to_owned(), HttpFile::List(super::ListOf::Networks), path));
        let downloads = self.downloads().map(|path| ("http.downloads".to_owned(), HttpFile::Root, path));
        pages.chain(passwords).chain(proxies).chain(downloads).chain(of_rules).chain(of_policies).collect()
    }

    /// The directories of `http.downloads`.
    pub fn downloads(&self) -> impl Iterator<Item = &Path> {
        self.http.iter().flat_map(|http| http.downloads.values()).map(AsRef::as_ref)
    }

    /// The [`Self::http_files`] without the directories, which may be on a mount that hangs.
    pub fn loaded_files(&self) -> impl Iterator<Item = (String, HttpFile, &Path)> {
        self.http_files().into_iter().filter(|(_, kind, _)| *kind != HttpFile::Root)
    }

    /// The name of the service's table in the cluster file: `site` or `service`.
    #[must_use]
    pub fn table(&self) -> &'static str {
        if self.site.is_some() { "site" } else { "service" }
    }

    /// The role that the health check requires.
    #[must_use]
    pub fn role(&self) -> super::Role {
        self.check.as_deref().map_or(super::Role::Any, Check::role)
    }

    /// Whether a restarted server must pass a check before it gets clients, because the wrong server would do harm.
    #[must_use]
    pub fn needs_passed_check(&self) -> bool {
        self.check.is_some() && (self.when_none == WhenNone::Refuse || self.role() == super::Role::Primary)
    }
}

/// The failures that count for `max_fails`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountedFailures {
    /// Also failed connects, and the statuses in `fail_statuses`. A file asks for this with one of the two keys.
    All,
    /// Only requests that a server has accepted, and has not answered in full. Any client may provoke a status, and
    /// the refusals of a quick restart must not cost bound clients their sessions.
    Broken,
}

/// A load-balancing algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// Each server in turn.
    RoundRobin,
    /// Fewest connections per weight.
    LeastConnections,
    /// The lowest `priority` that can serve.
    Priority,
    /// A hash of the client's address, which is stable while the set of servers is.
    SourceHash {
        /// Whether the hash includes the client's port.
        with_port: bool,
    },
    /// A hash of a part of the HTTP request.
    RequestHash(HashOf),
    /// Pen's exact selection rules. Only the Pen front end sets this.
    Pen(PenRules),
}

/// The part of a request that [`Algorithm::RequestHash`] hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashOf {
    /// The path, without the query.
    Path,
    /// The path and the query.
    Uri,
    /// The value of the header that [`Http::hash_header`] names.
    Header,
}

/// The identity by which clients are sticky.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StickyBy {
    /// The client's IP address.
    #[default]
    Address,
    /// The client identifier of MQTT.
    MqttClient,
    /// The user in the cookie of RDP (`mstshash`).
    RdpUser,
    /// The TLS server name (SNI).
    TlsName,
}

/// Pen's switches for choosing a server; the first that is on decides, in the order prio, weight, hash, round robin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PenRules {
    /// `prio`.
    pub prio: bool,
    /// `weight`.
    pub weight: bool,
    /// `hash`.
    pub hash: bool,
    /// `roundrobin`: no tracking, and the port counts for `hash`.
    pub round_robin: bool,
}

/// The side whose end of stream closes both directions, once all pending data is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FastClose {
    /// Neither side: a FIN is passed on, and the other direction stays open.
    #[default]
    Off,
    /// The server.
    Up,
    /// The client.
    Down,
    /// Either side.
    Both,
}

/// The action for clients while all servers fail their health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenNone {
    /// The servers are tried anyway, because the check may be wrong.
    #[default]
    Try,
    /// Clients are refused, because the wrong server would do harm, as with a database primary.
    Refuse,
}

/// How many primaries a service may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Primaries {
    /// Clients stay with one primary, and a second one raises an alert.
    #[default]
    One,
    /// Several primaries are normal, as with Galera, but only one gets clients.
    OneOfMany,
    /// All primaries get clients, as with circular replication.
    Many,
}

/// The regular servers of a service, then its emergency and abuse servers.
pub fn all_servers(service: &Service) -> impl Iterator<Item = &Server> {
    service.all_servers()
}
