//! Counts the connections of draining nodes, which the limits of the serving ones must leave room for.

use std::collections::BTreeMap;

use cygnet_ha::spread::SpreadRole;
use cygnet_ha::vip::VipView;
use cygnet_traffic::plan::{Plan, ServerPlan, ServicePlan};

use crate::types::traffic_report::{DRAINING_REPORTED, ServerCounts, TrafficReport};

/// This node's connections for its report: none while it has a share, or no spread address.
pub(crate) fn own_draining(plan: &Plan, views: &[VipView]) -> ServerCounts {
    let roles = views.iter().filter_map(|view| view.spread.as_ref().filter(|it| it.hash.is_some())?.here());
    let mut counts = ServerCounts::new();
    if roles.map(|here| here.role).min().is_none_or(|role| role == SpreadRole::Serving) {
        return counts;
    }
    let is_limited = |(service, server): &(&ServicePlan, &ServerPlan)| {
        service.settings.max > 0 || server.settings.max > 0 || server.settings.hard > 0
    };
    let servers = plan.services.iter().flat_map(|it| it.servers.iter().map(move |server| (&**it, server)));
    let used =
        servers.filter(is_limited).map(|(service, server)| (service, server, server.state.connections()));
    for (service, server, count) in used.filter(|(.., count)| *count > 0).take(DRAINING_REPORTED) {
        counts.entry(service.name.to_string()).or_default().insert(server.name.to_string(), count);
    }
    counts
}

/// The connections of all draining nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Draining(ServerCounts);

impl Draining {
    pub(crate) fn of<'r>(reports: impl Iterator<Item = &'r TrafficReport>) -> Self {
        let mut sums = ServerCounts::new();
        for (service, servers) in reports.flat_map(|report| &report.draining) {
            for (server, count) in servers {
                let sum = sums.entry(service.clone()).or_default().entry(server.clone()).or_default();
                *sum = sum.saturating_add(*count);
            }
        }
        Self(sums)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Those to one server of a service, or to all.
    pub(crate) fn count(&self, service: &str, server: Option<&str>) -> u32 {
        let servers = self.0.get(service).into_iter().flat_map(BTreeMap::iter);
        let counts = servers.filter(|(name, _)| server.is_none_or(|server| server == *name));
        counts.fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }
}
