//! Parses `[[service]]`.

use super::defaults::Defaults;
use super::listeners::{Listener, Listeners, Sharing};
use super::server::{servers, special_server};
use super::{check, dsr, http, policy, rule, tls};
use crate::document::section::{Section, UniqueValues};
use crate::document::tables;
use crate::keys::{self, ROUTE, SERVICE, Words, default_service};
use crate::limits::{LISTENS_MAX, ROUTE_NAMES_MAX, ROUTES_MAX};
use crate::model::{Algorithm, DataPath, Endpoint, Forward, LogFormat, Route, Service, TlsListen, Transport};
use crate::text::problem::{Fault, Report};
use crate::values::{self, host_values};

/// Reads one service. References to other tables are validated later.
pub(crate) fn service(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    listeners: &mut Listeners,
    defaults: &Defaults<'_>,
) -> Option<Service> {
    let mut service = Service::new("");
    let data_path = data_path(section);
    let kind = (transport(section), data_path);
    tables::inherit(SERVICE, defaults.service.as_ref(), &mut service, kind);
    let inherits_algorithm = defaults.has_for_services("algorithm") && suits(service.algorithm, data_path);
    let is_valid = tables::read(SERVICE, section, report, &mut service);
    taken.claim(section, report, "name", &service.name);
    service.listen = listens(section, report, ("listen", Sharing::None), &service, listeners);
    let dsr = dsr::direct(section, report);
    service.dsr = dsr.clone().flatten();
    let tls = tls::tls(section, report);
    service.routes = routes(section, report);
    let mut service = complete(section, report, service, tls, defaults)?;
    if !section.has("algorithm") && !inherits_algorithm {
        service.algorithm = default_algorithm(&service, data_path);
    }
    (is_valid && dsr.is_some()).then_some(service)
}

/// Outside the proxy, all nodes must select the same server without coordination.
fn suits(algorithm: Algorithm, data_path: DataPath) -> bool {
    matches!(
        (data_path, algorithm),
        (DataPath::Proxy, _) | (_, Algorithm::SourceHash { .. }) | (DataPath::Kernel, Algorithm::Priority)
    )
}

fn default_algorithm(service: &Service, data_path: DataPath) -> Algorithm {
    let default = default_service(service).algorithm;
    if suits(default, data_path) {
        default
    } else {
        Algorithm::SourceHash { with_port: data_path == DataPath::Kernel }
    }
}

/// Reads the tables that services and sites have in common. `tls` is `None` if it is invalid.
pub(crate) fn complete(
    section: &Section<'_>,
    report: &mut Report<'_>,
    mut service: Service,
    tls: Option<Option<TlsListen>>,
    defaults: &Defaults<'_>,
) -> Option<Service> {
    let is_site = service.site.is_some();
    let http = http::http(section, report, is_site, defaults);
    let rules = rule::rules(section, report);
    let policies = policy::policies(section, report);
    let redirects = http.iter().flatten().any(|http| http.redirect.is_some());
    let servers_optional = service.dummy
        || service.refuses_tls()
        || redirects
        || section.has("route")
        || !section.list("rule").is_empty();
    let mut names = UniqueValues::default();
    service.servers = servers(section, report, &mut names, (&service, defaults), servers_optional);
    let emergency = special_server(section, report, "emergency", &mut names, &service);
    let abuse = special_server(section, report, "abuse", &mut names, &service);
    let check = check::check(section, report, (transport(section), data_path(section)), defaults);
    if service.log_format == LogFormat::Combined && !section.has("http") && !is_site {
        if section.has("log_format") {
            let what = "this format logs HTTP requests, and needs [service.http]";
            section.fault(
                report,
                "log_format",
                Fault::new(what, "write \"json\" or \"haproxy\", or add [service.http]"),
            );
        }
        service.log_format = LogFormat::default();
    }
    if service.direct_return && service.log.take().is_some() && section.has("log") {
        let what = "with `direct_return` the kernel tracks no connections that could be logged";
        section.fault(
            report,
            "log",
            Fault::new(what, "remove it; the servers see their clients, and can log them"),
        );
    }
    let mut service = Service {
        emergency: emergency?.map(Box::new),
        abuse: abuse?.map(Box::new),
        check: check?.map(Box::new),
        http: http?,
        tls: tls?,
        rules: rules?,
        policies: policies?,
        ..service
    };
    add_passive_check(section, &mut service, defaults);
    Some(service)
}

/// Completes the keys of the passive check, whose defaults depend on `http`.
fn add_passive_check(section: &Section<'_>, service: &mut Service, defaults: &Defaults<'_>) {
    let is_written = |key| section.has(key) || defaults.has_for_services(key);
    if is_written("max_fails") {
        return;
    }
    let default = default_service(service);
    service.max_fails = default.max_fails;
    if !is_written("fail_statuses") {
        service.counted_failures = default.counted_failures;
    }
}

/// The transport of a service, needed before its other keys are read.
pub(crate) fn transport(section: &Section<'_>) -> Transport {
    // Faults are reported when the table is read.
    let given = section.given(&mut Report::new("", ""), "transport", |v| values::choice(v, Transport::WORDS));
    given.flatten().unwrap_or_default()
}

/// The data path of a service, needed before its other keys are read.
fn data_path(section: &Section<'_>) -> DataPath {
    // Faults are reported when the table is read.
    let given = section.given(&mut Report::new("", ""), "forward", |v| values::choice(v, Forward::WORDS));
    match given.flatten().unwrap_or_default() {
        _ if section.has("dsr") => DataPath::Direct,
        Forward::Kernel => DataPath::Kernel,
        Forward::Proxy => DataPath::Proxy,
    }
}

/// Reads the listening addresses in `key`.
pub(crate) fn listens(
    section: &Section<'_>,
    report: &mut Report<'_>,
    (key, sharing): (&str, Sharing),
    service: &Service,
    listeners: &mut Listeners,
) -> Vec<Endpoint> {
    let count = section.list(key).len();
    if count > LISTENS_MAX {
        let what = format!("{count} addresses, and {LISTENS_MAX} is the limit");
        section.fault(report, key, Fault::new(what, "split the service, or listen on a wildcard"));
    }
    section.each(report, key, LISTENS_MAX, |value| {
        let address = values::listen(value)?;
        if let Endpoint::Range(range) = address {
            listeners.admit_range(range, service)?;
        }
        listeners.claim(Listener::new(service, address.clone(), sharing))?;
        Ok(address)
    })
}

fn routes(section: &Section<'_>, report: &mut Report<'_>) -> Vec<Route> {
    let sections = section.tables(report, "route", "service", ROUTES_MAX);
    sections.iter().filter_map(|section| route(section, report)).collect()
}

fn route(section: &Section<'_>, report: &mut Report<'_>) -> Option<Route> {
    section.refuse_unknown(report, &keys::names(ROUTE));
    let service = section.required(report, "service", "\"web\"", values::name);
    let count = section.list("names").len();
    let alpn = tls::alpn(section, report);
    if section.has("names") && !(1..=ROUTE_NAMES_MAX).contains(&count) {
        let what = format!("{count} names, not 1 to {ROUTE_NAMES_MAX}");
        let remedy = "write names = [\"www.example.org\", \"*.example.org\"]";
        section.fault(report, "names", Fault::new(what, remedy));
    }
    let names = section.each(report, "names", ROUTE_NAMES_MAX, host_values::server_name);
    Some(Route { names, alpn, service: service? })
}
