//! Tests what a move needs from the network: that a peer may send with a client's address, and with the virtual one. Pure.
//!
//! Some switches learn where an address is from its packets. So a client's address is used only after a neutral one has
//! failed, and the virtual address only before a planned move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::Role;

use super::core::sends_probes;
use super::target::{Probe, ProbeFate, Round, Target, Test, neutral, segment};
use crate::shared::view::ClusterView;
use crate::types::probes::Port;

const INTERVAL: Duration = Duration::from_secs(60);
/// Each probe is sent this often, so that packet loss does not look like a filter.
const COPIES: usize = 3;
const ROUND_PORTS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct MovePaths {
    targets: BTreeMap<Port, Target>,
    /// By the sending node.
    paths: BTreeMap<(u64, Port), MovePath>,
}

#[derive(Debug, Default)]
struct MovePath {
    due: Time,
    /// The neutral address has not passed, so a client's is next.
    needs_client: bool,
    tests_source: bool,
    is_filtered: bool,
    blocks_source: bool,
}

impl MovePaths {
    /// Selects one port of each virtual router and family. Moves keep only TCP connections, and a port that has
    /// clients is not closed in the network.
    pub(super) fn configure(&mut self, targets: &[Target], client_of: impl Fn(Port) -> Option<IpAddr>) {
        let mut candidates: Vec<&Target> = targets.iter().filter(|target| target.tests_moves).collect();
        candidates.sort_by_key(|it| {
            (it.port.udp, client_of(it.port).is_none(), !self.targets.contains_key(&it.port))
        });
        let mut seen = BTreeSet::new();
        candidates.retain(|target| seen.insert((target.vip.clone(), target.port.address.is_ipv4())));
        self.targets = candidates.into_iter().map(|target| (target.port, target.clone())).collect();
        self.paths.retain(|(_, port), _| self.targets.contains_key(port));
    }

    /// Makes the paths of the held addresses due, before a planned move.
    pub(super) fn retest(&mut self, view: &ClusterView) {
        for peer in view.balancers() {
            for target in self.targets.values().filter(|target| target.serves) {
                let path = self.paths.entry((peer.id, target.port)).or_default();
                (path.due, path.needs_client) = (Time::ZERO, false);
                (path.tests_source, path.blocks_source) = (target.tests_source, false);
            }
        }
    }

    /// The probes that are due. `client_of`: a client that a port has served.
    pub(super) fn plan(
        &mut self,
        now: Time,
        view: &ClusterView,
        client_of: impl Fn(Port) -> Option<IpAddr>,
    ) -> Option<Round> {
        self.paths.retain(|(sender, _), _| view.peer(*sender).is_some());
        for peer in view.balancers() {
            let report = peer.report().filter(|it| sends_probes(peer) && it.config_version == view.version);
            let mut due = Vec::new();
            for (&port, target) in &self.targets {
                let path = self.paths.entry((peer.id, port)).or_default();
                let role = report.and_then(|it| it.roles.get(&target.vip));
                if role.is_none_or(|role| *role == Role::Down) {
                    // The result stands for a node that returns, and may preempt at once.
                    path.due = now;
                    continue;
                }
                let source = match path
                    .needs_client
                    .then(|| client_of(port))
                    .flatten()
                    .filter(|it| *it != neutral(port))
                {
                    Some(client) => client,
                    None if now >= path.due => neutral(port),
                    None => continue,
                };
                let mut tests = vec![Test::Hop(None), Test::Hop(Some(source)), segment(port, source)];
                if path.tests_source && target.tests_source {
                    tests.extend([false, true].map(|is_virtual| Test::Source { is_virtual }));
                }
                due.push(tests.repeat(COPIES).into_iter().map(move |test| Probe {
                    port,
                    test,
                    needs_ingress: false,
                }));
            }
            if !due.is_empty() {
                return Some(Round {
                    sender: peer.id,
                    probes: due.into_iter().take(ROUND_PORTS).flatten().collect(),
                });
            }
        }
        None
    }

