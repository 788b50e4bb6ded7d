//! Saves and restores the state of the servers.

use std::sync::Arc;
use std::time::Instant;

use cygnet_config::model::NodeConfig;

use super::Monitor;
use super::saved::{FILE, Saved, UpgradeData};
use crate::shared::lifecycle::{End, Inherited, Lifecycle};
use crate::shared::state_files::StateFiles;

impl Monitor {
    /// `started`: the origin of the node's clock.
    pub(crate) fn restore(
        config: &NodeConfig,
        started: Instant,
        files: &StateFiles,
        inherited: &Inherited,
    ) -> Self {
        let holds = inherited.held.as_ref().is_some_and(|held| !held.is_empty());
        let upgrade_data = inherited.of::<Self>().map(|upgrade_data| UpgradeData { holds, ..upgrade_data });
        Self::new(config, started, Saved { stored: files.read_json(FILE), upgrade_data })
    }
}

impl Lifecycle for Monitor {
    const NAME: &'static str = "health";
    type UpgradeData = UpgradeData;

    fn upgrade_data(&self) -> UpgradeData {
        self.core.lock().upgrade_data(self.now())
    }

    /// The claims are stored at each change.
    async fn close(self: Arc<Self>, _: End) {}
}
