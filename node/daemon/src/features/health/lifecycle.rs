//! Saves and restores the state of the servers.

use std::sync::Arc;
use std::time::Instant;

use cygnet_config::model::NodeConfig;

use super::Monitor;
use super::saved::{FILE, HandOver, Saved};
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
        let hand_over = inherited.of::<Self>().map(|hand_over| HandOver { holds, ..hand_over });
        Self::new(config, started, Saved { stored: files.read_json(FILE), hand_over })
    }
}

impl Lifecycle for Monitor {
    const NAME: &'static str = "health";
    type HandOver = HandOver;

    fn hand_over(&self) -> HandOver {
        self.core().hand_over(self.now())
    }

    /// The claims are stored at each change.
    async fn close(self: Arc<Self>, _: End) {}
}
