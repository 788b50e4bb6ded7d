//! Health checks.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{DataPath, Endpoint, SecretSource, TlsConnect, Transport};

/// Default of `interval`.
pub const DEFAULT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Default of `timeout`, unless the interval is shorter. A lost SYN is retransmitted after a second, so it fails one check;
/// [`DEFAULT_FALL`] tolerates that.
pub const DEFAULT_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Default of `rise`.
pub const DEFAULT_RISE: u32 = 2;
/// Default of `fall`.
pub const DEFAULT_FALL: u32 = 3;
/// Maximum number of ranges in a list of status codes.
pub const STATUS_RANGES_MAX: usize = 32;
/// The status codes of final responses (RFC 9110 section 15).
const STATUSES: (u16, u16) = (200, 599);

/// A health check, which each node runs against each server of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The check type and its settings.
    pub kind: CheckKind,
    /// The time between the starts of two checks.
    pub interval: Duration,
    /// The interval while a server is about to go up or down; `None` uses `interval`.
    pub fast_interval: Option<Duration>,
    /// The interval on a standby that agrees with the active node; see [`Check::interval_on_standby`] for the default.
    pub standby_interval: Option<Duration>,
    /// The time after which an unfinished check fails.
    pub timeout: Duration,
    /// Checks in a row that must pass before a server that is down is up, at least 1.
    pub rise: u32,
    /// Checks in a row that must fail before a server that is up is down, at least 1.
    pub fall: u32,
    /// Whether connections to a server that is down are closed (`on_down = "close"`).
    pub closes: bool,
    /// Further exchanges of a TCP or TLS check. Each `expect` may match anywhere in the response.
    pub steps: Vec<SendExpect>,
    /// The location of the login password, if there is one.
    pub password: Option<SecretSource>,
    /// The location of the Sentinels' password, if they have their own.
    pub sentinel_password: Option<SecretSource>,
    /// TLS settings for the check alone; `None` uses those of the server.
    pub tls: Option<TlsConnect>,
}

impl Check {
    /// A check of this type with the default values.
    #[must_use]
    pub fn new(kind: CheckKind) -> Self {
        Self {
            kind,
            interval: DEFAULT_CHECK_INTERVAL,
            fast_interval: None,
            standby_interval: None,
            timeout: DEFAULT_CHECK_TIMEOUT,
            rise: DEFAULT_RISE,
            fall: DEFAULT_FALL,
            closes: false,
            steps: Vec::new(),
            password: None,
            sentinel_password: None,
            tls: None,
        }
    }

    /// The check's passwords, each with its key.
    pub fn passwords(&self) -> impl Iterator<Item = (&'static str, &SecretSource)> {
        let all = [("password", &self.password), ("sentinel_password", &self.sentinel_password)];
        all.into_iter().filter_map(|(key, source)| Some((key, source.as_ref()?)))
    }

    /// The program that the check runs, with its arguments.
    #[must_use]
    pub fn command(&self) -> Option<&[String]> {
        match &self.kind {
            CheckKind::Command(command) => Some(command),
            _ => None,
        }
    }

    /// The Redis Sentinels that the check queries.
    #[must_use]
    pub fn sentinels(&self) -> &[Endpoint] {
        match &self.kind {
            CheckKind::Protocol(settings) => &settings.sentinels,
            _ => &[],
        }
    }

    /// Whether a Sentinel is written by its host name.
    #[must_use]
    pub fn has_named_sentinel(&self) -> bool {
        self.sentinels().iter().any(|sentinel| sentinel.named().is_some())
    }

    /// The role that a server must report to pass.
    #[must_use]
    pub fn role(&self) -> Role {
        match &self.kind {
            CheckKind::Protocol(ProtocolCheck { role, .. })
            | CheckKind::Patroni(PatroniCheck { role, .. }) => *role,
            _ => Role::Any,
        }
    }

    /// The interval at which a standby confirms the results of the active node.
    #[must_use]
    pub fn interval_on_standby(&self) -> Duration {
        self.standby_interval.map_or(self.interval * 3, |given| given.max(self.interval))
    }

