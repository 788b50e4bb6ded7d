//! `[service.check]`.

use std::net::Ipv6Addr;
use std::time::Duration;

use toml::Value;
use toml::de::DeValue;

use super::show::words;
use super::tls::certificate;
use super::{Key, Show, Told, keys, put, steps, table, word};
use crate::check::{CHECK_BYTES_MAX, CHECK_INTERVAL_MAX, CHECK_INTERVAL_MIN, CHECK_PATH_MAX, CHECK_ROW_MAX};
use crate::hex::{HEX, unhex, written};
use crate::model::{
    Asked, Check, CheckKind, HttpCheck, HttpMethod, PasswordPlace, PatroniCheck, Role, ServerProtocol,
    Statuses, Talk,
};
use crate::problem::Fault;
use crate::secrets::Mask;
use crate::section::{shortened, wrong_type};
use crate::values::{choice, duration, host, host_text, integer, text_of};

/// Makes a check of one kind with the defaults.
type MakeKind = fn() -> CheckKind;

/// The words for what is asked.
pub(crate) const KINDS: [(&str, MakeKind); 19] = [
    ("tcp", || CheckKind::Tcp(Talk::default())),
    ("tls", || CheckKind::Tls(Talk::default())),
    ("http", || CheckKind::Http(HttpCheck::default())),
    ("https", || CheckKind::Http(HttpCheck { tls: true, ..HttpCheck::default() })),
    ("udp", || CheckKind::Udp(Talk::default())),
    (ServerProtocol::MySql.word(), || CheckKind::Known(Asked::new(ServerProtocol::MySql))),
    (ServerProtocol::PostgreSql.word(), || CheckKind::Known(Asked::new(ServerProtocol::PostgreSql))),
    (ServerProtocol::Redis.word(), || CheckKind::Known(Asked::new(ServerProtocol::Redis))),
    (ServerProtocol::Ldap.word(), || CheckKind::Known(Asked::new(ServerProtocol::Ldap))),
    (ServerProtocol::Smtp.word(), || CheckKind::Known(Asked::new(ServerProtocol::Smtp))),
    (ServerProtocol::Imap.word(), || CheckKind::Known(Asked::new(ServerProtocol::Imap))),
    (ServerProtocol::Pop3.word(), || CheckKind::Known(Asked::new(ServerProtocol::Pop3))),
    (ServerProtocol::Dns.word(), || CheckKind::Known(Asked::new(ServerProtocol::Dns))),
    (ServerProtocol::Sip.word(), || CheckKind::Known(Asked::new(ServerProtocol::Sip))),
    (ServerProtocol::Mqtt.word(), || CheckKind::Known(Asked::new(ServerProtocol::Mqtt))),
    (ServerProtocol::Amqp.word(), || CheckKind::Known(Asked::new(ServerProtocol::Amqp))),
    (ServerProtocol::Radius.word(), || CheckKind::Known(Asked::new(ServerProtocol::Radius))),
    ("grpc", || CheckKind::Grpc(None)),
    ("patroni", || CheckKind::Patroni(PatroniCheck::default())),
];

words! {
    Role: "primary" = Self::Primary, "replica" = Self::Replica;
}

/// The longest name of a user, and the longest text that a body must have, bytes.
const USER_MAX: usize = 255;
const CONTAINS_MAX: usize = 512;
/// The longest name of a database, bytes.
const DATABASE_MAX: usize = 255;
/// The longest name of a service of gRPC, bytes.
const SERVICE_MAX: usize = 255;
/// The most headers of a request, and the longest one, bytes.
const HEADERS_MAX: usize = 16;
const HEADER_BYTES_MAX: usize = 1024;
/// The words for what becomes of connections to a server that is down: whether they are closed.
const ON_DOWN: [(&str, bool); 2] = [("keep", false), ("close", true)];
const METHODS: [(&str, HttpMethod); 3] = [
    (HttpMethod::Get.word(), HttpMethod::Get),
    (HttpMethod::Head.word(), HttpMethod::Head),
    (HttpMethod::Options.word(), HttpMethod::Options),
];

