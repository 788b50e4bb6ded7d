//! A service, and how its clients are led to servers.

use std::net::IpAddr;
use std::time::Duration;

use super::{
    Check, ClientRate, Conduct, Direct, Endpoint, Forward, Http, LogFormat, LogTo, Route, Server, TlsListen,
};
use crate::cluster::{
    DEFAULT_BLACKLIST, DEFAULT_CONNECT_TIMEOUT, DEFAULT_IDLE_TIMEOUT, DEFAULT_QUEUE_TIMEOUT,
};

/// What a service carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    /// Connections.
    #[default]
    Tcp,
    /// Datagrams.
    Udp,
}

/// A balanced service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// Connections or datagrams.
    pub transport: Transport,
    /// Where clients connect: virtual addresses or own ones.
    pub listen: Vec<Endpoint>,
    /// Who leads clients to the servers.
    pub forward: Forward,
    /// How a server is chosen for a client without a remembered one.
    pub algorithm: Algorithm,
    /// How long a client's server is remembered after its last connection; `None`: not at all. [`Duration::MAX`]: as
    /// long as there is room.
    pub sticky: Option<Duration>,
    /// By what a client is remembered.
    pub sticky_by: StickyBy,
    /// A client whose server fails is closed, not sent to another one.
    pub stubborn: bool,
    /// Serves when no other server can.
    pub emergency: Option<Server>,
    /// Gets the clients that `clients` denies or `client_rate` holds off, instead of a refusal.
    pub abuse: Option<Server>,
    /// The access list that clients must pass.
    pub clients: Option<String>,
    /// The access list of the balancers in front, which say by a header of the PROXY protocol who their client is.
    pub accept_proxy: Option<String>,
    /// How many connections one client may make; `None`: as many as it likes.
    pub client_rate: Option<ClientRate>,
    /// A server that does not accept within this time is passed over. Default 3 s.
    pub connect_timeout: Duration,
    /// How long a client that has no other server retries those that refuse it. Default 2 s.
    pub connect_retry: Duration,
    /// How long a server that failed is left alone. Default 30 s.
    pub blacklist: Duration,
    /// Connections at once through one node; 0: no limit.
    pub max: u32,
    /// So many clients may wait where its servers are full; 0: they are refused at once.
    pub queue: u32,
    /// For so long they may. Default 10 s.
    pub queue_timeout: Duration,
    /// For so long a server that returns gets less than its share of new connections; `None`: it gets all at once.
    pub slow_start: Option<Duration>,
    /// A connection without a byte either way for so long is closed; `None`: never.
    pub idle_timeout: Option<Duration>,
    /// Whose end of stream ends the connection at once.
    pub fast_close: FastClose,
    /// `SO_KEEPALIVE` towards clients and servers.
    pub keepalive: bool,
    /// Connections to servers start from the client's own address.
    pub transparent: bool,
    /// Servers have the service's address too, and answer clients themselves; only where the kernel forwards.
    pub direct_return: bool,
    /// Where connections to servers start from, instead of the node's `source`.
    pub source: Option<IpAddr>,
    /// No server is asked: every client gets the same small page, to try a balancer without servers.
    pub dummy: bool,
    /// Connections to the servers that are kept open without a client, in turn; 0: none.
    pub idlers: u32,
    /// What its servers are asked, to know whether they are well; `None`: nothing.
    pub check: Option<Check>,
    /// How many usable servers are enough; `None`: all of them. With fewer the service has lost its redundancy.
    pub min_usable: Option<u32>,
    /// What happens to clients while no server passes its check.
    pub when_none: WhenNone,
    /// How many servers may get clients while the check wants the primary.
    pub primaries: Primaries,
    /// Frames are passed on to the servers, which answer clients themselves; then there are no connections here.
    pub dsr: Option<Direct>,
    /// Where a line for each connection or request goes; `None`: there are none.
    pub log: Option<LogTo>,
    /// How these lines look.
    pub log_format: LogFormat,
    /// HTTP headers are read and added.
    pub http: Option<Http>,
    /// Clients speak TLS, and this service ends it.
    pub tls: Option<TlsListen>,
    /// TLS passed through: other services by the name that the client asks for. The first that fits counts; clients
    /// that no route fits stay with this service.
    pub routes: Vec<Route>,
    /// Its servers; names are unique within the service.
    pub servers: Vec<Server>,
    /// What no file can say of it.
    pub conduct: Conduct,
}

impl Service {
    /// A TCP service with the defaults of the file, without listeners and servers.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            transport: Transport::Tcp,
            listen: Vec::new(),
            forward: Forward::Proxy,
            algorithm: Algorithm::RoundRobin,
            sticky: None,
            sticky_by: StickyBy::Address,
            stubborn: false,
            emergency: None,
            abuse: None,
            clients: None,
            accept_proxy: None,
            client_rate: None,
            connect_timeout: DEFAULT_CONNECT_TIMEOUT,
            connect_retry: Duration::from_secs(2),
            blacklist: DEFAULT_BLACKLIST,
            max: 0,
            queue: 0,
            queue_timeout: DEFAULT_QUEUE_TIMEOUT,
            slow_start: None,
            idle_timeout: Some(DEFAULT_IDLE_TIMEOUT),
            fast_close: FastClose::Off,
            keepalive: false,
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
            servers: Vec::new(),
            conduct: Conduct::default(),
        }
    }

    /// The role that its check wants servers to have.
    #[must_use]
    pub fn role(&self) -> super::Role {
        self.check.as_ref().map_or(super::Role::Any, Check::role)
    }

    /// Whether a wrong server does harm, so that one which has restarted must pass a check before it gets clients.
    #[must_use]
    pub fn needs_passed_check(&self) -> bool {
        self.check.is_some() && (self.when_none == WhenNone::Refuse || self.role() == super::Role::Primary)
    }
}

/// The way of choosing a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// In turn.
    RoundRobin,
    /// Fewest connections per weight.
    LeastConnections,
    /// The lowest `priority` that can serve.
    Priority,
    /// By the client's address: the same server as long as the set of servers stands.
    SourceHash {
        /// With the client's port.
        with_port: bool,
    },
    /// Pen's order, to the letter. Not in files: for the front end that takes Pen's options.
    Pen(PenRules),
}

/// What tells clients apart that are remembered with their server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StickyBy {
    /// Their address.
    #[default]
    Address,
    /// The client identifier of MQTT.
    MqttClient,
    /// The user in the cookie of RDP (`mstshash`).
    RdpUser,
    /// The server name for which they ask in TLS.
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

/// Whose end of stream closes both sides, as soon as nothing waits to be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FastClose {
    /// Nobody's: an end is passed on, and the other direction goes on.
    #[default]
    Off,
    /// The server's.
    Up,
    /// The client's.
    Down,
    /// Either's.
    Both,
}

/// What happens to clients of a service whose servers are all down by their health checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenNone {
    /// The servers are tried all the same: the checks may be wrong.
    #[default]
    Try,
    /// Clients are refused. For services in which a wrong server does harm, such as the primary of a database.
    Refuse,
}

/// How many primaries a service may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Primaries {
    /// Clients stay with one, and a second one is an alert.
    #[default]
    One,
    /// All of them get clients, as with circular replication.
    Many,
}
