//! Turns the servers of a port into one service, or into sites.
//!
//! One service with a condition on the host in its rules has nginx's default server, so it is preferred. Sites are needed for
//! different certificates, and for more rules than a service can have.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use cygnet_config::{LIST_ENTRIES_MAX, SITE_NAMES_MAX};

use super::conditions::{Conditions, Test};
use super::patterns::PathTest;
use super::ports::{Port, Server};
use super::proxy::Pools;
use super::rules::{self, Action, RULES_MAX, Rule};
use super::tables::Frontend;
use super::variables::Constants;
use super::{pages, phases};
use crate::draft::{same_item, same_values};

use crate::nginx::values::{DAY, HOUR, MINUTE};
use crate::nginx::{access, listen, log, tls};
use crate::{Context, Notes, Table};

const DEFAULT_KEEP_ALIVE: Duration = Duration::from_secs(75);
const BAD_REQUEST: u16 = 400;
const MISDIRECTED: u16 = 421;

pub(super) fn add_frontends<'a>(
    port: &Port<'a>,
    frontends: &mut Vec<Frontend>,
    pools: &mut Pools<'a>,
    context: &mut Context,
) {
    let mut servers = Vec::new();
    let with_certificate = port.servers.iter().find(|server| server.scope.get("ssl_certificate").is_some());
    for (position, server) in port.servers.iter().enumerate() {
        if position > 0 && server.names.is_empty() {
            context.notes.not_needed(server.statement.directive, "no host name selects this server");
        } else if let Some(settings) = settings(port, server, with_certificate, context) {
            servers.push((server, settings));
        } else {
            let mut site = Table::new([server.statement.directive]);
            site.set("names", server.names.clone(), None).set("listen", listen::list(&port.addresses), None);
            context.draft.leave_out(site);
        }
    }
    if let Some(server) = port.server_without_host() {
        context.notes.different(server, "requests without `Host` get status 421");
    }
    let has_one_tls = servers.windows(2).all(|pair| same_item(pair[0].1.item("tls"), pair[1].1.item("tls")));
    let has_default = servers.first().is_some_and(|(server, _)| std::ptr::eq(*server, &port.servers[0]));
    if has_one_tls
        && has_default
        && let Some(mut rules) = shared_rules(port, &servers, pools, context)
    {
        refuse_line_feeds(&port.servers, &mut rules, &mut context.notes);
        if rules.len() <= RULES_MAX || servers.len() == 1 {
            return frontends.extend(shared_service(port, servers, rules, &mut context.notes));
        }
    }
    if let Some(default) = port.servers.first() {
        context
            .notes
            .different(default.statement.directive, "requests for a host that no site has get status 421");
    }
    let mut earlier = HashMap::<_, Vec<_>>::new();
    for (index, site) in frontends.iter().enumerate() {
        if site.addresses[0].inet().map(|at| at.port()) == port.number() {
            earlier.entry(site.names.clone()).or_default().push(index);
        }
    }
    for (server, settings) in servers {
        if server.names.is_empty()
            && server_rules(port, server, &Conditions::default(), pools, context)
                .iter()
                .any(|it| it.action.pool.is_some())
        {
            context
                .notes
                .broken(server.statement.directive, "the port needs sites, and a site needs a host name");
        }
        for names in server.names.chunks(SITE_NAMES_MAX) {
            let when = Conditions::default().and(Test::Hosts(names.to_vec())).unwrap_or_default();
            let mut rules = rules::merge(server_rules(port, server, &when, pools, context));
            rules.iter_mut().for_each(|rule| rule.when.assume_hosts(names));
            refuse_line_feeds(std::slice::from_ref(server), &mut rules, &mut context.notes);
            if let Some(site) =
                earlier.get(names).into_iter().flatten().find(|it| frontends[**it].settings == settings)
            {
                frontends[*site].addresses.extend_from_slice(&port.addresses);
                continue;
            }
            let listens = server.statement.block.named("listen").map(|listen| listen.directive).collect();
            let (name, addresses) = (names[0].clone(), port.addresses.clone());
            frontends.push(Frontend {
                name,
                names: names.to_vec(),
                addresses,
                listens,
                settings: settings.clone(),
                rules,
                gates: server.gates(),
            });
        }
    }
}

