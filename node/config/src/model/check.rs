//! What a service wants to know of its servers: its health check.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Certificate, TlsConnect, Transport, Way};

/// Between two checks of a server when the file does not say.
pub const DEFAULT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a check may take when the file does not say; the interval, if that is shorter. A lost SYN is sent again after
/// a second: a check that was that unlucky counts as failed, and [`DEFAULT_FALL`] forgives it.
pub const DEFAULT_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// So many checks in a row must pass before a server that is down is up again, when the file does not say.
pub const DEFAULT_RISE: u32 = 2;
/// So many checks in a row must fail before a server that is up is down, when the file does not say.
pub const DEFAULT_FALL: u32 = 3;
/// Most ranges of one list of statuses: there are not more classes that anybody tells apart.
pub const STATUS_RANGES_MAX: usize = 32;
/// The statuses of final answers (RFC 9110 section 15).
const STATUSES: (u16, u16) = (200, 599);

/// Where a password is: in a file of each node, or the nodes keep it together. A certificate with its key has the same two places.
pub type PasswordPlace = Certificate;

/// A health check: what each node asks each server of the service, and how often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// What is asked.
    pub kind: CheckKind,
    /// From the start of one check to that of the next.
    pub interval: Duration,
    /// The same while a server goes up or down; `None`: as `interval`.
    pub fast_interval: Option<Duration>,
    /// The same on a standby that agrees with the active node; `None`: [`Check::interval_on_standby`] has the default.
    pub standby_interval: Option<Duration>,
    /// A check that has not ended by then has failed.
    pub timeout: Duration,
    /// Checks in a row that must pass before a server that is down is up, at least 1.
    pub rise: u32,
    /// Checks in a row that must fail before a server that is up is down, at least 1.
    pub fall: u32,
    /// Whether connections to a server that is down end while another can serve.
    pub closes: bool,
    /// What is said after the first exchange, in TCP and TLS. Each `expect` may stand anywhere in the answer.
    pub steps: Vec<Talk>,
    /// With which password the check logs in; `None`: with none.
    pub password: Option<PasswordPlace>,
    /// TLS of the check alone; `None`: that of the server's connections.
    pub tls: Option<TlsConnect>,
}

impl Check {
    /// A check of this kind with the defaults of the file.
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
            tls: None,
        }
    }

    /// The role that a server must report to pass.
    #[must_use]
    pub fn role(&self) -> Role {
        match &self.kind {
            CheckKind::Known(Asked { role, .. }) | CheckKind::Patroni(PatroniCheck { role, .. }) => *role,
            _ => Role::Any,
        }
    }

    /// How often a standby confirms what the active node finds.
    #[must_use]
    pub fn interval_on_standby(&self) -> Duration {
        self.standby_interval.map_or(self.interval * 3, |given| given.max(self.interval))
    }

    /// [`Check::closes`] when the file does not say. Datagrams that never cease would go to a server that is down for ever: nobody
    /// begins such a flow anew. The kernel does not notice a server that is gone, so its clients would wait for long.
    #[must_use]
    pub fn closes_usually(transport: Transport, way: Way) -> bool {
        transport == Transport::Udp || way == Way::Kernel
    }
}

/// What is asked of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// It accepts a connection, and says what is expected.
    Tcp(Talk),
    /// The same after a TLS handshake.
    Tls(Talk),
    /// It answers an HTTP/1.1 request, over TLS if its connections or the check have it.
    Http(HttpCheck),
    /// It answers a datagram.
    Udp(Talk),
    /// It is asked in its own protocol.
    Known(Asked),
    /// It is asked for its health over gRPC, or for that of the service of this name.
    Grpc(Option<String>),
    /// Patroni's REST API reports the state and the role of its PostgreSQL.
    Patroni(PatroniCheck),
}

impl CheckKind {
    /// The word of the file for it.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Tcp(_) => "tcp",
            Self::Tls(_) => "tls",
            Self::Http(HttpCheck { tls: true, .. }) => "https",
            Self::Http(_) => "http",
            Self::Udp(_) => "udp",
            Self::Known(asked) => asked.protocol.word(),
            Self::Grpc(_) => "grpc",
            Self::Patroni(_) => "patroni",
        }
    }
}

