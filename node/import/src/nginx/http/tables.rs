//! Writes the services and sites of `http` into the draft, with each setting as high up as it can stand.

use std::collections::HashMap;

use cygnet_config::model::Endpoint;

use super::patterns::PathTest;
use super::proxy::Pool;
use super::rules::{self, Action, Rule};
use super::{limits, responses};
use crate::context::Context;
use crate::draft::edits::{self, Edit};
use crate::draft::{ANY_BODY, Item, Table, Value, same_values};
use crate::nginx::listen;
use crate::report::{Directive, Notes};

/// The headers from which some servers take their path. Cygnet removes them where a rule refuses a path.
const PATH_HEADERS: [&str; 6] = [
    "X-Forwarded-Prefix",
    "X-Forwarded-Uri",
    "X-Script-Name",
    "X-Original-URL",
    "X-Original-URI",
    "X-Rewrite-URL",
];
const FORWARDING: [&str; 2] = ["X-Forwarded-For", "X-Forwarded-Proto"];
/// Maximum number of a location's words in the name of its service.
const NAME_WORDS_MAX: usize = 3;

/// A site before it is written.
pub(super) struct Frontend {
    pub(super) names: Vec<String>,
    pub(super) addresses: Vec<Endpoint>,
    pub(super) listens: Vec<Directive>,
    /// The keys that do not depend on the rules, with the table `http`.
    pub(super) settings: Table,
    pub(super) rules: Vec<Rule>,
    pub(super) policies: Vec<Table>,
    /// For each counter of a rate, its zone and its `limit_req` lines.
    pub(super) counters: Vec<(String, Vec<Directive>)>,
    /// Whether the operator's own directives keep some requests out.
    pub(super) restricts_access: bool,
    pub(super) gates: Vec<Directive>,
    pub(super) related: Vec<Directive>,
}

impl Frontend {
    fn pools(&self) -> impl Iterator<Item = usize> {
        self.rules.iter().filter_map(|rule| rule.action.pool)
    }

    pub(super) fn port(&self) -> Option<u16> {
        self.addresses.first()?.inet().map(|address| address.port())
    }
}

/// Names each site after its first host. Of several with one host, all but the main one add their port.
fn site_names(frontends: &[Frontend], context: &mut Context) -> Vec<String> {
    let mut by_rank: Vec<_> = frontends.iter().enumerate().collect();
    by_rank.sort_by_key(|(_, it)| (it.pools().next().is_none(), it.settings.item("tls").is_none()));
    let mut names = vec![String::new(); frontends.len()];

    for (index, frontend) in by_rank {
        let host = crate::draft::names::of_site(&frontend.names[0]);
        names[index] = context.draft.service_names.unique_on(host, frontend.port());
    }
    names
}

/// Adds the frontends to the draft. The pool of the last rule becomes part of its site, unless other sites use it too.
pub(super) fn write(frontends: Vec<Frontend>, pools: Vec<Pool>, context: &mut Context) {
    let mut users = vec![Vec::new(); pools.len()];
    for (index, frontend) in frontends.iter().enumerate() {
        frontend.pools().for_each(|pool| users[pool].push(index));
        frontend.counters.iter().for_each(|(zone, limits)| context.draft.counters.add(zone, limits.clone()));
    }
    let mut names: Vec<Option<String>> = vec![None; pools.len()];
    let site_names = site_names(&frontends, context);
    for (index, (mut frontend, name)) in frontends.into_iter().zip(site_names).enumerate() {
        rules::limit(&mut frontend.rules, &mut context.notes);
        let own = frontend.pools().last().filter(|pool| users[*pool].iter().all(|user| *user == index));
        for action in frontend.rules.iter_mut().map(|rule| &mut rule.action) {
            if let Some((pool, own)) = action.pool.zip(own)
                && pool != own
                && users[pool].len() == 1
                && let Some(servers) = other_servers(&pools[pool].service, &pools[own].service)
            {
                action.keys.insert(0, ("servers", servers.clone()));
                action.pool = Some(own);
            }
        }
        for rule in &frontend.rules {
            let of_auth = rule.action.auth.as_ref().map(|auth| auth.pool);
            for pool in rule.action.pool.filter(|pool| Some(*pool) != own).into_iter().chain(of_auth) {
                names[pool].get_or_insert_with(|| {
                    let wanted = service_names(&pools[pool], &frontend.names[0], rule);
                    context.draft.service_names.first_unused(&wanted)
                });
            }
        }
        let own = own.map(|pool| pools[pool].service.clone());
        let table = frontend_table(name, frontend, own, &names, &mut context.notes);
        context.draft.cluster.push("site", table);
    }
    let used = pools.iter().zip(&users).filter(|(_, users)| !users.is_empty()).map(|(pool, _)| &pool.service);
    let mut copies = HashMap::<_, usize>::new();
    used.clone().for_each(|pool| *copies.entry(&pool.sources).or_default() += 1);
    for pool in used.filter(|pool| copies[&pool.sources] > 1) {
        let message = "locations with different settings get a service each, and each is drained and counted separately";
        pool.sources.iter().for_each(|source| context.notes.different(*source, message));
    }
    for (name, Pool { service: mut pool, .. }) in names.into_iter().zip(pools) {
        let Some(name) = name else { continue };
        let mut service = Table::new(pool.sources);
        service.set("name", name, None).items.append(&mut pool.items);
        if let Some(http) = service.table_mut("http") {
            http.set("balance", "request", None);
        }
        context.draft.cluster.push("service", service);
    }
}