    /// The default of [`Check::closes`]. A busy UDP flow never ends, so it would stay with a dead server for ever. With kernel
    /// forwarding, the clients of a dead server would wait for a long timeout.
    #[must_use]
    pub fn closes_by_default(transport: Transport, data_path: DataPath) -> bool {
        transport == Transport::Udp || data_path == DataPath::Kernel
    }
}

/// The type of a health check, with its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// A TCP connection, with an optional send/expect exchange.
    Tcp(SendExpect),
    /// A TLS handshake, with an optional send/expect exchange.
    Tls(SendExpect),
    /// An HTTP request, over TLS if the server or the check has TLS settings.
    Http(HttpCheck),
    /// A datagram that must get a response.
    Udp(SendExpect),
    /// A request in the server's own protocol.
    Protocol(ProtocolCheck),
    /// A gRPC health request for the named service, or for the whole server.
    Grpc(Option<String>),
    /// Patroni's REST API reports the state and the role of its PostgreSQL.
    Patroni(PatroniCheck),
    /// A FastCGI request, such as the ping of php-fpm.
    FastCgi(FastCgiCheck),
    /// A program with its arguments, which must exit with 0. Only for `[vip.check]`.
    Command(Vec<String>),
}

impl CheckKind {
    /// The keyword in the cluster file.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Tcp(_) => "tcp",
            Self::Tls(_) => "tls",
            Self::Http(HttpCheck { tls: true, .. }) => "https",
            Self::Http(_) => "http",
            Self::Udp(_) => "udp",
            Self::Protocol(protocol_check) => protocol_check.protocol.word(),
            Self::Grpc(_) => "grpc",
            Self::Patroni(_) => "patroni",
            Self::FastCgi(_) => "fastcgi",
            Self::Command(_) => "command",
        }
    }
}

/// An application protocol that health checks support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerProtocol {
    /// MySQL and MariaDB, Galera too.
    MySql,
    /// PostgreSQL.
    PostgreSql,
    /// Redis and compatible servers, such as Valkey.
    Redis,
    /// LDAP.
    Ldap,
    /// SMTP.
    Smtp,
    /// IMAP.
    Imap,
    /// POP3.
    Pop3,
    /// DNS.
    Dns,
    /// SIP.
    Sip,
    /// MQTT.
    Mqtt,
    /// AMQP, as in RabbitMQ.
    Amqp,
    /// RADIUS.
    Radius,
}

impl ServerProtocol {
    /// All protocols.
    pub const ALL: [Self; 12] = [
        Self::MySql,
        Self::PostgreSql,
        Self::Redis,
        Self::Ldap,
        Self::Smtp,
        Self::Imap,
        Self::Pop3,
        Self::Dns,
        Self::Sip,
        Self::Mqtt,
        Self::Amqp,
        Self::Radius,
    ];

    /// The keyword in the cluster file.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::MySql => "mysql",
            Self::PostgreSql => "postgresql",
            Self::Redis => "redis",
            Self::Ldap => "ldap",
            Self::Smtp => "smtp",
            Self::Imap => "imap",
            Self::Pop3 => "pop3",
            Self::Dns => "dns",
            Self::Sip => "sip",
            Self::Mqtt => "mqtt",
            Self::Amqp => "amqp",
            Self::Radius => "radius",
        }
    }

    /// Whether a check can log in with a user name.
    #[must_use]
    pub fn has_users(self) -> bool {
        matches!(self, Self::MySql | Self::PostgreSql | Self::Redis | Self::Ldap)
    }

    /// Whether the client negotiates TLS within the protocol, as with STARTTLS.
    #[must_use]
    pub fn negotiates_tls(self) -> bool {
        matches!(self, Self::MySql | Self::PostgreSql)
    }

    /// Whether servers report a replication role.
    #[must_use]
    pub fn has_roles(self) -> bool {
        matches!(self, Self::MySql | Self::PostgreSql | Self::Redis)
    }

    /// Whether the protocol also runs over UDP.
    #[must_use]
    pub fn supports_udp(self) -> bool {
        matches!(self, Self::Dns | Self::Sip | Self::Radius)
    }
}

/// The replication role that a database server must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Any role passes.
    #[default]
    Any,
    /// The server that accepts writes.
    Primary,
    /// A server that replicates from the primary.
    Replica,
}

