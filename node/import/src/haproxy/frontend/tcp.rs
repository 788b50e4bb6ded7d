//! Completes the service of a TCP frontend, and adds a service for each backend that a TLS server name leads to.

use std::collections::HashSet;

use super::Entry;
use crate::draft::Item;
use crate::haproxy::backend;
use crate::haproxy::rules::{
    ClientClass, End, Field, NO_NAME, NO_TLS, Pattern, Test, client_classes, client_entries,
};
use crate::haproxy::translation::Translation;
use crate::{Directive, Table};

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

/// `None` if all clients with this name are refused.
fn target(cx: &mut Translation<'_>, entry: &Entry<'_>, name: &Pattern) -> Option<Target> {
    let classes =
        client_classes(&entry.compiled.rules, &[Test::new(Field::ServerName, vec![name.clone()], false)]);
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

/// Where the clients without a route go. Cygnet cannot tell those with an unknown name from those without a name or without TLS.
fn default_target(cx: &mut Translation<'_>, entry: &Entry<'_>) -> Option<Target> {
    let [named, nameless, plain] =
        ["", NO_NAME, NO_TLS].map(|name| target(cx, entry, &Pattern::Exact(name.to_owned())));
    let source = cx.config.sections[entry.listener.frontend].head.id;
    let others = [(&nameless, "sends a server name"), (&plain, "speaks TLS")];
    for (other, property) in others.into_iter().filter(|(other, _)| **other != named) {
        let cause = format!("Cygnet cannot tell whether a client without a route {property}");
        match (&named, other) {
            (None, _) => cx.notes.broken(source, format!("{cause}, so those that do not are refused")),
            (Some(one), Some(other)) if one.clients == other.clients => {
                let [one, other] = [one, other].map(|it| cx.config.sections[it.backend].name());
                cx.notes
                    .broken(source, format!("{cause}, so those that do not go to {one} instead of {other}"));
            }
            (Some(_), _) => {
                cx.notes
                    .closed(source, format!("{cause}, so it REFUSES ALL clients that no server name routes"));
                return None;
            }
        }
    }
    named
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
        cx.notes.different(line.id, "each client gets Cygnet's own HTTP response with status 200");
        return Vec::new();
    }
    let targets = cx.config.targets(entry.listener.frontend);
    if frontend.servers().next().is_none() && targets == [entry.listener.frontend] {
        let how = "the port stays closed; without servers, HAProxy only accepts and closes connections there";
        cx.notes.different(frontend.head.id, how);
        service.items.clear();
        return Vec::new();
    }
    let common = service.clone();
    let default = default_target(cx, entry);
    let mut added = Vec::new();
    let mut known: Vec<(Target, String)> = Vec::new();
    for Route { names, target, origin } in routes(cx, entry, default.as_ref()) {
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
        route.set("names", names, None).set("service", &name, None);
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
    names: Vec<String>,
    target: Target,
    origin: Option<Directive>,
}

/// A route for each server name in the rules. Exact names come first, because a wildcard may cover them.
fn routes(cx: &mut Translation<'_>, entry: &Entry<'_>, default: Option<&Target>) -> Vec<Route> {
    let mut names = Vec::new();
    for rule in &entry.compiled.rules {
        let tests = rule
            .case
            .required
            .iter()
            .chain(&rule.case.excluded)
            .filter(|test| test.field == Field::ServerName);
        names.extend(tests.flat_map(|test| &test.patterns).map(|name| (name, rule.origin)));
    }
    names.sort_by_key(|(name, _)| {
        if let Pattern::Suffix(domain) = name { Some(std::cmp::Reverse(domain.len())) } else { None }
    });
    let has_wildcards = names.last().is_some_and(|(name, _)| matches!(name, Pattern::Suffix(_)));
    let (mut routes, mut seen) = (Vec::<Route>::new(), HashSet::new());
    for (pattern, origin) in names {
        let name = match pattern {
            Pattern::Exact(name) if ![NO_NAME, NO_TLS].contains(&name.as_str()) => name.clone(),
            Pattern::Suffix(domain) => format!("**{domain}"),
            _ => continue,
        };
        if !seen.insert(name.clone()) {
            continue;
        }
        // A route needs a service, so a name that is refused leads to one that permits no client.
        let other =
            default.map(|it| it.backend).or(entry.compiled.rules.iter().find_map(|rule| match rule.end {
                End::Forward(backend) if has_wildcards => Some(backend),
                _ => None,
            }));
        let closed = || {
            other.map(|backend| Target {
                backend,
                clients: client_entries(&[ClientClass::default()], |_| false),
            })
        };
        let Some(target) = target(cx, entry, pattern).or_else(closed) else { continue };
        match routes.last_mut().filter(|last| last.target == target) {
            _ if Some(&target) == default && !has_wildcards => {}
            Some(last) => last.names.push(name),
            None => routes.push(Route { names: vec![name], target, origin }),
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
    if !used.insert(target.backend) {
        let how = "several services have a copy of these servers, and each checks, limits and drains them by itself";
        cx.notes.different(section.head.id, how);
    }
    backend::fill(cx, target.backend, &entry.listener, service, None);
}
