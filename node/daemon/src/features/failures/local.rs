//! Collects one node's facts about the clients of a query.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::clock::unix_ms;
use cygnet_base::time::{Time, milliseconds};
use cygnet_traffic::clients::{ClientTable, Remembered};
use cygnet_traffic::failures::{self, FailureFilter, LISTED_MAX};
use cygnet_traffic::plan::{Plan, Restraint, ServicePlan};
use ipnet::IpNet;

use super::{Failures, sort_and_cut};
use crate::base::api::ApiResult;
use crate::base::costly::aside;
use crate::shared::context::Traffic;
use crate::types::bans::BanTarget;
use crate::types::connections::{Gap, SilentNode};
use crate::types::failures::{ClientReport, FailuresQuery, NodeCoverage, NodeFailure, StickyClient};

impl Failures {
    /// The part of this node, with its old processes. That of a witness is empty.
    ///
    /// # Errors
    /// The client is no address or network.
    pub(crate) async fn here(&self, query: &FailuresQuery) -> ApiResult<ClientReport> {
        let target = query.client.as_deref().map(BanTarget::parse).transpose()?;
        let mut report = ClientReport::default();
        let Some(traffic) = &self.traffic else { return Ok(report) };
        let node = &self.node.config.name;
        let plan = traffic.workers.plan();
        let filter = filter_of(query, target, &plan);

        let own_filter = filter.clone();
        let (own, (mut found, missing)) = tokio::join!(
            Traffic::blocking(Some(traffic), move |traffic| traffic.workers.failures(&own_filter)),
            self.old.failures(&filter)
        );
        let (own, is_complete) = own.unwrap_or_default();
        found.extend(own);
        if !is_complete {
            let why = "a worker does not respond".to_owned();
            report.silent.push(SilentNode { node: node.clone(), gap: Gap::Node, why });
        }
        for (pid, why) in missing {
            report.silent.push(SilentNode { node: node.clone(), gap: Gap::OldProcess(pid), why });
        }
        let merged = failures::merge(found).into_iter();
        report.failures = merged.map(|failure| NodeFailure { node: node.clone(), failure }).collect();
        let for_ms = milliseconds(traffic.workers.now().since(Time::ZERO));
        report.nodes.push(NodeCoverage { node: node.clone(), for_ms });

        if let Some(target) = target {
            let is_meant = |it: &&ServicePlan| query.service.as_ref().is_none_or(|name| **name == *it.name);
            let services: Vec<&ServicePlan> =
                plan.services.iter().map(Arc::as_ref).filter(is_meant).collect();
            aside(|| add_state(&mut report, target, &services, traffic));
        }
        sort_and_cut(&mut report);
        Ok(report)
    }
}

/// A client that is refused before it names a site may have meant any site of that address.
fn filter_of(query: &FailuresQuery, target: Option<BanTarget>, plan: &Plan) -> FailureFilter {
    let service = query.service.as_deref().and_then(|name| plan.service(name));
    let site = service.filter(|service| target.is_some() && service.settings.site.is_some());
    FailureFilter {
        client: target.map(|target| target.widened),
        service: query.service.clone(),
        listen: site.iter().flat_map(|site| site.settings.listeners()).map(ToString::to_string).collect(),
    }
}

/// Adds the restraints and the sticky servers.
fn add_state(report: &mut ClientReport, target: BanTarget, services: &[&ServicePlan], traffic: &Traffic) {
    let address = Some(target.named.addr()).filter(|address| IpNet::from(*address) == target.named);
    let failed = report.failures.iter().filter_map(|it| it.failure.client).take(LISTED_MAX);
    let addresses: BTreeSet<IpAddr> = address.map_or_else(|| failed.collect(), |address| [address].into());
    for service in services {
        report.restraints.extend(Restraint::of_list(service, addresses.iter().copied()));
        report.restraints.extend(Restraint::of_rates(service, target.named, traffic.workers.now()));
        if report.restraints.len() > LISTED_MAX {
            break;
        }
    }
    let unix = u32::try_from(unix_ms() / 1000).unwrap_or(u32::MAX);
    report.sticky = match address {
        Some(address) => {
            services.iter().filter_map(|it| sticky_of(address, it, &traffic.clients, unix)).collect()
        }
        None => sticky_within(target.named, services, &traffic.clients, unix),
    };
}

fn sticky_of(client: IpAddr, service: &ServicePlan, table: &ClientTable, unix: u32) -> Option<StickyClient> {
    let keep = service.sticky?.keep;
    let Remembered { server, .. } = table.lookup(service.id, client).filter(|it| it.is_fresh(unix, keep))?;
    let server = service.servers[service.position(server)?].name.to_string();
    Some(StickyClient { client, service: service.name.to_string(), server })
}

/// Reads the whole table.
fn sticky_within(
    network: IpNet,
    services: &[&ServicePlan],
    table: &ClientTable,
    unix: u32,
) -> Vec<StickyClient> {
    let mut found = Vec::new();
    table.for_each(|entry| {
        if found.len() <= LISTED_MAX
            && network.contains(&entry.client)
            && let Some(service) = services.iter().find(|service| service.name == entry.service)
        {
            found.extend(sticky_of(entry.client, service, table, unix));
        }
    });
    found
}
