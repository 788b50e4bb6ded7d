//! Tests the UDP ports of HTTP/3. Pure.
//!
//! Browsers fall back to TCP, so a closed port is only a note, and the core never sees it. The control of each probe is one
//! to the TCP port from the same source, so that a firewall which refuses that source altogether causes no note.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use super::core::sends_probes;
use super::target::{Access, Probe, ProbeFate, Round, Target, Test};
use crate::shared::view::ClusterView;
use crate::types::probes::{Dropped, Port};

/// The time between two tests of a port. A change of the firewall causes one at once.
const INTERVAL: Duration = Duration::from_secs(60);
/// The same after a probe that has not arrived.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const ROUND_PORTS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct QuicPorts(BTreeMap<Port, QuicPort>);

#[derive(Debug)]
struct QuicPort {
    target: Target,
    due: Time,
    dropped: Option<Dropped>,
}

impl QuicPorts {
    pub(super) fn configure(&mut self, targets: Vec<Target>) {
        let mut before = std::mem::take(&mut self.0);
        for target in targets.into_iter().filter(|target| !matches!(target.access, Access::None(_))) {
            let (due, dropped) =
                before.remove(&target.port).map(|known| (known.due, known.dropped)).unwrap_or_default();
            self.0.insert(target.port, QuicPort { target, due, dropped });
        }
    }

    pub(super) fn on_host_changed(&mut self) {
        self.0.values_mut().for_each(|port| port.due = Time::ZERO);
    }

    /// The probes that are due. `client_of`: a client that a TCP port has served.
    pub(super) fn plan(
        &self,
        now: Time,
        view: &ClusterView,
        client_of: impl Fn(Port) -> Option<IpAddr>,
    ) -> Option<Round> {
        let mut senders = view.balancers().filter(|peer| sends_probes(peer));
        let sender =
            senders.find(|peer| peer.report().is_some_and(|report| report.config_version == view.version))?;
        let due = self.0.iter().filter(|(_, port)| now >= port.due).take(ROUND_PORTS);
        let probes = due.flat_map(|(&port, _)| {
            let control = Port { udp: false, ..port };
            let test = client_of(control).map_or(Test::Peer, Test::Client);
            [control, port].map(|port| Probe { port, test, needs_ingress: false })
        });
        Some(Round { sender: sender.id, probes: probes.collect() }).filter(|round| !round.probes.is_empty())
    }

    pub(super) fn finish(&mut self, now: Time, round: &Round, outcomes: &[ProbeFate]) {
        for (probes, outcomes) in round.probes.chunks_exact(2).zip(outcomes.chunks_exact(2)) {
            let Some(QuicPort { target, due, dropped }) = self.0.get_mut(&probes[1].port) else { continue };
            *due = now + if outcomes.contains(&ProbeFate::Lost) { RETRY_INTERVAL } else { INTERVAL };
            *dropped = match (outcomes[0], outcomes[1]) {
                (ProbeFate::Passed, ProbeFate::Stopped(stage)) if !target.doubted.contains(&stage) => {
                    let tunnel = target.access == Access::Tunnel;
                    Some(Dropped { vip: target.vip.clone(), port: target.port, stage, tunnel })
                }
                (ProbeFate::Lost, ProbeFate::Stopped(_)) | (_, ProbeFate::Lost) => dropped.take(),
                _ => None,
            };
        }
    }

    /// The first port that is closed.
    pub(super) fn closed(&self) -> Option<Dropped> {
        self.0.values().find_map(|port| port.dropped.clone())
    }
}
