//! Keeps the proxy's packets out of the kernel's table of connections. Our rules switch tracking on for the whole host, and each proxied
//! connection would pay for two entries and a dozen events.
//!
//! A firewall or a translation of another program needs these entries, so nothing is exempted on a host that has one.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use super::Service;
use super::endpoint::{Endpoint, overlaps};
use super::plan::{BEFORE_TRACKING, Plan, RuleSpec};
use crate::netfilter::nft::objects::{OUTPUT, PREROUTING};
use crate::netfilter::nft::rule::End;
use crate::netfilter::nft::{Family, Kernel};

/// The traffic of the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proxied {
    /// Where its clients come to.
    pub listen: BTreeSet<Endpoint>,
    /// The service's servers.
    pub servers: BTreeSet<Endpoint>,
    /// The addresses from which it connects to them. None of them is virtual.
    pub sources: BTreeSet<IpAddr>,
}

impl Proxied {
    /// Leaves out what may belong to a translated connection, which would break without its entry. `led`: the addresses of services that
    /// the kernel forwards, or has forwarded.
    pub(super) fn excluding(&self, services: &[Service], translated: &BTreeSet<Endpoint>) -> Self {
        let servers: BTreeSet<Endpoint> = services.iter().flat_map(Service::server_endpoints).collect();
        let transparent = services.iter().filter(|service| service.transparent.is_some());
        let transparent: BTreeSet<Endpoint> = transparent.flat_map(Service::server_endpoints).collect();
        let mut rest = self.clone();
        rest.listen.retain(|at| !overlaps(translated, *at) && !overlaps(&servers, *at));
        rest.servers.retain(|at| !overlaps(translated, *at) && !overlaps(&transparent, *at));
        rest
    }

    /// Adds the chains to the table of a family.
    pub(super) fn exempt(&self, plan: &mut Plan, family: Family, services: &[Service]) {
        let of_family = |all: &BTreeSet<Endpoint>| -> BTreeSet<Endpoint> {
            all.iter().filter(|(_, at)| Family::from(at.ip()) == family).copied().collect()
        };
        let (listen, servers) = (of_family(&self.listen), of_family(&self.servers));
        let sources: BTreeSet<IpAddr> =
            self.sources.iter().filter(|ip| Family::from(**ip) == family).copied().collect();
        let forwarded = of_family(&services.iter().flat_map(Service::server_endpoints).collect());
        for (name, hook, here) in
            [("proxy_in", PREROUTING, End::Destination), ("proxy_out", OUTPUT, End::Source)]
        {
            let of_clients = (!listen.is_empty()).then(|| RuleSpec::Untrack(here, listen.clone()));
            let of_servers = (!servers.is_empty() && !sources.is_empty())
                .then(|| RuleSpec::UntrackBetween(here, sources.clone(), servers.clone()));
            // The source port of a forwarded connection may be the port of a listener.
            let replies = (hook == PREROUTING && !listen.is_empty() && !forwarded.is_empty())
                .then(|| RuleSpec::AcceptFrom(forwarded.clone()));
            let rules: Vec<RuleSpec> = [of_servers, replies, of_clients].into_iter().flatten().collect();
            if !rules.is_empty() {
                plan.hooked(name, "filter", hook, BEFORE_TRACKING, rules);
            }
        }
    }
}

/// Whether another program has rules on this host, whatever they do.
pub(super) fn has_firewall(kernel: &Kernel) -> io::Result<bool> {
    Ok(kernel.has_foreign_tables()? || has_legacy_tables())
}

/// Whether legacy iptables has tables on this host.
pub(crate) fn has_legacy_tables() -> bool {
    let has_old_tables = |family: &str| match fs::read(format!("/proc/thread-self/net/{family}_tables_names"))
    {
        Ok(names) => !names.is_empty(),
        // Only root may read that. The modules are loaded with the first rule.
        Err(_) => ["filter", "nat", "mangle"]
            .iter()
            .any(|table| Path::new(&format!("/sys/module/{family}table_{table}")).exists()),
    };
    ["ip", "ip6"].into_iter().any(has_old_tables)
}
