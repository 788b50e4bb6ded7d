//! Completes the service of a TCP frontend, and adds a service for each backend that a TLS server name or protocol leads to.

use std::collections::HashSet;

use super::Entry;
use crate::draft::{Item, Table};
use crate::haproxy::backend;
use crate::haproxy::rules::{
    ClientClass, End, Field, NO_NAME, NO_TLS, Pattern, Rule, Test, client_classes, client_entries,
};
use crate::haproxy::translation::Translation;
use crate::report::Directive;

/// Stands for the server names, and for the protocols, that no rule has.
const OTHER: &str = "";

/// Where the connections with one server name go.
#[derive(PartialEq, Eq)]
struct Target {
    backend: usize,
    /// The entries of the access list.
    clients: Vec<String>,
}

fn backend_of(class: &ClientClass<'_>) -> Option<usize> {
    if let End::Forward(backend) = class.rules.first()?.end { Some(backend) } else { None }
}

/// `None` if all clients with this name that offer this protocol are refused.
fn target(cx: &mut Translation<'_>, entry: &Entry<'_>, name: &Pattern, protocol: &str) -> Option<Target> {
    let facts = [
        Test::new(Field::ServerName, vec![name.clone()], false),
        Test::new(Field::Protocol, vec![Pattern::Exact(protocol.to_owned())], false),
    ];
    let classes = client_classes(&entry.compiled.rules, &facts);
    let backend = classes.iter().rev().find_map(backend_of)?;
    let is_for_all = classes.last().and_then(backend_of).is_some();
    for class in classes.iter().filter(|class| backend_of(class).is_some_and(|other| other != backend)) {
        let consequence = if is_for_all { "go to the backend of all others" } else { "are refused" };
        if let Some(origin) = class.rules[0].origin {
            cx.notes.lost(
                origin,
                format!(
                    "a TCP service selects no backend by the client's address, so these clients {consequence}"
                ),
            );
        }
    }
    let clients =
        client_entries(&classes, |class| backend_of(class).is_some_and(|it| it == backend || is_for_all));
    Some(Target { backend, clients })
}

/// All routes, and where the remaining clients go, which include those without TLS.
fn routes_and_default(cx: &mut Translation<'_>, entry: &Entry<'_>) -> (Vec<Route>, Option<Target>) {
    let [named, nameless, plain] =
        [OTHER, NO_NAME, NO_TLS].map(|name| target(cx, entry, &Pattern::Exact(name.to_owned()), OTHER));
    let [differs_by_name, differs_by_tls] = [named != nameless, nameless != plain];
    // A name that is refused needs a route if a later route or the default would take its clients.
    let named = named.or_else(|| {
        closed(entry, nameless.as_ref().or(plain.as_ref())).filter(|_| differs_by_name || differs_by_tls)
    });
    let nameless = nameless.or_else(|| closed(entry, plain.as_ref()));
    let mut all = routes(cx, entry, named.as_ref());
    let origin = Some(cx.config.sections[entry.listener.frontend].head.id);
    all.extend(named.filter(|_| differs_by_name).map(|target| Route::of("*".to_owned(), target, origin)));
    let of_all_tls = |target| Route { names: Vec::new(), protocols: Vec::new(), target, origin };
    all.extend(nameless.filter(|_| differs_by_tls).map(of_all_tls));
    (all, plain)
}

