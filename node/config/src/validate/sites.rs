//! Validates the sites that share a port against each other.

use std::collections::{HashMap, HashSet};

use crate::document::section::Section;
use crate::model::{Endpoint, Service};
use crate::text::problem::{Fault, Report};

/// Reports the addresses on which all sites refuse TLS. `sections` are those of `services`.
pub(crate) fn refuse_closed_ports(services: &[Service], sections: &[&Section<'_>], report: &mut Report<'_>) {
    // An invalid site may be the one that serves.
    if !report.is_clean() || !services.iter().any(Service::refuses_tls) {
        return;
    }
    let served: HashSet<&Endpoint> =
        services.iter().filter(|it| it.tls.is_some()).flat_map(|it| &it.listen).collect();
    for (site, section) in services.iter().zip(sections).filter(|(site, _)| site.refuses_tls()) {
        if let Some(address) = site.listen.iter().find(|address| !served.contains(address)) {
            let what = format!("no site serves {address}, so all its clients would be refused");
            section.fault(
                report,
                "listen",
                Fault::new(what, "write the `listen` of the sites that have certificates"),
            );
        }
    }
}

/// The sites that were read so far, by their listening addresses.
#[derive(Default)]
pub(crate) struct SharedPorts<'c>(HashMap<&'c Endpoint, SharedPort<'c>>);

struct SharedPort<'c> {
    first: &'c Service,
    by_host: HashMap<&'c str, &'c Service>,
}

impl<'c> SharedPorts<'c> {
    /// Adds a site. Reports what it must not have in common with the earlier ones on its ports, and what it must.
    pub(crate) fn add(&mut self, section: &Section<'_>, service: &'c Service, report: &mut Report<'_>) {
        let Some(site) = &service.site else { return };
        let mut conflict = None;
        for address in service.listeners() {
            let new = || SharedPort { first: service, by_host: HashMap::new() };
            let SharedPort { first, by_host } = self.0.entry(address).or_insert_with(new);
            for name in &site.names {
                let other = *by_host.entry(name).or_insert(service);
                if conflict.is_none() && !std::ptr::eq(other, service) {
                    let what = format!("site {} has the name {name} on {address} already", other.name);
                    conflict = Some(("names", Fault::new(what, "remove it from one of the two")));
                }
            }
            if conflict.is_none() && service.accept_proxy != first.accept_proxy {
                let what = format!(
                    "site {} on {address} has another value, and the PROXY header comes before any host name",
                    first.name
                );
                conflict = Some(("accept_proxy", Fault::new(what, "write the same in both")));
            }
        }
        conflict.into_iter().for_each(|(key, fault)| section.fault(report, key, fault));
    }
}
