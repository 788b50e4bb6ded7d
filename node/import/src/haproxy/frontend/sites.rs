//! Splits a frontend into sites, if it selects backends by host, or needs more than one service can have.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use cygnet_config::{RULES_MAX, SITE_NAMES_MAX};

use super::{Entry, Listener, certificates, http, open_service};
use crate::draft::names::{self, DEFAULT_SITE};
use crate::draft::{Table, Value};
use crate::haproxy::keywords::is_gate;
use crate::haproxy::read::{Line, Section};
use crate::haproxy::rules::{
    Action, Compiled, Decision, End, Field, Hosts, Pattern, Policy, Rule, Step, decide, fitting_rules,
};
use crate::haproxy::translation::Translation;
use crate::report::Directive;

/// With fewer hosts, it is not their number that makes a frontend too large.
const HOSTS_MIN: usize = 32;
/// Maximum number of steps of all sites. More could not fit into the cluster file.
const STEPS_MAX: usize = 2_000_000;
/// Maximum number of sites whose rules do not fit. Finding that out is slow.
const FAILURES_MAX: usize = 16;
/// Maximum number of the frontend's lines that each of its sites refers to.
const RELATED_MAX: usize = 256;

/// The hosts of one site, and their rules.
pub(super) struct Part {
    names: Vec<String>,
    certificate: Option<String>,
    rules: Vec<Rule>,
    policies: Vec<Policy>,
}

/// The certificate that HAProxy selects, unless it is the default one.
fn certificate_for<'c>(certificates: &'c BTreeMap<String, String>, name: &str) -> Option<&'c String> {
    certificates.get(name).or_else(|| certificates.get(&format!("*.{}", name.split_once('.')?.1)))
}

/// Whether sites would do all that one service does. They share no limits, and no route can lead to them.
fn suits_sites(cx: &Translation<'_>, whole: &Entry<'_>, steps: &[Step]) -> bool {
    let has_limit = cx.config.sections[whole.listener.frontend].last("maxconn").is_some()
        || whole.compiled.client_rate.is_some()
        || steps.iter().any(|step| matches!(step.action, Action::LimitRate(_)));
    let mut servers = cx.config.sections.iter().flat_map(Section::servers);
    !has_limit && !servers.any(|server| whole.listener.is_at(server.word(2)))
}

/// Returns `None` if the frontend is better one service, or does not fit into sites either.
pub(super) fn split(cx: &mut Translation<'_>, whole: &Entry<'_>, steps: &[Step]) -> Option<Vec<Part>> {
    let listener: &Listener<'_> = &whole.listener;
    if listener.has_range() {
        return None;
    }
    let hosts = Hosts::new(steps);
    let certificates = certificates::by_name(cx, listener);
    let is_strict = listener.options.has("strict-sni");
    let has_domains = hosts.names.iter().any(|name| name.starts_with("**."));
    let selects_by_host =
        hosts.names.iter().any(|name| {
            hosts
                .steps_for(std::slice::from_ref(name))
                .iter()
                .any(|step| matches!(step.action, Action::End(End::Forward(_))))
        }) && hosts.names.windows(2).any(|pair| hosts.destinations(&pair[0]) != hosts.destinations(&pair[1]));
    let needs_sites = || {
        certificates.len() > certificates::DIRECTORY_MAX
            || (hosts.names.len() >= HOSTS_MIN && decide(steps).is_err())
    };
    let prefers_sites = (is_strict || selects_by_host || has_domains) && suits_sites(cx, whole, steps);
    if !prefers_sites && !needs_sites() {
        return None;
    }
    let frontend = cx.config.sections[listener.frontend].head.id;
    let others = fitting_rules(cx, hosts.steps_for(&[]))?;
    // A host that only a certificate names may reach a backend too, such as the default one.
    let unnamed = certificates.keys().filter(|name| !hosts.has(name));
    let unnamed = unnamed.filter(|name| hosts.has_domain_of(name) || others.rules.iter().any(succeeds));

    let (mut groups, mut indexes) = (Vec::<(_, Vec<String>)>::new(), HashMap::new());
    for name in hosts.names.iter().chain(unnamed) {
        let certificate = certificate_for(&certificates, name);
        if is_strict && certificate.is_none() {
            continue;
        }
        let key = (certificate, hosts.has(name), hosts.destinations(name), hosts.steps_of_domains(name));
        let index = *indexes.entry(key).or_insert(groups.len());
        groups.resize_with(indexes.len(), || (certificate, Vec::new()));
        groups[index].1.push(name.clone());
    }
    let (mut parts, mut failed, mut step_count) = (Vec::new(), Vec::new(), 0);
    let mut rates = HashMap::<Directive, usize>::new();
    for (certificate, names) in &groups {
        for names in names.chunks(SITE_NAMES_MAX) {
            let steps = hosts.steps_for(names);
            step_count += steps.len();
            let limits = steps.iter().filter(|step| matches!(step.action, Action::LimitRate(_)));
            for origin in limits.map(|step| step.origin).collect::<HashSet<_>>() {
                *rates.entry(origin).or_default() += 1;
            }
            let Decision { mut rules, policies, .. } = fitting_rules(cx, steps).unwrap_or_else(|| {
                failed.push(names.join(", "));
                Decision::unavailable()
            });
            if step_count > STEPS_MAX || failed.len() > FAILURES_MAX {
                return None;
            }
            assume_hosts(&mut rules, names);
            if hosts.has(&names[0]) || rules.iter().any(succeeds) {
                parts.push(Part {
                    names: names.to_vec(),
                    certificate: certificate.cloned(),
                    rules,
                    policies,
                });
            }
        }
    }
    if parts.is_empty() {
        return None;
    }
    for names in failed {
        cx.notes.broken(
            frontend,
            format!("{names} would need more than {RULES_MAX} rules, so all requests get status 503"),
        );
    }
    if has_domains {
        let how = "a route by `hdr_dom` takes its domain and the names below it, but no host that continues after the domain";
        cx.notes.different(frontend, how);
    }
    rates.into_iter().filter(|(_, sites)| *sites > 1).for_each(|(source, _)| report_rate(cx, source));
    if !is_strict {
        let Decision { rules, policies, .. } = others;
        parts.push(Part { names: vec![DEFAULT_SITE.to_owned()], certificate: None, rules, policies });
    }
    Some(parts)
}

