//! The tests that fail on other nodes, and that this node repeats. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cygnet_base::coverage;

use super::{CLIENTS_MAX, probes_of};
use crate::features::probes::target::ProbeFate;
use crate::shared::view::ClusterView;
use crate::types::probes::{ClientTest, Port};

/// Whether each client's probe has passed here; `None` until it has a result.
#[derive(Debug, Default)]
pub(super) struct Retests(BTreeMap<IpAddr, Option<bool>>);

impl Retests {
    pub(super) fn update(&mut self, view: &ClusterView, port: Port) {
        let failing = view.balancers().filter_map(probes_of).flat_map(|report| &report.failures);
        let failing =
            failing.filter(|test| test.port == port && test.client.is_ipv4() == port.address.is_ipv4());
        let result = |test: &ClientTest| (test.client, self.0.get(&test.client).copied().flatten());
        self.0 = failing.take(CLIENTS_MAX).map(result).collect();
    }

    /// Another node must not yield to a pass from before the change.
    pub(super) fn on_host_changed(&mut self) {
        coverage::mark_if("probes: a firewall changes after a pass", || self.passed().next().is_some());
        self.0.clear();
    }

    pub(super) fn record(&mut self, results: &[(IpAddr, ProbeFate)]) {
        for (client, outcome) in results.iter().filter(|(_, outcome)| *outcome != ProbeFate::Lost) {
            self.0.entry(*client).and_modify(|result| *result = Some(*outcome == ProbeFate::Passed));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_untested(&self) -> bool {
        self.0.values().any(Option::is_none)
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = IpAddr> {
        self.0.keys().copied()
    }

    pub(super) fn passed(&self) -> impl Iterator<Item = IpAddr> {
        self.0.iter().filter(|(_, result)| **result == Some(true)).map(|(client, _)| *client)
    }
}
