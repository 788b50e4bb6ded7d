//! This node as a member of the cluster: its identity, the other members, and its replica of the shared state.

pub(crate) mod catch_up;
pub mod fitness;
pub(crate) mod former;
pub(crate) mod identity;
pub(crate) mod membership;
pub(crate) mod routes;
pub(crate) mod status;

use tokio::sync::watch;

use crate::shared::tasks::Tasks;

pub(crate) fn start_tasks(tasks: &mut Tasks, caught_up: watch::Sender<bool>) {
    tasks.spawn(former::run(tasks.node()));
    tasks.spawn(catch_up::wait(tasks.node(), caught_up));
}
