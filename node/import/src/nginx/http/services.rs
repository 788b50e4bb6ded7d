//! Turns the servers of a port into sites.

use std::collections::HashMap;
use std::time::Duration;

use cygnet_config::SITE_NAMES_MAX;

use super::conditions::{Conditions, Test};
use super::patterns::PathTest;
use super::policies::{self, Extracted};
use super::ports::{Port, Server};
use super::proxy::Pools;
use super::rules::{Action, Rule};
use super::survey::Survey;
use super::tables::Frontend;
use super::variables::Constants;
use super::{downloads, limits, missing_host, pages, phases, real_ip};
use crate::context::Context;
use crate::draft::Table;
use crate::draft::names::DEFAULT_SITE;
use crate::nginx::values::{DAY, HOUR, MINUTE};
use crate::nginx::{access, listen, log, tls};
use crate::report::Notes;

const DEFAULT_KEEP_ALIVE: Duration = Duration::from_secs(75);
const BAD_REQUEST: u16 = 400;
const MISDIRECTED: u16 = 421;

pub(super) fn add_frontends<'a>(
    port: &Port<'a>,
    frontends: &mut Vec<Frontend>,
    pools: &mut Pools<'a>,
    survey: &mut Survey,
    context: &mut Context,
) {
    let with_certificate = port.servers.iter().find(|server| server.scope.get("ssl_certificate").is_some());
    let mut sites = Vec::new();
    for (position, server) in port.servers.iter().enumerate() {
        let mut names = server.names.clone();
        if position == 0 {
            names.push(DEFAULT_SITE.to_owned());
        }
        if names.is_empty() {
            context.notes.not_needed(server.statement.directive, "no host name selects this server");
            continue;
        }
        if add_refusing_site(port, server, &names, context) {
            continue;
        }
        let Some(settings) = settings(port, server, with_certificate, context) else {
            let mut site = Table::new([server.statement.directive]);
            site.set("names", names, None).set("listen", listen::list(&port.addresses), None);
            context.draft.leave_out(site);
            continue;
        };
        for names in names.chunks(SITE_NAMES_MAX) {
            let mut settings = settings.clone();
            let (rules, Extracted { policies, counters }) =
                site_rules(port, server, names, &mut settings, pools, survey, context);
            sites.push(Frontend {
                names: names.to_vec(),
                addresses: port.addresses.clone(),
                listens: server.statement.block.named("listen").map(|listen| listen.directive).collect(),
                settings,
                rules,
                policies,
                counters,
                restricts_access: server.restricts_access(),
                gates: server.gates(),
                related: server.statements().iter().map(|it| it.directive).collect(),
            });
        }
    }
    if let Some(server) = port.server_without_host() {
        context.notes.different(server, "requests without `Host` get status 421");
    }
    merge(sites, port, frontends);
}

/// Adds sites. A server that is a site on another address of this port already only gets the further addresses.
fn merge(sites: Vec<Frontend>, port: &Port<'_>, frontends: &mut Vec<Frontend>) {
    let mut earlier = HashMap::<_, Vec<_>>::new();
    for (index, site) in frontends.iter().enumerate() {
        if site.port() == port.number() {
            earlier.entry(site.names.clone()).or_default().push(index);
        }
    }
    for site in sites {
        let mut namesakes = earlier.get(&site.names).into_iter().flatten().copied();
        let is_equal = |other: &Frontend| {
            other.settings == site.settings && other.rules == site.rules && other.policies == site.policies
        };
        match namesakes.find(|it| is_equal(&frontends[*it])) {
            Some(index) => frontends[index].addresses.extend(site.addresses),
            None => frontends.push(site),
        }
    }
}

