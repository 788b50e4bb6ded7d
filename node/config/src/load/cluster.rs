//! Parses the cluster file, and defines its limits and defaults.

use std::collections::HashMap;

use toml::de::DeTable;

use super::rule_servers;
use crate::document::locate::{FileKind, kind_of};
use crate::document::section::{Section, UniqueValues, document};
use crate::model::{ClusterConfig, DataPath, Service, Vip};
use crate::parse::defaults::Defaults;
use crate::parse::hook::{self, HOOKS_MAX};
use crate::parse::listeners::Listeners;
use crate::parse::vip::vip;
use crate::parse::{acl, acme, dsr, hostname, http3, page, policy, rule, service, site};
use crate::text::bounded;
use crate::text::problem::{Fault, Problem, Report};
use crate::validate::{self, forward, spread, sync_group};
use crate::values::inline_acl;

/// Maximum number of virtual addresses: the number of IDs that VRRP or CARP has.
pub const VIPS_MAX: usize = 255;
/// Maximum number of services and sites together.
pub const SERVICES_MAX: usize = 20_000;
/// Maximum number of services with kernel forwarding or direct server return. Each has rules in the kernel, or a thread.
pub const UNPROXIED_SERVICES_MAX: usize = 256;
/// Maximum number of servers of all services together.
pub const SERVERS_IN_ALL_MAX: usize = 100_000;
/// Maximum number of listening addresses of one service.
pub const LISTENS_MAX: usize = 64;
/// Maximum number of port ranges of all services together.
pub const RANGES_MAX: usize = 1024;
/// Maximum number of ports in the ranges of all proxied services together. Each port costs every worker a socket.
pub const PROXIED_RANGE_PORTS_MAX: usize = 2048;
/// Maximum number of servers of one service. Selecting a server may scan all of them.
pub const SERVERS_MAX: usize = 1024;
/// Maximum number of servers with direct server return, which selects by one byte of a hash.
pub const DIRECT_SERVERS_MAX: usize = 256;
/// Maximum number of servers with kernel forwarding, which ranks all servers for each bucket of its table.
pub const KERNEL_SERVERS_MAX: usize = 256;
/// Largest weight of a server.
pub const WEIGHT_MAX: u16 = 256;
/// Maximum value of a connection limit.
pub const CONNECTIONS_MAX: u32 = 1_000_000;
/// Maximum number of access lists.
pub const ACLS_MAX: usize = 256;
/// Maximum number of entries in an access list. Each client is matched against them in turn.
pub const ACL_ENTRIES_MAX: usize = 4096;
/// Maximum number of routes of one service.
pub const ROUTES_MAX: usize = 256;
/// Maximum number of names in one route.
pub const ROUTE_NAMES_MAX: usize = 256;
/// Maximum value of `idlers`.
pub const IDLERS_MAX: u32 = 1000;
/// Maximum value of `queue`.
pub const QUEUE_MAX: u32 = 100_000;

/// The tables at the top level.
pub(crate) const TABLES: [&str; 9] =
    ["vip", "service", "site", "acl", "defaults", "dns", "hook", "acme", "page"];

/// Reads a cluster file. `file` is its name in messages.
///
/// # Errors
/// Every problem found, in the order of the text.
pub fn parse_cluster(text: &str, file: &str) -> Result<ClusterConfig, Vec<Problem>> {
    if let Some(problem) = bounded::too_large(text, file) {
        return Err(vec![problem]);
    }
    let mut report = Report::new(text, file);
    match read(text, &mut report) {
        Some(config) if report.is_clean() => Ok(config),
        _ => Err(report.finish()),
    }
}

/// Reads a cluster file, as far as it is valid.
pub(crate) fn read(text: &str, report: &mut Report<'_>) -> Option<ClusterConfig> {
    let document = document(text, report)?;
    if is_node_file(document.get_ref()) {
        let fault = Fault::new("this is a node file, not a cluster file", "pass the cluster file");
        report.add(&(0..0), "", fault);
        return None;
    }
    Some(cluster(&Section::root(&document, FileKind::Cluster), report))
}

/// Whether the document has keys of a node file, and none of the arrays of a cluster file.
pub(crate) fn is_node_file(document: &DeTable<'_>) -> bool {
    let is_list = |key: &&str| document.get(*key).is_some_and(|value| value.get_ref().is_array());
    kind_of(document) == FileKind::Node
        && !["vip", "service", "site", "acl", "hook", "acme"].iter().any(is_list)
}