/// Returns the services that the entry's routes refer to. `used` has the backends that already have a service.
pub(super) fn fill<'a>(
    cx: &mut Translation<'a>,
    entry: &Entry<'a>,
    (entries, used): (&[Entry<'a>], &mut HashSet<usize>),
    service: &mut Table,
) -> Vec<Table> {
    let frontend = &cx.config.sections[entry.listener.frontend];
    if let Some(line) = frontend.last("mode").filter(|line| line.word(1) == "health") {
        service.set("dummy", true, [line.id]);
        cx.notes.lost(line.id, "each client gets Cygnet's own HTTP response with status 200");
        return Vec::new();
    }
    let targets = cx.config.targets(entry.listener.frontend);
    if frontend.servers().next().is_none() && targets == [entry.listener.frontend] {
        let how = "the port stays closed; without servers, HAProxy only accepts and closes connections there";
        cx.notes.lost(frontend.head.id, how);
        service.items.clear();
        return Vec::new();
    }
    let common = service.clone();
    let (routes, default) = routes_and_default(cx, entry);
    let mut added = Vec::new();
    let mut known: Vec<(Target, String)> = Vec::new();
    for Route { names, protocols, target, origin } in routes {
        let known_name = known.iter().find(|(other, _)| *other == target).map(|(_, name)| name.clone());
        let name = known_name.or_else(|| chained(cx, entries, &target)).unwrap_or_else(|| {
            let section = &cx.config.sections[target.backend];
            let name = cx.draft.service_names.unique(section.name());
            let mut routed = Table::new([section.head.id]);
            routed.set("name", &name, None);
            let applies = |(key, _): &&(String, _)| matches!(key.as_str(), "log" | "log_format");
            routed.items.extend(common.items.iter().filter(applies).cloned());
            add_target(cx, entry, &target, used, &mut routed);
            added.push(routed);
            name
        });
        let mut route = Table::new(origin);
        for (key, entries) in [("names", names), ("alpn", protocols)] {
            if !entries.is_empty() {
                route.set(key, entries, None);
            }
        }
        route.set("service", &name, None);
        service.push("route", route);
        known.push((target, name));
    }
    if let Some(line) = frontend.last("maxconn").filter(|_| !known.is_empty()) {
        cx.notes.different(line.id, "the limit does not count the connections that a route takes");
    }
    match default {
        Some(target) => {
            if !known.is_empty() {
                let how = "a client without a route must send first: one that waits for the server's greeting gets none";
                cx.notes.different(frontend.head.id, how);
            }
            backend::limit_frontend(cx, frontend, false, service);
            add_target(cx, entry, &target, used, service);
            if known.iter().any(|(routed, _)| routed.clients != target.clients) {
                restrict_own_servers(service);
            }
        }
        None if known.is_empty() => {
            cx.notes.broken(
                frontend.head.id,
                "the port stays closed, because no client is left that reaches a server",
            );
            cx.draft.leave_out(std::mem::take(service));
        }
        None => {}
    }
    added
}

/// Moves the access list of a service to its servers, because it must not hold for the routes.
fn restrict_own_servers(service: &mut Table) {
    let Some(Item::Value(list, sources)) = service.remove("clients") else { return };
    for server in service.tables_mut("server") {
        server.set("acl", list.clone(), sources.clone());
    }
}

struct Route {
    /// Empty for any name.
    names: Vec<String>,
    /// Empty for any protocol.
    protocols: Vec<String>,
    target: Target,
    origin: Option<Directive>,
}

/// The routes for each protocol in the rules, and then those for all other clients.
fn routes(cx: &mut Translation<'_>, entry: &Entry<'_>, default: Option<&Target>) -> Vec<Route> {
    let general = name_routes(cx, entry, OTHER, default);
    let mut all = Vec::<Route>::new();
    for (protocol, origin) in protocols(cx, entry) {
        let [own_default, nameless] =
            [OTHER, NO_NAME].map(|name| target(cx, entry, &Pattern::Exact(name.to_owned()), &protocol));
        if let Some(origin) = origin.filter(|_| own_default != nameless) {
            cx.notes.lost(origin, "clients without a server name go where those with an unknown one go");
        }
        let mut routes = Vec::new();
        if own_default.as_ref() == default {
            // Only the names need a route for which the protocol matters. The others may have one for a later protocol.
            let mut domains = Vec::<Test>::new();
            for (name, pattern, origin) in server_names(entry).into_iter().rev() {
                let own = target(cx, entry, pattern, &protocol);
                let test = Test::new(Field::ServerName, vec![pattern.clone()], false);
                let is_covered = domains.iter().any(|domain| test.implies(domain));
                if is_covered || own != target(cx, entry, pattern, OTHER) {
                    domains.extend(name.starts_with('*').then_some(test));
                    let target = own.or_else(|| closed(entry, default));
                    routes.extend(target.map(|target| Route::of(name, target, origin)));
                }
            }
            routes.reverse();
        } else {
            let rest = own_default.or_else(|| closed(entry, default));
            routes = name_routes(cx, entry, &protocol, rest.as_ref());
            routes.extend(rest.map(|target| Route {
                names: Vec::new(),
                protocols: Vec::new(),
                target,
                origin,
            }));
        }
        for route in routes {
            match all.last_mut().filter(|last| last.names == route.names && last.target == route.target) {
                Some(last) => last.protocols.push(protocol.clone()),
                None => all.push(Route { protocols: vec![protocol.clone()], ..route }),
            }
        }
    }
    all.extend(general);
    all
}

impl Route {
    fn of(name: String, target: Target, origin: Option<Directive>) -> Self {
        Self { names: vec![name], protocols: Vec::new(), target, origin }
    }
}

fn tests<'r>(rule: &'r Rule, field: &'r Field) -> impl Iterator<Item = &'r Test> {
    rule.case.required.iter().chain(&rule.case.excluded).filter(move |test| test.field == *field)
}

/// The protocols in the order of the rules. A client that offers several gets the routes of the first one, as it gets the first rule.
fn protocols(cx: &mut Translation<'_>, entry: &Entry<'_>) -> Vec<(String, Option<Directive>)> {
    let mut protocols = Vec::<(String, _)>::new();
    let mut previous = None;
    for rule in &entry.compiled.rules {
        for test in tests(rule, &Field::Protocol) {
            let entries = test.entries();
            let is_known = |name: &String| protocols.iter().any(|(known, _)| known == name);
            let is_interleaved = previous != Some(test) && entries.iter().any(is_known);
            let is_combined = tests(rule, &Field::Protocol).count() > 1;
            let new: Vec<_> = entries.iter().filter(|name| !is_known(name)).cloned().collect();
            if let Some(origin) = rule.origin.filter(|_| is_interleaved || is_combined) {
                cx.notes
                    .lost(origin, "a client that offers several of the protocols may get another backend");
            }
            protocols.extend(new.into_iter().map(|name| (name, rule.origin)));
            previous = Some(test);
        }
    }
    protocols
}

/// The server names in the rules, each as in a route. Exact names come first, because a wildcard may cover them.
fn server_names<'e>(entry: &'e Entry<'_>) -> Vec<(String, &'e Pattern, Option<Directive>)> {
    let mut names = Vec::new();
    let mut seen = HashSet::new();
    for rule in &entry.compiled.rules {
        for pattern in tests(rule, &Field::ServerName).flat_map(|test| &test.patterns) {
            let name = match pattern {
                Pattern::Exact(name) if ![NO_NAME, NO_TLS].contains(&name.as_str()) => name.clone(),
                Pattern::Suffix(domain) => format!("**{domain}"),
                _ => continue,
            };
            if seen.insert(name.clone()) {
                names.push((name, pattern, rule.origin));
            }
        }
    }
    names.sort_by_key(|(name, ..)| name.starts_with('*').then_some(std::cmp::Reverse(name.len())));
    names
}

