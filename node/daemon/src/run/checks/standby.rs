//! Tells the scheduler of the checks what the other nodes say, so that a standby can leave most of the asking to the active node.

use std::collections::HashSet;

use cygnet_config::model::ClusterConfig;
use cygnet_ha::consensus::MemberStatus;
use cygnet_traffic::health::Heard;

use super::{Checked, Driver, Key};
use crate::control::health::HealthReport;
use crate::control::status::ability::vips_of;
use crate::run::connections::has_old_sessions;
use crate::run::facts;
use crate::run::traffic_sync::holds;

/// After this time without a word a node is not heard any more. Nodes speak ten times a second.
const SILENT_MS: u64 = 1000;
/// A report of this age is not relied on. Nodes send two a second.
const STALE_MS: u64 = 1500;

/// The names of the services whose clients come to a virtual address.
pub(super) fn behind_vips(cluster: &ClusterConfig) -> HashSet<String> {
    let checked = cluster.services.iter().filter(|service| service.check.is_some());
    checked
        .filter(|service| !vips_of(cluster, service).is_empty())
        .map(|service| service.name.clone())
        .collect()
}

impl Driver {
    /// A node that hears no other one may be cut off from its servers too, and then has to know it soon.
    pub(super) fn listen(&self) {
        let status = self.node.log.status();
        let mut others = status.members.iter().filter(|member| member.id != status.id).peekable();
        let is_silent = |member: &MemberStatus| member.last_heard_ms.is_none_or(|ms| ms > SILENT_MS);
        let alone = others.peek().is_some() && others.all(is_silent);
        let health = &self.node.health;
        health.checks().set_alone(health.now(), alone);
    }

    /// Whether this node holds a virtual address.
    pub(super) fn is_active(&self) -> bool {
        self.node.vips.as_ref().is_some_and(|vips| holds(vips.views().borrow().iter().map(|view| &view.role)))
    }

    pub(super) fn follow(&mut self) {
        let stands_by = !self.behind_vips.is_empty() && !self.is_active();
        let others = if stands_by { facts::others(&self.node) } else { Vec::new() };
        let active =
            others.iter().find(|(_, age_ms, report)| *age_ms < STALE_MS && holds(report.roles.values()));
        let report = active.and_then(|(.., report)| report.health.as_ref());
        let is_shared = |key: &Key| {
            let can_rest = |checked: &Checked| {
                checked.can_rest() && !has_old_sessions(&self.node, &key.0, &key.1, &checked.address)
            };
            self.behind_vips.contains(&*key.0) && self.servers.get(key).is_some_and(can_rest)
        };
        let says =
            |key: &Key| report.filter(|_| is_shared(key)).map_or(Heard::Nothing, |report| heard(report, key));
        let flips = self.node.health.checks().follow(self.node.health.now(), says);
        for (key, flip) in flips {
            self.flipped(&key, &flip);
        }
    }
}

impl Checked {
    /// Whether its address means the same server on all nodes, and no client of this node depends on it.
    fn can_rest(&self) -> bool {
        self.address.inet().is_some_and(|address| !address.ip().is_loopback())
            && self.state.upgrade().is_some_and(|state| state.connections() == 0)
    }
}

fn heard(report: &HealthReport, (service, server): &Key) -> Heard {
    let is_it = |(of, name): &(String, String)| **of == **service && **name == **server;
    match (report.says(service, server), report.wavering.as_ref().map(|all| all.iter().any(is_it))) {
        (_, Some(true)) => Heard::Wavering,
        (Some(true), Some(false)) => Heard::Up,
        (Some(false), Some(false)) => Heard::Down,
        (None, _) | (_, None) => Heard::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_does_not_report_its_doubts_is_not_relied_on() {
        let all = |text| {
            let report: HealthReport = serde_json::from_str(text).unwrap();
            ["s1", "s2", "s3"].map(|server| heard(&report, &("web".into(), server.into())))
        };
        assert_eq!(all(r#"{"down":{"web":["s1"]},"cut":false}"#), [Heard::Nothing; 3]);
        let told = all(r#"{"down":{"web":["s1"]},"wavering":[["web","s2"]]}"#);
        assert_eq!(told, [Heard::Down, Heard::Wavering, Heard::Up]);
    }
}
