//! Translates a backend's health check. HAProxy sets it for each server, Cygnet for the service.

use std::time::Duration;

use cygnet_config::{CHECK_INTERVAL_MAX, CHECK_INTERVAL_MIN, RISE_FALL_MAX};

use super::probe::{self, Connect, only_connects};
use super::server::{self, Server, shared};
use super::{http_check, tcp_check};
use crate::draft::{Table, Value};
use crate::haproxy::frontend::ServerPort;
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::HOUR;

pub(super) const DEFAULT_INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The last byte of a short packet's length, the number of the first packet, and version 10 of the protocol.
const MYSQL_GREETING: &str = "hex:00000a";

/// The options that select the kind of check. The last one counts.
const KINDS: [&str; 10] = [
    "httpchk",
    "tcp-check",
    "ssl-hello-chk",
    "mysql-check",
    "pgsql-check",
    "redis-check",
    "smtpchk",
    "ldap-check",
    "external-check",
    "spop-check",
];

pub(super) fn add<'a>(
    cx: &mut Translation<'a>,
    backend: &'a Section,
    servers: &mut [Server<'a>],
    service: &mut Table,
) {
    let is_checked = |server: &Server<'_>| server.options.has("check");
    if !servers.iter().any(is_checked) {
        add_tracked(cx, backend, servers, service);
        return add_for_agents(cx, servers, service);
    }
    let (check, connect) = build(cx, backend, servers, service);
    for server in servers {
        let port = connect.port.and_then(|port| port.parse().ok()).or_else(|| server.number(cx, "port"));
        let port = port.filter(|port| server.endpoint().is_none_or(|(_, own)| own != *port));
        port.map(|port| server.table.set("check_port", port, None));
        let gets_proxy_header = port.is_none() && server.table.get("proxy_protocol").is_some();
        let id = server.line.id;
        match (is_checked(server), only_connects(&check)) {
        (false, true) => cx.notes.different(id, "the server gets no clients while its port is closed"),
        (false, false) => cx.notes.lost(id, "a service checks all its servers, so this one gets no clients unless it passes the check of the others"),
        (true, false) if gets_proxy_header != connect.sends_proxy_header(server) => {
            cx.notes.lost(id, "a check sends a PROXY header only to a port that gets one with the traffic, so this one may fail");
        }
        (true, _) => {}
    }
    }
    service.set("when_none", "refuse", None).set_table("check", check);
}

/// `on-marked-down` also applies to an agent's report, but `on_down` is a key of the check.
fn add_for_agents(cx: &mut Translation<'_>, servers: &[Server<'_>], service: &mut Table) {
    let with_agents =
        Vec::from_iter(servers.iter().filter(|server| server.table.get("agent_port").is_some()));
    if with_agents.is_empty() || service.item("check").is_some() {
        return;
    }
    let Some((_, source)) = shared(cx, &with_agents, "on-marked-down") else { return };
    let mut check = Table::new([source]);
    check.set("type", "tcp", None).set("on_down", "close", [source]);
    service.set_table("check", check);
    cx.notes.different(source, "a server also loses its sessions while its port is closed");
}

/// Servers without a check of their own may follow that of other servers.
fn add_tracked<'a>(
    cx: &mut Translation<'a>,
    backend: &'a Section,
    servers: &mut [Server<'a>],
    service: &mut Table,
) {
    let tracked = |server: &Server<'a>| {
        let name = server.options.value("track")?;
        let (owner, name) = name.split_once('/').unwrap_or((backend.name(), name));
        Some((cx.config.backend(owner)?, name))
    };
    let targets: Vec<_> = servers.iter().map(tracked).collect();
    let Some((owner, _)) = targets.iter().flatten().next().copied() else {
        let how = "without a check Cygnet still probes the servers' ports, and avoids those that are closed";
        return cx.notes.minor(backend.head.id, how);
    };
    let section = &cx.config.sections[owner];
    cx.translated.insert(section.head.id);
    cx.notes.translated(section.head.id);
    let originals = server::read(cx, section, ServerPort::Unknown, false);
    let (check, Connect { port, .. }) = build(cx, section, &originals, service);
    for (server, target) in servers.iter_mut().zip(targets) {
        let original = originals.iter().find(|original| target == Some((owner, original.line.word(1))));
        let on_same_host = original.and_then(|original| {
            let (_, own_port) =
                original.endpoint().filter(|(host, _)| server.endpoint().is_some_and(|it| it.0 == *host))?;
            cx.notes.translated(original.line.id);
            Some(
                port.and_then(|port| port.parse().ok())
                    .or_else(|| original.number(cx, "port"))
                    .unwrap_or(own_port),
            )
        });
        match on_same_host {
            Some(port) => {
                server.table.set("check_port", port, None);
                cx.notes.different(
                    server.line.id,
                    "the service repeats the check of the tracked server, and does not follow its drain",
                );
            }
            None => cx
                .notes
                .lost(server.line.id, "the server itself is checked, instead of the one that it tracks"),
        }
    }
    service.set("when_none", "refuse", None).set_table("check", check);
}

