//! Completes the service of an HTTP frontend, and adds services for the backends that it shares or chooses from.

use std::collections::{BTreeMap, HashMap};

use super::{Entry, bodies};
use crate::draft::edits::Edit;
use crate::draft::{Table, same_values, trusted_proxies};
use crate::haproxy::backend::{self, takes_client_port};
use crate::haproxy::pages;
use crate::haproxy::read::{Config, Section};
use crate::haproxy::rules::{Case, Effects, End, Field, Rule, write_effects, write_policy, write_rule};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::{DAY, HOUR, MILLISECOND, call};

/// What the entries have in common.
pub(super) struct Backends {
    /// The entries that use each backend.
    users: HashMap<usize, Vec<String>>,
    /// The effects that all forwarded requests of an entry have, by its name.
    of_entries: HashMap<String, Effects>,
    /// The further effects that all requests to a backend have.
    of_backends: HashMap<usize, Effects>,
    /// The services so far, by backend, and by port if the servers take that of the client.
    services: HashMap<(usize, Option<u16>), Option<String>>,
}

pub(super) fn backend_of(rule: &Rule) -> Option<usize> {
    match rule.end {
        End::Forward(backend) | End::Health { backend, .. } => Some(backend),
        _ => None,
    }
}

fn cases<'e>(entry: &'e Entry<'_>) -> impl Iterator<Item = &'e Case> {
    let rules = entry.compiled.rules.iter().map(|rule| &rule.case);
    rules.chain(entry.compiled.policies.iter().map(|policy| &policy.case))
}

fn is_forwarding(rule: &&mut Rule) -> bool {
    rule.forwards()
}

/// Moves the edits that all rules have out of them.
fn take_edits(rules: &mut [&mut Rule], edits: fn(&mut Effects) -> &mut Vec<Edit>) -> Vec<Edit> {
    let mut common = rules.first_mut().map(|rule| edits(&mut rule.effects).clone()).unwrap_or_default();
    rules.iter_mut().for_each(|rule| common.retain(|edit| edits(&mut rule.effects).contains(edit)));
    // A removal by pattern must stay in one table with the edits that follow it.
    let has_pattern = |edits: &[Edit]| edits.iter().any(|(name, _)| name.contains('*'));
    if rules
        .iter_mut()
        .map(|rule| edits(&mut rule.effects))
        .any(|own| has_pattern(own) && own.len() != common.len())
    {
        return Vec::new();
    }
    rules.iter_mut().for_each(|rule| edits(&mut rule.effects).retain(|edit| !common.contains(edit)));
    common
}

fn take_headers(mut rules: Vec<&mut Rule>) -> Effects {
    let request_headers = take_edits(&mut rules, |effects| &mut effects.request_headers);
    let response_headers = take_edits(&mut rules, |effects| &mut effects.response_headers);
    Effects { request_headers, response_headers, ..Effects::default() }
}

/// Moves the effects that belong to the whole service out of its rules.
fn take_common(rules: &mut [Rule]) -> Effects {
    let mut common = Effects::default();
    let all_forward = rules.iter().all(Rule::forwards);
    let mut forwarding: Vec<_> = rules.iter_mut().filter(is_forwarding).collect();
    common.request_headers = take_edits(&mut forwarding, |effects| &mut effects.request_headers);
    // The edits of a service also apply to its redirects and refusals, and those of `http-response` do not.
    if all_forward {
        common.response_headers = take_edits(&mut forwarding, |effects| &mut effects.response_headers);
    }
    if rules.windows(2).all(|pair| pair[0].effects.login == pair[1].effects.login) {
        rules.iter_mut().for_each(|rule| common.login = rule.effects.login.take());
    }
    // Each rule counts by itself, so a rate in several would multiply.
    let rates: Vec<_> =
        rules.iter_mut().filter(is_forwarding).map(|rule| rule.effects.rate.clone()).collect();
    if rates.windows(2).all(|pair| pair[0] == pair[1]) {
        common.rate = rates.into_iter().next().flatten();
        rules
            .iter_mut()
            .for_each(|rule| drop(rule.effects.rate.take_if(|rate| Some(&*rate) == common.rate.as_ref())));
    }
    common
}

