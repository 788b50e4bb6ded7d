//! Validation across the tables of a cluster file: unknown references, loops, and conflicting settings.

pub(crate) mod combined;
pub(crate) mod forward;
pub(crate) mod same_port;
pub(crate) mod spread;
pub(crate) mod sync_group;

use std::collections::{BTreeMap, BTreeSet};

use crate::document::section::Section;
use crate::keys::{self, SERVICE, default_service};
use crate::load::cluster::{ACLS_MAX, ROUTES_MAX, SERVERS_MAX, VIPS_MAX};
use crate::model::{DataPath, Endpoint, Server, Service, StickyBy, Transport};
use crate::parse::defaults::Defaults;
use crate::parse::hostname::expands_to_many;
use crate::parse::listeners::Listeners;
use crate::parse::service::transport;
use crate::parse::{check, dsr, http, policy, rule};
use crate::text::problem::{Fault, Report, did_you_mean};
use crate::values::{self, inline_acl, server_url};

/// The names that other tables can refer to. Invalid tables are included, so that their faults cause no follow-up errors.
pub(super) struct References {
    acls: Vec<String>,
    vips: Vec<String>,
    services: BTreeMap<String, RouteTarget>,
    /// The services that are the target of a route, a rule or `auth`.
    routed: BTreeSet<String>,
}

/// The properties that decide whether a service can be the target of a route.
struct RouteTarget {
    transport: Transport,
    routes: bool,
    is_site: bool,
}

impl References {
    pub(super) fn new(root: &Section<'_>, services: &[Section<'_>], sites: &[Section<'_>]) -> Self {
        // Faults were reported when the tables were first read.
        let mut quiet = Report::new("", "");
        let acls = root.tables(&mut quiet, "acl", "name", ACLS_MAX);
        let vips = root.tables(&mut quiet, "vip", "name", VIPS_MAX);
        let mut named = Self {
            vips: vips.iter().filter_map(|vip| word(vip, "name")).collect(),
            acls: acls.iter().filter_map(|acl| word(acl, "name")).collect(),
            services: BTreeMap::new(),
            routed: BTreeSet::new(),
        };
        let all =
            services.iter().map(|section| (section, false)).chain(sites.iter().map(|site| (site, true)));
        for (section, is_site) in all {
            let routes = section.tables(&mut quiet, "route", "service", ROUTES_MAX);
            let rules = rule::sections(section, &mut quiet);
            let policies = policy::sections(section, &mut quiet);
            let http = section.table(&mut quiet, "http");
            let auths: Vec<_> = rules
                .iter()
                .chain(&policies)
                .chain(&http)
                .filter_map(|it| it.table(&mut quiet, "auth"))
                .collect();
            named
                .routed
                .extend(routes.iter().chain(&rules).chain(&auths).filter_map(|it| word(it, "service")));
            if let Some(name) = word(section, "name").or_else(|| section.site_name().filter(|_| is_site)) {
                let transport = transport(section);
                named.services.insert(name, RouteTarget { transport, routes: !routes.is_empty(), is_site });
            }
        }
        named
    }

    pub(super) fn vip(&self, name: &str) -> Option<Fault> {
        if self.vips.iter().any(|known| known == name) {
            return None;
        }
        Some(unknown("vip", name, self.vips.iter(), "add it as [[vip]], or write interface = \"eth0\""))
    }

    pub(super) fn acl(&self, name: &str) -> Option<Fault> {
        if self.acls.iter().any(|known| known == name) || inline_acl::from_name(name).is_some() {
            return None;
        }
        Some(unknown("access list", name, self.acls.iter(), "add it as [[acl]] with name and entries"))
    }

    pub(super) fn service(&self, name: &str) -> Option<Fault> {
        let unknown = || unknown("service", name, self.services.keys(), "add it as [[service]]");
        (!self.services.contains_key(name)).then(unknown)
    }

    fn target(&self, own: &str, name: &str) -> Option<Fault> {
        match self.services.get(name) {
            None => self.service(name),
            Some(kind) if kind.is_site => Some(Fault::new(
                format!("{name} is a site"),
                "route to a [[service]], which can have rules too",
            )),
            Some(_) if own == name => {
                Some(Fault::new("the service routes to itself", "name another service, or remove the route"))
            }
            Some(kind) if kind.routes => {
                let what = format!("service {name} has routes itself, which could cause a loop");
                Some(Fault::new(what, "route directly to the final service"))
            }
            Some(kind) if kind.transport == Transport::Udp => {
                Some(Fault::new(format!("service {name} is a UDP service"), "route to a TCP service"))
            }
            Some(_) => None,
        }
    }
}

