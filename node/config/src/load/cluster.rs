//! Reads the tables of a cluster file in their order, and validates them against each other.

use std::collections::HashMap;

use super::rule_servers;
use crate::document::locate::{FileKind, is_node_file};
use crate::document::section::{Section, UniqueValues, document};
use crate::keys::TABLES;
use crate::limits::{
    ACLS_MAX, HOOKS_MAX, SERVERS_IN_ALL_MAX, SERVICES_MAX, UNPROXIED_SERVICES_MAX, VIPS_MAX,
};
use crate::model::{ClusterConfig, DataPath, NodeConfig, Service, Vip};
use crate::parse::defaults::Defaults;
use crate::parse::listeners::Listeners;
use crate::parse::references::References;
use crate::parse::vip::vip;
use crate::parse::{acl, acme, hook, hostname, http3, page, service, site};
use crate::text::bounded;
use crate::text::problem::{Fault, Problem, Report};
use crate::validate::combined::obstacles;
use crate::validate::{self, dns, dsr, forward, rules, sites, spread, sync_group};
use crate::values::inline_acl;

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
            generated.extend(rule_servers::generate((section, parent), report, &mut taken, &defaults));
        }
    }
    // These have no tables, so they come last.
    services.extend(generated.into_iter().map(Some));
    let named = References::new(root, &sections, &sites).with_counted(services.iter().flatten());
    validate::service::check_default_acls(&defaults, report, &named);
    let valid: HashMap<&str, &Service> = services.iter().flatten().map(|it| (&*it.name, it)).collect();
    let is_within_limits = is_within_limits(root, report, &services);
    let hops = validate::hops::Hops::new(&valid);
    let mut ports = sites::SharedPorts::default();
    let mut counters = validate::rate_counters::RateCounters::default();
    for (section, service) in sections.iter().chain(&sites).zip(&services) {
        // A remedy for an unknown name compares it with all others.
        if report.is_full() || !is_within_limits {
            return ClusterConfig::default();
        }
        validate::service::check(section, service.as_ref(), report, &named, (&listeners, &hops));
        let Some(service) = service else { continue };
        rules::check_rules(section, service, report, (&named, &valid));
        rules::check_policies(section, service, report, &named, &valid);
        validate::scripts::refuse_contradictions(section, service, report, &valid);
        ports.add(section, service, report);
        counters.add(section, service, report);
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
    sites::refuse_closed_ports(&cluster.services, &valid, report);
    spread::refuse_unfit_services(&cluster, &valid, report);
    acme::assign_issuers_of_services(&mut cluster, valid, report);
    dns::refuse_unused(&cluster, root, report);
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
        ("servers", all().flat_map(Service::all_servers).count(), SERVERS_IN_ALL_MAX),
        ("services with kernel forwarding or `dsr`", unproxied, UNPROXIED_SERVICES_MAX),
    ];
    let exceeded = limits.into_iter().find(|(_, count, limit)| count > limit);
    if let Some((what, count, limit)) = exceeded {
        let what = format!("the file has {count} {what}, and {limit} is the limit");
        root.fault_here(report, Fault::new(what, "split them over several clusters"));
    }
    exceeded.is_none()
}

/// Parses a cluster file, and checks that this node can run it. Every node does this before a change is committed.
///
/// # Errors
/// Every problem found, in the order of the text where it has a line.
pub fn parse_cluster_for(node: &NodeConfig, text: &str, file: &str) -> Result<ClusterConfig, Vec<Problem>> {
    let cluster = parse_cluster(text, file)?;
    let problems = obstacles(node, &cluster, text, file);
    if problems.is_empty() { Ok(cluster) } else { Err(problems) }
}
