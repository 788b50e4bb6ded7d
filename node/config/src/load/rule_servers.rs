//! Turns the `servers` of a rule into a service, so that the rest of the program knows only rules that name one.

use crate::document::section::{Section, UniqueValues};
use crate::model::{Balance, Conditions, Http, Listed, Service};
use crate::parse::defaults::Defaults;
use crate::parse::{rule, server};
use crate::text::problem::{Fault, Report};
use crate::validate;
use crate::values::NAME_BYTES_MAX;

/// Maximum length of the part of a name that describes the rule.
const LABEL_BYTES_MAX: usize = 24;

/// Generates the services for the rules of `parent`, and points those rules to them. `taken` has the names of all other
/// services.
pub(crate) fn generate(
    (section, parent): (&Section<'_>, &mut Service),
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    defaults: &Defaults<'_>,
) -> Vec<Service> {
    let mut generated = Vec::new();
    // Faults were reported when the tables were first read.
    let sections = rule::sections(section, &mut Report::new("", ""));
    for (at, section) in sections.iter().enumerate().filter(|(_, section)| section.has("servers")) {
        if let Some(fault) = contradiction(section) {
            section.fault(report, "servers", fault);
            continue;
        }
        let label = label(&parent.rules[at].when);
        let mut suffix = label.clone();
        let mut number = 1;
        while taken.try_claim(section, "name", &name(parent, &suffix)).is_err() {
            number += 1;
            suffix = format!("{label}-{number}");
        }
        let mut service = inherit(parent, &suffix);
        service.servers =
            server::servers(section, report, &mut UniqueValues::default(), (&service, defaults), true);
        for server in &mut service.servers {
            server.on_demand |= parent.rules[at].on_demand;
        }
        validate::service::refuse_unfit_source(section, &service, report);
        validate::same_port::refuse_unfit(section, &service, true, report);
        parent.rules[at].service = Some(service.name.clone());
        generated.push(service);
    }
    generated
}

fn contradiction(rule: &Section<'_>) -> Option<Fault> {
    if let Some(key) = ["service", "redirect", "respond"].into_iter().find(|key| rule.has(key)) {
        Some(Fault::new(format!("this has no effect in a rule with `{key}`"), "remove one of the two"))
    } else if rule.list("servers").is_empty() {
        Some(Fault::new("the list is empty", "write servers = [\"10.1.0.31:9000\"]"))
    } else {
        None
    }
}

/// Describes a rule by the first value of each condition. Drains and cookies belong to the service's name, so it must not
/// depend on the rule's position or servers. The values of headers may be secrets.
fn label(when: &Conditions) -> String {
    let lists = [&when.path, &when.path_is, &when.path_ends, &when.host];
    let values = lists
        .into_iter()
        .filter_map(|list| list.iter().find_map(Listed::value))
        .chain(when.path_regex.first())
        .chain(when.method.first())
        .chain(when.header.first().map(|header| &header.name))
        .chain(when.query.first().map(|parameter| &parameter.name));
    let words = values.flat_map(|value| value.split(|c: char| !c.is_ascii_alphanumeric()));
    let mut label = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    label.truncate(LABEL_BYTES_MAX);
    if label.is_empty() { "rule".to_owned() } else { label.trim_end_matches('-').to_ascii_lowercase() }
}

fn name(parent: &Service, suffix: &str) -> String {
    // Only the name of a site with a wildcard may begin with `_`.
    let mut start = match parent.name.strip_prefix('_') {
        Some(rest) => format!("any{rest}"),
        None => parent.name.clone(),
    };
    start.truncate(NAME_BYTES_MAX - suffix.len() - 1);
    format!("{start}-{suffix}")
}

/// A service with those settings of `parent` that concern servers. Its guards, edits and log already apply to the rule.
fn inherit(parent: &Service, suffix: &str) -> Service {
    let http = parent.http.clone().unwrap_or_default();
    Service {
        parent: Some(parent.name.clone()),
        algorithm: parent.algorithm,
        sticky: parent.sticky,
        sticky_by: parent.sticky_by,
        stubborn: parent.stubborn,
        connect_timeout: parent.connect_timeout,
        connect_retry: parent.connect_retry,
        blacklist: parent.blacklist,
        max_fails: parent.max_fails,
        counted_failures: parent.counted_failures,
        fail_timeout: parent.fail_timeout,
        fail_statuses: parent.fail_statuses.clone(),
        max: parent.max,
        queue: parent.queue,
        queue_timeout: parent.queue_timeout,
        slow_start: parent.slow_start,
        idle_timeout: parent.idle_timeout,
        fast_close: parent.fast_close,
        keepalive: parent.keepalive,
        keepalive_time: parent.keepalive_time,
        transparent: parent.transparent,
        source: parent.source,
        // The check of one application would fail at another.
        check: parent.check.clone().filter(|_| parent.servers.is_empty()),
        when_none: parent.when_none,
        primaries: parent.primaries,
        http: Some(Http {
            balance: Balance::Request,
            // One cookie has room for only a few services. The application's own cookie keeps its name.
            cookie: http
                .cookie
                .map(|name| if http.cookie_prefix { name } else { format!("{name}-{suffix}") }),
            cookie_prefix: http.cookie_prefix,
            cookie_same_site: http.cookie_same_site,
            cookie_domain: http.cookie_domain,
            cookie_secure: http.cookie_secure,
            retry: http.retry,
            retry_statuses: http.retry_statuses,
            response_timeout: http.response_timeout,
            subrequest_timeout: http.subrequest_timeout,
            body_timeout: http.body_timeout,
            keep_alive: http.keep_alive,
            pool_timeout: http.pool_timeout,
            hash_header: http.hash_header,
            ..Http::default()
        }),
        ..Service::new(name(parent, suffix))
    }
}
