//! Tries a change on the recent clients, and finds out whether it would refuse many of them for their address.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, Service};
use cygnet_config::shared_files::with_copies;
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::health::site_test::shuts_out;
use cygnet_traffic::plan::{Admin, Plan, Registry, SourceAddress};

use super::change::Change;
use super::shared_files::copies;
use super::{ConfigManager, guard};
use crate::shared::context::Traffic;
use crate::types::attachments::Attachments;

/// Blocks on the files of the new rules. A file that cannot be used gives no finding here, because the checks refuse it.
pub(super) fn findings(manager: &ConfigManager, Change { old, new, config, .. }: &Change) -> Vec<Finding> {
    let Some(traffic) = &manager.traffic else { return Vec::new() };
    let clients = manager.verdicts.recent_clients();
    let before = old.services_by_name();
    let is_changed = |service: &Service| {
        old.acls != new.acls || before.get(service.name.as_str()).is_some_and(|former| *former != service)
    };
    let changed: HashSet<&str> =
        new.services.iter().filter(|it| is_changed(it)).map(|it| it.name.as_str()).collect();
    let is_tried = |service: &&Service| {
        clients.has(&service.name)
            && (changed.contains(service.name.as_str())
                || service.targets().any(|name| changed.contains(name)))
    };
    let tried: Vec<&Service> = new.services.iter().filter(is_tried).collect();
    if tried.is_empty() {
        return Vec::new();
    }
    let Some(next) = plan_of(manager, traffic, new, &tried, &config.files) else { return Vec::new() };
    let current = traffic.workers.plan();
    let lockouts = clients.lockouts(|name, client| {
        let Some((now, then)) = current.service(name).zip(next.service(name)) else { return false };
        let is_https = now.tls.is_some();
        shuts_out(then, client, is_https) && !shuts_out(now, client, is_https)
    });
    lockouts.into_iter().map(|what| Finding::general(Cause::ShutsOutClients, what, "")).collect()
}

/// A plan of some services of `new`, and of those that they lead to. It loads no certificate.
fn plan_of(
    manager: &ConfigManager,
    traffic: &Traffic,
    new: &ClusterConfig,
    services: &[&Service],
    sent: &Attachments,
) -> Option<Plan> {
    let by_name = new.services_by_name();
    let mut names: BTreeSet<&str> = BTreeSet::new();
    let mut pending: Vec<&Service> = services.to_vec();
    while let Some(service) = pending.pop() {
        if names.insert(&service.name) {
            pending.extend(service.targets().filter_map(|name| by_name.get(name).copied()));
        }
    }
    let needed = new.services.iter().filter(|service| names.contains(service.name.as_str()));
    let part = ClusterConfig {
        services: needed.map(|service| Service { tls: None, ..service.clone() }).collect(),
        acls: new.acls.clone(),
        ..ClusterConfig::default()
    };
    let node = &manager.node.config;
    if !guard::own_files(node, &part).is_empty() {
        return None;
    }
    copies::write(&node.state_dir, &part, &manager.file_contents(new, sent).ok()?).ok()?;
    let registry = Registry::new(1);
    registry.use_countries(traffic.registry.countries());
    let part = with_copies(Arc::new(part), &node.state_dir);
    Some(registry.plan(&part, &ClientTable::new(1), &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Kernel)))
}