/// Reads all tables. If a fault was reported, the result is incomplete and the caller discards it.
fn cluster(root: &Section<'_>, report: &mut Report<'_>) -> ClusterConfig {
    root.refuse_unknown(report, &TABLES);
    let defaults = Defaults::new(root, report);
    let mut taken = UniqueValues::default();
    let vips = root.tables(report, "vip", "name", VIPS_MAX);
    let read: Vec<_> = vips.iter().map(|section| vip(section, report, &mut taken, &defaults)).collect();
    sync_group::refuse_mismatches(&vips, &read, report);
    spread::refuse_unfit_vips(&vips, &read, report);
    let knows_vips = read.iter().all(Option::is_some);
    let vips: Vec<Vip> = read.into_iter().flatten().collect();
    let mut taken = UniqueValues::default();
    let acls = root.tables(report, "acl", "name", ACLS_MAX);
    let acls = acls.iter().filter_map(|section| acl::acl(section, report, &mut taken)).collect();
    let mut taken = UniqueValues::default();
    let mut listeners = Listeners::default();
    let sections = root.tables(report, "service", "name", SERVICES_MAX);
    let mut services: Vec<_> = sections
        .iter()
        .map(|section| service::service(section, report, &mut taken, &mut listeners, &defaults))
        .collect();
    let sites = root.tables(report, "site", "name", SERVICES_MAX - sections.len());
    let context = (&defaults, knows_vips.then_some(vips.as_slice()));
    services
        .extend(sites.iter().map(|section| site::site(section, report, &mut taken, &mut listeners, context)));
    let mut generated = Vec::new();
    for (section, service) in sections.iter().chain(&sites).zip(&mut services) {
        if let Some(parent) = service
            && generated.len() <= SERVICES_MAX
        {
            generated.extend(rule_servers::generate(
                (section, parent),
                report,
                &mut taken,
                &listeners,
                &defaults,
            ));
        }
    }
    // These have no tables, so they come last.
    services.extend(generated.into_iter().map(Some));
    let named = validate::References::new(root, &sections, &sites);
    validate::check_default_acls(&defaults, report, &named);
    let valid: HashMap<&str, &Service> = services.iter().flatten().map(|it| (&*it.name, it)).collect();
    let is_within_limits = is_within_limits(root, report, &services);
    let mut ports = site::SharedPorts::default();
    for (section, service) in sections.iter().chain(&sites).zip(&services) {
        // A remedy for an unknown name compares it with all others.
        if report.is_full() || !is_within_limits {
            return ClusterConfig::default();
        }
        validate::check(section, service.as_ref(), report, &named, &listeners);
        let Some(service) = service else { continue };
        rule::check_references(section, service, report, (&named, &valid));
        policy::check_references(section, service, report, &named, &valid);
        ports.add(section, service, report);
    }

    let mut taken = UniqueValues::default();
    let hooks = root.tables(report, "hook", "name", HOOKS_MAX);
    let hooks = hooks
        .iter()
        .filter_map(|section| hook::hook(section, report, &mut taken, knows_vips.then_some(vips.as_slice())))
        .collect();
    let dns = hostname::dns(root, report);
    let acme = acme::authorities(root, report);
    let valid: Vec<_> = sections
        .iter()
        .chain(&sites)
        .zip(&services)
        .filter_map(|(section, it)| it.as_ref().map(|_| section))
        .collect();
    let services = services.into_iter().flatten().collect();
    let mut cluster = ClusterConfig { vips, services, acls, dns, hooks, acme, page: None };
    cluster.page = page::page(root, report, &cluster, (&named, &listeners));
    inline_acl::add_lists(&mut cluster);
    http3::enable(&mut cluster.services, &valid, &listeners, report);
    site::refuse_closed_ports(&cluster.services, &valid, report);
    spread::refuse_unfit_services(&cluster, &valid, report);
    acme::assign_issuers_of_services(&mut cluster, valid, report);
    hostname::refuse_unused(&cluster, root, report);
    dsr::refuse_conflicts(&cluster, &sections, report);
    forward::refuse_contradictions(&cluster, &sections, knows_vips, report);
    cluster
}

/// Reports the limits that hold for all services together.
fn is_within_limits(root: &Section<'_>, report: &mut Report<'_>, services: &[Option<Service>]) -> bool {
    let all = || services.iter().flatten();
    let unproxied = all().filter(|service| service.data_path() != DataPath::Proxy).count();
    let limits = [
        ("services, sites and rules with `servers`", services.len(), SERVICES_MAX),
        ("servers", all().flat_map(validate::all_servers).count(), SERVERS_IN_ALL_MAX),
        ("services with kernel forwarding or `dsr`", unproxied, UNPROXIED_SERVICES_MAX),
    ];
    let exceeded = limits.into_iter().find(|(_, count, limit)| count > limit);
    if let Some((what, count, limit)) = exceeded {
        let what = format!("the file has {count} {what}, and {limit} is the limit");
        root.fault_here(report, Fault::new(what, "split them over several clusters"));
    }
    exceeded.is_none()
}