pub(crate) const CHECK: &[Key<Check>] = keys! {
    /// `"tcp"`: the server listens; without `send` and `expect` its program does not hear of the check. `"tls"`: and makes a
    /// TLS handshake. `"http"`: it answers an HTTP/1.1 request, over TLS if it has `[service.server.tls]`. `"https"`: the same,
    /// always over TLS, also where clients' TLS passes through. `"udp"`: it answers a datagram, and is the default where
    /// `transport` is `"udp"`. The others speak the protocol of the server, with a goodbye: `"mysql"`, `"postgresql"`,
    /// `"redis"`, `"ldap"`, `"smtp"`, `"imap"`, `"pop3"`, `"dns"`, `"sip"`, `"mqtt"`, `"amqp"`,
    /// `"radius"`, `"grpc"`, and `"patroni"`, which uses port 8008 unless the server has a `check_port` (docs/health-checks.md).
    type, default: Some("`\"tcp\"`"), told: Told::Never;

    /// From one check of a server to the next, 100 ms to 1 h; shortened at random by up to a tenth, so that checks do not come
    /// in step.
    interval = every, told: Told::Given, common: true;

    /// The same while a server goes up or down: after a check that contradicts what is believed.
    fast_interval = every, default: Some("as `interval`"), common: true;

    /// The same on a node without a virtual address, while the active node finds the same as it does; never less than
    /// `interval`.
    standby_interval = every, default: Some("3 times `interval`"), common: true;

    /// A check that takes longer has failed; no more than `interval`, and that is the default where it is shorter.
    timeout = |v| duration(v, Duration::from_millis(10)..=CHECK_INTERVAL_MAX), told: Told::Given, common: true;

    /// 1 to 100 in a row must pass before a server that is down is up again.
    rise = row, told: Told::Given, common: true;

    /// 1 to 100 in a row must fail before a server that is up is down.
    fall = row, told: Told::Given, common: true;

    /// What becomes of the connections through this node to a server that is down, while another server of the service is
    /// not, or while clients are refused (`when_none = "refuse"`): `"keep"`: they go on; `"close"`: they are reset, and
    /// clients connect again. A flow of datagrams goes to another server with its next one.
    on_down,
        read: Some(|check, v| put(&mut check.closes, v, |v| choice(v, &ON_DOWN))),
        show: |check| Some(word_for(&ON_DOWN, check.closes)),
        default: Some("`\"keep\"`; of datagrams, and with `forward = \"kernel\"`, `\"close\"`"), told: Told::Given;

    /// `http`: or `"HEAD"` or `"OPTIONS"`.
    method,
        read: Some(|check, v| put(&mut http(check)?.method, v, |v| choice(v, &METHODS))),
        show: |check| Some(request(check)?.method.word().into()),
        default: Some("`\"GET\"`"), told: Told::Given;

    /// `http`: what is asked for, at most 1024 bytes.
    path,
        read: Some(|check, v| put(&mut http(check)?.path, v, path)), show: |check| request(check)?.path.show(),
        default: Some("`\"/\"`"), told: Told::Given, mask: Some(Mask::Query);

    /// `http`: the `Host` of the request, with or without a port. The TLS handshake has this name, unless `tls` has one.
    host,
        read: Some(|check, v| put(&mut http(check)?.host, v, authority)), show: |check| request(check)?.host.show(),
        default: Some("the server's host name or TLS name, else its address");

    /// `http`: more headers of the request, at most 16, each as `"Name: value"`. Their values are shown to operators
    /// alone, by `config show`.
    headers,
        read: Some(|check, v| put(&mut http(check)?.headers, v, headers)), show: |check| request(check)?.headers.show(),
        mask: Some(Mask::HeaderValues);

    /// `http`: a text that the first 64 KiB of the body must have, up to 512 bytes.
    contains,
        read: Some(|check, v| put(&mut http(check)?.contains, v, |v| text_of(v, CONTAINS_MAX, "\"ready\""))),
        show: |check| request(check)?.contains.show(), default: Some("none");

    /// `mysql`, `postgresql`, `redis`, `ldap` (a distinguished name), `http`: who logs in, best without any rights.
    user,
        read: Some(|check, v| put(user(check)?, v, |v| text_of(v, USER_MAX, "\"cygnet\""))),
        show: |check| request(check).map_or_else(|| known(check)?.user.show(), |http| http.user.show()),
        default: Some("`mysql` needs it; `\"postgres\"`");

    /// The file with the password of `user`, or with the secret of `radius`; each node has it, and not everybody may read it.
    /// Or `"cluster:NAME"`: the one that the nodes keep (`cygnet certificate add NAME --password FILE`). The password itself
    /// does not belong here.
    password = password, default: Some("none");

    /// `mysql`, `postgresql`, `patroni`, `redis`: a server is usable only as `"primary"` or `"replica"`.
    role, read: Some(|check, v| put(role(check)?, v, word::<Role>)), show: |check| check.role().show(),
        default: Some("any");

    /// `postgresql`: the database to log in to. PgBouncer accepts only those that it lists.
    database,
        read: Some(|check, v| {
            put(&mut speaking(check, ServerProtocol::PostgreSql)?.database, v, |v| text_of(v, DATABASE_MAX, "\"shop\""))
        }),
        show: |check| known(check)?.database.show(), default: Some("`\"postgres\"`");

    /// `smtp`: the host name that the check sends in `EHLO`.
    ehlo,
        read: Some(|check, v| put(&mut speaking(check, ServerProtocol::Smtp)?.ehlo, v, host)),
        show: |check| known(check)?.ehlo.show(), default: Some("the node's address, as `[10.1.0.1]`");

    /// `dns`: a name for which the server must return an address. `grpc`: the service whose health is requested. `patroni`: the
    /// query string, such as `"lag=16MB"`.
    query, read: Some(query), show: |check| match &check.kind {
            CheckKind::Grpc(service) => service.show(),
            CheckKind::Patroni(patroni) => patroni.query.show(),
            _ => known(check)?.query.show(),
        },
        default: Some("none: any answer will do; the health of the whole server");

    /// `tcp`, `tls`, `udp`: what is sent, 1 to 512 bytes, written as `expect` is. `udp` needs it.
    send, read: Some(|check, v| put(&mut talk(check)?.send, v, bytes)), show: |check| shown(&said(check)?.send),
        mask: Some(Mask::Whole);

    /// `http`: the statuses of a server that is well, such as `"200-299,401"`, `204` or `["200-299", 401]`. Otherwise what an
    /// answer must begin with, 1 to 512 bytes as a text, or in hexadecimal digits as `"hex:0a1b"`; none: a connection, or any
    /// datagram, is enough. A database counts each check that reads its greeting as a connection without a login, and may lock
    /// the balancer out: leave `expect` away, or ask a program beside it (`check_port`).
    expect, read: Some(expect), show: |check| match request(check) {
            Some(http) => Some(http.expect.to_string().into()),
            None => shown(&said(check)?.expect),
        },
        default: Some("`\"200-399\"`"), told: Told::Given;

    /// `tcp`, `tls`: what else is said after `send` and `expect`: at most 16 steps, each as
    /// `{ send = "QUIT\r\n", expect = "221" }` or with one of the two. These texts may stand anywhere in the answer.
    steps,
        read: Some(|check, v| match &check.kind {
            CheckKind::Tcp(_) | CheckKind::Tls(_) => put(&mut check.steps, v, steps::steps),
            other => Err(foreign(other, "tcp")),
        }),
        show: |check| steps::shown(&check.steps), mask: Some(Mask::Whole);

    /// TLS of the check alone, with the keys of `[service.server.tls]`.
    tls, table: Some("[service.check.tls]"), show: |check| table(check.tls.as_ref()), default: Some("see below");
};

