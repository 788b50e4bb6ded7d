//! The keys of `[service.check]`.

use std::net::Ipv6Addr;
use std::time::Duration;

use toml::Value;
use toml::de::DeValue;

use super::hook::list;
use super::shape::keywords;
use super::show::words;
use super::{InDiff, Key, Mask, Shape, Show, keys, put, steps, table, word};
use crate::keys::steps::bytes;
use crate::keys::tls::password;
use crate::limits::{CHECK_INTERVAL_MAX, CHECK_INTERVAL_MIN, CHECK_PATH_MAX, RISE_FALL_MAX};
use crate::model::{
    Check, CheckKind, DEFAULT_CHECK_TIMEOUT, DataPath, Endpoint, FastCgiCheck, HttpCheck, HttpMethod,
    HttpVersion, PatroniCheck, ProtocolCheck, Role, SendExpect, ServerProtocol, Statuses, Transport,
};
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::hex::written;
use crate::values::{boolean, choice, duration, host, host_name, host_text, integer, target, text_of};

/// Creates the default settings of one check type.
type MakeKind = fn() -> CheckKind;

/// The values of `type`.
pub(crate) const KINDS: [(&str, MakeKind); 20] = [
    ("tcp", || CheckKind::Tcp(SendExpect::default())),
    ("tls", || CheckKind::Tls(SendExpect::default())),
    ("http", || CheckKind::Http(HttpCheck::default())),
    ("https", || CheckKind::Http(HttpCheck { tls: true, ..HttpCheck::default() })),
    ("udp", || CheckKind::Udp(SendExpect::default())),
    (ServerProtocol::MySql.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::MySql))),
    (ServerProtocol::PostgreSql.word(), || {
        CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::PostgreSql))
    }),
    (ServerProtocol::Redis.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Redis))),
    (ServerProtocol::Ldap.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Ldap))),
    (ServerProtocol::Smtp.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Smtp))),
    (ServerProtocol::Imap.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Imap))),
    (ServerProtocol::Pop3.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Pop3))),
    (ServerProtocol::Dns.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Dns))),
    (ServerProtocol::Sip.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Sip))),
    (ServerProtocol::Mqtt.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Mqtt))),
    (ServerProtocol::Amqp.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Amqp))),
    (ServerProtocol::Radius.word(), || CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Radius))),
    ("grpc", || CheckKind::Grpc(None)),
    ("patroni", || CheckKind::Patroni(PatroniCheck::default())),
    ("fastcgi", || CheckKind::FastCgi(FastCgiCheck::default())),
];

words! {
    Role: "primary" = Self::Primary, "replica" = Self::Replica;
}

/// Maximum length of `user` and of `contains`, in bytes.
const USER_MAX: usize = 255;
const CONTAINS_MAX: usize = 512;
/// Maximum length of a database name, in bytes.
const DATABASE_MAX: usize = 255;
/// Maximum number of Sentinels, each of which costs a connection per check, and maximum length of `master_name` in bytes.
const SENTINELS_MAX: usize = 9;
const MASTER_NAME_MAX: usize = 255;
/// Maximum length of a gRPC service name, in bytes.
const SERVICE_MAX: usize = 255;
/// Maximum number of request headers, and maximum length of each in bytes.
const HEADERS_MAX: usize = 16;
const HEADER_BYTES_MAX: usize = 1024;
/// The values of `on_down`, and whether each closes the connections.
const ON_DOWN: [(&str, bool); 2] = [("keep", false), ("close", true)];
const METHODS: [(&str, HttpMethod); 3] = [
    (HttpMethod::Get.word(), HttpMethod::Get),
    (HttpMethod::Head.word(), HttpMethod::Head),
    (HttpMethod::Options.word(), HttpMethod::Options),
];
const VERSIONS: [(&str, HttpVersion); 2] = [
    (HttpVersion::Http10.as_str(), HttpVersion::Http10),
    (HttpVersion::Http11.as_str(), HttpVersion::Http11),
];

