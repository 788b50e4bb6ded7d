//! Keeps what the services had to do in the last hours, and tells the API.

pub mod recorder;

use std::sync::{Arc, Mutex, PoisonError};

use cygnet_ha::clock::unix_ms;
use tokio::time::{MissedTickBehavior, interval};

use crate::api::types::{ApiError, ErrorCode};
use crate::run::node::Node;
use recorder::{Load, LoadQuery, Moment, Recorder, STEP};

#[derive(Debug, Default)]
pub(crate) struct LoadState(Mutex<Recorder>);

/// Makes a point a minute. Runs until it is dropped.
pub(crate) async fn record(node: Arc<Node>) {
    let mut tick = interval(STEP);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first tick comes at once, and there is nothing yet.
    tick.tick().await;
    loop {
        tick.tick().await;
        at_this_moment(&node, Recorder::record);
    }
}

/// `None`: a witness has no traffic.
fn at_this_moment<T>(node: &Node, work: impl FnOnce(&mut Recorder, &Moment<'_>) -> T) -> Option<T> {
    let (stats, courses) = (node.stats()?, node.traffic.as_ref()?.workers.courses());
    // A point that a panic has left half made is wrong for a minute at most.
    let mut recorder = node.load.0.lock().unwrap_or_else(PoisonError::into_inner);
    let moment = Moment { at: node.started.elapsed(), unix_ms: unix_ms(), stats: &stats, courses: &courses };
    Some(work(&mut recorder, &moment))
}

pub(crate) fn answer(node: &Node, query: &LoadQuery) -> Result<Load, ApiError> {
    let service = query.service.as_deref();
    let shown = at_this_moment(node, |recorder, moment| {
        let services = moment.stats.services.iter().map(|service| service.name.clone()).collect();
        Some(Load { node: node.config.name.clone(), services, points: recorder.show(service, moment)? })
    });
    let missing = || {
        let named = cygnet_config::shortened(service.unwrap_or_default());
        ApiError::new(ErrorCode::NotFound, format!("no service {named}"), "see `cygnet status`")
    };
    shown.ok_or_else(crate::run::api::on_a_witness)?.ok_or_else(missing)
}
