//! Finds a rule that forwards requests which a later rule was meant to refuse.
//!
//! Example requests are made from the conditions of both rules, and tried on the real matchers. So each finding is true,
//! but those that need a regular expression, a header or a list file are missed.

use std::net::{IpAddr, SocketAddr};

use cygnet_config::is_narrower;
use cygnet_config::model::{Clients, Conditions, Listed, Rule, Service};

use super::conditions::{Matcher, Subject};
use super::{History, Origin, Request, Resources};
use crate::access::leaks::STRANGERS;

/// How many entries of a condition are tried.
const ENTRIES_TRIED: usize = 3;
/// How many pairs of rules of one service are tried, so that a large file cannot delay its own change.
const PAIRS_TRIED: usize = 1024;

/// A request that the rule at one position takes away from the guard at another.
pub(crate) struct Bypass {
    pub(crate) rule: usize,
    pub(crate) guard: usize,
    pub(crate) request: String,
}

/// The first bypass of a service.
pub(crate) fn find(service: &Service, resources: &mut impl Resources) -> Option<Bypass> {
    let rules = &service.rules;
    let pairs = (0..rules.len()).flat_map(|guard| (0..guard).map(move |rule| (rule, guard)));
    let mut suspects =
        pairs.filter(|(rule, guard)| is_suspect(&rules[*rule], &rules[*guard])).take(PAIRS_TRIED).peekable();
    suspects.peek()?;
    let matchers: Vec<Matcher> = rules.iter().map(|rule| Matcher::new(rule, resources)).collect();
    suspects.find_map(|(rule, guard)| {
        let is_taken = |example: &Example| {
            example.matches(&matchers[rule])
                && example.matches(&matchers[guard])
                && !matchers[..rule].iter().any(|earlier| example.matches(earlier))
        };
        let Example { method, host, path, client } =
            first_example(service, [&rules[guard].when, &rules[rule].when], is_taken)?;
        Some(Bypass { rule, guard, request: format!("{method} {host}{path} from {client}") })
    })
}

/// Whether `rule` forwards requests without what `guard` demands, and is no evident exception to it.
fn is_suspect(rule: &Rule, guard: &Rule) -> bool {
    let forwards = rule.redirect.is_none() && rule.respond.is_none() && rule.health.is_none();
    let only_limits = guard.respond.is_none() && !has_login(guard);
    if !forwards || !guard.restricts() || (only_limits && rule.request_rate.is_some()) {
        return false;
    }
    // Such a rule says by itself whom it admits.
    if has_login(rule) || !rule.when.clients.is_empty() {
        return false;
    }
    if !is_narrower(&rule.when, &guard.when) {
        return true;
    }
    // A narrower rule is an exception, unless all that it was written for is a limit or a header.
    let adds = rule.request_rate.is_some()
        || rule.max_body.is_some()
        || rule.buffer.is_some()
        || rule.compress.is_some()
        || !rule.request_headers.is_empty()
        || !rule.response_headers.is_empty();
    let only_adds = adds && rule.service.is_none() && rule.rewrite.is_none() && rule.files.is_none();
    let has_path_or_host = rule.when.has_path() || !rule.when.host.is_empty();
    only_adds && (!guard.unless_clients.is_empty() || (has_login(guard) && !has_path_or_host))
}

/// Whether a rule requires a login, or waives one.
fn has_login(rule: &Rule) -> bool {
    rule.basic_auth.is_some() || rule.auth.is_some()
}

struct Example {
    method: String,
    host: String,
    path: String,
    client: IpAddr,
}

impl Example {
    fn matches(&self, matcher: &Matcher) -> bool {
        let (host, path) = (self.host.as_bytes(), self.path.as_bytes());
        let client = SocketAddr::new(self.client, 49152);
        let request = Request {
            method: self.method.as_bytes(),
            target: path,
            host,
            fields: b"",
            content_length: None,
            origin: Origin::direct(client, false),
            tls: None,
            history: &History::default(),
        };
        matches!(matcher.find(&Subject { request: &request, host, path }), Ok(Some(_)))
    }
}

/// Combines the values that two rules name, until a request `fits`.
fn first_example(
    service: &Service,
    both: [&Conditions; 2],
    fits: impl Fn(&Example) -> bool,
) -> Option<Example> {
    let own_name = service.site.as_ref().and_then(|site| site.names.first());
    let hosts = or_else(values(both, |when| &when.host), own_name.map_or("", String::as_str));
    let methods = both.iter().flat_map(|when| when.method.iter().take(ENTRIES_TRIED)).map(String::as_str);
    let methods: Vec<&str> = methods.chain(["GET", "DELETE"]).collect();
    let mut paths = or_else(values(both, |when| &when.path), "/");
    for prefix in paths.clone() {
        let ends = values(both, |when| &when.path_ends);
        paths.extend(ends.iter().map(|end| format!("{}/a{end}", prefix.trim_end_matches('/'))));
    }
    paths.extend(values(both, |when| &when.path_is));
    let listed = values(both, |when| &when.clients).into_iter().find_map(|clients| match clients {
        Clients::Network(network) => Some(network.addr()),
        Clients::Acl(_) => None,
    });
    let client = listed.unwrap_or(STRANGERS[0]);
    for host in &hosts {
        for method in &methods {
            let example = |path: &String| Example {
                method: (*method).to_owned(),
                host: host.replace('*', "a"),
                path: path.clone(),
                client,
            };
            if let Some(found) = paths.iter().map(example).find(&fits) {
                return Some(found);
            }
        }
    }
    None
}

fn values<T: Clone>(both: [&Conditions; 2], list: fn(&Conditions) -> &Vec<Listed<T>>) -> Vec<T> {
    both.into_iter()
        .flat_map(|when| list(when).iter().filter_map(Listed::value).take(ENTRIES_TRIED))
        .cloned()
        .collect()
}

fn or_else(values: Vec<String>, default: &str) -> Vec<String> {
    if values.is_empty() { vec![default.to_owned()] } else { values }
}
