//! Splits a frontend into sites, if it has more hosts or certificates than one service can have.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use cygnet_config::{RULES_MAX, SITE_NAMES_MAX};

use super::{Entry, Listener, certificates, http, open_service};
use crate::haproxy::keywords::is_gate;
use crate::haproxy::rules::{
    Action, Compiled, End, Field, Hosts, Pattern, Rule, Step, decide, fitting_rules,
};
use crate::haproxy::translation::Translation;
use crate::{Directive, Table, Value};

/// With fewer hosts, it is not their number that makes a frontend too large.
const HOSTS_MIN: usize = 32;
/// Maximum number of steps of all sites. More could not fit into the cluster file.
const STEPS_MAX: usize = 2_000_000;
/// Maximum number of sites whose rules do not fit. Finding that out is slow.
const FAILURES_MAX: usize = 16;
const MISDIRECTED: &str =
    "the frontend has become sites, and requests for a host that no site has get status 421";

/// The hosts of one site, and their rules.
pub(super) struct Part {
    names: Vec<String>,
    certificate: Option<String>,
    rules: Vec<Rule>,
}

/// The certificate that HAProxy selects, unless it is the default one.
fn certificate_for<'c>(certificates: &'c BTreeMap<String, String>, name: &str) -> Option<&'c String> {
    certificates.get(name).or_else(|| certificates.get(&format!("*.{}", name.split_once('.')?.1)))
}

/// Returns `None` if the frontend fits into one service, or does not fit into sites either.
pub(super) fn split(cx: &mut Translation<'_>, listener: &Listener<'_>, steps: &[Step]) -> Option<Vec<Part>> {
    let hosts = Hosts::new(steps);
    let certificates = certificates::by_name(cx, listener);
    let has_too_many_rules = || hosts.names.len() >= HOSTS_MIN && decide(steps).is_err();
    if certificates.len() <= certificates::DIRECTORY_MAX && !has_too_many_rules() {
        return None;
    }
    let frontend = cx.config.sections[listener.frontend].head.id;
    let other_steps = hosts.steps_for(&[]);
    let other_rules = fitting_rules(cx, other_steps.clone())?;
    // A host that only a certificate names may reach a backend too, such as the default one.
    let unnamed = certificates.keys().filter(|name| !hosts.has(name));
    let unnamed = unnamed.filter(|_| other_rules.iter().any(Rule::forwards));

    let (mut groups, mut indexes) = (Vec::<(_, Vec<String>)>::new(), HashMap::new());
    for name in hosts.names.iter().chain(unnamed) {
        let certificate = certificate_for(&certificates, name);
        let key = (certificate, hosts.has(name), hosts.destinations(name));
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
            let mut rules = fitting_rules(cx, steps).unwrap_or_else(|| {
                failed.push(names.join(", "));
                vec![Rule::unavailable()]
            });
            if step_count > STEPS_MAX || failed.len() > FAILURES_MAX {
                return None;
            }
            assume_hosts(&mut rules, names);
            if hosts.has(&names[0]) || rules.iter().any(Rule::forwards) {
                parts.push(Part { names: names.to_vec(), certificate: certificate.cloned(), rules });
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
    rates.into_iter().filter(|(_, sites)| *sites > 1).for_each(|(source, _)| report_rate(cx, source));
    report_other_hosts(cx, frontend, &other_steps, &other_rules);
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

/// Reports what the frontend did for the hosts that no site has.
fn report_other_hosts(cx: &mut Translation<'_>, frontend: Directive, steps: &[Step], rules: &[Rule]) {
    let config = cx.config;
    cx.notes.different(frontend, MISDIRECTED);
    for rule in rules.iter().filter(|rule| !matches!(rule.end, End::Respond { status: 400.., .. })) {
        let mut sources = vec![rule.origin.unwrap_or(frontend)];
        if let End::Forward(backend) = rule.end {
            let head = config.sections[backend].head.id;
            let leads_there = |step: &&Step| step.action == Action::Skip && step.when.is_empty();
            sources =
                rule.origin.or(steps.iter().rfind(leads_there).map(|step| step.origin)).into_iter().collect();
            sources.push(head);
        }
        for source in sources {
            cx.notes.broken(source, format!("{MISDIRECTED} instead: add those that you need to `names`"));
        }
    }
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
    if let Some(source) = listener.options.source("ssl") {
        cx.notes.different(source, "each site has the certificate for its names, and a client that sends another name or none gets that of the first site");
    }

    let entry = |Part { names, certificate, rules }| {
        let name = cx.draft.service_names.unique(&names[0]);
        let mut site = Table::new(shared.sources.clone());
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
        let compiled = Compiled { rules, ..Compiled::default() };
        Entry { name, listener: Rc::clone(listener), is_http: true, compiled, site: Some(site) }
    };
    parts.into_iter().map(entry).collect()
}
