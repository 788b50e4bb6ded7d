//! TLS certificates of the services: their storage in the cluster, reloading, expiry warnings, and their effect on clients.

pub(crate) mod expiry;
pub(crate) mod flaws;
pub(crate) mod lifecycle;
pub(crate) mod local;
pub(crate) mod page;
pub(crate) mod reload;
pub(crate) mod routes;
pub(crate) mod status;
pub(crate) mod store;

use std::sync::Arc;

use cygnet_traffic::tls::KeptCertificates;

use crate::features::local_files::LocalFiles;
use crate::shared::context::Traffic;
use crate::shared::tasks::Tasks;

pub(crate) fn start_tasks(
    tasks: &mut Tasks,
    traffic: Arc<Traffic>,
    kept: Arc<KeptCertificates>,
    expiry: Arc<expiry::ExpiryMonitor>,
    local_files: Arc<LocalFiles>,
) {
    tasks.spawn(reload::watch(tasks.node(), traffic, kept, expiry, local_files));
}
