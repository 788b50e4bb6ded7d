//! Parses and validates the health checks `[service.check]` and `[vip.check]`.

use super::defaults::Defaults;
use super::tls;
use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{self, CHECK, KINDS, LOCAL_CHECK};
use crate::model::{
    Check, CheckKind, DataPath, HttpMethod, LocalCheck, ProtocolCheck, Role, SendExpect, ServerProtocol,
    Transport,
};
use crate::text::problem::{Fault, Report};
use crate::values;

/// The keys of a `[vip.check]` that runs a command.
const COMMAND_KEYS: [&str; 6] = ["command", "interval", "fast_interval", "timeout", "rise", "fall"];

/// `[service.check]`.
pub(crate) fn check(
    service: &Section<'_>,
    report: &mut Report<'_>,
    (transport, data_path): (Transport, DataPath),
    defaults: &Defaults<'_>,
) -> Option<Option<Check>> {
    let Some(section) = service.optional_table(report, "check")? else { return Some(None) };
    section.refuse_unknown(report, &keys::names(CHECK));
    settings(&section, report, (transport, data_path), defaults).map(Some)
}

/// `[vip.check]`.
pub(crate) fn local(
    vip: &Section<'_>,
    report: &mut Report<'_>,
    defaults: &Defaults<'_>,
) -> Option<Option<LocalCheck>> {
    /// `on_down` does not apply: a virtual address has no connections of its own.
    const EXCLUDED_KEY: &str = "on_down";
    let Some(section) = vip.optional_table(report, "check")? else { return Some(None) };
    let known = keys::names(CHECK).into_iter().chain(keys::names(LOCAL_CHECK));
    section.refuse_unknown(report, &known.filter(|key| *key != EXCLUDED_KEY).collect::<Vec<_>>());
    let mut local = LocalCheck::new(Check::new(CheckKind::Tcp(SendExpect::default())));
    let mut is_valid = tables::read_values(LOCAL_CHECK, &section, report, &mut local);
    if section.has("command") {
        let mut all = keys::names(LOCAL_CHECK).into_iter().chain(keys::names(CHECK));
        if let Some(key) = all.find(|key| section.has(key) && !COMMAND_KEYS.contains(key)) {
            section.fault(
                report,
                key,
                Fault::new("it does not apply to a command", "remove it, or remove `command`"),
            );
            return None;
        }
    } else {
        is_valid &= section.required(report, "address", "\"127.0.0.1:53\"", |_| Ok(())).is_some();
    }
    let mut check = settings(&section, report, (local.transport, DataPath::Proxy), defaults)?;
    if local.check.command().is_some() {
        check.kind = local.check.kind.clone();
        check.standby_interval = None;
    }
    if let CheckKind::Udp(exchange) = &check.kind
        && exchange.send.is_empty()
    {
        section.fault(report, "send", missing_send());
    }
    is_valid.then_some(Some(LocalCheck { check: Check { closes: false, ..check }, ..local }))
}

/// Reads the keys that `[service.check]` and `[vip.check]` share.
fn settings(
    section: &Section<'_>,
    report: &mut Report<'_>,
    (transport, data_path): (Transport, DataPath),
    defaults: &Defaults<'_>,
) -> Option<Check> {
    // The type is read first, because the other keys depend on it.
    let kind = section.given(report, "type", |v| values::choice(v, &KINDS))?;
    let default = if transport == Transport::Udp { "udp" } else { "tcp" };
    let kind = kind.or_else(|| KINDS.iter().find(|(word, _)| *word == default).map(|(_, kind)| *kind))?;
    let mut check = Check { closes: Check::closes_by_default(transport, data_path), ..Check::new(kind()) };
    tables::inherit(CHECK, defaults.check.as_ref(), &mut check, (transport, DataPath::Proxy));
    let is_valid = tables::read_values(CHECK, section, report, &mut check);
    let refused = match &mut check.kind {
        CheckKind::Protocol(protocol_check) => {
            protocol_check.datagrams = transport == Transport::Udp && protocol_check.protocol.supports_udp();
            unsupported_key(protocol_check, section)
        }
        _ => None,
    };
    let refused = refused.or_else(|| incomplete_login(&check));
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
    check.tls = tls::own_tls(section, report)?;
    if !section.has("timeout") {
        check.timeout = check.timeout.min(check.interval);
    }
    if !section.has("fast_interval") {
        check.fast_interval = check.fast_interval.filter(|fast| *fast <= check.interval);
    }
    if is_valid && check.fast_interval.is_some_and(|fast| fast > check.interval) {
        let what = "the fast interval is longer than `interval`";
        section.fault(report, "fast_interval", Fault::new(what, "write a shorter one, or remove it"));
    }
    is_valid.then_some(check)
}