/// Removes the tests for the hosts that select the site anyway, and the rules that are then hidden.
fn assume_hosts(rules: &mut Vec<Rule>, names: &[String]) {
    let has_all =
        |patterns: &[Pattern]| names.iter().all(|name| patterns.contains(&Pattern::Exact(name.clone())));
    for rule in rules.iter_mut() {
        rule.case.required.retain(|test| test.field != Field::Host || !has_all(&test.patterns));
    }
    let last = rules.iter().position(|rule| rule.case.required.is_empty() && rule.case.excluded.is_empty());
    rules.truncate(last.map_or(usize::MAX, |last| last + 1));
}

fn succeeds(rule: &Rule) -> bool {
    !matches!(rule.end, End::Respond { status: 400.., .. })
}

/// Adds the default site of a listener with `strict-sni`.
fn refuse_unknown_names(cx: &mut Translation<'_>, shared: &Table, source: Directive) {
    let mut site = Table::new([source]);
    site.set("name", cx.draft.service_names.unique("refused-names"), None).set(
        "names",
        vec![DEFAULT_SITE],
        None,
    );
    site.items
        .extend(shared.items.iter().filter(|(key, _)| key == "listen" || key == "accept_proxy").cloned());
    site.set("tls", "refuse", None);
    cx.draft.cluster.push("site", site);
    cx.notes.different(source, "requests for a host that no certificate has get status 421");
}

fn report_rate(cx: &mut Translation<'_>, source: Directive) {
    cx.notes.open(source, "each site counts by itself, so a client gets the whole rate at each of them");
}

/// The entries for the parts of a listener, which stand for `whole`.
pub(super) fn entries<'a>(cx: &mut Translation<'a>, whole: &Entry<'a>, parts: Vec<Part>) -> Vec<Entry<'a>> {
    let (config, listener) = (cx.config, &whole.listener);
    let frontend = &config.sections[listener.frontend];
    let mut shared = open_service(cx, whole, true);
    shared.set_table("http", http::of_sites(cx, frontend)).remove("name");
    if listener.has_tls() {
        shared.set("redirect_listen", Value::List(Vec::new()), None);
    } else {
        shared.set("tls", false, None);
    }
    whole.compiled.client_rate.iter().for_each(|(_, source)| report_rate(cx, *source));
    // The gates of a backend concern only its sites, and those that the rules enforce cannot close any.
    shared.gates.extend(frontend.iter().filter(|line| is_gate(line)).map(|line| line.id));
    shared.gates.retain(|gate| !cx.notes.is_enforced(*gate));
    // The lines that select a host are few for each site, and would be thousands for all.
    let is_shared = |line: &&Line| {
        !(line.is("acl") || line.is("use_backend")) || cx.notes.has_loss(line.id) || cx.notes.is_gap(line.id)
    };
    shared.related = frontend.iter().filter(is_shared).map(|line| line.id).collect();
    shared.related.sort_by_key(|line| !cx.notes.has_loss(*line));
    shared.related.truncate(RELATED_MAX);
    if let Some(source) = listener.options.source("strict-sni") {
        refuse_unknown_names(cx, &shared, source);
    }

    let entry = |Part { names, certificate, rules, policies }| {
        let name = cx.draft.service_names.unique_on(names::of_site(&names[0]), listener.ports().next());
        let mut site = Table::new(shared.sources.clone());
        site.related.clone_from(&shared.related);
        if name != names[0] {
            site.set("name", &name, None);
        }
        site.set("names", names, None).items.extend_from_slice(&shared.items);
        let backends = rules.iter().filter_map(http::backend_of).filter(|it| *it != listener.frontend);
        let gates = backends.flat_map(|backend| config.sections[backend].iter()).filter(|line| is_gate(line));
        site.gates = gates.map(|line| line.id).chain(shared.gates.iter().copied()).collect();
        if let Some((tls, path)) = site.table_mut("tls").zip(certificate) {
            certificates::set(cx, &path, tls);
        }
        let compiled = Compiled {
            rules,
            policies,
            trusted_proxies: whole.compiled.trusted_proxies.clone(),
            rate_status: whole.compiled.rate_status,
            ..Compiled::default()
        };
        Entry { name, listener: Rc::clone(listener), is_http: true, compiled, site: Some(site) }
    };
    parts.into_iter().map(entry).collect()
}