pub(crate) const CHECK: &[Key<Check>] = keys! {
    /// The protocol that the health check uses.
    /// Values: `"tcp"`, `"tls"`, `"http"`, `"https"`, `"udp"`, `"mysql"`, `"postgresql"`, `"patroni"`, `"redis"`, `"ldap"`, `"smtp"`,
    /// `"imap"`, `"pop3"`, `"dns"`, `"sip"`, `"mqtt"`, `"amqp"`, `"radius"`, `"grpc"` or `"fastcgi"`.
    ///
    /// - `"tcp"`: the server listens on its port. Without `send` and `expect`, only its kernel sees the check, so the application logs
    ///   nothing.
    /// - `"tls"`: the server completes a TLS handshake.
    /// - `"http"`: the server responds to an HTTP/1.1 request, over TLS if it has `[service.server.tls]`.
    /// - `"https"`: the same, but always over TLS. Use this with TLS passthrough, for example for the Kubernetes API.
    /// - `"udp"`: the server responds to a datagram.
    /// - `"patroni"`: a request to Patroni's REST API, on port 8008 unless the server has a `check_port`.
    /// - `"fastcgi"`: php-fpm responds to its ping. The pool needs `ping.path = /ping`.
    /// - The other types speak the server's own protocol, and end the session cleanly. docs/services/health-checks.md describes each.
    ///
    ///     type = "postgresql"
    type, default: Some(r#"`"tcp"`; `"udp"` if `transport` is `"udp"`"#), in_diff: InDiff::Never,
        shape: Some(Shape::Keyword(|| keywords(&KINDS)));

    /// The time between two health checks of a server.
    /// Values: 100 ms to 1 h.
    ///
    /// Each interval is shortened at random by up to 10 %, so that checks do not run in lockstep.
    ///
    ///     interval = "5s"
    interval = check_interval, in_diff: InDiff::IfPresent, inheritable: true;

    /// A shorter check interval that is used while a server is about to go up or down.
    /// Values: 100 ms up to `interval`.
    ///
    /// This interval is used after each check whose result differs from the server's current state.
    ///
    ///     fast_interval = "500ms"
    fast_interval = check_interval, default: Some("the same as `interval`"), inheritable: true;

    /// The check interval on a standby node, as long as its results agree with those of the active node.
    /// Values: 100 ms to 1 h; a value below `interval` is raised to `interval`.
    ///
    ///     standby_interval = "10s"
    standby_interval = check_interval, default: Some("three times `interval`"), inheritable: true;

    /// The time after which an unfinished health check counts as failed.
    /// Values: 10 ms to 1 h.
    ///
    /// If `interval` is shorter than the default, it is the default instead. A check that lasts longer than `interval` delays the next
    /// one, so a silent server is down after `fall` times this timeout.
    ///
    ///     timeout = "500ms"
    timeout = |v| duration(v, Duration::from_millis(10)..=CHECK_INTERVAL_MAX), in_diff: InDiff::IfPresent, inheritable: true;

    /// The number of consecutive successful checks after which a server that is down is marked up.
    /// Values: 1 to 100.
    ///
    ///     rise = 3
    rise = check_count, in_diff: InDiff::IfPresent, inheritable: true;

    /// The number of consecutive failed checks after which a server is marked down.
    /// Values: 1 to 100.
    ///
    ///     fall = 2
    fall = check_count, in_diff: InDiff::IfPresent, inheritable: true;

    /// Selects what happens to the existing connections of a server when it is marked down, or its agent reports `down`.
    /// Values: `"keep"` leaves them open; `"close"` resets them, so that the clients reconnect.
    ///
    /// Connections are closed only if another server of the service is not down, or if the service has `when_none = "refuse"`. A closed
    /// UDP flow moves to another server with its next datagram.
    ///
    /// A server that has lost its `role` always loses its connections.
    ///
    ///     on_down = "close"
    on_down,
        read: Some(|check, v| put(&mut check.closes, v, |v| choice(v, &ON_DOWN))),
        show: |check| Some(word_for(&ON_DOWN, check.closes)),
        default: Some(r#"`"keep"`; `"close"` for UDP services and with kernel forwarding"#), in_diff: InDiff::IfPresent,
        shape: Some(Shape::Keyword(|| keywords(&ON_DOWN)));

    /// The HTTP method of the health check request.
    /// Values: `"GET"`, `"HEAD"` or `"OPTIONS"`.
    /// Applies to: the check types `http` and `https`.
    ///
    ///     type = "http"
    ///     method = "HEAD"
    method,
        read: Some(|check, v| put(&mut http(check)?.method, v, |v| choice(v, &METHODS))),
        show: |check| Some(http_check(check)?.method.word().into()),
        default: Some("`\"GET\"`"), in_diff: InDiff::IfPresent, shape: Some(Shape::Keyword(|| keywords(&METHODS)));

    /// The URL path that the health check requests.
    /// Values: a path that begins with `/`, optionally with a query; at most 1024 bytes.
    /// Applies to: the check types `http`, `https` and `fastcgi`.
    ///
    /// For `fastcgi`, this is the pool's `ping.path`, or the absolute path of a script on the server.
    ///
    ///     type = "https"
    ///     path = "/readyz"
    path,
        read: Some(|check, v| match &mut check.kind {
            CheckKind::FastCgi(fastcgi) => put(&mut fastcgi.path, v, path),
            _ => put(&mut http(check)?.path, v, path),
        }),
        show: |check| match &check.kind {
            CheckKind::FastCgi(fastcgi) => fastcgi.path.show(),
            _ => http_check(check)?.path.show(),
        },
        default: Some(r#"`"/"`; `"/ping"` for `fastcgi`"#), in_diff: InDiff::IfPresent, mask: Some(Mask::Query);

    /// The `Host` header of the health check request.
    /// Values: a host name or an address, with or without a port.
    /// Applies to: the check types `http` and `https`.
    ///
    /// A name that you write is also sent in the TLS handshake (SNI), unless `[service.check.tls]` has a `name`.
    ///
    ///     type = "http"
    ///     host = "www.example.org"
    host,
        read: Some(|check, v| put(&mut http(check)?.host, v, authority)), show: |check| http_check(check)?.host.show(),
        default: Some("the first of a site's `names` that is no pattern, unless the site changes `Host`; otherwise the server's host name or TLS name, or else its address");

    /// The HTTP version of the health check request.
    /// Values: `"1.0"` or `"1.1"`.
    /// Applies to: the check types `http` and `https`.
    ///
    /// A server with `http2 = true` is checked with HTTP/2.
    ///
    ///     type = "http"
    ///     http_version = "1.0"
    http_version,
        read: Some(|check, v| put(&mut http(check)?.version, v, |v| choice(v, &VERSIONS))),
        show: |check| Some(http_check(check)?.version).filter(|it| *it != HttpVersion::Http11).map(|it| it.as_str().into()),
        default: Some("`\"1.1\"`"), shape: Some(Shape::Keyword(|| keywords(&VERSIONS)));

    /// Selects whether the health check request has `Host`, `User-Agent` and `Accept` by default.
    /// Values: `true` or `false`.
    /// Applies to: the check types `http` and `https`.
    ///
    /// With `false` it has only the headers that `host`, `user` and `headers` name, as in HAProxy. Most servers refuse HTTP/1.1
    /// without `Host`.
    ///
    ///     type = "http"
    ///     http_version = "1.0"
    ///     default_headers = false
    default_headers,
        read: Some(|check, v| put(&mut http(check)?.default_headers, v, boolean)),
        show: |check| (!http_check(check)?.default_headers).then(|| false.into()),
        default: Some("`true`");

    /// Additional headers for the health check request.
    /// Values: a list of at most 16 headers, each as `"Name: value"`.
    /// Applies to: the check types `http` and `https`.
    ///
    /// The header values are treated as secrets: only operators see them, in `config show`.
    ///
    ///     type = "http"
    ///     headers = ["X-Probe: 1"]
    headers,
        read: Some(|check, v| {
            let http = http(check)?;
            let has_defaults = http.default_headers;
            put(&mut http.headers, v, |v| headers(v, has_defaults))
        }),
        show: |check| http_check(check)?.headers.show(),
        mask: Some(Mask::HeaderValues), shape: Some(Shape::List(&Shape::Text));

    /// A string that the response body must contain for the check to pass.
    /// Values: 1 to 512 bytes.
    /// Applies to: the check types `http`, `https` and `fastcgi`.
    ///
    /// Only the first 64 KiB of the body are searched.
    ///
    ///     type = "http"
    ///     contains = "ready"
    contains,
        read: Some(|check, v| put(contains(check)?, v, |v| text_of(v, CONTAINS_MAX, "\"ready\""))),
        show: |check| match &check.kind {
            CheckKind::FastCgi(fastcgi) => fastcgi.contains.show(),
            _ => http_check(check)?.contains.show(),
        };

    /// The user name with which the health check logs in.
    /// Values: 1 to 255 bytes; for `ldap`, a distinguished name.
    /// Applies to: the check types `mysql`, `postgresql`, `redis`, `ldap`, `http` and `https`.
    ///
    /// Use an account without any privileges, and give it a password: clients reach the server from the same address as the check.
    ///
    ///     type = "mysql"
    ///     user = "cygnet"
    ///     password = "cluster:db-check"
    user,
        read: Some(|check, v| put(user(check)?, v, |v| text_of(v, USER_MAX, "\"cygnet\""))),
        show: |check| http_check(check).map_or_else(|| protocol_settings(check)?.user.show(), |http| http.user.show()),
        default: Some(r#"`"postgres"` for `postgresql`; required for `mysql`; otherwise none"#);

    /// The file or cluster secret that holds the password of `user`, or the shared secret of a RADIUS check.
    /// Values: an absolute path, or `"cluster:NAME"`; never the password itself.
    /// Applies to: the check types `mysql`, `postgresql`, `redis`, `ldap`, `radius`, `http` and `https`.
    ///
    /// A file must exist on each node, and must not be world-readable. `cygnet password add NAME --file FILE` stores a password in
    /// the cluster.
    ///
    ///     type = "postgresql"
    ///     user = "cygnet"
    ///     password = "/etc/cygnet/check.password"
    password = password;

    /// The replication role that a database server must report in order to get clients.
    /// Values: `"primary"` or `"replica"`.
    /// Applies to: the check types `mysql`, `postgresql`, `patroni` and `redis`.
    ///
    /// A server that loses the role also loses its connections. To refuse clients while no server passes the check, set
    /// `when_none = "refuse"` in the service.
    ///
    ///     type = "patroni"
    ///     role = "primary"
    role, read: Some(|check, v| put(role(check)?, v, word::<Role>)), show: |check| check.role().show(),
        default: Some("any role"), shape: Some(Shape::of::<Role>());

    /// The Redis Sentinels that the health check queries for the current primary.
    /// Values: a list of 1 to 9 IP addresses or host names, each with its port.
    /// Applies to: the check type `redis`.
    ///
    /// The check must have `role = "primary"` and a `master_name`. A server is then the primary only while the Sentinels report its
    /// address, so writers leave a former primary at the failover, not at its demotion some 10 s later. While no Sentinel responds, the
    /// servers' own roles decide, and a warning says so.
    ///
    /// Sentinels that require a login get `sentinel_password`, or else the check's `user` and `password`. If the check uses TLS, they must too.
    ///
    ///     type = "redis"
    ///     role = "primary"
    ///     sentinels = ["10.1.0.11:26379", "10.1.0.12:26379", "10.1.0.13:26379"]
    ///     master_name = "main"
    sentinels,
        read: Some(|check, v| put(&mut protocol_check_of(check, ServerProtocol::Redis)?.sentinels, v, sentinels)),
        show: |check| protocol_settings(check)?.sentinels.show(),
        shape: Some(Shape::List(&Shape::Text));

    /// The name under which the `sentinels` monitor the servers, as in `sentinel monitor`.
    /// Values: 1 to 255 bytes.
    /// Applies to: the check type `redis`.
    ///
    ///     type = "redis"
    ///     role = "primary"
    ///     sentinels = ["10.1.0.11:26379", "10.1.0.12:26379", "10.1.0.13:26379"]
    ///     master_name = "main"
    master_name,
        read: Some(|check, v| {
            put(&mut protocol_check_of(check, ServerProtocol::Redis)?.master_name, v, |v| text_of(v, MASTER_NAME_MAX, "\"main\""))
        }),
        show: |check| protocol_settings(check)?.master_name.show();

    /// The user name with which the health check logs in to the `sentinels`, together with `sentinel_password`.
    /// Values: 1 to 255 bytes.
    /// Applies to: the check type `redis`.
    ///
    ///     type = "redis"
    ///     role = "primary"
    ///     sentinels = ["redis1.example.org:26379", "redis2.example.org:26379", "redis3.example.org:26379"]
    ///     master_name = "main"
    ///     sentinel_user = "cygnet"
    ///     sentinel_password = "/etc/cygnet/sentinel.password"
    sentinel_user,
        read: Some(|check, v| {
            put(&mut protocol_check_of(check, ServerProtocol::Redis)?.sentinel_user, v, |v| text_of(v, USER_MAX, "\"cygnet\""))
        }),
        show: |check| protocol_settings(check)?.sentinel_user.show(),
        default: Some("the default user of Redis");

    /// The file or cluster secret that holds the password of the `sentinels`, if it differs from that of the servers.
    /// Values: an absolute path, or `"cluster:NAME"`; never the password itself.
    /// Applies to: the check type `redis`.
    ///
    ///     type = "redis"
    ///     role = "primary"
    ///     sentinels = ["redis1.example.org:26379", "redis2.example.org:26379", "redis3.example.org:26379"]
    ///     master_name = "main"
    ///     sentinel_password = "/etc/cygnet/sentinel.password"
    sentinel_password = password;

    /// The PostgreSQL database that the health check logs in to.
    /// Values: 1 to 255 bytes.
    /// Applies to: the check type `postgresql`.
    ///
    /// PgBouncer accepts only the databases that are listed in its configuration.
    ///
    ///     type = "postgresql"
    ///     database = "shop"
    database,
        read: Some(|check, v| {
            put(&mut protocol_check_of(check, ServerProtocol::PostgreSql)?.database, v, |v| text_of(v, DATABASE_MAX, "\"shop\""))
        }),
        show: |check| protocol_settings(check)?.database.show(), default: Some("`\"postgres\"`");

    /// The host name that an SMTP health check sends in `EHLO`.
    /// Values: a host name.
    /// Applies to: the check type `smtp`.
    ///
    ///     type = "smtp"
    ///     ehlo = "lb.example.org"
    ehlo,
        read: Some(|check, v| put(&mut protocol_check_of(check, ServerProtocol::Smtp)?.ehlo, v, host)),
        show: |check| protocol_settings(check)?.ehlo.show(), default: Some("the node's address, such as `[10.1.0.1]`");

    /// The DNS name, gRPC service or Patroni query string that the health check requests.
    /// Values: a string, whose meaning depends on the check type.
    /// Applies to: the check types `dns`, `grpc` and `patroni`.
    ///
    /// - `dns`: a name for which the server must return an address. Without it, any response passes.
    /// - `grpc`: the service whose health is requested. Without it, the health of the whole server is requested.
    /// - `patroni`: the query string of the request, such as `"lag=16MB"`.
    ///
    ///     type = "dns"
    ///     query = "example.org"
    query, read: Some(query), show: |check| match &check.kind {
            CheckKind::Grpc(service) => service.show(),
            CheckKind::Patroni(patroni) => patroni.query.show(),
            _ => protocol_settings(check)?.query.show(),
        };

    /// The data that the health check sends to the server.
    /// Values: 1 to 512 bytes, as text or in hexadecimal as `"hex:0a1b"`.
    /// Applies to: the check types `tcp`, `tls` and `udp`.
    ///
    ///     send = "PING\r\n"
    ///     expect = "+PONG"
    send, read: Some(|check, v| put(&mut send_expect_mut(check)?.send, v, bytes)), show: |check| shown(&send_expect(check)?.send),
        default: Some("none; required for `udp`"), mask: Some(Mask::Whole);

    /// The HTTP status codes, or the first bytes of the response, that make the health check pass.
    /// Values: for HTTP and FastCGI, status codes such as `204`, `"200-299,401"` or `["200-299", 401]`; otherwise 1 to 512 bytes, as text or in
    /// hexadecimal as `"hex:0a1b"`.
    /// Applies to: the check types `http`, `https`, `fastcgi`, `tcp`, `tls` and `udp`.
    ///
    /// Do not use `expect` to read the greeting of a database. The database counts each such check as a connection without a login, and may
    /// block the node. Use the database's own check type, omit `expect`, or check a helper program on `check_port`.
    ///
    ///     type = "http"
    ///     expect = "200-299,401"
    expect, read: Some(expect), show: |check| match &check.kind {
            CheckKind::Http(HttpCheck { expect, .. }) | CheckKind::FastCgi(FastCgiCheck { expect, .. }) => Some(expect.to_string().into()),
            _ => shown(&send_expect(check)?.expect),
        },
        default: Some(r#"`"200-399"` for HTTP and FastCGI; otherwise an accepted connection, or any datagram, passes"#), in_diff: InDiff::IfPresent,
        shape: Some(Shape::OneOrList(&Shape::TEXT_OR_INTEGER));

    /// Further send/expect exchanges that the health check performs after `send` and `expect`.
    /// Values: a list of at most 16 steps, each with `send`, `expect` or both.
    /// Applies to: the check types `tcp` and `tls`.
    ///
    /// The `expect` of a step may match anywhere in the response, not only at its start.
    ///
    ///     expect = "220"
    ///     steps = [{ send = "QUIT\r\n", expect = "221" }]
    steps,
        read: Some(|check, v| match &check.kind {
            CheckKind::Tcp(_) | CheckKind::Tls(_) => put(&mut check.steps, v, steps::steps),
            other => Err(unsupported(other, "tcp")),
        }),
        show: |check| steps::shown(&check.steps), mask: Some(Mask::Whole),
        shape: Some(Shape::List(&Shape::Record(&["send", "expect"])));

    /// Sets TLS options for the health check alone, with the keys of `[service.server.tls]`.
    /// Applies to: all check types except `tcp` and checks over UDP.
    ///
    /// A check over TLS uses this table, or else the server's `[service.server.tls]`, and verifies the certificate accordingly. With
    /// neither table it accepts any certificate, unless it has a `password`.
    ///
    /// The name in the handshake (SNI) is the first of these that is set: `name` in this table, the check's `host`, the server's TLS name,
    /// the server's host name.
    ///
    ///     type = "https"
    ///     [service.check.tls]
    ///     authorities = "/etc/cygnet/internal-ca.crt"
    tls, table: Some("[service.check.tls]"), show: |check| table(check.tls.as_ref());
};

fn word_for<T: PartialEq>(words: &[(&str, T)], wanted: T) -> Value {
    words.iter().find(|(_, meaning)| *meaning == wanted).map_or("", |(word, _)| word).into()
}

fn check_interval(value: &DeValue<'_>) -> Result<Duration, Fault> {
    duration(value, CHECK_INTERVAL_MIN..=CHECK_INTERVAL_MAX)
}

fn check_count(value: &DeValue<'_>) -> Result<u32, Fault> {
    integer(value, 1..=RISE_FALL_MAX, "number of checks")
}

/// The settings of an HTTP check.
fn http_check(check: &Check) -> Option<&HttpCheck> {
    if let CheckKind::Http(http) = &check.kind { Some(http) } else { None }
}

/// The send/expect data of a TCP, TLS or UDP check.
fn send_expect(check: &Check) -> Option<&SendExpect> {
    match &check.kind {
        CheckKind::Tcp(send_expect_mut)
        | CheckKind::Tls(send_expect_mut)
        | CheckKind::Udp(send_expect_mut) => Some(send_expect_mut),
        _ => None,
    }
}

/// The settings of a check that speaks the server's own protocol.
fn protocol_settings(check: &Check) -> Option<&ProtocolCheck> {
    if let CheckKind::Protocol(protocol_check) = &check.kind { Some(protocol_check) } else { None }
}

/// The mutable settings of a protocol check; an error for any other check type.
fn protocol_check(check: &mut Check) -> Result<&mut ProtocolCheck, Fault> {
    match &mut check.kind {
        CheckKind::Protocol(protocol_check) => Ok(protocol_check),
        other => Err(unsupported(other, "postgresql")),
    }
}

/// The settings of a check of this protocol; an error for any other check.
fn protocol_check_of(check: &mut Check, protocol: ServerProtocol) -> Result<&mut ProtocolCheck, Fault> {
    let fault = unsupported(&check.kind, protocol.word());
    protocol_check(check).ok().filter(|protocol_check| protocol_check.protocol == protocol).ok_or(fault)
}

fn role(check: &mut Check) -> Result<&mut Role, Fault> {
    match &mut check.kind {
        CheckKind::Protocol(ProtocolCheck { role, .. }) | CheckKind::Patroni(PatroniCheck { role, .. }) => {
            Ok(role)
        }
        other @ CheckKind::Http(_) => Err(unsupported(other, "patroni")),
        other => Err(unsupported(other, "postgresql")),
    }
}

fn query(check: &mut Check, value: &DeValue<'_>) -> Result<(), Fault> {
    match &mut check.kind {
        CheckKind::Grpc(service) => put(service, value, |v| text_of(v, SERVICE_MAX, "\"shop.Cart\"")),
        CheckKind::Patroni(patroni) => put(&mut patroni.query, value, query_string),
        _ => put(&mut protocol_check(check)?.query, value, host),
    }
}

fn sentinels(value: &DeValue<'_>) -> Result<Vec<Endpoint>, Fault> {
    list(value, SENTINELS_MAX, "write a list such as [\"10.1.0.11:26379\", \"10.1.0.12:26379\"]", sentinel)
}

fn sentinel(value: &DeValue<'_>) -> Result<Endpoint, Fault> {
    match value.as_str().and_then(host_name).transpose()? {
        Some(host) if host.port.is_some() => Ok(Endpoint::Named(host)),
        Some(_) => Err(Fault::new("a Sentinel cannot be an SRV name", "write a host name with its port")),
        None => target(value).map(Endpoint::Inet),
    }
}

/// The mutable user name; an error for a check type that does not log in.
fn user(check: &mut Check) -> Result<&mut Option<String>, Fault> {
    match &mut check.kind {
        CheckKind::Http(http) => Ok(&mut http.user),
        CheckKind::Protocol(protocol_check) => Ok(&mut protocol_check.user),
        other => Err(unsupported(other, "postgresql")),
    }
}

/// The mutable settings of an HTTP check; an error for any other check type.
fn http(check: &mut Check) -> Result<&mut HttpCheck, Fault> {
    match &mut check.kind {
        CheckKind::Http(http) => Ok(http),
        other => Err(unsupported(other, "http")),
    }
}

fn contains(check: &mut Check) -> Result<&mut Option<String>, Fault> {
    match &mut check.kind {
        CheckKind::Http(HttpCheck { contains, .. }) | CheckKind::FastCgi(FastCgiCheck { contains, .. }) => {
            Ok(contains)
        }
        other => Err(unsupported(other, "http")),
    }
}

fn send_expect_mut(check: &mut Check) -> Result<&mut SendExpect, Fault> {
    match &mut check.kind {
        CheckKind::Tcp(send_expect_mut)
        | CheckKind::Tls(send_expect_mut)
        | CheckKind::Udp(send_expect_mut) => Ok(send_expect_mut),
        other => Err(unsupported(other, "tcp")),
    }
}

/// The error for a key that this check type does not support. `other` is a type that does.
fn unsupported(kind: &CheckKind, other: &str) -> Fault {
    let what = format!("a check of type \"{}\" does not support this key", kind.word());
    Fault::new(what, format!("remove it, or write type = \"{other}\""))
}

fn shown(bytes: &[u8]) -> Option<Value> {
    (!bytes.is_empty()).then(|| written(bytes).into())
}

fn expect(check: &mut Check, value: &DeValue<'_>) -> Result<(), Fault> {
    match &mut check.kind {
        CheckKind::Http(HttpCheck { expect, .. }) | CheckKind::FastCgi(FastCgiCheck { expect, .. }) => {
            put(expect, value, statuses)
        }
        _ => put(&mut send_expect_mut(check)?.expect, value, bytes),
    }
}

/// Parses status codes: a number, a comma-separated string, or a list of both.
pub(super) fn statuses(value: &DeValue<'_>) -> Result<Statuses, Fault> {
    let remedy = "write status codes from 200 to 599, such as \"200-399\" or \"200-299,401\"";
    let element = |value: &DeValue<'_>| match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) => Ok(number.as_str().to_owned()),
        other => Err(wrong_type("a string", other, remedy)),
    };
    let text = match value {
        DeValue::Array(elements) => {
            let all = elements.iter().map(|one| element(one.get_ref())).collect::<Result<Vec<_>, _>>();
            all?.join(",")
        }
        one => element(one)?,
    };
    let wrong = |error| {
        Fault::new(format!("\"{}\" is not a list of status codes: {error}", shortened(&text)), remedy)
    };
    text.parse().map_err(wrong)
}

/// Parses header lines of the form `Name: value` (RFC 9110 section 5).
fn headers(value: &DeValue<'_>, has_defaults: bool) -> Result<Vec<String>, Fault> {
    let remedy = "write a list such as [\"X-Probe: 1\"]";
    let DeValue::Array(lines) = value else { return Err(wrong_type("a list", value, remedy)) };
    if lines.len() > HEADERS_MAX {
        return Err(Fault::new(format!("{} headers, and {HEADERS_MAX} is the limit", lines.len()), remedy));
    }
    let header = |line: &DeValue<'_>| {
        let line = text_of(line, HEADER_BYTES_MAX, "\"X-Probe: 1\"")?;
        let name = line.split_once(':').map(|(name, _)| name).unwrap_or_default();
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if name.is_empty()
            || !name.bytes().all(is_name)
            || !line.bytes().all(|byte| (b' '..=b'~').contains(&byte))
        {
            return Err(Fault::new(format!("\"{}\" is not a header", shortened(&line)), remedy));
        }
        let remedy = match name.to_ascii_lowercase().as_str() {
            "host" | "connection" | "content-length" | "transfer-encoding" => {
                "remove it; to set Host, use the key `host`"
            }
            "user-agent" | "accept" if has_defaults => "remove it, or write default_headers = false",
            _ => return Ok(line),
        };
        Err(Fault::new(format!("the check sets {name} itself"), remedy))
    };
    lines.iter().map(|line| header(line.get_ref())).collect()
}

/// The target of a request in origin form (RFC 9112 section 3.2.1).
fn path(value: &DeValue<'_>) -> Result<String, Fault> {
    let remedy = "begin it with `/`, such as \"/health\", and encode non-ASCII characters as %XX";
    let path = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    let printable = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    if !path.starts_with('/') || !printable || path.len() > CHECK_PATH_MAX {
        return Err(Fault::new(format!("\"{}\" is not a valid URL path", shortened(path)), remedy));
    }
    Ok(path.to_owned())
}

/// The query of a URL, without its `?`.
fn query_string(value: &DeValue<'_>) -> Result<String, Fault> {
    let query = text_of(value, CHECK_PATH_MAX, "\"lag=16MB\"")?;
    if !query.bytes().all(|byte| byte.is_ascii_graphic() && !b"#?".contains(&byte)) {
        let what = format!("\"{}\" is not a query string", shortened(&query));
        return Err(Fault::new(what, "write what follows the `?`, such as \"lag=16MB\""));
    }
    Ok(query)
}

/// The value of a `Host` header: a name or an address, and perhaps a port (RFC 9110 section 7.2).
fn authority(value: &DeValue<'_>) -> Result<String, Fault> {
    let Some(given) = value.as_str() else { return host(value) };
    let is_port = |port: &str| !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port > 0);
    let name = given.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(given, |(name, _)| name);
    let literal = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    if literal.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()) || host_text(name, name).is_ok() {
        return Ok(given.to_owned());
    }
    host(value)
}

/// A check of the same type with the default values.
pub(crate) fn default_check(check: &Check, (transport, data_path): (Transport, DataPath)) -> Check {
    let kind = KINDS.iter().find(|(word, _)| *word == check.kind.word()).map(|(_, kind)| kind());
    Check {
        timeout: DEFAULT_CHECK_TIMEOUT.min(check.interval),
        closes: Check::closes_by_default(transport, data_path),
        ..Check::new(kind.unwrap_or_else(|| check.kind.clone()))
    }
}
