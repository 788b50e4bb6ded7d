//! A failing test of a port, and how the other nodes do on it. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::Role;
use serde::{Deserialize, Serialize};

use super::probes_of;
use crate::features::probes::target::Target;
use crate::shared::view::{ClusterView, Peer};
use crate::types::probes::{ClientTest, Port, ProbeReport, Stage};

/// How long a holder's failure stands if the node, as a standby, cannot repeat that test.
const INEXACT_HOLD: Duration = Duration::from_secs(600);

/// Probes with the addresses of clients that stop on this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PathFailure {
    /// The client that the other nodes test.
    pub(super) client: IpAddr,
    pub(super) stage: Stage,
    /// A second round has failed, with all known clients.
    pub(super) is_repeated: bool,
    /// Real clients would stop there too.
    pub(super) is_certain: bool,
    /// Real clients have arrived lately.
    pub(super) has_victims: bool,
    #[serde(skip)]
    pub(super) last_victim: Time,
    /// The probes have also stopped while this node did not have the address.
    is_seen_on_standby: bool,
    /// A peer that has passed this probe after it failed here.
    pub(super) better: Option<u64>,
    /// When the probes last stopped.
    #[serde(skip)]
    since: Time,
}

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The node that has passed the failing test reports that now, and could take the clients.
    pub(super) is_better_ready: bool,
    /// That node has verified all ports that are in use here.
    pub(super) is_better_verified: bool,
    /// Another node has yet to repeat the failing test.
    pub(super) is_pending: bool,
}

impl PathFailure {
    pub(super) fn new(now: Time, client: IpAddr, stage: Stage, has_victims: bool) -> Self {
        Self {
            client,
            stage,
            is_repeated: false,
            is_certain: false,
            has_victims,
            last_victim: now,
            is_seen_on_standby: false,
            better: None,
            since: now,
        }
    }

    /// Records a further round in which all probes have stopped.
    pub(super) fn repeat(&mut self, now: Time, client: IpAddr, stage: Stage, target: &Target) {
        let stays_certain = self.is_certain && self.stage == stage;
        self.is_certain = stays_certain || !target.doubted.contains(&stage);
        self.is_seen_on_standby |= target.lacks_address();
        self.stage = stage;
        self.is_repeated = true;
        self.since = now;
        if self.better.is_none() {
            // The other nodes may have shut the earlier client out too.
            self.client = client;
        }
    }

    /// Whether a pass on a standby proves too little: the address would return, and fail again.
    pub(super) fn outlasts_pass(&self, now: Time, target: &Target) -> bool {
        // A rule before routing may apply only to local destinations.
        let is_early = target.lacks_address() && matches!(self.stage, Stage::Prerouting | Stage::Translation);
        (target.is_inexact || is_early) && !self.is_seen_on_standby && now.since(self.since) < INEXACT_HOLD
    }

    /// Looks for a peer that passes this test. `in_use`: the ports on which this node serves clients.
    pub(super) fn compare(
        &mut self,
        view: &ClusterView,
        target: &Target,
        in_use: &BTreeMap<Port, String>,
    ) -> Comparison {
        let port = target.port;
        let test = ClientTest { port, client: self.client };
        let passes = |peer: &&Peer| {
            let is_ready = |role: &Role| *role != Role::Down;
            peer.report()
                .is_some_and(|report| report.ready && report.roles.get(&target.vip).is_some_and(is_ready))
                && probes_of(peer).is_some_and(|it| it.passes.contains(&test) && !it.has_failed_takeover)
        };
        let fails_too = |id: &mut u64| {
            let report = view.peer(*id).and_then(probes_of);
            report
                .is_some_and(|it| it.has_failed_takeover || it.failures.iter().any(|test| test.port == port))
        };
        let is_verified = |peer: &Peer| {
            probes_of(peer).is_some_and(|ProbeReport { verified_ms, unverified_ports: ports, .. }| {
                verified_ms.is_some()
                    || (!ports.is_empty() && ports.iter().all(|it| !in_use.contains_key(it)))
            })
        };
        let best = view.balancers().filter(passes).min_by_key(|peer| !is_verified(peer));
        let better = best.map(|peer| peer.id);
        self.better.take_if(fails_too);
        self.better = better.or(self.better);
        let mut others = view.balancers().filter_map(probes_of).filter(|report| report.sends);
        Comparison {
            is_better_ready: better.is_some(),
            is_better_verified: best.is_some_and(is_verified),
            is_pending: others.any(|report| report.failures.iter().all(|test| test.port != port)),
        }
    }
}
