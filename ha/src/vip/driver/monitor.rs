//! Monitors links and addresses: sends a snapshot, one at a time, after each change. Runs on the kernel thread
//! ([`super::kernel`]), and leaves routes out, so that a large routing table delays no advert.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_netlink::network::kernel::{Changes, Kernel, Snapshot};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};

/// Maximum time between two snapshots, in case a change went unnoticed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum time between two snapshots, which bounds the cost on a host whose routes change constantly.
const SNAPSHOT_SPACING: Duration = Duration::from_millis(20);

/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A report of the monitor.
pub(super) enum KernelUpdate {
    /// A snapshot, without routes.
    Snapshot {
        /// The epoch at the start of the snapshot. Our own changes of addresses in later epochs may be missing from it.
        epoch: u64,
        /// Links and addresses.
        snapshot: Snapshot,
    },
    /// The query has failed.
    Failed(String),
}

/// Shared by the driver and the monitor's task.
#[derive(Clone, Default)]
struct Control {
    /// Grows with each change that the driver makes.
    epoch: Arc<AtomicU64>,
    snapshot_wanted: Arc<Notify>,
}

/// The driver's end of the monitor, with the last snapshot.
pub(super) struct Monitor {
    control: Control,
    /// The snapshot, and the epoch in which it was begun.
    last: Option<(u64, Arc<Snapshot>)>,
}

impl Monitor {
    /// Starts the task, which ends with the returned receiver.
    pub(super) fn start(kernel_thread: &Handle) -> (Self, mpsc::Receiver<KernelUpdate>) {
        let control = Control::default();
        let (report, updates) = mpsc::channel(1);
        kernel_thread.spawn(monitor(control.clone(), report));
        (Self { control, last: None }, updates)
    }

    pub(super) fn snapshot(&self) -> Option<&Arc<Snapshot>> {
        self.last.as_ref().map(|(_, snapshot)| snapshot)
    }

    pub(super) fn set_snapshot(&mut self, epoch: u64, snapshot: Snapshot) {
        self.last = Some((epoch, Arc::new(snapshot)));
    }

    pub(super) fn request_snapshot(&self) {
        self.control.snapshot_wanted.notify_one();
    }

    /// Records a change of ours, which a snapshot that was begun earlier may lack.
    pub(super) fn begin_epoch(&self) {
        self.control.epoch.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn is_current(&self, epoch: u64) -> bool {
        epoch == self.control.epoch.load(Ordering::Acquire)
    }

    /// Whether the last snapshot has all changes that the driver has completed.
    pub(super) fn has_current_snapshot(&self) -> bool {
        self.last.as_ref().is_some_and(|(epoch, _)| self.is_current(*epoch))
    }
}

/// Runs until the receiver of the reports is dropped.
async fn monitor(control: Control, report: mpsc::Sender<KernelUpdate>) {
    loop {
        let failed = match (Kernel::connect(), Kernel::watch()) {
            (Ok(kernel), Ok(changes)) => watch(&control, &report, &kernel, changes).await,
            (Err(error), _) | (_, Err(error)) => error.to_string(),
        };
        if report.send(KernelUpdate::Failed(failed)).await.is_err() {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Takes snapshots until an error occurs.
async fn watch(
    control: &Control,
    report: &mpsc::Sender<KernelUpdate>,
    kernel: &Kernel,
    mut changes: Changes,
) -> String {
    loop {
        let epoch = control.epoch.load(Ordering::Acquire);
        let snapshot = match kernel.interfaces().await {
            Ok(snapshot) => snapshot,
            Err(error) => return error.to_string(),
        };
        if report.send(KernelUpdate::Snapshot { epoch, snapshot }).await.is_err() {
            return "the driver has ended".to_owned();
        }
        tokio::time::sleep(SNAPSHOT_SPACING).await;
        tokio::select! {
            changed = changes.changed() => if let Err(error) = changed {
                return error.to_string();
            },
            () = control.snapshot_wanted.notified() => {}
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
}