/// Translates a server that only ends the handshakes for its names. Returns whether this is one.
fn add_refusing_site(port: &Port<'_>, server: &Server<'_>, names: &[String], context: &mut Context) -> bool {
    let Some(reject) = server.scope.enabled("ssl_reject_handshake") else { return false };
    if !port.is_tls || names.len() > SITE_NAMES_MAX {
        return false;
    }
    let mut site = Table::new([server.statement.directive]);
    site.set("name", context.draft.service_names.unique("refused-names"), None);
    site.set("names", names.to_vec(), None).set("listen", listen::list(&port.addresses), None);
    site.set("tls", "refuse", [reject.directive]);
    if let Some(listen) = port.proxy_protocol {
        access::accept_proxy(&mut site, listen, &port.servers[0].scope, context);
    }
    site.sources.extend(server.statement.block.named("listen").map(|listen| listen.directive));
    context.draft.cluster.push("site", site);
    true
}

/// The rules and the policies of a site. Adds to `settings` what they need.
fn site_rules<'a>(
    port: &Port<'a>,
    server: &Server<'a>,
    names: &[String],
    settings: &mut Table,
    pools: &mut Pools<'a>,
    survey: &mut Survey,
    context: &mut Context,
) -> (Vec<Rule>, Extracted) {
    let server_name = server.statement.block.named("server_name").next().map_or("", |names| names.arg(0));
    let constants = Constants {
        is_tls: port.is_tls,
        port: port.number(),
        server_name: server_name.trim_start_matches('.').to_owned(),
        trusts_proxies: real_ip::proxies(port, server).is_some(),
        cases: Vec::new(),
    };
    let (mut rules, when) = if names.iter().any(|name| name == DEFAULT_SITE) {
        (misdirected(port), Conditions::default())
    } else {
        (Vec::new(), Conditions::default().and(Test::Hosts(names.to_vec())).unwrap_or_default())
    };
    pools.begin_server(server.statement.directive);
    let mut own = phases::rules((server.statement, &server.scope), &when, &constants, pools, survey, context);
    own.iter_mut().for_each(|rule| rule.when.assume_hosts(names));
    if let Some(status) = limits::rate_status(&own, &mut context.notes).filter(|status| *status != 429)
        && let Some(http) = settings.table_mut("http")
    {
        http.set("rate_status", status, None);
    }
    if own.iter().any(|rule| rule.action.pool.is_some())
        && let Some(http) = settings.table_mut("http")
    {
        if let Some(directories) = downloads::of(server.statement, &server.scope, &constants, context) {
            http.set("downloads", directories, None);
        }
        // nginx follows `X-Accel-Redirect` to any location, and no file shows whether the servers send it.
        if own.iter().any(|rule| rule.action.get("files").is_some()) {
            let how = "an `X-Accel-Redirect` to a location that is not `internal` gets status 502";
            context.notes.minor(server.statement.directive, how);
        }
    }
    let policies = policies::extract(&mut own, &mut context.notes);
    // Only the default server gets the requests without `Host`.
    if names.iter().any(|name| name == DEFAULT_SITE) && port.server_without_host().is_none() {
        missing_host::fill_in(&constants.server_name, &mut own);
    }
    rules.append(&mut own);
    refuse_line_feeds(server, &mut rules, &mut context.notes);
    context.notes.translated(server.statement.directive);
    (rules, policies)
}

/// For PCRE, `$` also matches before a final line feed, and `.` matches none. So such a path could select another location.
fn refuse_line_feeds(server: &Server<'_>, rules: &mut Vec<Rule>, notes: &mut Notes) {
    if !server.has_path_regex() || !rules.iter().any(|rule| rule.action.serves()) {
        return;
    }

    let test = PathTest::from_regex(r"%0a|\n", true).map(Test::Path);
    if let Some(when) = test.and_then(|test| Conditions::default().and(test)) {
        let source = server.statement.directive;
        notes.minor(source, "a path with a line feed gets status 400");
        rules.insert(0, Rule { when, action: Action::stand_in(BAD_REQUEST), sources: vec![source] });
    }
}

