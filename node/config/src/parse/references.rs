//! The names that the tables of a cluster file can refer to.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::section::Section;
use crate::limits::{ACLS_MAX, ROUTES_MAX, VIPS_MAX};
use crate::model::{Service, Transport};
use crate::parse::service::transport;
use crate::parse::{policy, rule};
use crate::text::problem::{Fault, Report, did_you_mean};
use crate::values::{self, inline_acl};

/// The names that other tables can refer to. Invalid tables are included, so that their faults cause no follow-up errors.
pub(crate) struct References {
    acls: Vec<String>,
    vips: Vec<String>,
    services: BTreeMap<String, RouteTarget>,
    /// The services that are the target of a route, a rule or `auth`, or whose servers a condition counts.
    routed: BTreeSet<String>,
}

/// The properties that decide whether a service can be the target of a route.
struct RouteTarget {
    transport: Transport,
    routes: bool,
    is_site: bool,
}

impl References {
    pub(crate) fn new(root: &Section<'_>, services: &[Section<'_>], sites: &[Section<'_>]) -> Self {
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

    /// Adds the services that `usable_below` names. Such a service may exist only for its health checks.
    pub(crate) fn with_counted<'s>(mut self, services: impl Iterator<Item = &'s Service>) -> Self {
        self.routed.extend(services.flat_map(Service::counted_services).map(str::to_owned));
        self
    }

    pub(crate) fn vip(&self, name: &str) -> Option<Fault> {
        if self.vips.iter().any(|known| known == name) {
            return None;
        }
        Some(unknown("vip", name, self.vips.iter(), "add it as [[vip]], or write interface = \"eth0\""))
    }

    fn declares_acl(&self, name: &str) -> bool {
        self.acls.iter().any(|known| known == name)
    }

    pub(crate) fn acl(&self, name: &str) -> Option<Fault> {
        if self.declares_acl(name) || inline_acl::from_name(name).is_some() {
            return None;
        }
        Some(unknown("access list", name, self.acls.iter(), "add it as [[acl]] with name and entries"))
    }

    pub(crate) fn service(&self, name: &str) -> Option<Fault> {
        let unknown = || unknown("service", name, self.services.keys(), "add it as [[service]]");
        (!self.services.contains_key(name)).then(unknown)
    }

    pub(crate) fn is_routed(&self, service: &str) -> bool {
        self.routed.contains(service)
    }

    /// Whether the file has a site, or passes clients between services, so that one rule or route can choose a spare one.
    pub(crate) fn has_routing(&self) -> bool {
        !self.routed.is_empty() || self.services.values().any(|target| target.is_site)
    }

    pub(crate) fn target(&self, own: &str, name: &str) -> Option<Fault> {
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

pub(crate) fn word(section: &Section<'_>, key: &str) -> Option<String> {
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