/// Returns `[service.check]`, and how it connects to all servers.
fn build<'a>(
    cx: &mut Translation<'a>,
    backend: &'a Section,
    servers: &[Server<'a>],
    service: &mut Table,
) -> (Table, Connect<'a>) {
    let servers = &Vec::from_iter(servers.iter().filter(|server| server.options.has("check")));
    let option = KINDS.iter().filter_map(|kind| backend.option(kind)).max_by_key(|line| line.id);
    let mut check = Table::new(option.map(|line| line.id));
    check.set("type", "tcp", None);
    let connect = option.map(|option| add_kind(cx, backend, option, &mut check, service)).unwrap_or_default();
    probe::add_tls(cx, servers, &connect, &mut check);
    add_times(cx, backend, servers, &mut check);
    for (key, default) in [("rise", 2), ("fall", 3)] {
        if let Some((text, source)) = shared(cx, servers, key)
            && let Some(count) = cx.number(text, source).filter(|count| *count != default)
        {
            check.set(key, count.clamp(1, RISE_FALL_MAX), [source]);
        }
    }
    if let Some((_, source)) = shared(cx, servers, "on-marked-down") {
        check.set("on_down", "close", [source]);
    }
    (check, connect)
}

fn add_kind<'a>(
    cx: &mut Translation<'a>,
    backend: &'a Section,
    option: &'a Line,
    check: &mut Table,
    service: &mut Table,
) -> Connect<'a> {
    let (kind, how) = match (option.word(1), option.value("user")) {
        ("httpchk", _) => return http_check::add(cx, backend, option, check, service),
        ("tcp-check", _) => return tcp_check::add(cx, backend, check),
        ("ssl-hello-chk", _) => ("tls", "the check completes the handshake, with any certificate"),
        ("mysql-check", Some(_)) => ("mysql", "the check also fails for a Galera node that is not synced"),
        ("mysql-check", None) => {
            check.set("steps", Value::list([Value::map([("expect", MYSQL_GREETING)])]), [option.id]);
            (
                "tcp",
                "the check only reads the greeting, for which MySQL may block the nodes, as it may HAProxy: add `user` and type = \"mysql\"",
            )
        }
        ("pgsql-check", _) => ("postgresql", "the check also fails while the server starts or shuts down"),
        ("redis-check", _) => ("redis", "the check also fails for a replica that has never synced"),
        ("smtpchk", _) => ("smtp", "the check greets with EHLO"),
        ("ldap-check", _) => ("ldap", "the check also passes if the server refuses the anonymous bind"),
        _ => {
            cx.notes.lost(
                option.id,
                "Cygnet runs no such check, so a server counts as up while its port is open",
            );
            return Connect::default();
        }
    };
    check.set("type", kind, None);
    option.value("user").map(|user| check.set("user", user, None));
    if let ("smtpchk", [_, _, _, _]) = (option.word(1), option.peek()) {
        check.set("ehlo", &option.words_from(2)[1], None);
    }
    option.ignore(&["post-41", "pre-41", "EHLO", "HELO"]);
    cx.notes.different(option.id, how);
    Connect::default()
}

fn add_times(cx: &mut Translation<'_>, backend: &Section, servers: &[&Server<'_>], check: &mut Table) {
    let mut time =
        |key| shared(cx, servers, key).and_then(|(text, source)| Some((cx.duration(text, source)?, source)));
    let (interval, fast) = (time("inter"), time("fastinter"));
    if let Some(interval) = interval {
        cx.set_time((check, "interval"), interval, CHECK_INTERVAL_MIN..=CHECK_INTERVAL_MAX);
    }
    let interval =
        interval.map_or(DEFAULT_INTERVAL, |(time, _)| time.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX));
    if let Some(fast) = fast {
        cx.set_time((check, "fast_interval"), fast, CHECK_INTERVAL_MIN..=interval);
    }
    // With `timeout check`, HAProxy limits the connect by `inter` and `timeout connect`, and the rest of the check by that timeout.

    match cx.timeout(backend, "check") {
        Some(_) if only_connects(check) => {
            let connect = cx.timeout(backend, "connect").map_or(interval, |(time, _)| time);
            check.set("timeout", connect.clamp(TIMEOUT_MIN, interval), None);
        }
        Some((timeout, source)) => {
            cx.set_time((check, "timeout"), (timeout, source), TIMEOUT_MIN..=HOUR);
            if timeout > interval {
                cx.notes.different(source, "the timeout also covers the connect, so a dead machine is marked down later: lower it if your servers respond quickly");
            }
        }
        None => _ = check.set("timeout", interval, None),
    }
}
