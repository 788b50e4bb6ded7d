//! Monitors links and addresses: sends a snapshot, one at a time, after each change. Runs on the kernel thread
//! ([`super::kernel`]), and leaves routes out, so that a large routing table delays no advert.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_netlink::network::kernel::{Changes, Kernel, Snapshot};
use tokio::sync::{Notify, mpsc};

/// Maximum time between two snapshots, in case a change went unnoticed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum time between two snapshots, which bounds the cost on a host whose routes change constantly.
const SNAPSHOT_SPACING: Duration = Duration::from_millis(20);

/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// A report of the monitor.
pub(super) enum KernelUpdate {
    /// A snapshot, without routes.
    Picture {
        /// The epoch at the start of the snapshot. Our own changes of addresses in later epochs may be missing from it.
        epoch: u64,
        /// Links and addresses.
        snapshot: Snapshot,
    },
    /// The query has failed.
    Failed(String),
}

/// Shared by the driver and the monitor.
#[derive(Clone, Default)]
pub(super) struct Order {
    /// Grows with each change that the driver makes.
    pub(super) epoch: Arc<AtomicU64>,
    /// Requests another snapshot.
    pub(super) again: Arc<Notify>,
}

/// Runs until the receiver of the reports is dropped.
pub(super) async fn monitor(order: Order, report: mpsc::Sender<KernelUpdate>) {
    loop {
        let failed = match (Kernel::connect(), Kernel::watch()) {
            (Ok(kernel), Ok(changes)) => watch(&order, &report, &kernel, changes).await,
            (Err(error), _) | (_, Err(error)) => error.to_string(),
        };
        if report.send(KernelUpdate::Failed(failed)).await.is_err() {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Takes snapshots until an error occurs.
async fn watch(
    order: &Order,
    report: &mpsc::Sender<KernelUpdate>,
    kernel: &Kernel,
    mut changes: Changes,
) -> String {
    loop {
        let epoch = order.epoch.load(Ordering::Acquire);
        let snapshot = match kernel.interfaces().await {
            Ok(snapshot) => snapshot,
            Err(error) => return error.to_string(),
        };
        if report.send(KernelUpdate::Picture { epoch, snapshot }).await.is_err() {
            return "the driver has ended".to_owned();
        }
        tokio::time::sleep(SNAPSHOT_SPACING).await;
        tokio::select! {
            changed = changes.changed() => if let Err(error) = changed {
                return error.to_string();
            },
            () = order.again.notified() => {}
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
}
