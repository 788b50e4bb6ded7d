//! Passes the log on to another process of this node, and takes it back if that one does not come up.
//!
//! The disk and the member stay the same, so peers see only a reconnect. While the log is closed this node takes no
//! part in commits, so leadership is transferred first.

use std::io;
use std::net::TcpListener;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::handle::{Handle, StartError, open_core, spawn_connections};
use super::limits::{STOP_TIMEOUT, TICK};
use super::outgoing::flush_report;
use super::shared::Order;

impl Handle {
    /// Copies of the listeners for peers; none if this node has left consensus.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn listeners(&self) -> io::Result<Vec<TcpListener>> {
        let running = self.running.lock();
        running.iter().flat_map(|running| &running.listeners).map(TcpListener::try_clone).collect()
    }

    /// Transfers leadership if it is here, closes the log and the connections to the other nodes. Another process
    /// may open the log then. Peers that connect meanwhile wait in the backlog of [`Handle::listeners`].
    ///
    /// # Errors
    /// The thread is stuck, most likely in a write; [`Handle::resume`] also recovers from that.
    pub async fn suspend(&self) -> Result<(), String> {
        flush_report(&self.shared).await;
        self.transfer_leadership_away().await;
        let tasks = {
            let mut running = self.running.lock();
            running.as_mut().map(|running| std::mem::take(&mut running.tasks)).unwrap_or_default()
        };
        for task in &tasks {
            task.abort();
        }
        for task in tasks {
            let _ = task.await;
        }
        self.run_order(|reply| Order::Suspend { reply }).await
    }

    /// Continues after [`Handle::suspend`]. No other process may have the log open.
    ///
    /// # Errors
    /// The log cannot be opened; this node takes no part then, and traffic goes on.
    pub async fn resume(&self) -> Result<(), StartError> {
        let shared = self.shared.clone();
        let opened = tokio::task::spawn_blocking(move || open_core(&shared.settings)).await;
        let core = opened.unwrap_or_else(|error| Err(StartError::Thread(error.to_string())))?;
        let (reply, resumed) = oneshot::channel();
        if !self.shared.order(Order::Resume { core: Box::new(core), reply }) {
            return Err(StartError::Thread("it is too busy".to_owned()));
        }
        let _ = timeout(STOP_TIMEOUT, resumed).await;
        let mut running = self.running.lock();
        let Some(running) = running.as_mut() else { return Ok(()) };
        running.tasks = spawn_connections(&running.runtime, &self.shared, &running.listeners)
            .map_err(|error| StartError::Thread(error.to_string()))?;
        Ok(())
    }

    /// Sends an order to the raft thread, and waits until it is done.
    pub(super) async fn run_order<T>(
        &self,
        order: impl Fn(oneshot::Sender<T>) -> Order,
    ) -> Result<T, String> {
        let done = async {
            loop {
                let (reply, done) = oneshot::channel();
                if self.shared.order(order(reply)) {
                    return done.await.map_err(|_| "the raft thread has ended".to_owned());
                }
                tokio::time::sleep(TICK).await;
            }
        };
        let stuck = |_| "the raft thread is stuck; check the disk and the CPU load".to_owned();
        timeout(STOP_TIMEOUT, done).await.map_err(stuck)?
    }
}