impl Backends {
    /// Takes the effects that a service can have as a whole out of the rules.
    pub(super) fn new(config: &Config, entries: &mut [Entry<'_>]) -> Self {
        let mut users: HashMap<_, Vec<_>> = HashMap::new();
        let mut of_entries = HashMap::new();
        let mut rules: HashMap<_, Vec<_>> = HashMap::new();
        for entry in entries.iter_mut().filter(|entry| entry.is_http) {
            of_entries.insert(entry.name.clone(), take_common(&mut entry.compiled.rules));
            // A condition names a service, so a counted backend is no entry's own.
            for test in cases(entry).flat_map(|case| case.required.iter().chain(&case.excluded)) {
                if let Field::Shortage { backend, .. } = &test.field
                    && let Some(backend) = config.backend(backend)
                {
                    users.entry(backend).or_default().push(String::new());
                    rules.entry(backend).or_default();
                }
            }
            for rule in &mut entry.compiled.rules {
                let Some(backend) = backend_of(rule) else { continue };
                users.entry(backend).or_default().push(entry.name.clone());
                rules.entry(backend).or_default().extend(Some(rule).filter(is_forwarding));
            }
        }
        let of_backends = rules.into_iter().map(|(backend, rules)| (backend, take_headers(rules))).collect();
        Self { users, of_entries, of_backends, services: HashMap::new() }
    }

    /// The backend whose servers an entry can have as its own: its only one, if no other entry uses it. A site can have further
    /// ones, which spares it a service of its own beside the default backend.
    fn own(&self, entry: &Entry<'_>) -> Option<usize> {
        let rules = &entry.compiled.rules;
        let first = rules.iter().find_map(backend_of)?;
        let is_only = rules.iter().filter_map(backend_of).all(|other| other == first);
        ((is_only || entry.site.is_some()) && self.users[&first].iter().all(|user| *user == entry.name))
            .then_some(first)
    }

    /// The name of a backend's service, which is added to `added` if it is new. There is none if no server is left.
    fn service<'a>(
        &mut self,
        cx: &mut Translation<'a>,
        entry: &Entry<'a>,
        index: usize,
        added: &mut Vec<Table>,
    ) -> Option<String> {
        let section = &cx.config.sections[index];
        let port = entry.listener.port().filter(|_| takes_client_port(section));
        let name = self.services.entry((index, port)).or_insert_with(|| {
            let name = cx.draft.service_names.unique(section.name());
            let (mut service, mut http) = (Table::new([section.head.id]), Table::default());
            service.set("name", &name, None);
            http.set("balance", "request", None);
            backend::fill(cx, index, &entry.listener, &mut service, Some(&mut http));
            if service.tables("server").is_empty() {
                cx.notes.different(
                    section.head.id,
                    "no server is left, so the requests for this backend get status 503",
                );
                return None;
            }
            write_effects(cx, &self.of_backends[&index], &mut http);
            service.set_table("http", http);
            added.push(service);
            Some(name)
        });
        name.clone()
    }

    /// Replaces the names of the backends that a case counts by those of their services.
    fn name_counted<'a>(
        &mut self,
        cx: &mut Translation<'a>,
        entry: &Entry<'a>,
        case: &mut Case,
        added: &mut Vec<Table>,
    ) {
        for test in case.required.iter_mut().chain(&mut case.excluded) {
            if let Field::Shortage { backend, .. } = &mut test.field
                && let Some(index) = cx.config.backend(backend)
                && let Some(service) = self.service(cx, entry, index, added)
            {
                *backend = service;
            }
        }
    }
}

/// The start of `[service.http]`.
fn timeouts(cx: &mut Translation<'_>, frontend: &Section) -> Table {
    let mut http = Table::new(frontend.last("mode").map(|line| line.id));
    http.set("balance", "request", None);
    add_timeouts(cx, frontend, &mut http);
    http
}

/// The keys of `[site.http]` that all sites of a frontend share.
pub(super) fn of_sites<'a>(cx: &mut Translation<'a>, frontend: &'a Section) -> Table {
    let mut http = timeouts(cx, frontend);
    // A site always balances by request.
    http.set("forwarded", "keep", None).remove("balance");
    add_captures(cx, frontend, &mut http);
    pages::add(cx, frontend, &mut http);
    http
}