    pub(super) fn finish(&mut self, now: Time, round: &Round, outcomes: &[ProbeFate]) {
        for ((_, port), path) in self.paths.iter_mut().filter(|((sender, _), _)| *sender == round.sender) {
            let results = || round.probes.iter().zip(outcomes).filter(|(probe, _)| probe.port == *port);
            let passed = |test: Test| {
                results()
                    .filter(|(probe, outcome)| probe.test == test && **outcome == ProbeFate::Passed)
                    .count()
            };
            let Some(hop @ Test::Hop(Some(source))) =
                results().map(|(probe, _)| probe.test).find(|test| matches!(test, Test::Hop(Some(_))))
            else {
                continue;
            };
            let is_neutral = source == neutral(*port);
            let carries_clients = passed(hop) > 0 && passed(segment(*port, source)) > 0;
            path.due = now + INTERVAL;
            path.needs_client = is_neutral && !carries_clients;
            if carries_clients {
                path.is_filtered = false;
            } else if passed(Test::Hop(None)) == COPIES || !is_neutral {
                path.is_filtered = true;
            }
            if std::mem::take(&mut path.tests_source) {
                path.blocks_source =
                    [false, true].map(|is_virtual| passed(Test::Source { is_virtual })) == [COPIES, 0];
            }
        }
    }

    /// The addresses for which the network drops what a peer passes on.
    pub(super) fn filtered(&self) -> BTreeSet<String> {
        let filtered = self.paths.iter().filter(|(_, path)| path.is_filtered);
        filtered.filter_map(|((_, port), _)| Some(self.targets.get(port)?.vip.clone())).collect()
    }

    /// An address of a virtual router from which a peer may not send.
    pub(super) fn blocked_source(&self, vip: &str, peer: u64) -> Option<IpAddr> {
        let is_blocked =
            |target: &&Target| self.paths.get(&(peer, target.port)).is_some_and(|path| path.blocks_source);
        self.targets
            .values()
            .filter(|target| target.vip == vip)
            .find(is_blocked)
            .map(|target| target.port.address.ip())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use super::*;
    use crate::features::probes::target::NEUTRAL;
    use crate::shared::view::{Observation, PeerObservation, ViewTracker};
    use crate::types::probes::ProbeReport;
    use crate::types::report::NodeReport;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 10));

    /// Whether the path is filtered, and whether the virtual address is blocked, behind a switch that passes these probes.
    fn findings(passes: fn(Test) -> bool) -> (bool, bool) {
        let (roles, probes) = (
            [("www".to_owned(), Role::Standby)].into(),
            ProbeReport { sends: true, ..ProbeReport::default() },
        );
        let report = Arc::new(NodeReport { roles, probes: Some(probes), ..NodeReport::default() });
        let peers = vec![PeerObservation {
            id: 2,
            has_link: true,
            report: Some(report),
            ..PeerObservation::default()
        }];
        let view =
            ViewTracker::default().update(Time::ZERO, Observation { id: 1, peers, ..Observation::default() });
        let target = Target::new(Port { address: ([192, 0, 2, 100], 80).into(), udp: false });
        let mut paths = MovePaths::default();
        paths.configure(
            &[Target { vip: "www".into(), serves: true, tests_moves: true, tests_source: true, ..target }],
            |_| None,
        );
        paths.retest(&view);
        while let Some(round) = paths.plan(Time::ZERO, &view, |_| Some(CLIENT)) {
            let outcomes = round
                .probes
                .iter()
                .map(|it| if passes(it.test) { ProbeFate::Passed } else { ProbeFate::Lost });
            paths.finish(Time::ZERO, &round, &Vec::from_iter(outcomes));
        }
        (paths.filtered().contains("www"), paths.blocked_source("www", 2).is_some())
    }

    #[test]
    fn a_path_is_filtered_only_if_clients_do_not_pass() {
        assert_eq!(findings(|test| test != Test::Hop(Some(CLIENT))), (false, false), "it is not sent");
        assert_eq!(findings(|test| !matches!(test, Test::Hop(Some(_)))), (true, false));
        assert_eq!(findings(|test| test != Test::Hop(Some(NEUTRAL.0.into()))), (false, false));
        assert_eq!(findings(|test| test != Test::Source { is_virtual: true }), (false, true));
        assert_eq!(findings(|test| !matches!(test, Test::Segment(_))), (true, false));
        assert_eq!(findings(|_| false), (true, false));
    }
}
