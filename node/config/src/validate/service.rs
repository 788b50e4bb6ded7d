//! Validates a service against the rest of the file, and its keys against each other.

use super::hops::Hops;
use super::{check, dsr, http, same_port};
use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{SERVICE, default_service};
use crate::limits::{ROUTES_MAX, SERVERS_MAX};
use crate::model::{DataPath, Endpoint, Primaries, Service, StickyBy, Transport};
use crate::parse::defaults::Defaults;
use crate::parse::hostname::expands_to_many;
use crate::parse::listeners::Listeners;
use crate::parse::references::{References, word};
use crate::text::problem::{Fault, Report};
use crate::values::server_url;

/// Checks the access lists that `[defaults]` names.
pub(crate) fn check_default_acls(defaults: &Defaults<'_>, report: &mut Report<'_>, named: &References) {
    for (section, key) in [(&defaults.service, "clients"), (&defaults.server, "acl")] {
        let Some(section) = section else { continue };
        if let Some(fault) = word(section, key).and_then(|list| named.acl(&list)) {
            section.fault(report, key, fault);
        }
    }
}

/// Validates one service against the rest of the file. `service` is `None` if it could not be parsed.
pub(crate) fn check(
    section: &Section<'_>,
    service: Option<&Service>,
    report: &mut Report<'_>,
    named: &References,
    (listeners, hops): (&Listeners, &Hops<'_>),
) {
    let rules = crate::parse::rule::sections(section, &mut Report::new("", ""));
    for section in rules.iter().filter(|rule| rule.has("servers")).chain([section]) {
        refuse_loops(section, report, listeners, hops);
    }
    let name = word(section, "name").unwrap_or_default();
    let may_be_idle = named.has_routing() && service.is_none_or(can_be_target);
    let needs_listen = !section.is_site() && !section.has("dsr") && !named.is_routed(&name) && !may_be_idle;
    if needs_listen && section.list("listen").is_empty() {
        let remedy = "add `listen = [\"192.0.2.100:80\"]`";
        section.fault(report, "listen", Fault::new("the service has no listening address", remedy));
    }
    for key in ["clients", "accept_proxy"] {
        if let Some(fault) = word(section, key).and_then(|list| named.acl(&list)) {
            section.fault(report, key, fault);
        }
    }
    let mut quiet = Report::new("", "");
    for server in section.tables(&mut quiet, "server", "name", SERVERS_MAX) {
        if let Some(fault) = word(&server, "acl").and_then(|list| named.acl(&list)) {
            server.fault(report, "acl", fault);
        }
    }
    for route in section.tables(&mut quiet, "route", "service", ROUTES_MAX) {
        if let Some(fault) = word(&route, "service").and_then(|target| named.target(&name, &target)) {
            route.fault(report, "service", fault);
        }
    }
    if let Some(service) = service {
        refuse_contradictions(section, service, report);
        same_port::refuse_unfit(section, service, named.is_routed(&name), report);
        same_port::refuse_unused_data_ports(section, service, report);
        http::refuse_contradictions(section, service, report);
        dsr::refuse_contradictions(section, service, report, named);
    }
}

fn can_be_target(service: &Service) -> bool {
    service.transport != Transport::Udp && service.routes.is_empty()
}

/// Reports servers whose address is one of our own listeners, unless they are inner hops. Connections to them would loop.
fn refuse_loops(section: &Section<'_>, report: &mut Report<'_>, listeners: &Listeners, hops: &Hops<'_>) {
    let mut quiet = Report::new("", "");
    let special_servers = ["emergency", "abuse"].map(|key| section.table(&mut quiet, key));
    let servers = section.tables(&mut quiet, "server", "name", SERVERS_MAX);
    let tables: Vec<_> = servers.into_iter().chain(special_servers.into_iter().flatten()).collect();
    for (table, key) in tables.iter().map(|table| (table, "address")).chain([(section, "servers")]) {
        for address in table.each(&mut quiet, key, SERVERS_MAX, server_url::address) {
            if let Some(own) = listeners.at(&address).filter(|_| !hops.is_inner(&address)) {
                let what =
                    format!("{address} is where service {} listens: connections would loop", own.service);
                table.fault(report, key, Fault::new(what, "write the address of the server itself"));
            }
        }
    }
}

fn refuse_contradictions(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    // A service that cannot have keepalive may still turn it off.
    let without_effect = Service { keepalive: false, keepalive_time: None, ..default_service(service) };
    tables::refuse_unfit(SERVICE, section, report, (service, &without_effect), service);
    if service.transport == Transport::Udp {
        refuse_unix_sockets(section, service, report);
    }
    check::refuse_contradictions(section, service, report);
    refuse_unmet_requirements(section, service, report);
    refuse_ineffective_keys(section, service, report);
    refuse_proxy_protocol_without_clients(section, service, report);
    if service.abuse.is_some() && service.clients.is_none() && service.client_rate.is_none() {
        let remedy = "name an access list with `clients`, or set a `client_rate`, or remove the server";
        section.fault(
            report,
            "abuse",
            Fault::new("the service denies no clients, so this server would get none", remedy),
        );
    }
    refuse_unfit_source(section, service, report);
    if service.direct_return && service.data_path() == DataPath::Proxy {
        let what = "servers cannot respond directly to the clients of a proxied service";
        section.fault(report, "direct_return", Fault::new(what, "write forward = \"kernel\", or remove it"));
    }
}

/// Reports a `transparent` or `source` with which a server cannot be reached.
pub(crate) fn refuse_unfit_source(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    if service.transparent {
        let unix = Endpoint::is_unix;
        let fault = if service.source.is_some() {
            Some(Fault::new(
                "`transparent` and `source` both set the source address",
                "remove `transparent` or `source`",
            ))
        } else if service.listen.iter().any(unix) || service.all_servers().any(|server| unix(&server.address))
        {
            let what = "transparent proxying does not work with Unix sockets";
            Some(Fault::new(what, "remove it, or give the socket a service of its own"))
        } else {
            None
        };
        if let Some(fault) = fault {
            section.fault(report, "transparent", fault);
        }
    }
    if let Some(source) = service.source {
        let other = service
            .all_servers()
            .filter_map(|server| Some((server, server.address.inet()?)))
            .find(|(_, address)| address.is_ipv4() != source.is_ipv4());
        if let Some((server, address)) = other {
            let what = format!("{source} cannot reach server {} ({address})", server.name);
            let remedy = "give the servers of the other family a service of their own, or remove `source`";
            section.fault(report, "source", Fault::new(what, remedy));
        }
    }
}

/// Reports `sticky_by` without `sticky`, a queue without a connection limit, and the like.
fn refuse_ineffective_keys(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    if service.sticky_by != StickyBy::Address && service.sticky.is_none() {
        let what = "this has no effect without `sticky`";
        section.fault(report, "sticky_by", Fault::new(what, "add `sticky`, such as sticky = \"1h\""));
    }
    if service.rate_counter.is_some() && service.total_rate.is_none() {
        let remedy = "add `total_rate`; to share a `request_rate`, write both keys in a policy";
        section.fault(report, "rate_counter", Fault::new("this has no effect without `total_rate`", remedy));
    }
    if service.total_rate.is_some() && !service.routes.is_empty() {
        let what = "this would not limit the connections that routes pass on";
        let remedy = "write it in the services that the routes lead to, with one `rate_counter`";
        section.fault(report, "total_rate", Fault::new(what, remedy));
    }
    let is_limited = service.max > 0 || service.servers.iter().any(|server| server.max > 0);
    if section.has("queue") && service.queue > 0 && !is_limited {
        let what = "neither the service nor a server has a connection limit, so the queue is never used";
        section.fault(report, "queue", Fault::new(what, "add `max` to the servers or to the service"));
    }
}

/// Reports keys that need more servers, or a kind of health check, that the service lacks.
fn refuse_unmet_requirements(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    // A host name can expand to any number of servers.
    let is_open = service.servers.iter().any(expands_to_many);
    let servers = if is_open { SERVERS_MAX } else { service.servers.len() };
    if let Some(wanted) =
        service.min_usable.filter(|wanted| usize::try_from(*wanted).is_ok_and(|n| n > servers))
    {
        let what = format!("{wanted} usable servers are required, but the service has only {servers}");
        section.fault(report, "min_usable", Fault::new(what, "write no more than there are, or remove it"));
    }
    if section.has("when_none") && service.check.is_none() {
        let what = "the service has no health check, so this has no effect";
        section.fault(report, "when_none", Fault::new(what, "add [service.check], or remove it"));
    }
    if section.has("primaries") && service.role() != crate::model::Role::Primary {
        let what = "the check does not look for a primary";
        section.fault(
            report,
            "primaries",
            Fault::new(what, "add `role = \"primary\"` to [service.check], or remove it"),
        );
    }
    if service.overflow
        && service.role() == crate::model::Role::Primary
        && service.primaries != Primaries::Many
    {
        let what = "only one primary may get clients, so none can overflow to a backup";
        section.fault(report, "overflow", Fault::new(what, "remove it, and add a `queue`"));
    }
    let redirects = service.http.as_ref().is_some_and(|http| http.redirect.is_some());
    if redirects && service.all_servers().next().is_some() {
        let what = "every request is redirected, so the servers would get no requests";
        section.fault(
            report,
            "server",
            Fault::new(what, "remove the servers, or `redirect` in [service.http]"),
        );
    }
}

/// Reports `proxy_protocol` combined with features that have no client connection to describe.
fn refuse_proxy_protocol_without_clients(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    if !service.all_servers().any(|server| server.proxy_protocol) {
        return;
    }
    let remedy = "remove one of the two";
    if service.idlers > 0 {
        let what = "idle connections have no client address for `proxy_protocol` to send";
        section.fault(report, "idlers", Fault::new(what, remedy));
    }
    if service.dummy {
        let what = "a dummy service connects to no server, so `proxy_protocol` has no effect";
        section.fault(report, "dummy", Fault::new(what, remedy));
    }
}

/// Reports Unix sockets in a UDP service.
fn refuse_unix_sockets(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    let unix = Endpoint::is_unix;
    let endpoints = [
        ("listen", service.listen.iter().any(unix)),
        ("server", service.all_servers().any(|server| unix(&server.address))),
    ];
    for (key, _) in endpoints.iter().filter(|(_, is_unix)| *is_unix) {
        let what = "UDP services do not support Unix sockets";
        section.fault(report, key, Fault::new(what, "remove it, or write transport = \"tcp\""));
    }
}