fn word(section: &Section<'_>, key: &str) -> Option<String> {
    section.given(&mut Report::new("", ""), key, values::name).flatten()
}

fn unknown<'n>(kind: &str, name: &str, known: impl Iterator<Item = &'n String>, add: &str) -> Fault {
    let known: Vec<&str> = known.map(String::as_str).collect();
    let remedy = match did_you_mean(name, &known) {
        Some(meant) => format!("did you mean \"{meant}\"?"),
        None => add.to_owned(),
    };
    Fault::new(format!("there is no {kind} {name}"), remedy)
}

/// Checks the access lists that `[defaults]` names.
pub(super) fn check_default_acls(defaults: &Defaults<'_>, report: &mut Report<'_>, named: &References) {
    for (section, key) in [(&defaults.service, "clients"), (&defaults.server, "acl")] {
        let Some(section) = section else { continue };
        if let Some(fault) = word(section, key).and_then(|list| named.acl(&list)) {
            section.fault(report, key, fault);
        }
    }
}

/// Validates one service against the rest of the file. `service` is `None` if it could not be parsed.
pub(super) fn check(
    section: &Section<'_>,
    service: Option<&Service>,
    report: &mut Report<'_>,
    named: &References,
    listeners: &Listeners,
) {
    refuse_loops(section, report, listeners);
    let name = word(section, "name").unwrap_or_default();
    let needs_listen = !section.is_site() && !section.has("dsr") && !named.routed.contains(&name);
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
        same_port::refuse_unfit(section, service, named.routed.contains(&name), report);
        http::refuse_contradictions(section, service, report);
        dsr::refuse_contradictions(section, service, report, named);
    }
}

/// Reports servers whose address is one of our own listeners, because connections to them would loop.
pub(super) fn refuse_loops(section: &Section<'_>, report: &mut Report<'_>, listeners: &Listeners) {
    let mut quiet = Report::new("", "");
    let special_servers = ["emergency", "abuse"].map(|key| section.table(&mut quiet, key));
    let servers = section.tables(&mut quiet, "server", "name", SERVERS_MAX);
    let tables: Vec<_> = servers.into_iter().chain(special_servers.into_iter().flatten()).collect();
    for (table, key) in tables.iter().map(|table| (table, "address")).chain([(section, "servers")]) {
        for address in table.each(&mut quiet, key, SERVERS_MAX, server_url::address) {
            if let Some(own) = listeners.at(&address) {
                let what =
                    format!("{address} is where service {} listens: connections would loop", own.service);
                table.fault(report, key, Fault::new(what, "write the address of the server itself"));
            }
        }
    }
}

fn refuse_contradictions(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    keys::refuse_unfit(SERVICE, section, report, (service, &default_service(service.transport)), service);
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
pub(super) fn refuse_unfit_source(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    if service.transparent {
        let unix = Endpoint::is_unix;
        let fault = if service.source.is_some() {
            Some(Fault::new(
                "`transparent` and `source` both set the source address",
                "remove `transparent` or `source`",
            ))
        } else if service.listen.iter().any(unix) || all_servers(service).any(|server| unix(&server.address))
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
        let other = all_servers(service)
            .filter_map(|server| Some((server, server.address.inet()?)))
            .find(|(_, address)| address.is_ipv4() != source.is_ipv4());
        if let Some((server, address)) = other {
            let what = format!("{source} cannot reach server {} ({address})", server.name);
            let remedy = "give the servers of the other family a service of their own, or remove `source`";
            section.fault(report, "source", Fault::new(what, remedy));
        }
    }
}

/// Reports `sticky_by` without `sticky`, and a queue without a connection limit.
fn refuse_ineffective_keys(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    if service.sticky_by != StickyBy::Address && service.sticky.is_none() {
        let what = "this has no effect without `sticky`";
        section.fault(report, "sticky_by", Fault::new(what, "add `sticky`, such as sticky = \"1h\""));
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
    let redirects = service.http.as_ref().is_some_and(|http| http.redirect.is_some());
    if redirects && all_servers(service).next().is_some() {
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
    if !all_servers(service).any(|server| server.proxy_protocol) {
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
        ("server", all_servers(service).any(|server| unix(&server.address))),
    ];
    for (key, _) in endpoints.iter().filter(|(_, is_unix)| *is_unix) {
        let what = "UDP services do not support Unix sockets";
        section.fault(report, key, Fault::new(what, "remove it, or write transport = \"tcp\""));
    }
}

/// The regular servers of a service, then its emergency and abuse servers.
pub fn all_servers(service: &Service) -> impl Iterator<Item = &Server> {
    service.all_servers()
}