/// The names that suit the service of a rule, from the best: that of its upstream, or those of its site and location.
fn service_names(pool: &Pool, host: &str, rule: &Rule) -> Vec<String> {
    let path = rule.when.paths().next().map(PathTest::regex).unwrap_or_default();
    // A single letter is probably a class or a flag of a regular expression.
    let words = path.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| word.len() > 1);
    let location = words.take(NAME_WORDS_MAX).collect::<Vec<_>>().join("-");
    let site = crate::draft::names::of_site(host);
    let mut names = Vec::new();
    if let Some(name) = &pool.name {
        names.push(name.clone());
        names.extend((!location.is_empty()).then(|| format!("{name}-{location}")));
        names.push(format!("{name}-{site}"));
    } else {
        names.push(format!("{site}-{}", if location.is_empty() { "servers" } else { &location }));
    }
    names
}

/// The list `servers` of a pool that has nothing else of its own, so that its rule can name them.
fn other_servers<'p>(pool: &'p Table, of_site: &Table) -> Option<&'p Value> {
    let servers = pool.get("servers")?;
    // The names of its servers decide where a hash leads, and those of a rule cannot have any.
    let has_identity = pool.sources == of_site.sources || pool.hashes();
    (!has_identity && same_values(pool, of_site.clone().set("servers", servers.clone(), None)))
        .then_some(servers)
}

fn frontend_table(
    name: String,
    frontend: Frontend,
    pool: Option<Table>,
    pool_names: &[Option<String>],
    notes: &mut Notes,
) -> Table {
    let Frontend {
        names,
        addresses,
        listens,
        settings,
        mut rules,
        policies,
        restricts_access,
        gates,
        related,
        ..
    } = frontend;
    let (mut table, mut http) = (Table::new(settings.sources.clone()), Table::new(None));
    table.gates = gates;
    table.related = related;
    if names.first() != Some(&name) {
        table.set("name", name, None);
    }
    table.set("names", names, None).set("listen", listen::list(&addresses), listens);
    if settings.item("tls").is_some() {
        table.set("redirect_listen", Value::List(Vec::new()), None);
    } else {
        table.set("tls", false, None);
    }
    let appends = forwarded(&mut rules, notes);
    http.set("forwarded", if appends.is_some() { "append" } else { "keep" }, appends);
    for part in pool.into_iter().chain([settings]) {
        for (key, item) in part.items {
            match item {
                Item::Table(mut inner) if key == "http" => {
                    // The timeout of the servers' location counts before that of the server.
                    inner.items.retain(|(key, _)| http.item(key).is_none());
                    http.items.append(&mut inner.items);
                }
                item => table.items.push((key, item)),
            }
        }
    }
    if !restricts_access {
        pass_path_headers(&mut rules, &policies);
    }
    for action in rules.iter_mut().map(|rule| &mut rule.action) {
        if let Some(bytes) = action.max_body.take() {
            action.set("max_body", limits::size_text(bytes));
        } else if action.buffers_bodies() {
            action.set("max_body", ANY_BODY);
        }
    }
    hoist(&mut rules, &mut http);
    table.set_table("http", http);
    for policy in policies {
        table.add_policy(policy);
    }
    for rule in rules {
        rule.sources.iter().for_each(|source| notes.translated(*source));
        let rule = rule.table(pool_names);
        // The service's own servers get the remaining requests anyway.
        if !rule.items.is_empty() {
            table.push("rule", rule);
        }
    }
    table
}