/// A route needs a service, so clients that are refused go to one that permits no client.
fn closed(entry: &Entry<'_>, default: Option<&Target>) -> Option<Target> {
    let any = entry.compiled.rules.iter().find_map(|rule| match rule.end {
        End::Forward(backend) => Some(backend),
        _ => None,
    });
    let backend = default.map(|it| it.backend).or(any)?;
    Some(Target { backend, clients: client_entries(&[ClientClass::default()], |_| false) })
}

/// The routes by name for the clients that offer a protocol, of which all others go to `default`.
fn name_routes(
    cx: &mut Translation<'_>,
    entry: &Entry<'_>,
    protocol: &str,
    default: Option<&Target>,
) -> Vec<Route> {
    let names = server_names(entry);
    let has_wildcards = names.last().is_some_and(|(name, ..)| name.starts_with('*'));
    let mut routes = Vec::<Route>::new();
    for (name, pattern, origin) in names {
        let target = match target(cx, entry, pattern, protocol) {
            None if default.is_some() || has_wildcards => closed(entry, default),
            target => target,
        };
        let Some(target) = target else { continue };
        match routes.last_mut().filter(|last| last.target == target) {
            _ if Some(&target) == default && !has_wildcards => {}
            Some(last) => last.names.push(name),
            None => routes.push(Route::of(name, target, origin)),
        }
    }
    routes
}

/// The service of another frontend, if that is the backend's only server.
fn chained(cx: &mut Translation<'_>, entries: &[Entry<'_>], target: &Target) -> Option<String> {
    let section = &cx.config.sections[target.backend];
    let [server] = section.servers().collect::<Vec<_>>()[..] else { return None };
    let entry = entries.iter().find(|entry| {
        entry.site.is_none() && entry.listener.is_at(server.word(2)) && target.clients.is_empty()
    })?;
    cx.reached.insert(target.backend);
    cx.notes.translated(section.head.id);
    cx.notes.not_needed(server.id, "the route leads directly to the service of that frontend");
    Some(entry.name.clone())
}

fn add_target<'a>(
    cx: &mut Translation<'a>,
    entry: &Entry<'a>,
    target: &Target,
    used: &mut HashSet<usize>,
    service: &mut Table,
) {
    let section = &cx.config.sections[target.backend];
    if !target.clients.is_empty() {
        let sources: Vec<_> = entry.compiled.rules.iter().filter_map(|rule| rule.origin).collect();
        let name = cx.access_list(&format!("{}-clients", section.name()), target.clients.clone(), &sources);
        service.set("clients", name, sources);
    }
    backend::fill(cx, target.backend, &entry.listener, service, None);
    if used.insert(target.backend) {
        return;
    }
    let how = "several services have a copy of these servers, and each checks and drains them by itself";
    cx.notes.different(section.head.id, how);
    for server in service.tables("server").iter().filter(|server| server.get("max").is_some()) {
        let how =
            "each service with a copy of this server allows the whole `maxconn`; divide `max` among them";
        cx.notes.different(server.sources[0], how);
    }
}
