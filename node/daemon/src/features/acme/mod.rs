//! Certificates that the cluster orders and renews by itself (ACME, RFC 8555; docs/web/acme.md).
//!
//! ```text
//!  configuration --> wanted --+                      +--> client --> authority, DNS
//!  view, roles   --> duty ----+--> core, job --> driver
//!  replicated log <-> ledger -+    (schedule)        +--> publish --> certificates and challenges of the workers
//! ```
//!
//! Everything left of the driver is pure. Every node runs a driver and publishes the records; the holder of a
//! certificate's address also advances its renewal.
//!
//! Each order is in the log before it can yield a certificate, so the next holder continues it. Without a quorum the
//! holder keeps its writes on disk, and merges them into the log later.

mod client;
pub mod core;
mod driver;
pub mod duty;
mod job;
pub mod ledger;
mod pace;
pub mod preflight;
pub mod publish;
pub mod record;
pub(crate) mod routes;
mod schedule;
pub(crate) mod status;
pub mod step;
mod transport;
mod wanted;

use std::sync::Arc;

use cygnet_config::removal::Issuers;
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use driver::Driver;

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::tasks::Tasks;
use crate::types::acme::{AcmeCertificate, AcmeReport};

/// An operator's request for a renewal: a name, and the receiver of the result.
type Request = (String, oneshot::Sender<ApiResult<Vec<AcmeCertificate>>>);

/// The other features' handle to the [`Driver`].
pub(crate) struct Acme {
    certificates: watch::Receiver<Vec<AcmeCertificate>>,
    report: watch::Receiver<AcmeReport>,
    requests: mpsc::Sender<Request>,
}

impl Acme {
    /// The certificates of the running configuration, at most a few seconds old.
    pub(crate) fn certificates(&self) -> Vec<AcmeCertificate> {
        self.certificates.borrow().clone()
    }

    /// The services that have a valid certificate, each with its issuer.
    pub(crate) fn issuers(&self) -> Issuers {
        let certificates = self.certificates.borrow();
        let valid = certificates.iter().filter(|it| it.is_valid());
        let issued = valid.filter_map(|it| Some((&it.services, it.directory.as_ref()?)));
        issued
            .flat_map(|(services, directory)| services.iter().map(move |it| (it.clone(), directory.clone())))
            .collect()
    }

    /// Those of them that are missing, or whose renewal fails or waits.
    pub(crate) fn troubled(&self) -> Vec<AcmeCertificate> {
        self.certificates.borrow().iter().filter(|it| it.needs_attention()).cloned().collect()
    }

    /// This node's part of the report to the others, and a notification when it changes.
    pub(crate) fn report(&self) -> watch::Receiver<AcmeReport> {
        self.report.clone()
    }

    async fn renew(&self, name: String) -> ApiResult<Vec<AcmeCertificate>> {
        let busy = || ApiError::new(ErrorCode::Refused, "the node is busy, or is stopping", "try again");
        let (reply, result) = oneshot::channel();
        self.requests.try_send((name, reply)).map_err(|_| busy())?;
        result.await.map_err(|_| busy())?
    }
}

impl Lifecycle for Acme {
    const NAME: &'static str = "acme";
    type UpgradeData = ();

    fn upgrade_data(&self) {}

    /// Each write is in the log or in the file before its step runs.
    async fn close(self: Arc<Self>, _: End) {}
}

pub(crate) fn start_tasks(tasks: &mut Tasks, driver: Driver) {
    tasks.spawn(driver.run());
}
