//! State about clients that the nodes share: sticky sessions, and connection rates.

pub(crate) mod expiry;
pub(crate) mod rates;
mod remote_counts;
pub(crate) mod routes;
pub(crate) mod sticky;

use std::sync::Arc;

use crate::shared::context::Traffic;
use crate::shared::tasks::Tasks;

pub(crate) fn start_tasks(tasks: &mut Tasks, traffic: &Arc<Traffic>, rates: Arc<rates::SharedRates>) {
    tasks.spawn(rates::count_remote_clients(tasks.node(), traffic.clone(), rates));
    tasks.spawn(expiry::remove_expired(tasks.node(), traffic.clone()));
    tasks.spawn(sticky::share_clients(traffic.clients.clone(), tasks.node().log.clone()));
}
