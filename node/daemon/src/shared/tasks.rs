//! The tasks of a node. Each feature adds its own in its `start_tasks`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::task::JoinSet;

use crate::shared::context::NodeContext;

/// No task may end by itself: the node takes that for a fault, and stops.
pub(crate) struct Tasks {
    node: Arc<NodeContext>,
    running: JoinSet<()>,
}

impl Tasks {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        Self { node, running: JoinSet::new() }
    }

    pub(crate) fn node(&self) -> Arc<NodeContext> {
        Arc::clone(&self.node)
    }

    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        // With one type for all tasks, tokio's code for them is compiled once.
        let task: BoxFuture<'static, ()> = Box::pin(task);
        self.running.spawn(task);
    }

    /// Spawns a task that only one process of the node may run. It waits until an upgrade has ended.
    pub(crate) fn spawn_in_charge(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let node = self.node();
        self.spawn(async move {
            node.in_charge().await;
            task.await;
        });
    }

    pub(crate) fn into_set(self) -> JoinSet<()> {
        self.running
    }
}
