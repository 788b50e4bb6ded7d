//! Finds another node that keeps disappearing, each time too briefly to count as lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Fault;
use cygnet_base::time::Time;

use crate::shared::context::NodeContext;
use crate::shared::view::{ClusterView, Presence};

const UNSTEADY: Fault = Fault::alert(
    "node",
    "another node keeps disappearing",
    "see `journalctl -u cygnet` there; if it does not crash, check the link between the nodes",
);

/// This number of absences within the window is a fault, until the node has stayed for [`STEADY_AFTER`].
const ABSENCES_MIN: usize = 3;
const WINDOW: Duration = Duration::from_secs(60);
const STEADY_AFTER: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(1);

/// The times at which each node has returned from an absence that it had not announced.
#[derive(Default)]
struct Returns(BTreeMap<u64, PeerReturns>);

#[derive(Default)]
struct PeerReturns {
    /// The absences that are accounted for.
    absences: u64,
    times: Vec<Time>,
}

impl Returns {
    /// Returns the name of a node that keeps disappearing.
    fn update<'v>(&mut self, now: Time, view: &'v ClusterView) -> Option<&'v str> {
        self.0.retain(|id, _| view.peer(*id).is_some());
        let mut unsteady = None;
        for peer in &view.peers {
            let known = self.0.entry(peer.id).or_default();
            known.times.retain(|time| now.since(*time) < WINDOW);
            if peer.presence == Presence::Connected && peer.absences > known.absences {
                known.absences = peer.absences;
                known.times.push(now);
            }
            // A longer absence is `node-lost`.
            if peer.presence == Presence::Lost {
                known.absences = peer.absences;
                known.times.clear();
            }
            let is_recent = known.times.last().is_some_and(|last| now.since(*last) < STEADY_AFTER);
            if known.times.len() >= ABSENCES_MIN && is_recent {
                unsteady = Some(peer.name.as_str());
            }
        }
        unsteady
    }
}

/// Runs until it is dropped.
pub(super) async fn run(node: Arc<NodeContext>) {
    let mut returns = Returns::default();
    loop {
        let view = node.view();
        let why = returns
            .update(node.now(), &view)
            .map(|name| format!("{name} has been gone {ABSENCES_MIN} times within a minute"));
        node.events.set_fault(&UNSTEADY, why);
        node.beat.sleep(if view.peers.is_empty() { STEADY_AFTER } else { INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::view::{Observation, PeerObservation, ViewTracker};
    use crate::types::report::{NodeReport, Phase};

    /// The seconds with the fault, if lb2 is gone in each fourth of the first 16 s, after a report with this phase.
    fn faulty_seconds(phase: Phase) -> Vec<u64> {
        let (mut tracker, mut returns) = (ViewTracker::default(), Returns::default());
        let is_faulty = |second: &u64| {
            let is_gone = *second < 16 && second % 4 == 3;
            let report =
                NodeReport { phase: if is_gone { phase } else { Phase::Running }, ..NodeReport::default() };
            let report = Some(Arc::new(report));
            let peers =
                vec![PeerObservation { id: 2, has_link: !is_gone, report, ..PeerObservation::default() }];
            let now = Time::ZERO + Duration::from_secs(*second);
            returns
                .update(now, &tracker.update(now, Observation { peers, ..Observation::default() }))
                .is_some()
        };
        (0..60).filter(is_faulty).collect()
    }

    #[test]
    fn a_crash_loop_is_a_fault_until_the_node_stays_but_planned_restarts_are_none() {
        assert_eq!(faulty_seconds(Phase::Running), Vec::from_iter(12..26));
        assert_eq!(faulty_seconds(Phase::Stopping), [0; 0]);
        assert_eq!(faulty_seconds(Phase::Upgrading), [0; 0]);
    }
}