/// The settings of a check that speaks the server's own protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolCheck {
    /// The protocol.
    pub protocol: ServerProtocol,
    /// Whether the check uses UDP, like the clients of the service.
    pub datagrams: bool,
    /// The login user; `None` uses the protocol's default user, or does not log in.
    pub user: Option<String>,
    /// The role that the server must report.
    pub role: Role,
    /// DNS: the name that must resolve; with `None`, any response passes.
    pub query: Option<String>,
    /// PostgreSQL: the database of the login; `None`: `postgres`.
    pub database: Option<String>,
    /// SMTP: the client's name in `EHLO`; `None`: the address of the check's socket.
    pub ehlo: Option<String>,
    /// Redis: the Sentinels that must confirm a primary.
    pub sentinels: Vec<Endpoint>,
    /// Redis: the user of [`Check::sentinel_password`]; `None` is the default user.
    pub sentinel_user: Option<String>,
    /// Redis: the name under which the Sentinels monitor the servers.
    pub master_name: Option<String>,
}

impl ProtocolCheck {
    /// The simplest check of this protocol.
    #[must_use]
    pub const fn new(protocol: ServerProtocol) -> Self {
        Self {
            protocol,
            datagrams: false,
            user: None,
            role: Role::Any,
            query: None,
            database: None,
            ehlo: None,
            sentinels: Vec::new(),
            sentinel_user: None,
            master_name: None,
        }
    }
}

/// The data that a check sends, and the bytes with which the response must begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendExpect {
    /// The data to send; may be empty.
    pub send: Vec<u8>,
    /// The expected bytes. If empty, a TCP check reads nothing, and a UDP check accepts any response.
    pub expect: Vec<u8>,
}

/// A request to Patroni's REST API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PatroniCheck {
    /// The role that the server must have.
    pub role: Role,
    /// The query string of the request, such as `lag=16MB`.
    pub query: Option<String>,
}

impl PatroniCheck {
    /// The port of the API, for servers without `check_port`.
    pub const PORT: u16 = 8008;
}

/// The request of a FastCGI check, and the response that passes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FastCgiCheck {
    /// php-fpm's `ping.path`, or the absolute path of a script on the server. It may have a query.
    pub path: String,
    /// The status codes that pass.
    pub expect: Statuses,
    /// A text that the body must have; `None`: any body.
    pub contains: Option<String>,
}

impl Default for FastCgiCheck {
    fn default() -> Self {
        Self { path: "/ping".to_owned(), expect: Statuses::default(), contains: None }
    }
}

/// The method of a check's HTTP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpMethod {
    /// `GET`.
    Get,
    /// `HEAD`.
    Head,
    /// `OPTIONS`.
    Options,
}

impl HttpMethod {
    /// The method as it is written in the file and in the request.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Head => "HEAD",
            Self::Options => "OPTIONS",
        }
    }
}

/// The version in the request line of an HTTP check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.0.
    Http10,
    /// HTTP/1.1.
    Http11,
}

impl HttpVersion {
    /// The version as it is written in the file, and after `HTTP/` in the request.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Http10 => "1.0",
            Self::Http11 => "1.1",
        }
    }
}

/// The request of an HTTP check, and the response that passes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCheck {
    /// Whether to use TLS even if the server has no TLS settings, as with TLS passthrough.
    pub tls: bool,
    /// The method of the request.
    pub method: HttpMethod,
    /// The target of the request, from `/` on.
    pub path: String,
    /// The `Host`; `None`: [`Self::site_host`], else the name of the server, else its address.
    pub host: Option<String>,
    /// The first host name of the site that has the check. Derived from `names`.
    pub site_host: Option<String>,
    /// The version of the request, unless the server speaks HTTP/2.
    pub version: HttpVersion,
    /// Whether the request has `User-Agent`, `Accept`, and a `Host` even without [`Self::host`].
    pub default_headers: bool,
    /// More headers, each as `Name: value`.
    pub headers: Vec<String>,
    /// The user for basic authentication, with the check's password.
    pub user: Option<String>,
    /// The status codes that pass.
    pub expect: Statuses,
    /// A text that the body must have; `None`: any body.
    pub contains: Option<String>,
}

