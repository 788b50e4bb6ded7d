//! The thread that queries and changes the kernel's links and addresses.
//!
//! The kernel handles such a request within the call that sends it, and waits there for its routing lock, even on a
//! non-blocking socket. Another program may hold that lock for half a second, which must not delay the elections.

use std::io;

use cygnet_netlink::network::kernel::Kernel;
use cygnet_netlink::process::scheduling;
use tokio::runtime::{Builder, Handle, Runtime};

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

/// Opens a netlink connection on that thread.
pub(super) fn connect(thread: &Handle) -> io::Result<Kernel> {
    let _there = thread.enter();
    Kernel::connect()
}