/// The directive that makes the site append to `X-Forwarded-For`, if there is one. Cygnet would then do so in all rules, and
/// add `X-Forwarded-Proto`, so the requests that got neither from nginx keep their own.
fn forwarded(rules: &mut [Rule], notes: &mut Notes) -> Option<Directive> {
    let source = rules.iter().find_map(|rule| rule.action.request_headers.appends)?;
    for rule in rules.iter_mut().filter(|rule| rule.action.pool.is_some()) {
        let headers = &mut rule.action.request_headers;
        let names = if headers.appends.is_some() { &FORWARDING[1..] } else { &FORWARDING[..] };
        for name in names {
            if edits::get(&headers.edits, name).is_none() {
                let own = format!("{{header.{}}}", name.to_ascii_lowercase());
                headers.edits.push(((*name).to_owned(), own.into()));
                notes.minor(
                    source,
                    "of another forwarding header that is sent in several lines, the first passes",
                );
            }
        }
    }
    Some(source)
}

/// Keeps the importer's own refusals, such as that of a path without a location, from counting as a guard.
fn pass_path_headers(rules: &mut [Rule], policies: &[Table]) {
    let is_guard = |rule: &Rule| rule.action.refuses() || rule.action.get("request_rate").is_some();
    let by_rules = rules.iter().any(is_guard) && rules.iter().any(|rule| rule.when.paths().next().is_some());
    // Such a policy has `request_rate` and `max_delay`, and any further key is a condition.
    let by_policies = policies.iter().any(|it| it.item("request_rate").is_some() && it.items.len() > 2);
    if !by_rules && !by_policies {
        return;
    }
    for rule in rules.iter_mut().filter(|rule| rule.action.pool.is_some()) {
        let edits = &mut rule.action.request_headers.edits;
        for name in PATH_HEADERS {
            if edits::get(edits, name).is_none() {
                edits.push((name.to_owned(), true.into()));
            }
        }
    }
}

/// Moves what all rules have in common into the table `http`.
fn hoist(rules: &mut [Rule], http: &mut Table) {
    let of_nginx = rules.iter_mut().map(|rule| &mut rule.action).filter(|action| !action.is_stand_in);
    let mut common = take_common(of_nginx.map(|action| &mut action.response_headers).collect());
    hoist_key("compress", rules.iter_mut().map(|rule| &mut rule.action).filter(|it| it.serves()), http);
    for key in ["buffer", "buffer_responses", "max_body"] {
        hoist_key(key, rules.iter_mut().map(|rule| &mut rule.action).filter(|it| it.pool.is_some()), http);
    }
    let mut forwarding: Vec<_> =
        rules.iter_mut().map(|rule| &mut rule.action).filter(|it| it.pool.is_some()).collect();
    // Only a server sends these headers, so their removal leaves the other responses as they are.
    for name in responses::HIDDEN {
        let removal = (name.to_owned(), edits::REMOVE);
        let is_plain = |edits: &[Edit]| {
            edits.contains(&removal)
                && !edits.iter().any(|(name, it)| name != "Location" && *it == true.into())
        };
        if !forwarding.is_empty() && forwarding.iter().all(|it| is_plain(&it.response_headers)) {
            forwarding.iter_mut().for_each(|it| it.response_headers.retain(|edit| *edit != removal));
            common.push(removal);
        }
    }
    let of_requests =
        take_common(forwarding.into_iter().map(|action| &mut action.request_headers.edits).collect());
    for (key, edits) in [("request_headers", of_requests), ("response_headers", common)] {
        if !edits.is_empty() {
            http.set(key, Value::map(edits), None);
        }
    }
}

/// Moves the last value of a key that all these actions have.
fn hoist_key<'a>(key: &str, actions: impl Iterator<Item = &'a mut Action>, http: &mut Table) {
    let actions: Vec<_> = actions.collect();
    let values: Option<Vec<_>> = actions.iter().map(|action| action.get(key).cloned()).collect();
    // With `scripts`, buffering is on unless the rule itself turns it off.
    let Some(usual) = values.and_then(|mut values| values.pop()).filter(|it| *it != false.into()) else {
        return;
    };
    for action in actions {
        action.keys.retain(|(known, value)| *known != key || *value != usual);
    }
    http.set(key, usual, None);
}

/// Takes out the edits of the last list that each other list has too, or overrides. A rule's edits follow those of its site.
fn take_common(mut lists: Vec<&mut Vec<Edit>>) -> Vec<Edit> {
    let mut common = lists.last().map(|last| Vec::clone(last)).unwrap_or_default();
    common.retain(|(name, change)| {
        lists
            .iter()
            .all(|list| edits::get(list, name).is_some_and(|own| own == change || edits::overrides(own)))
    });
    lists.iter_mut().for_each(|list| list.retain(|(name, change)| edits::get(&common, name) != Some(change)));
    common
}
