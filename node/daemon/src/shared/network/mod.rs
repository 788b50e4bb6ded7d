//! The links and addresses of this machine, kept up to date by the kernel's notifications.

pub mod address_check;
pub(crate) mod sources;

use std::io;
use std::time::Duration;

use anyhow::Context;
use cygnet_base::events::{EventLog, Fault, Severity};
use cygnet_netlink::network::kernel::{Changes, Kernel, Snapshot};
use tokio::time::{Instant, sleep_until, timeout};

use sources::NetworkView;

const UNREADABLE: Fault = Fault::warning(
    "node",
    "addresses and routes cannot be read; the last known ones are used",
    "it is retried every second; see `dmesg`",
);

/// The shortest time between two reads of the kernel's state. A routing daemon may change thousands of routes
/// a second, and after each read the route to every server is looked up.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// How often to read if there are no notifications, or after a failed read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this time a read has failed. It is short, because changes from the log wait for it.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The last read, and the sockets to the kernel.
pub(crate) struct NetworkState {
    kernel: Kernel,
    /// Notifications of changes; `None` after an error, until they are opened again.
    changes: Option<Changes>,
    /// Whether the notifications have failed, and not worked since.
    notifications_lost: bool,
    /// Whether the last read has failed.
    read_failed: bool,
    last_read: Instant,
    network: NetworkView,
    events: EventLog,
}

impl NetworkState {
    /// Opens the sockets, and reads nothing yet.
    ///
    /// # Errors
    /// The kernel provides no netlink socket.
    pub(crate) fn open(events: EventLog) -> anyhow::Result<Self> {
        Ok(Self {
            kernel: Kernel::connect().context("cannot talk to the kernel (rtnetlink)")?,
            changes: Some(Kernel::watch().context("cannot watch addresses and routes (rtnetlink)")?),
            notifications_lost: false,
            read_failed: false,
            last_read: Instant::now(),
            network: Snapshot::default().into(),
            events,
        })
    }

    /// The links and addresses as last read.
    pub(crate) fn snapshot(&self) -> &NetworkView {
        &self.network
    }

    /// Waits until it is time to [`NetworkState::refresh`] again. Cancel-safe.
    pub(crate) async fn stale(&mut self) {
        if let Some(changes) = self.changes.as_mut().filter(|_| !self.read_failed) {
            sleep_until(self.last_read + READ_INTERVAL_MIN).await;
            match changes.changed().await {
                Ok(()) => return self.notifications_lost = false,
                Err(error) => self.on_notifications_lost(&error),
            }
        }
        sleep_until(self.last_read + POLL_INTERVAL).await;
    }

    fn on_notifications_lost(&mut self, error: &io::Error) {
        self.changes = None;
        if !std::mem::replace(&mut self.notifications_lost, true) {
            let what =
                "the kernel sends no notifications of changes; addresses and routes are read every second";
            self.events.record(Severity::Warning, "node", what, error.to_string());
        }
    }

    /// Reads all links and addresses. If that fails, the previous state stays in use.
    pub(crate) async fn refresh(&mut self) {
        // Subscribe before the read, so that no change is missed in between.
        if self.changes.is_none() {
            self.changes = Kernel::watch().ok();
        }
        let read = timeout(KERNEL_TIMEOUT, self.kernel.interfaces()).await;
        self.last_read = Instant::now();
        match read.unwrap_or_else(|_| Err(io::Error::other("the kernel did not respond"))) {
            Ok(snapshot) => {
                self.network.update(snapshot);
                if std::mem::take(&mut self.read_failed) {
                    self.events.resolve(&UNREADABLE);
                    self.events.record(Severity::Info, "node", "addresses and routes can be read again", "");
                }
            }
            Err(error) => self.on_read_failed(&error),
        }
    }

    fn on_read_failed(&mut self, error: &io::Error) {
        self.read_failed = true;
        self.events.raise(&UNREADABLE, error);
        // The connection may be the reason: the next try uses a new one.
        if let Ok(kernel) = Kernel::connect() {
            self.kernel = kernel;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits for the next read; it must not be due within a second.
    async fn delays_next_read(network_state: &mut NetworkState) -> bool {
        let last_read = network_state.last_read;
        network_state.stale().await;
        last_read.elapsed() >= POLL_INTERVAL
    }

    #[tokio::test]
    async fn the_addresses_of_this_machine_are_read() {
        let mut network_state = NetworkState::open(EventLog::default()).unwrap();
        network_state.refresh().await;
        assert!(network_state.snapshot().links.iter().any(|link| link.name == "lo"));
        assert!(!network_state.read_failed);
    }

    #[tokio::test]
    async fn lost_notifications_are_reported_once_and_cost_one_attempt_a_second() {
        let events = EventLog::default();
        let mut network_state = NetworkState::open(events.clone()).unwrap();
        network_state.refresh().await;
        for _ in 0..2 {
            network_state.on_notifications_lost(&io::ErrorKind::BrokenPipe.into());
        }
        assert!(delays_next_read(&mut network_state).await);
        assert_eq!(events.after(0).len(), 1);
        network_state.refresh().await;
        assert!(network_state.changes.is_some(), "they are had again");
    }

    #[tokio::test]
    async fn an_unreadable_kernel_state_is_reported_once_and_read_again_every_second() {
        let events = EventLog::default();
        let mut network_state = NetworkState::open(events.clone()).unwrap();
        network_state.refresh().await;
        for _ in 0..2 {
            network_state.on_read_failed(&io::ErrorKind::BrokenPipe.into());
        }
        assert!(delays_next_read(&mut network_state).await);
        network_state.refresh().await;
        let reported: Vec<String> = events.after(0).into_iter().map(|event| event.what).collect();
        assert!(
            reported[0].contains("cannot be read") && reported[1].contains("can be read again"),
            "{reported:?}"
        );
        assert!(!network_state.snapshot().links.is_empty());
    }
}
