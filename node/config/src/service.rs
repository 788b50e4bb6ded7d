//! Parses `[[service]]`.

use super::cluster::{LISTENS_MAX, ROUTE_NAMES_MAX, ROUTES_MAX};
use super::defaults::Defaults;
use super::keys::{self, ROUTE, SERVICE, Words};
use super::model::{Algorithm, Endpoint, Forward, LogFormat, Route, Service, Transport, Way};
use super::problem::{Fault, Report};
use super::section::{Section, Taken};
use super::server::{servers, spare};
use super::{check, direct, secure, values};

/// Reads one service. References to other tables are validated later.
pub(super) fn service(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut Taken,
    listeners: &mut Vec<Listener>,
    defaults: &Defaults<'_>,
) -> Option<Service> {
    let mut service = Service::new("");
    let way = way(section);
    let kind = (transport(section), way);
    keys::inherit(SERVICE, defaults.service.as_ref(), &mut service, kind);
    // Outside the proxy, all nodes must select the same server without coordination.
    match (way, service.algorithm) {
        (Way::Proxy, _) | (_, Algorithm::SourceHash { .. }) | (Way::Kernel, Algorithm::Priority) => {}
        _ => service.algorithm = Algorithm::SourceHash { with_port: way == Way::Kernel },
    }
    let is_whole = keys::read(SERVICE, section, report, &mut service);
    taken.claim(section, report, "name", &service.name);
    service.listen = listens(section, report, &service, listeners);
    let http = secure::http(section, report);
    let redirects = http.iter().flatten().any(|http| http.redirect.is_some());
    let needs_none = service.dummy || redirects || section.has("route");
    let dsr = direct::direct(section, report);
    service.dsr = dsr.clone().flatten();
    let mut names = Taken::default();
    service.servers = servers(section, report, &mut names, (&service, defaults), needs_none);
    let emergency = spare(section, report, "emergency", &mut names, &service);
    let abuse = spare(section, report, "abuse", &mut names, &service);
    let check = check::check(section, report, kind, defaults);
    let tls = secure::tls(section, report);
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
    dsr.filter(|_| is_whole).map(|_| service)
}

/// The transport of a service, needed before its other keys are read.
pub(super) fn transport(section: &Section<'_>) -> Transport {
    // Faults are reported when the table is read.
    let given = section.given(&mut Report::new("", ""), "transport", |v| values::choice(v, Transport::WORDS));
    given.flatten().unwrap_or_default()
}

/// The data path of a service, needed before its other keys are read.
fn way(section: &Section<'_>) -> Way {
    // Faults are reported when the table is read.
    let given = section.given(&mut Report::new("", ""), "forward", |v| values::choice(v, Forward::WORDS));
    match given.flatten().unwrap_or_default() {
        _ if section.has("dsr") => Way::Direct,
        Forward::Kernel => Way::Kernel,
        Forward::Proxy => Way::Proxy,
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
