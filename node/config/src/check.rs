//! Parses and validates the health checks `[service.check]` and `[vip.check]`.

use std::time::Duration;

use super::cluster::SERVERS_MAX;
use super::cross::all_servers;
use super::defaults::Defaults;
use super::keys::{self, CHECK, KINDS, LOCAL_CHECK};
use super::model::{
    Asked, Check, CheckKind, DEFAULT_CHECK_TIMEOUT, HttpMethod, LocalCheck, Role, ServerProtocol, Service,
    Talk, Transport, Way,
};
use super::problem::{Fault, Report};
use super::section::Section;
use super::{secure, values};

/// Minimum check interval. Shorter ones only add load.
pub const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum check interval. Results that are older are useless.
pub const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Maximum value of `rise` and `fall`.
pub const CHECK_ROW_MAX: u32 = 100;
/// Maximum length of `send` and `expect` in bytes, so that each fits into one datagram on any network.
pub const CHECK_BYTES_MAX: usize = 512;
/// Longest `path` in bytes.
pub const CHECK_PATH_MAX: usize = 1024;

/// `[service.check]`.
pub(super) fn check(
    service: &Section<'_>,
    report: &mut Report<'_>,
    (transport, way): (Transport, Way),
    defaults: &Defaults<'_>,
) -> Option<Option<Check>> {
    let Some(section) = service.optional_table(report, "check")? else { return Some(None) };
    section.refuse_unknown(report, &keys::names(CHECK));
    settings(&section, report, (transport, way), defaults).map(Some)
}

/// `[vip.check]`.
pub(super) fn local(
    vip: &Section<'_>,
    report: &mut Report<'_>,
    defaults: &Defaults<'_>,
) -> Option<Option<LocalCheck>> {
    /// `on_down` does not apply: a virtual address has no connections of its own.
    const IDLE: &str = "on_down";
    let Some(section) = vip.optional_table(report, "check")? else { return Some(None) };
    let known = keys::names(CHECK).into_iter().chain(keys::names(LOCAL_CHECK));
    section.refuse_unknown(report, &known.filter(|key| *key != IDLE).collect::<Vec<_>>());
    let mut local = LocalCheck::new(Check::new(CheckKind::Tcp(Talk::default())));
    let is_whole = keys::read_values(LOCAL_CHECK, &section, report, &mut local);
    let check = settings(&section, report, (local.transport, Way::Proxy), defaults)?;
    if let CheckKind::Udp(talk) = &check.kind
        && talk.send.is_empty()
    {
        section.fault(report, "send", unsent());
    }
    is_whole.then_some(Some(LocalCheck { check: Check { closes: false, ..check }, ..local }))
}

/// Reads the keys that `[service.check]` and `[vip.check]` share.
fn settings(
    section: &Section<'_>,
    report: &mut Report<'_>,
    (transport, way): (Transport, Way),
    defaults: &Defaults<'_>,
) -> Option<Check> {
    // The type is read first, because the other keys depend on it.
    let kind = section.given(report, "type", |v| values::choice(v, &KINDS))?;
    let usual = if transport == Transport::Udp { "udp" } else { "tcp" };
    let kind = kind.or_else(|| KINDS.iter().find(|(word, _)| *word == usual).map(|(_, kind)| *kind))?;
    let mut check = Check { closes: Check::closes_usually(transport, way), ..Check::new(kind()) };
    keys::inherit(CHECK, defaults.check.as_ref(), &mut check, (transport, Way::Proxy));
    let is_whole = keys::read_values(CHECK, section, report, &mut check);
    let refused = match &mut check.kind {
        CheckKind::Known(asked) => {
            asked.datagrams = transport == Transport::Udp && asked.protocol.has_datagrams();
            senseless(asked, section)
        }
        _ => None,
    };
    let refused = refused.or_else(|| half_a_login(&check));
    if let Some((key, fault)) = refused {
        section.fault(report, key, fault);
    }
    match &mut check.kind {
        // A `tls` table implies HTTPS.
        CheckKind::Http(http) => {
            http.tls |= section.has("tls");
            if http.method == HttpMethod::Head && http.contains.is_some() {
                let what = "the response to HEAD has no body";
                section.fault(report, "contains", Fault::new(what, "remove it, or write method = \"GET\""));
            }
        }
        CheckKind::Tcp(_) | CheckKind::Udp(_) if section.has("tls") => {
            let what = format!("a check of type \"{}\" does not use TLS", check.kind.word());
            section.fault(report, "tls", Fault::new(what, "write type = \"tls\" or type = \"https\""));
        }
        _ => {}
    }
    check.tls = secure::towards_server(section, report)?;
    if !section.has("timeout") {
        check.timeout = check.timeout.min(check.interval);
    }
    if !section.has("fast_interval") {
        check.fast_interval = check.fast_interval.filter(|fast| *fast <= check.interval);
    }
    if is_whole && check.timeout > check.interval {
        let what = "the timeout is longer than the interval between checks";
        section.fault(report, "timeout", Fault::new(what, "write no more than `interval`"));
    }
    if is_whole && check.fast_interval.is_some_and(|fast| fast > check.interval) {
        let what = "the fast interval is longer than `interval`";
        section.fault(report, "fast_interval", Fault::new(what, "write a shorter one, or remove it"));
    }
    is_whole.then_some(check)
}

