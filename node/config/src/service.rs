//! Parses `[[service]]`.

use super::cluster::{LISTENS_MAX, ROUTE_NAMES_MAX, ROUTES_MAX};
use super::defaults::Defaults;
use super::keys::{self, HTTP, ROUTE, SERVICE, Words};
use super::model::{Algorithm, DataPath, Endpoint, Forward, Http, LogFormat, Route, Service, Transport};
use super::problem::{Fault, Report};
use super::section::{Section, UniqueValues};
use super::server::{servers, special_server};
use super::{check, dsr, tls, values};

/// Reads one service. References to other tables are validated later.
pub(super) fn service(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    listeners: &mut Vec<Listener>,
    defaults: &Defaults<'_>,
) -> Option<Service> {
    let mut service = Service::new("");
    let data_path = data_path(section);
    let kind = (transport(section), data_path);
    keys::inherit(SERVICE, defaults.service.as_ref(), &mut service, kind);
    // Outside the proxy, all nodes must select the same server without coordination.
    match (data_path, service.algorithm) {
        (DataPath::Proxy, _)
        | (_, Algorithm::SourceHash { .. })
        | (DataPath::Kernel, Algorithm::Priority) => {}
        _ => service.algorithm = Algorithm::SourceHash { with_port: data_path == DataPath::Kernel },
    }
    let is_valid = keys::read(SERVICE, section, report, &mut service);
    taken.claim(section, report, "name", &service.name);
    service.listen = listens(section, report, &service, listeners);
    let http = http(section, report);
    let redirects = http.iter().flatten().any(|http| http.redirect.is_some());
    let servers_optional = service.dummy || redirects || section.has("route");
    let dsr = dsr::direct(section, report);
    service.dsr = dsr.clone().flatten();
    let mut names = UniqueValues::default();
    service.servers = servers(section, report, &mut names, (&service, defaults), servers_optional);
    let emergency = special_server(section, report, "emergency", &mut names, &service);
    let abuse = special_server(section, report, "abuse", &mut names, &service);
    let check = check::check(section, report, kind, defaults);
    let tls = tls::tls(section, report);
    service.routes = routes(section, report);
    if service.log_format == LogFormat::Combined && !section.has("http") {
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
    let service =
        Service { emergency: emergency?, abuse: abuse?, check: check?, http: http?, tls: tls?, ..service };
    dsr.filter(|_| is_valid).map(|_| service)
}

/// Reads `[service.http]`.
fn http(service: &Section<'_>, report: &mut Report<'_>) -> Option<Option<Http>> {
    let Some(section) = service.optional_table(report, "http")? else { return Some(None) };
    let mut http = Http::default();
    let is_valid = keys::read(HTTP, &section, report, &mut http);
    if http.redirect.is_some() && service.has("tls") {
        let what = "this service already uses TLS, so the redirect would loop";
        section.fault(report, "redirect", Fault::new(what, "remove it, or [service.tls]"));
    }
    if http.hsts.is_some() && !service.has("tls") {
        let what = "clients ignore this header unless it comes over TLS";
        section.fault(report, "hsts", Fault::new(what, "add [service.tls], or remove it"));
    }
    is_valid.then_some(Some(http))
}

/// The transport of a service, needed before its other keys are read.
pub(super) fn transport(section: &Section<'_>) -> Transport {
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

/// A listening address and the service that has it.
pub(super) struct Listener {
    pub(super) transport: Transport,
    pub(super) address: Endpoint,
    pub(super) service: String,
}

impl Listener {
    /// Whether two listeners conflict: they have the same port and family, and either the same address or a wildcard. IPv6
    /// listeners do not accept IPv4 connections.
    fn clashes(&self, transport: Transport, other: &Endpoint) -> bool {
        let (Some(own), Some(inet)) = (self.address.inet(), other.inet()) else {
            return self.address == *other;
        };
        let wildcard = own.ip().is_unspecified() || inet.ip().is_unspecified();
        self.transport == transport
            && own.port() == inet.port()
            && own.is_ipv4() == inet.is_ipv4()
            && (wildcard || own.ip() == inet.ip())
    }
}

fn listens(
    section: &Section<'_>,
    report: &mut Report<'_>,
    service: &Service,
    listeners: &mut Vec<Listener>,
) -> Vec<Endpoint> {
    let transport = service.transport;
    let service = if service.name.is_empty() { "another" } else { &service.name };
    let count = section.list("listen").len();
    if count > LISTENS_MAX {
        let what = format!("{count} addresses, and {LISTENS_MAX} is the limit");
        section.fault(report, "listen", Fault::new(what, "split the service, or listen on a wildcard"));
    }
    section.each(report, "listen", LISTENS_MAX, |value| {
        let address = values::listen(value)?;
        if let Some(earlier) = listeners.iter().find(|earlier| earlier.clashes(transport, &address)) {
            return Err(clash(&address, earlier, service));
        }
        listeners.push(Listener { transport, address: address.clone(), service: service.to_owned() });
        Ok(address)
    })
}

fn clash(address: &Endpoint, earlier: &Listener, service: &str) -> Fault {
    let owner = if earlier.service == service {
        "this service".to_owned()
    } else {
        format!("service {}", earlier.service)
    };
    if earlier.address == *address {
        return Fault::new(format!("{owner} already listens on {address}"), "remove one of the two");
    }
    let what = format!("{address} overlaps {} of {owner}", earlier.address);
    Fault::new(what, "a wildcard takes the whole port: write the addresses one by one")
}

fn routes(section: &Section<'_>, report: &mut Report<'_>) -> Vec<Route> {
    let sections = section.tables(report, "route", "service", ROUTES_MAX);
    sections.iter().filter_map(|section| route(section, report)).collect()
}

fn route(section: &Section<'_>, report: &mut Report<'_>) -> Option<Route> {
    section.refuse_unknown(report, &keys::names(ROUTE));
    let service = section.required(report, "service", "\"web\"", values::name);
    let count = section.list("names").len();
    if !(1..=ROUTE_NAMES_MAX).contains(&count) {
        let what = format!("{count} names, not 1 to {ROUTE_NAMES_MAX}");
        let remedy = "write names = [\"www.example.org\", \"*.example.org\"]";
        section.fault(report, "names", Fault::new(what, remedy));
    }
    let names = section.each(report, "names", ROUTE_NAMES_MAX, values::host_pattern);
    Some(Route { names, service: service? })
}