fn word_for<T: PartialEq>(words: &[(&str, T)], wanted: T) -> Value {
    words.iter().find(|(_, meaning)| *meaning == wanted).map_or("", |(word, _)| word).into()
}

fn every(value: &DeValue<'_>) -> Result<Duration, Fault> {
    duration(value, CHECK_INTERVAL_MIN..=CHECK_INTERVAL_MAX)
}

fn row(value: &DeValue<'_>) -> Result<u32, Fault> {
    integer(value, 1..=CHECK_ROW_MAX, "number of checks")
}

/// What is asked over HTTP.
fn request(check: &Check) -> Option<&HttpCheck> {
    if let CheckKind::Http(http) = &check.kind { Some(http) } else { None }
}

/// What is said otherwise.
fn said(check: &Check) -> Option<&Talk> {
    match &check.kind {
        CheckKind::Tcp(talk) | CheckKind::Tls(talk) | CheckKind::Udp(talk) => Some(talk),
        _ => None,
    }
}

/// What is asked in the server's own protocol.
fn known(check: &Check) -> Option<&Asked> {
    if let CheckKind::Known(asked) = &check.kind { Some(asked) } else { None }
}

/// The same, to be changed; an error for a check that speaks none.
fn asked(check: &mut Check) -> Result<&mut Asked, Fault> {
    match &mut check.kind {
        CheckKind::Known(asked) => Ok(asked),
        other => Err(foreign(other, "postgresql")),
    }
}

/// The settings of a check of this protocol; an error for any other check.
fn speaking(check: &mut Check, protocol: ServerProtocol) -> Result<&mut Asked, Fault> {
    let fault = foreign(&check.kind, protocol.word());
    asked(check).ok().filter(|asked| asked.protocol == protocol).ok_or(fault)
}

fn role(check: &mut Check) -> Result<&mut Role, Fault> {
    match &mut check.kind {
        CheckKind::Known(Asked { role, .. }) | CheckKind::Patroni(PatroniCheck { role, .. }) => Ok(role),
        other @ CheckKind::Http(_) => Err(foreign(other, "patroni")),
        other => Err(foreign(other, "postgresql")),
    }
}