/// Finds a key that the check's protocol does not support, or a missing one that it needs.
fn senseless(asked: &Asked, section: &Section<'_>) -> Option<(&'static str, Fault)> {
    let word = asked.protocol.word();
    let idle = |key, what: &str| Some((key, Fault::new(format!("{word} {what}"), "remove it")));
    match asked {
        Asked { protocol: ServerProtocol::MySql, user: None, .. } => {
            let what = "MySQL blocks hosts that keep connecting without logging in";
            let remedy = "add user = \"cygnet\", and on the servers: CREATE USER 'cygnet'@'%'";
            Some(("user", Fault::new(what, remedy)))
        }
        Asked { user: Some(_), protocol, .. } if !protocol.has_users() => {
            idle("user", "checks do not log in")
        }
        Asked { role, protocol, .. } if *role != Role::Any && !protocol.has_roles() => {
            idle("role", "checks cannot detect a role")
        }
        Asked { query: Some(_), protocol, .. } if *protocol != ServerProtocol::Dns => {
            idle("query", "checks take no query")
        }
        Asked { datagrams, .. } if section.has("tls") && *datagrams => idle("tls", "checks over UDP cannot use TLS"),
        _ => None,
    }
}

/// Finds a password without a user, or a user without a password, if the protocol needs both.
fn half_a_login(check: &Check) -> Option<(&'static str, Fault)> {
    let (user, alone) = match &check.kind {
        CheckKind::Http(http) => (http.user.is_some(), (false, false)),
        CheckKind::Known(Asked { protocol: ServerProtocol::Radius, .. }) => {
            let what = "a RADIUS server responds only to clients that know its shared secret";
            let remedy = "add password = \"/etc/cygnet/radius.secret\", a file that contains it";
            return check.password.is_none().then(|| ("password", Fault::new(what, remedy)));
        }
        // Database accounts may have no password. PostgreSQL and Redis have a default user.
        CheckKind::Known(Asked { protocol, user, .. }) if protocol.has_users() => {
            let database = protocol.asks_for_tls();
            (user.is_some(), (database, database || *protocol == ServerProtocol::Redis))
        }
        kind => {
            let what = format!("a check of type \"{}\" does not log in", kind.word());
            return check.password.as_ref().map(|_| ("password", Fault::new(what, "remove it")));
        }
    };
    let (user_alone, password_alone) = alone;
    match (user, check.password.is_some()) {
        (true, false) if !user_alone => {
            let remedy = "add password = \"/etc/cygnet/check.password\", a file that contains it";
            Some(("user", Fault::new("this check needs a password to log in", remedy)))
        }
        (false, true) if !password_alone => {
            Some(("password", Fault::new("the password has no user", "add user = \"...\"")))
        }
        _ => None,
    }
}

/// A check of the same type with the default values.
pub(super) fn usual_check(check: &Check, (transport, way): (Transport, Way)) -> Check {
    let kind = KINDS.iter().find(|(word, _)| *word == check.kind.word()).map(|(_, kind)| kind());
    Check {
        timeout: DEFAULT_CHECK_TIMEOUT.min(check.interval),
        closes: Check::closes_usually(transport, way),
        ..Check::new(kind.unwrap_or_else(|| check.kind.clone()))
    }
}

fn unsent() -> Fault {
    let what = "a UDP check needs data to send";
    Fault::new(what, "add send = \"...\", or write type = \"tcp\"")
}

/// Validates the check against the service's transport and servers.
pub(super) fn refuse_contradictions(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    let Some(check) = &service.check else {
        return refuse_idle_ports(section, report);
    };
    let fault = match &check.kind {
        CheckKind::Udp(_) if service.transport == Transport::Tcp => {
            Some(Fault::new("a UDP check does not suit a TCP service", "write type = \"tcp\" or type = \"http\""))
        }
        CheckKind::Udp(talk) if talk.send.is_empty() => Some(unsent()),
        _ => None,
    };
    if let Some(fault) = fault {
        section.fault(report, "check", fault);
    }
    let unix = |server: &&super::model::Server| server.check_port.is_some() && server.address.is_unix();
    if let Some(server) = all_servers(service).find(unix) {
        let what = format!("server {} is a Unix socket, which has no ports", server.name);
        section.fault(report, "check", Fault::new(what, "remove its `check_port`"));
    }
}

/// Reports `check_port` in a service that has no health check.
fn refuse_idle_ports(section: &Section<'_>, report: &mut Report<'_>) {
    // Faults were reported when the tables were first read.
    let mut quiet = Report::new("", "");
    let spares = ["emergency", "abuse"].map(|key| section.table(&mut quiet, key));
    let servers = section.tables(&mut quiet, "server", "name", SERVERS_MAX);
    for server in servers.into_iter().chain(spares.into_iter().flatten()).filter(|one| one.has("check_port"))
    {
        let fault = Fault::new("the service has no health check", "add [service.check], or remove it");
        server.fault(report, "check_port", fault);
    }
}