/// The rules that keep the requests of other servers from the default server, where no name of their site matches.
fn misdirected(port: &Port<'_>) -> Vec<Rule> {
    let Some((default, others)) = port.servers.split_first() else { return Vec::new() };
    let mut rules = Vec::new();
    if let Some(server) = port.server_without_host() {
        let when = Conditions::default().and(Test::Header("host".to_owned(), false.into()));
        rules.extend(when.map(|when| Rule {
            when,
            action: Action::stand_in(MISDIRECTED),
            sources: vec![server],
        }));
    }
    for server in others {
        for test in server.other_hosts.iter().map(|regex| Test::header_matches("host", regex.clone())) {
            // The names of the default server take precedence.
            let exempt = (!default.names.is_empty()).then(|| Test::Hosts(default.names.clone()));
            let when = Conditions::default().and(test).and_then(|when| when.unless(exempt));
            let sources = vec![server.statement.directive];
            rules.extend(when.map(|when| Rule { when, action: Action::stand_in(MISDIRECTED), sources }));
        }
    }
    rules
}

/// Returns `None` if the server is lost.
fn settings(
    port: &Port<'_>,
    server: &Server<'_>,
    with_certificate: Option<&Server<'_>>,
    context: &mut Context,
) -> Option<Table> {
    let (scope, directive) = (&server.scope, server.statement.directive);
    let mut settings = Table::new([directive]);
    if let Some(listen) = port.proxy_protocol {
        access::accept_proxy(&mut settings, listen, &port.servers[0].scope, context);
    }
    log::apply(&mut settings, scope, true, &mut context.notes);
    if port.is_tls {
        let others = (&port.servers[0].scope, &with_certificate.unwrap_or(server).scope);
        let Some(mut tls) = tls::for_clients(scope, others, context) else {
            context.notes.broken(
                directive,
                "the server is left out: it names no certificate file, or no CA for its clients",
            );
            return None;
        };
        if !port.has_http2 {
            tls.set("alpn", vec!["http/1.1"], None);
        }
        settings.set_table("tls", tls);
    }
    // The second argument is only a hint for clients.
    scope.get("keepalive_timeout").inspect(|it| it.args.ignore_word(1));
    let mut http = Table::new(None);
    for (key, name, limits) in [
        ("head_timeout", "client_header_timeout", (MINUTE, HOUR)),
        ("body_timeout", "client_body_timeout", (MINUTE, DAY)),
        ("keep_alive", "keepalive_timeout", (DEFAULT_KEEP_ALIVE, DAY)),
    ] {
        let (timeout, source) = scope.timeout(name, limits, &mut context.notes);
        http.set(key, timeout.max(Duration::from_secs(1)), source);
        if let Some(source) = source.filter(|_| timeout < Duration::from_secs(1)) {
            context.notes.different(source, "the timeout is 1 s");
        }
    }
    // nginx refuses TRACE, and merges slashes, before it selects a location.
    http.set("refuse_trace", true, None);
    match scope.get("merge_slashes") {
        Some(off) if off.is_off() => {}
        on => _ = http.set("merge_slashes", true, on.map(|it| it.directive)),
    }
    let quic = listen::quic(server.statement).filter(|(_, number)| port.is_tls && *number == port.number());
    let sources: Vec<_> = quic.map(|(listen, _)| listen.directive).collect();
    match scope.get("http3") {
        _ if sources.is_empty() => {}
        Some(off) if off.is_off() => {
            sources.into_iter().chain([off.directive]).for_each(|it| context.notes.translated(it));
        }
        on => _ = http.set("http3", true, sources.into_iter().chain(on.map(|it| it.directive))),
    }
    real_ip::add(port, server, &mut http, &mut context.notes);
    if let Some(pages) = pages::pages(server.statement, scope, context) {
        http.set("pages", pages, None);
    }
    settings.set_table("http", http);
    settings.for_each_source(&mut |source| context.notes.translated(source));
    Some(settings)
}