/// For PCRE, `$` also matches before a final line feed, and `.` matches none. So such a path could select another location.
fn refuse_line_feeds(servers: &[Server<'_>], rules: &mut Vec<Rule>, notes: &mut Notes) {
    if rules.iter().all(|rule| rule.action.pool.is_none()) {
        return;
    }
    let server = servers.iter().find(|server| server.has_path_regex());
    let test = PathTest::from_regex(r"%0a|\n", true).map(Test::Path);
    if let Some((server, when)) = server.zip(test.and_then(|test| Conditions::default().and(test))) {
        let source = server.statement.directive;
        notes.minor(source, "a path with a line feed gets status 400");
        rules.insert(0, Rule { when, action: Action::respond(BAD_REQUEST), sources: vec![source] });
    }
}

/// The rules that keep the requests of other servers from the default server, where no rule of their own takes them.
fn misdirected(port: &Port<'_>, translated: &[(&Server<'_>, Table)]) -> Vec<Rule> {
    let Some((default, others)) = port.servers.split_first() else { return Vec::new() };
    let mut rules = Vec::new();
    if let Some(server) = port.server_without_host() {
        let when = Conditions::default().and(Test::Header("host".to_owned(), false.into()));
        rules.extend(when.map(|when| Rule {
            when,
            action: Action::respond(MISDIRECTED),
            sources: vec![server],
        }));
    }
    let translated: HashSet<_> = translated.iter().map(|(server, _)| std::ptr::from_ref(*server)).collect();
    for server in others {
        let is_left_out = !translated.contains(&std::ptr::from_ref(server));
        let names = (is_left_out && !server.names.is_empty()).then(|| Test::Hosts(server.names.clone()));
        let patterns = server.other_hosts.iter().map(|regex| Test::header_matches("host", regex.clone()));
        for test in names.into_iter().chain(patterns) {
            // The names of the default server take precedence, but not its wildcards over an exact name.
            let mut exempt = default.names.clone();
            exempt.retain(|name| !matches!(test, Test::Hosts(_)) || !name.starts_with('*'));
            let exempt = (!exempt.is_empty()).then_some(Test::Hosts(exempt));
            let when = Conditions::default().and(test).and_then(|when| when.unless(exempt));
            let sources = vec![server.statement.directive];
            rules.extend(when.map(|when| Rule { when, action: Action::respond(MISDIRECTED), sources }));
        }
    }
    rules
}

fn server_rules<'a>(
    port: &Port<'a>,
    server: &Server<'a>,
    when: &Conditions,
    pools: &mut Pools<'a>,
    context: &mut Context,
) -> Vec<Rule> {
    let server_name = server.statement.block.named("server_name").next().map_or("", |names| names.arg(0));
    let server_name = server_name.trim_start_matches('.').to_owned();
    let constants = Constants { is_tls: port.is_tls, port: port.number(), server_name };
    let rules = phases::rules((server.statement, &server.scope), when, &constants, pools, context);
    context.notes.translated(server.statement.directive);
    rules
}

/// The rules of all servers, with those of the default server last. `None` if a wildcard has more exceptions than a rule can.
fn shared_rules<'a>(
    port: &Port<'a>,
    servers: &[(&Server<'a>, Table)],
    pools: &mut Pools<'a>,
    context: &mut Context,
) -> Option<Vec<Rule>> {
    let mut by_parent = HashMap::<_, Vec<_>>::new();
    for (position, (server, name)) in
        port.servers.iter().flat_map(|it| it.names.iter().map(move |name| (it, name))).enumerate()
    {
        let parent = name.split_once('.').map(|(_, parent)| parent);
        by_parent.entry(parent).or_default().push((position, server, name));
    }
    let mut rules = Vec::new();
    for (server, _) in &servers[1..] {
        // An exact name of another server takes precedence over a wildcard.
        let below = server.names.iter().filter_map(|name| by_parent.get(&Some(name.strip_prefix("*.")?)));
        let mut taken: Vec<_> =
            below.flatten().filter(|(_, other, _)| !std::ptr::eq(*other, *server)).collect();
        if taken.len() > LIST_ENTRIES_MAX {
            return None;
        }
        taken.sort_by_key(|(position, ..)| *position);
        let taken = taken.into_iter().map(|(.., name)| *name);
        let when = Conditions::default().and(Test::Hosts(server.names.clone()));
        if let Some(when) =
            when.and_then(|when| when.unless(taken.map(|name| Test::Hosts(vec![name.clone()]))))
        {
            rules.append(&mut server_rules(port, server, &when, pools, context));
        }
    }
    rules.append(&mut misdirected(port, servers));
    let mut of_default = server_rules(port, servers[0].0, &Conditions::default(), pools, context);
    of_default.retain(|rule| !rules::is_hidden(&rules, &rule.when));
    rules.append(&mut of_default);
    Some(rules::merge(rules))
}

/// Returns `None` if the port has nothing but files to serve.
fn shared_service(
    port: &Port<'_>,
    mut servers: Vec<(&Server<'_>, Table)>,
    rules: Vec<Rule>,
    notes: &mut Notes,
) -> Option<Frontend> {
    if rules.iter().all(|rule| rule.action == Action::respond(404)) {
        for listen in &port.listens {
            notes.different(
                *listen,
                "the port stays closed, because its servers have nothing but status 404 to send",
            );
        }
        return None;
    }
    let gates = servers.iter().flat_map(|(server, _)| server.gates()).collect();
    let (default, settings) = servers.remove(0);
    for (server, _) in servers.iter().filter(|(_, other)| !same_values(other, &settings)) {
        let message = "the log, error pages and client timeouts of the port's default server apply";
        notes.different(server.statement.directive, message);
    }
    let scheme = if port.is_tls { "https" } else { "http" };
    let forwards = rules.iter().any(|rule| rule.action.pool.is_some());
    let name = match (default.names.first(), port.number()) {
        (Some(name), _) if servers.is_empty() && forwards => name.clone(),
        (_, Some(number)) => format!("{scheme}-{number}"),
        (_, None) => scheme.to_owned(),
    };
    let (addresses, listens) = (port.addresses.clone(), port.listens.clone());
    Some(Frontend { name, names: Vec::new(), addresses, listens, settings, rules, gates })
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
    if let Some(pages) = pages::pages(scope, context) {
        http.set("pages", pages, None);
    }
    settings.set_table("http", http);
    settings.for_each_source(&mut |source| context.notes.translated(source));
    Some(settings)
}
