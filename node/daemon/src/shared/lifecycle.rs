//! The one way in which a feature ends with its process, and continues in the next one.
//!
//! ```text
//! stop:     addresses leave --> finish --> tasks end --> close(Stop)
//! upgrade:  not is_busy --> upgrade_data --> the new process starts with it --> tasks end --> close(Retire) --> it is in charge
//! ```
//! State that must outlast a crash is in a file (`state_files`), the log or the kernel. The hand-over has what the new process needs
//! before it is in charge, or what would be outdated after a restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::time::timeout;

/// The time limit of [`Lifecycle::finish`].
pub(crate) const FINISH_TIMEOUT: Duration = Duration::from_secs(11);
/// The time limit of [`Lifecycle::close`].
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The feature whose fields lie directly in the message `go`. That place is fixed on the wire.
const UNNESTED: &str = "health";

/// How a process ends in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The node stops. Its addresses have left, and its log is still open.
    Stop,
    /// A new process has taken over. It is in charge once all features have closed.
    Retire,
    /// This is the new process of an upgrade that has failed. The files belong to the old one.
    Withdraw,
}

/// A feature with state. It restores that state from its files, and from [`Inherited::of`].
pub(crate) trait Lifecycle: Send + Sync + 'static {
    /// The key of the hand-over. Other versions rely on it.
    const NAME: &'static str;

    /// The state for the new process of an upgrade. The default stands in if it is missing or cannot be read.
    type UpgradeData: Serialize + DeserializeOwned + Default;

    /// Whether an upgrade has to wait. Must not last.
    fn is_busy(&self) -> bool {
        false
    }

    /// Completes the pending work of a node that stops. Its addresses have left, and its tasks still run.
    fn finish(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called just before the log closes for the new process. The upgrade may still fail.
    fn upgrade_data(&self) -> Self::UpgradeData;

    /// Saves the files, after the tasks have ended.
    fn close(self: Arc<Self>, end: End) -> impl Future<Output = ()> + Send;
}

/// The hand-overs of all features, as they are sent.
pub type FeatureData = Map<String, Value>;

/// The state that the old process of an upgrade has left; empty at a normal start.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    /// The virtual routers whose addresses the old process holds; `None` if there is no old process.
    pub(crate) held: Option<BTreeSet<String>>,
    pub(crate) features: FeatureData,
}

impl Inherited {
    pub(crate) fn is_upgrade(&self) -> bool {
        self.held.is_some()
    }

    /// The hand-over of a feature; `None` at a normal start.
    pub(crate) fn of<F: Lifecycle>(&self) -> Option<F::UpgradeData> {
        self.held.as_ref()?;
        let sent = match F::NAME {
            UNNESTED => Some(Value::Object(self.features.clone())),
            name => self.features.get(name).cloned(),
        };
        let state = sent.map(serde_json::from_value).transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the old process's state of {}, which begins anew", F::NAME);
            None
        });
        Some(state.unwrap_or_default())
    }
}

/// [`Lifecycle`] without its types, so that one list can hold all features.
trait AnyFeature: Send + Sync {
    fn name(&self) -> &'static str;
    fn delays_upgrade(&self) -> bool;
    fn encode(&self) -> serde_json::Result<Value>;
    fn finishing(&self) -> BoxFuture<'_, ()>;
    fn closing(self: Arc<Self>, end: End) -> BoxFuture<'static, ()>;
}

impl<F: Lifecycle> AnyFeature for F {
    fn name(&self) -> &'static str {
        F::NAME
    }

    fn delays_upgrade(&self) -> bool {
        self.is_busy()
    }

    fn encode(&self) -> serde_json::Result<Value> {
        serde_json::to_value(self.upgrade_data())
    }

    fn finishing(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.finish())
    }

    fn closing(self: Arc<Self>, end: End) -> BoxFuture<'static, ()> {
        Box::pin(self.close(end))
    }
}

/// All features with state. They take each step at the same time, so none can depend on another's order.
#[derive(Default)]
pub(crate) struct Features(Vec<Arc<dyn AnyFeature>>);

impl Features {
    pub(crate) fn with(mut self, feature: &Arc<impl Lifecycle>) -> Self {
        self.0.push(feature.clone());
        self
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.0.iter().any(|feature| feature.delays_upgrade())
    }

    pub(crate) fn upgrade_data(&self) -> serde_json::Result<FeatureData> {
        let mut all = FeatureData::new();
        for feature in &self.0 {
            match (feature.name(), feature.encode()?) {
                (_, Value::Null) => {}
                (UNNESTED, Value::Object(fields)) => all.extend(fields),
                (name, state) => drop(all.insert(name.to_owned(), state)),
            }
        }
        Ok(all)
    }

    pub(crate) async fn finish(&self) {
        join_all(self.0.iter().map(|it| within(FINISH_TIMEOUT, it.name(), it.finishing()))).await;
    }

    pub(crate) async fn close(&self, end: End) {
        join_all(self.0.iter().map(|it| within(CLOSE_TIMEOUT, it.name(), it.clone().closing(end)))).await;
    }
}

async fn within(limit: Duration, feature: &str, step: BoxFuture<'_, ()>) {
    if timeout(limit, step).await.is_err() {
        tracing::warn!("{feature}: not ended within {limit:?}; the next process may lack the latest state");
    }
}