impl Default for HttpCheck {
    fn default() -> Self {
        Self {
            tls: false,
            method: HttpMethod::Get,
            path: "/".to_owned(),
            host: None,
            site_host: None,
            version: HttpVersion::Http11,
            default_headers: true,
            headers: Vec::new(),
            user: None,
            expect: Statuses::default(),
            contains: None,
        }
    }
}

/// A set of HTTP statuses, as `200-299,304`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statuses(Vec<(u16, u16)>);

impl Default for Statuses {
    /// All codes that are neither client errors nor server errors.
    fn default() -> Self {
        Self(vec![(200, 399)])
    }
}

impl Statuses {
    /// Whether a status code is in the set.
    #[must_use]
    pub fn has(&self, status: u16) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&status))
    }
}

impl fmt::Display for Statuses {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            match first == last {
                true => write!(out, "{comma}{first}")?,
                false => write!(out, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

/// The reason why a string is not a list of status codes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StatusesError {
    /// An element is neither a status nor two of them with a hyphen.
    #[error("an element is neither a code from 200 to 599 nor a range of codes")]
    NotAStatus,
    /// A range that ends before it begins.
    #[error("{0}-{1} ends before it begins")]
    Backwards(u16, u16),
    /// More than [`STATUS_RANGES_MAX`] elements.
    #[error("it has more than {STATUS_RANGES_MAX} elements")]
    TooMany,
}

impl FromStr for Statuses {
    type Err = StatusesError;

    /// Parses `200`, `200-399` or `200-299,304`, allowing spaces around elements. Overlapping and adjacent ranges are merged.
    fn from_str(text: &str) -> Result<Self, StatusesError> {
        let mut ranges = Vec::new();
        for element in text.split(',') {
            if ranges.len() == STATUS_RANGES_MAX {
                return Err(StatusesError::TooMany);
            }
            let (first, last) = element.split_once('-').unwrap_or((element, element));
            let (first, last) = (status(first)?, status(last)?);
            if last < first {
                return Err(StatusesError::Backwards(first, last));
            }
            ranges.push((first, last));
        }
        ranges.sort_unstable();
        let mut merged: Vec<(u16, u16)> = Vec::new();
        for (first, last) in ranges {
            match merged.last_mut() {
                Some(before) if first <= before.1 + 1 => before.1 = before.1.max(last),
                _ => merged.push((first, last)),
            }
        }
        Ok(Self(merged))
    }
}

fn status(text: &str) -> Result<u16, StatusesError> {
    let text = text.trim();
    let digits = text.len() == 3 && text.bytes().all(|byte| byte.is_ascii_digit());
    let status = text.parse().ok().filter(|status| digits && (STATUSES.0..=STATUSES.1).contains(status));
    status.ok_or(StatusesError::NotAStatus)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, StatusesError> {
        text.parse().map(|statuses: Statuses| statuses.to_string())
    }

    #[test]
    fn status_sets_parse_in_any_order_and_print_sorted() {
        assert_eq!(read("200"), Ok("200".into()));
        assert_eq!(read(" 304 , 200-299 "), Ok("200-299,304".into()));
        assert_eq!(read("200-250,240-299,300"), Ok("200-300".into()), "what touches is one");
        assert_eq!(Statuses::default().to_string(), "200-399");
        let statuses: Statuses = "200-299,401".parse().unwrap();
        assert!(statuses.has(200) && statuses.has(299) && statuses.has(401));
        assert!(!statuses.has(300) && !statuses.has(400) && !statuses.has(503));
    }

    #[test]
    fn an_invalid_status_is_refused_with_the_reason() {
        for text in
            ["", ",", "20", "2000", "+200", "200-", "-200", "199", "600", "200-299-300", "ok", "２００"]
        {
            assert_eq!(read(text), Err(StatusesError::NotAStatus), "{text:?}");
        }
        assert_eq!(read("299-200"), Err(StatusesError::Backwards(299, 200)));
        assert_eq!(read(&["200"; STATUS_RANGES_MAX].join(",")), Ok("200".into()));
        assert_eq!(read(&["200"; STATUS_RANGES_MAX + 1].join(",")), Err(StatusesError::TooMany));
    }
}