fn query(check: &mut Check, value: &DeValue<'_>) -> Result<(), Fault> {
    match &mut check.kind {
        CheckKind::Grpc(service) => put(service, value, |v| text_of(v, SERVICE_MAX, "\"shop.Cart\"")),
        CheckKind::Patroni(patroni) => put(&mut patroni.query, value, query_string),
        _ => put(&mut asked(check)?.query, value, host),
    }
}

/// The name of a user, to be changed; an error for a check that logs in nowhere.
fn user(check: &mut Check) -> Result<&mut Option<String>, Fault> {
    match &mut check.kind {
        CheckKind::Http(http) => Ok(&mut http.user),
        CheckKind::Known(asked) => Ok(&mut asked.user),
        other => Err(foreign(other, "postgresql")),
    }
}

/// Where the password is. Whoever writes the password itself must not find it in the message.
pub(super) fn password(value: &DeValue<'_>) -> Result<PasswordPlace, Fault> {
    let wrong = |_| {
        let what = "it is neither the path of a file nor the name of a password that the nodes keep";
        Fault::new(
            what,
            "write \"/etc/cygnet/check.password\" or \"cluster:NAME\", never the password itself",
        )
    };
    certificate(value).map_err(wrong)
}

/// The request, to be changed; an error for a check that makes none.
fn http(check: &mut Check) -> Result<&mut HttpCheck, Fault> {
    match &mut check.kind {
        CheckKind::Http(http) => Ok(http),
        other => Err(foreign(other, "http")),
    }
}

fn talk(check: &mut Check) -> Result<&mut Talk, Fault> {
    match &mut check.kind {
        CheckKind::Tcp(talk) | CheckKind::Tls(talk) | CheckKind::Udp(talk) => Ok(talk),
        other => Err(foreign(other, "tcp")),
    }
}

/// For a key that this type of check has no use for.
fn foreign(kind: &CheckKind, other: &str) -> Fault {
    let what = format!("a check of type \"{}\" has no such thing", kind.word());
    Fault::new(what, format!("remove it, or write type = \"{other}\""))
}

fn shown(bytes: &[u8]) -> Option<Value> {
    (!bytes.is_empty()).then(|| written(bytes).into())
}

fn expect(check: &mut Check, value: &DeValue<'_>) -> Result<(), Fault> {
    match &mut check.kind {
        CheckKind::Http(http) => put(&mut http.expect, value, statuses),
        _ => put(&mut talk(check)?.expect, value, bytes),
    }
}

/// A number, a text with a list, or a list of both.
fn statuses(value: &DeValue<'_>) -> Result<Statuses, Fault> {
    let remedy = "write statuses from 200 to 599, such as \"200-399\" or \"200-299,401\"";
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
    let wrong =
        |error| Fault::new(format!("\"{}\" is no list of statuses: {error}", shortened(&text)), remedy);
    text.parse().map_err(wrong)
}

/// Lines of a request (RFC 9110 section 5): a name, a colon, a value.
fn headers(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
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
        // These say where the request ends and whom it is for.
        let own = ["host", "connection", "content-length", "transfer-encoding", "user-agent", "accept"];
        if own.contains(&name.to_ascii_lowercase().as_str()) {
            return Err(Fault::new(
                format!("the check sets {name} itself"),
                "remove it; `host` has a key of its own",
            ));
        }
        Ok(line)
    };
    lines.iter().map(|line| header(line.get_ref())).collect()
}

/// The target of a request in origin form (RFC 9112 section 3.2.1).
fn path(value: &DeValue<'_>) -> Result<String, Fault> {
    let remedy = "write it from `/` on, such as \"/health\", what is not ASCII as %XX";
    let path = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    let printable = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    if !path.starts_with('/') || !printable || path.len() > CHECK_PATH_MAX {
        return Err(Fault::new(format!("\"{}\" is not the path of a request", shortened(path)), remedy));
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

/// A text, or bytes as `hex:` and their digits.
pub(super) fn bytes(value: &DeValue<'_>) -> Result<Vec<u8>, Fault> {
    let remedy = "write a text such as \"PING\\r\\n\", or bytes as \"hex:0a1b\"";
    let text = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    let bytes = match text.strip_prefix(HEX) {
        None => text.as_bytes().to_vec(),
        Some(digits) => unhex(digits).ok_or_else(|| {
            let what = format!("\"{}\" is not made of pairs of hexadecimal digits", shortened(text));
            Fault::new(what, remedy)
        })?,
    };
    if bytes.is_empty() || bytes.len() > CHECK_BYTES_MAX {
        let what = format!("{} bytes, not 1 to {CHECK_BYTES_MAX}", bytes.len());
        return Err(Fault::new(what, remedy));
    }
    Ok(bytes)
}
