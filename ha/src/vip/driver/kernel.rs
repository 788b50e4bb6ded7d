//! The thread that queries and changes the kernel's links and addresses.
//!
//! The kernel handles such a request within the call that sends it, and waits there for its routing lock, even on a
//! non-blocking socket. Another program may hold that lock for half a second, which must not delay the elections.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::network::kernel::Kernel;
use cygnet_netlink::process::privilege::Privilege;
use cygnet_netlink::process::scheduling;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// Timeout of a request. The kernel responds within microseconds, unless its routing lock is taken.
pub(super) const KERNEL_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the thread, with the priority of the election thread: a takeover is complete only when the address is
/// added.
pub(super) fn thread() -> io::Result<Runtime> {
    // The election thread reports if the priority cannot be raised.
    let hurry = || _ = scheduling::make_urgent();
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("vip-kernel")
        .on_thread_start(hurry)
        .enable_all()
        .build()
}

/// A netlink connection whose requests run on that thread.
#[derive(Clone)]
pub(super) struct KernelClient {
    connection: Kernel,
    thread: Handle,
}

impl KernelClient {
    pub(super) fn connect(thread: Handle) -> io::Result<Self> {
        let connection = {
            let _there = thread.enter();
            Kernel::connect()?
        };
        Ok(Self { connection, thread })
    }

    /// Starts a request at once.
    pub(super) fn spawn<F>(&self, request: impl FnOnce(Kernel) -> F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.thread.spawn(request(self.connection.clone()))
    }

    /// Adds an address, and returns whether it is new. Blocks.
    pub(super) fn add_address(&self, interface: u32, address: IpAddr) -> io::Result<bool> {
        self.thread.block_on(self.connection.add_address(interface, address))
    }

    /// Removes an address, and returns whether it was there. Blocks.
    pub(super) fn remove_address(&self, interface: u32, address: IpAddr) -> io::Result<bool> {
        self.thread.block_on(self.connection.remove_address(interface, address))
    }

    /// Explains why a request has failed. If the connection is the cause, the next request gets a new one.
    pub(super) fn on_failure(&mut self, error: &io::Error) -> String {
        if error.raw_os_error().is_none()
            && let Ok(client) = Self::connect(self.thread.clone())
        {
            *self = client;
        }
        Privilege::NetAdmin.explain(error)
    }
}
