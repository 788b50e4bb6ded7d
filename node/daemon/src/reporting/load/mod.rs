//! The load of the services on this node in the last hours. `stats` has that of the whole cluster.

mod recorder;
pub(crate) mod routes;

use std::sync::Arc;

use cygnet_base::clock::unix_ms;
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use recorder::{Recorder, STEP, Sample};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode, on_a_witness};
use crate::base::costly::aside;
use crate::features::servers::Servers;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::tasks::Tasks;
use crate::types::load::Load;

pub(crate) struct LoadHistory {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) servers: Arc<Servers>,
    pub(crate) recorder: Mutex<Recorder>,
}

impl LoadHistory {
    /// Records a point every minute. Runs until it is dropped.
    async fn record(self: Arc<Self>) {
        let mut tick = interval(STEP);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first tick fires at once, when there is nothing to record.
        tick.tick().await;
        loop {
            tick.tick().await;
            aside(|| self.with_sample(Recorder::record));
        }
    }

    /// Calls `work` with the current counters; `None` on a witness.
    fn with_sample<T>(&self, work: impl FnOnce(&mut Recorder, &Sample<'_>) -> T) -> Option<T> {
        let (stats, all_timings) = (self.servers.stats()?, self.traffic.as_ref()?.workers.timings());
        let mut recorder = self.recorder.lock();
        let sample = Sample {
            at: self.node.started.elapsed(),
            unix_ms: unix_ms(),
            stats: &stats,
            all_timings: &all_timings,
        };
        Some(work(&mut recorder, &sample))
    }

    /// The points of one service, or of all together.
    fn load(&self, service: Option<&str>) -> ApiResult<Load> {
        let load = self.with_sample(|recorder, sample| {
            let services = sample.stats.services.iter().map(|service| service.name.clone()).collect();
            Some(Load {
                node: self.node.config.name.clone(),
                services,
                points: recorder.show(service, sample)?,
            })
        });
        load.ok_or_else(on_a_witness)?.ok_or_else(|| {
            let name = cygnet_config::shortened(service.unwrap_or_default());
            ApiError::new(ErrorCode::NotFound, format!("no service {name}"), "see `cygnet status`")
        })
    }
}

pub(crate) fn start_tasks(tasks: &mut Tasks, history: Arc<LoadHistory>) {
    tasks.spawn(history.record());
}
