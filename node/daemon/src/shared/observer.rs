//! Feeds the view of the cluster with the state of the links, and with the reports that have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::consensus;

use crate::shared::view::{ClusterView, Observation, ViewTracker};
use crate::types::report::{NodeReport, Phase};

#[derive(Default)]
pub(crate) struct Observer {
    tracker: ViewTracker,
    /// Each node's last report as it arrived, and decoded. So it is decoded once, however many features read it.
    reports: BTreeMap<u64, (Vec<u8>, Option<Arc<NodeReport>>)>,
    /// The version that the reconciler has put into effect; `None` on a witness.
    pub(crate) running: Option<u64>,
}

impl Observer {
    /// `lost`: as for [`ViewTracker::new`].
    pub(crate) fn new(lost: BTreeSet<u64>) -> Self {
        Self { tracker: ViewTracker::new(lost), ..Self::default() }
    }

    pub(crate) fn observe(&mut self, now: Time, log: &consensus::Handle, phase: Phase) -> Arc<ClusterView> {
        let status = log.status();
        let (mut known, mut ages) = (std::mem::take(&mut self.reports), BTreeMap::new());
        for (id, bytes, age_ms) in log.reports() {
            let same = known.remove(&id).filter(|(known, _)| *known == bytes);
            let report = same.map_or_else(|| NodeReport::decode(&bytes).map(Arc::new), |(_, report)| report);
            self.reports.insert(id, (bytes, report));
            ages.insert(id, Duration::from_millis(age_ms));
        }
        let report = |id| Some((self.reports.get(&id)?.1.clone()?, *ages.get(&id)?));
        self.tracker
            .update(now, Observation { running: self.running, ..Observation::of(&status, phase, report) })
    }
}