/// Finds a key that the check's protocol does not support, or a missing one that it needs.
fn unsupported_key(protocol_check: &ProtocolCheck, section: &Section<'_>) -> Option<(&'static str, Fault)> {
    let word = protocol_check.protocol.word();
    let unsupported = |key, what: &str| Some((key, Fault::new(format!("{word} {what}"), "remove it")));
    match protocol_check {
        ProtocolCheck { protocol: ServerProtocol::MySql, user: None, .. } => {
            let what = "MySQL blocks hosts that keep connecting without logging in";
            let remedy = "add user = \"cygnet\" and its `password`, and create that account on the servers";
            Some(("user", Fault::new(what, remedy)))
        }
        ProtocolCheck { user: Some(_), protocol, .. } if !protocol.has_users() => {
            unsupported("user", "checks do not log in")
        }
        ProtocolCheck { role, protocol, .. } if *role != Role::Any && !protocol.has_roles() => {
            unsupported("role", "checks cannot detect a role")
        }
        ProtocolCheck { query: Some(_), protocol, .. } if *protocol != ServerProtocol::Dns => {
            unsupported("query", "checks take no query")
        }
        ProtocolCheck { sentinels, role, .. } if !sentinels.is_empty() && *role != Role::Primary => {
            let what = "the Sentinels only confirm a primary";
            Some(("sentinels", Fault::new(what, "add role = \"primary\", or remove them")))
        }
        ProtocolCheck { sentinels, .. } if !sentinels.is_empty() && !section.has("master_name") => {
            let what = "a Sentinel can monitor several primaries, and needs the name of one";
            Some(("sentinels", Fault::new(what, "add master_name = \"main\", as in `sentinel monitor`")))
        }
        ProtocolCheck { master_name: Some(_), .. } if !section.has("sentinels") => {
            let what = "the check has no Sentinels, so this has no effect";
            Some(("master_name", Fault::new(what, "add `sentinels`, or remove it")))
        }
        ProtocolCheck { sentinel_user: Some(_), .. } if !section.has("sentinel_password") => {
            Some(("sentinel_user", Fault::new("the user has no password", "add `sentinel_password`")))
        }
        ProtocolCheck { datagrams, .. } if section.has("tls") && *datagrams => {
            unsupported("tls", "checks over UDP cannot use TLS")
        }
        _ => None,
    }
}

/// Finds a password without a user, or a user without a password, if the protocol needs both.
fn incomplete_login(check: &Check) -> Option<(&'static str, Fault)> {
    if check.sentinel_password.is_some() && check.sentinels().is_empty() {
        let what = "the check has no Sentinels, so this has no effect";
        return Some(("sentinel_password", Fault::new(what, "add `sentinels`, or remove it")));
    }
    let (user, alone) = match &check.kind {
        CheckKind::Http(http) => (http.user.is_some(), (false, false)),
        CheckKind::Protocol(ProtocolCheck { protocol: ServerProtocol::Radius, .. }) => {
            let what = "a RADIUS server responds only to clients that know its shared secret";
            let remedy = "add password = \"/etc/cygnet/radius.secret\", a file that contains it";
            return check.password.is_none().then(|| ("password", Fault::new(what, remedy)));
        }
        // Database accounts may have no password. PostgreSQL and Redis have a default user.
        CheckKind::Protocol(ProtocolCheck { protocol, user, .. }) if protocol.has_users() => {
            let database = protocol.negotiates_tls();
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

pub(crate) fn missing_send() -> Fault {
    let what = "a UDP check needs data to send";
    Fault::new(what, "add send = \"...\", or write type = \"tcp\"")
}
