//! Gives the memory that a large change has used back to the kernel.
//!
//! Each of the threads that parse and load it has its own arena in the C library, and each arena would keep its peak.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::task;

/// The time in which the request, the former plan and a snapshot of the log are usually freed.
const DELAY: Duration = Duration::from_secs(2);

static IS_PLANNED: AtomicBool = AtomicBool::new(false);

/// Trims the heap in a moment, once for all calls until then.
pub(crate) fn trim_soon() {
    if IS_PLANNED.swap(true, Ordering::Relaxed) {
        return;
    }
    task::spawn(async {
        tokio::time::sleep(DELAY).await;
        IS_PLANNED.store(false, Ordering::Relaxed);
        let _ = task::spawn_blocking(cygnet_netlink::process::heap::trim).await;
    });
}