/// Returns the services that the entry's rules newly refer to.
pub(super) fn fill<'a>(
    cx: &mut Translation<'a>,
    entry: &Entry<'a>,
    backends: &mut Backends,
    service: &mut Table,
) -> Vec<Table> {
    let frontend = &cx.config.sections[entry.listener.frontend];
    let (rules, own) = (&entry.compiled.rules, backends.own(entry));
    let mut http = service.table_mut("http").map_or_else(|| timeouts(cx, frontend), std::mem::take);
    if !entry.listener.quic.is_empty() {
        http.set("http3", true, entry.listener.quic.clone());
    }
    let of_bodies = add_bodies(cx, entry, &mut http);
    if let Some((status, source)) = entry.compiled.rate_status.filter(|(status, _)| *status != 429) {
        http.set("rate_status", status, [source]);
    }
    if let Some(((peers, header), source)) = &entry.compiled.trusted_proxies {
        trusted_proxies::add(&mut http, (peers.clone(), vec![*source]), (header, *source), cx.notes);
    }
    if entry.site.is_none() {
        add_captures(cx, frontend, &mut http);
        pages::add(cx, frontend, &mut http);
    }
    write_effects(cx, &backends.of_entries[&entry.name], &mut http);
    // With its source, the rate can share a counter with other services. Among several limits, that is not known.
    let limits: Vec<_> = entry.compiled.rate_tables.values().flatten().copied().collect();
    if let (Some(rate), [limit]) = (&backends.of_entries[&entry.name].rate, &limits[..]) {
        http.set("request_rate", rate, [*limit]);
    }
    if own.is_some() && entry.site.is_none() {
        backend::limit_frontend(cx, frontend, true, service);
    } else if let Some(line) = frontend.last("maxconn") {
        let cause = if entry.site.is_some() {
            "sites share no limit"
        } else {
            "the service has no servers of its own"
        };
        cx.notes.different(line.id, format!("only the limits of the servers apply, because {cause}"));
    }
    if let Some(index) = own {
        backend::fill(cx, index, &entry.listener, service, Some(&mut http));
    }
    service.set_table("http", http);
    let mut added = Vec::new();
    for mut policy in entry.compiled.policies.iter().cloned() {
        backends.name_counted(cx, entry, &mut policy.case, &mut added);
        service.add_policy(write_policy(cx, &policy));
    }

    for mut rule in rules.iter().cloned() {
        backends.name_counted(cx, entry, &mut rule.case, &mut added);
        let rule = &rule;
        let target = backend_of(rule).filter(|index| Some(*index) != own);
        let name = target.map(|index| backends.service(cx, entry, index, &mut added));
        let mut table = match name {
            None if rule.forwards() => {
                // The edits of the own backend must not apply to the requests for another one.
                let mut rule = rule.clone();
                if let Some(common) = own.map(|own| &backends.of_backends[&own]) {
                    rule.effects.request_headers.extend_from_slice(&common.request_headers);
                    rule.effects.response_headers.extend_from_slice(&common.response_headers);
                }
                write_rule(cx, &rule, None)
            }
            Some(None) => write_rule(
                cx,
                &Rule { end: End::status(503), effects: Effects::default(), ..rule.clone() },
                None,
            ),
            name => write_rule(cx, rule, name.flatten().as_deref()),
        };
        if let End::Forward(backend) = rule.end
            && let Some(keys) = of_bodies.get(&backend)
        {
            table.items.extend_from_slice(&keys.items);
        }
        if let End::Forward(index) = rule.end
            && table.get("respond").is_none()
        {
            backend::fastcgi::add(cx, &cx.config.sections[index], &mut table);
        }
        if !table.items.is_empty() {
            service.push("rule", table);
        }
    }
    let mut tests = cases(entry).flat_map(|case| case.required.iter().chain(&case.excluded));
    if tests.any(|test| test.field.has_path()) || rules.iter().any(|rule| rule.effects.rewrite.is_some()) {
        let how = "only unusual paths are affected: one such as `/a/../b` gets status 400; one that would select another rule after decoding or without its `;` parameters gets either rule, or status 400; repeated slashes may be merged; rules see an encoded space or non-ASCII character as one character";
        cx.notes.different(frontend.head.id, how);
    }
    added
}

/// Sets `buffer` and `compress` if all backends agree. Otherwise returns them by backend, for the rules.
fn add_bodies(cx: &mut Translation<'_>, entry: &Entry<'_>, http: &mut Table) -> BTreeMap<usize, Table> {
    let sections = &cx.config.sections;
    let backends = entry.compiled.rules.iter().filter(|rule| rule.forwards()).filter_map(backend_of);
    let all: BTreeMap<_, _> = backends
        .map(|at| (at, bodies::keys(cx, &sections[entry.listener.frontend], &sections[at])))
        .collect();
    match all.values().next() {
        Some(first) if all.values().all(|keys| same_values(keys, first)) => {
            http.items.extend_from_slice(&first.items);
            BTreeMap::new()
        }
        _ => all,
    }
}

fn add_timeouts(cx: &mut Translation<'_>, frontend: &Section, http: &mut Table) {
    let head = cx.timeout(frontend, "http-request").or_else(|| cx.timeout(frontend, "client"));
    match head {
        Some(head) => cx.set_time((http, "head_timeout"), head, MILLISECOND..=HOUR),
        None => _ = http.set("head_timeout", "never", None),
    }
    match cx.timeout(frontend, "client") {
        Some(pause) => cx.set_time((http, "body_timeout"), pause, MILLISECOND..=DAY),
        None => _ = http.set("body_timeout", "never", None),
    }
    let keep_alive = cx.timeout(frontend, "http-keep-alive").or(head).unwrap_or((DAY, frontend.head.id));
    cx.set_time((http, "keep_alive"), keep_alive, MILLISECOND..=DAY);
}

/// The headers that `capture` adds to the log.
fn add_captures(cx: &mut Translation<'_>, frontend: &Section, http: &mut Table) {
    for (side, key) in [("request", "log_request_headers"), ("response", "log_response_headers")] {
        let (mut names, mut sources) = (Vec::new(), Vec::new());
        for line in frontend.iter() {
            let name = if line.is(&format!("capture {side} header")) {
                line.word(3)
            } else if line.peek().len() == 5 && line.is(&format!("http-{side} capture")) {
                match call(line.word(2)) {
                    (fetch, argument) if fetch.ends_with("hdr") && !argument.contains(',') => argument,
                    _ => continue,
                }
            } else {
                continue;
            };
            // The log has the whole value.
            line.ignore_value("len");
            names.push(name);
            sources.push(line.id);
        }
        if !names.is_empty() {
            http.set(key, names, sources.clone());
        }
        sources.into_iter().for_each(|source| cx.notes.translated(source));
    }
}