/// A protocol that checks speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerProtocol {
    /// MySQL and MariaDB, Galera too.
    MySql,
    /// PostgreSQL.
    PostgreSql,
    /// Redis and its successors.
    Redis,
    /// LDAP.
    Ldap,
    /// Mail servers that take mail.
    Smtp,
    /// Mail servers that have mailboxes.
    Imap,
    /// The same in the older protocol.
    Pop3,
    /// Name servers.
    Dns,
    /// Telephony.
    Sip,
    /// Message brokers of small devices.
    Mqtt,
    /// RabbitMQ and other brokers of AMQP.
    Amqp,
    /// Servers that let people into networks.
    Radius,
}

impl ServerProtocol {
    /// All of them.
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

    /// The word of the file for it.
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

    /// Whether checks can log in as somebody.
    #[must_use]
    pub fn has_users(self) -> bool {
        matches!(self, Self::MySql | Self::PostgreSql | Self::Redis | Self::Ldap)
    }

    /// Whether TLS begins within the protocol, when the client asks for it.
    #[must_use]
    pub fn asks_for_tls(self) -> bool {
        matches!(self, Self::MySql | Self::PostgreSql)
    }

    /// Whether servers tell which of them is the primary.
    #[must_use]
    pub fn has_roles(self) -> bool {
        matches!(self, Self::MySql | Self::PostgreSql | Self::Redis)
    }

    /// Whether it is also spoken in datagrams.
    #[must_use]
    pub fn has_datagrams(self) -> bool {
        matches!(self, Self::Dns | Self::Sip | Self::Radius)
    }
}

/// The part that a server must have among the servers of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Any.
    #[default]
    Any,
    /// The one that can be written to.
    Primary,
    /// One that follows the primary.
    Replica,
}

/// What a server is asked in its own protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The protocol.
    pub protocol: ServerProtocol,
    /// In datagrams, as the clients of the service.
    pub datagrams: bool,
    /// Who logs in; `None`: the protocol's usual one, or nobody.
    pub user: Option<String>,
    /// The role that it must have.
    pub role: Role,
    /// DNS: the name that it must know; `None`: any answer will do.
    pub query: Option<String>,
    /// PostgreSQL: the database of the login; `None`: `postgres`.
    pub database: Option<String>,
    /// SMTP: the client's name in `EHLO`; `None`: the address of the check's socket.
    pub ehlo: Option<String>,
}

impl Asked {
    /// The protocol's shortest question.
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
        }
    }
}

/// What is sent, and how the answer must begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Talk {
    /// Empty: nothing is sent.
    pub send: Vec<u8>,
    /// Empty: nothing is waited for (of a datagram: any answer will do).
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

/// An HTTP request, and the status that is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCheck {
    /// Over TLS in any case, also where connections pass through as they are.
    pub tls: bool,
    /// The method of the request.
    pub method: HttpMethod,
    /// The target of the request, from `/` on.
    pub path: String,
    /// The `Host`; `None`: the TLS name of the server, else its address.
    pub host: Option<String>,
    /// More headers, each as `Name: value`.
    pub headers: Vec<String>,
    /// Who asks, with the password of the check; `None`: anybody.
    pub user: Option<String>,
    /// The statuses of a server that is well.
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
    /// What is neither the client's fault nor the server's.
    fn default() -> Self {
        Self(vec![(200, 399)])
    }
}

impl Statuses {
    /// Whether this one is in the set.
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

/// Why a text is no set of statuses.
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

    /// Reads `200`, `200-399`, `200-299,304`; blanks around elements are taken. What overlaps or adjoins becomes one.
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
    fn sets_of_statuses_are_read_in_any_order_and_written_in_one() {
        assert_eq!(read("200"), Ok("200".into()));
        assert_eq!(read(" 304 , 200-299 "), Ok("200-299,304".into()));
        assert_eq!(read("200-250,240-299,300"), Ok("200-300".into()), "what touches is one");
        assert_eq!(Statuses::default().to_string(), "200-399");
        let statuses: Statuses = "200-299,401".parse().unwrap();
        assert!(statuses.has(200) && statuses.has(299) && statuses.has(401));
        assert!(!statuses.has(300) && !statuses.has(400) && !statuses.has(503));
    }

    #[test]
    fn what_is_no_status_is_refused_with_its_reason() {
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
