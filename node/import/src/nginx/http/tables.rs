//! Writes the services and sites of `http` into the draft, with each setting as high up as it can stand.

use std::collections::HashMap;

use cygnet_config::model::Endpoint;

use super::headers::{self, Edits};
use super::rules::{self, Rule};
use crate::draft::Item;
use crate::nginx::listen;
use crate::{Context, Directive, Notes, Table, Value};

/// A service or site that accepts clients.
pub(super) struct Frontend {
    pub(super) name: String,
    /// The host names of a site; none for a service.
    pub(super) names: Vec<String>,
    pub(super) addresses: Vec<Endpoint>,
    pub(super) listens: Vec<Directive>,
    /// The keys that do not depend on the rules, with the table `http`.
    pub(super) settings: Table,
    pub(super) rules: Vec<Rule>,
    pub(super) gates: Vec<Directive>,
}

impl Frontend {
    fn pools(&self) -> impl Iterator<Item = usize> {
        self.rules.iter().filter_map(|rule| rule.action.pool)
    }
}

/// Adds the frontends to the draft. A pool becomes part of a frontend if neither has another.
pub(super) fn write(frontends: Vec<Frontend>, pools: Vec<(String, Table)>, context: &mut Context) {
    let mut users = vec![Vec::new(); pools.len()];
    for (index, frontend) in frontends.iter().enumerate() {
        frontend.pools().for_each(|pool| users[pool].push(index));
    }
    let mut names: Vec<Option<String>> = vec![None; pools.len()];
    for (index, mut frontend) in frontends.into_iter().enumerate() {
        rules::limit(&mut frontend.rules, &mut context.notes);
        let own = frontend.pools().next().filter(|first| {
            frontend.pools().all(|pool| pool == *first) && users[*first].iter().all(|user| *user == index)
        });
        frontend.name = context.draft.service_names.unique(&frontend.name);
        for pool in frontend.pools().filter(|_| own.is_none()) {
            names[pool].get_or_insert_with(|| context.draft.service_names.unique(&pools[pool].0));
        }
        let kind = if frontend.names.is_empty() { "service" } else { "site" };
        let table =
            frontend_table(frontend, own.map(|pool| pools[pool].1.clone()), &names, &mut context.notes);
        context.draft.cluster.push(kind, table);
    }
    let used = pools.iter().zip(&users).filter(|(_, users)| !users.is_empty()).map(|((_, pool), _)| pool);
    let mut copies = HashMap::<_, usize>::new();
    used.clone().for_each(|pool| *copies.entry(&pool.sources).or_default() += 1);
    for pool in used.filter(|pool| copies[&pool.sources] > 1) {
        let message = "locations with different settings get a service each, and each is drained and counted separately";
        pool.sources.iter().for_each(|source| context.notes.different(*source, message));
    }
    for (name, (_, mut pool)) in names.into_iter().zip(pools) {
        let Some(name) = name else { continue };
        let mut service = Table::new(pool.sources);
        service.set("name", name, None).items.append(&mut pool.items);
        if let Some(http) = service.table_mut("http") {
            http.set("balance", "request", None);
        }
        context.draft.cluster.push("service", service);
    }
}

fn frontend_table(
    frontend: Frontend,
    pool: Option<Table>,
    pool_names: &[Option<String>],
    notes: &mut Notes,
) -> Table {
    let Frontend { name, names, addresses, listens, settings, mut rules, gates } = frontend;
    let (mut table, mut http) = (Table::new(settings.sources.clone()), Table::new(None));
    table.gates = gates;
    let (is_site, has_tls) = (!names.is_empty(), settings.item("tls").is_some());
    if names.first() != Some(&name) {
        table.set("name", name, None);
    }
    if is_site {
        table.set("names", names, None);
    } else {
        http.set("balance", "request", None);
    }
    table.set("listen", listen::list(&addresses), listens);
    match (is_site, has_tls) {
        (true, true) => drop(table.set("redirect_listen", Value::List(Vec::new()), None)),
        (true, false) => drop(table.set("tls", false, None)),
        (false, _) => {}
    }
    match forwarded(&rules, notes) {
        Some(source) => drop(http.set("forwarded", "append", [source])),
        None if is_site => drop(http.set("forwarded", "keep", None)),
        None => {}
    }
    let has_servers = pool.is_some();
    for part in pool.into_iter().chain([settings]) {
        for (key, item) in part.items {
            match item {
                Item::Table(mut inner) if key == "http" => http.items.append(&mut inner.items),
                item => table.items.push((key, item)),
            }
        }
    }
    hoist(&mut rules, &mut http);
    table.set_table("http", http);
    // nginx refuses TRACE before it selects a location.
    if rules.iter().any(|rule| rule.action.pool.is_some()) {
        let mut rule = Table::new(None);
        rule.set("method", "TRACE", None).set("respond", 405, None);
        table.push("rule", rule);
    }
    for rule in rules {
        rule.sources.iter().for_each(|source| notes.translated(*source));
        let service = rule.action.pool.filter(|_| !has_servers).and_then(|pool| pool_names[pool].as_deref());
        let rule = rule.table(service);
        // The service's own servers get the remaining requests anyway.
        if !rule.items.is_empty() {
            table.push("rule", rule);
        }
    }
    table
}

/// The directive that makes the service append to `X-Forwarded-For`, if there is one.
fn forwarded(rules: &[Rule], notes: &mut Notes) -> Option<Directive> {
    let all =
        || rules.iter().filter(|rule| rule.action.pool.is_some()).map(|rule| &rule.action.request_headers);
    let source = all().find_map(|headers| headers.appends)?;
    if all().any(|it| it.appends.is_none() && !headers::is_edited(&it.edits, "x-forwarded-for")) {
        notes.different(source, "the other locations of this port get `X-Forwarded-For` too");
    }
    if all().any(|it| !headers::is_edited(&it.edits, "x-forwarded-proto")) {
        notes.different(source, "requests without `X-Forwarded-Proto` get that header too");
    }
    Some(source)
}

/// Moves what all rules have in common into the table `http`.
fn hoist(rules: &mut [Rule], http: &mut Table) {
    let common = take_common(rules.iter_mut().map(|rule| &mut rule.action.response_headers).collect());
    let mut forwarding: Vec<_> =
        rules.iter_mut().map(|rule| &mut rule.action).filter(|it| it.pool.is_some()).collect();
    let limits: Option<Vec<_>> = forwarding.iter().map(|action| action.get("max_body").cloned()).collect();
    if let Some(usual) = limits.and_then(|mut limits| limits.pop()) {
        forwarding
            .iter_mut()
            .for_each(|it| it.keys.retain(|(key, value)| *key != "max_body" || *value != usual));
        http.set("max_body", usual, None);
    }
    let of_requests =
        take_common(forwarding.into_iter().map(|action| &mut action.request_headers.edits).collect());
    for (key, edits) in [("request_headers", of_requests), ("response_headers", common)] {
        if !edits.is_empty() {
            http.set(key, Value::map(edits), None);
        }
    }
}

/// Takes out the edits of the last list for headers that all lists edit. A rule's own edit overrides that of its service.
fn take_common(mut lists: Vec<&mut Edits>) -> Edits {
    let mut common = lists.last().map(|last| Edits::clone(last)).unwrap_or_default();
    common.retain(|(name, _)| lists.iter().all(|edits| headers::is_edited(edits, name)));
    lists.iter_mut().for_each(|edits| edits.retain(|edit| !common.contains(edit)));
    common
}
