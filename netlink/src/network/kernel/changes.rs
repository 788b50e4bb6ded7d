//! Notifications that something changed in the kernel. The caller reads the new state afresh, so the contents of
//! the messages only serve to ignore the renewals of our own addresses.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rtnetlink::MulticastGroup;
use rtnetlink::sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use tokio::io::unix::AsyncFd;

use super::message;
use crate::base::sys;

/// The multicast groups to join. All are below 32, so that they fit the bit mask of `bind`.
const GROUPS: [MulticastGroup; 7] = [
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv6Ifaddr,
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Route,
    MulticastGroup::Ipv4Rule,
    MulticastGroup::Ipv6Rule,
];

/// Messages that are read from the socket at once. If the kernel sends more, the caller is woken up in
/// between, so that its other work goes on.
const BURST_MAX: usize = 1024;

/// Wakes up when a link, an address, a route or a routing rule has changed.
#[derive(Debug)]
pub struct Changes {
    pub(super) socket: AsyncFd<OwnedFd>,
}

impl Changes {
    pub(super) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.set_non_blocking(true)?;
        let groups = GROUPS.into_iter().fold(0, |mask, group| mask | 1 << (group as u32 - 1));
        socket.bind(&SocketAddr::new(0, groups))?;
        Ok(Self { socket: sys::register(socket.as_fd().try_clone_to_owned()?)? })
    }

    /// Waits until something has changed since the last call (or since [`super::Kernel::watch`]). All waiting
    /// messages are one wake-up, and so are messages that the kernel had to drop (`ENOBUFS`). Cancel-safe.
    pub async fn changed(&mut self) -> io::Result<()> {
        loop {
            let mut ready = self.socket.ready(sys::INPUT).await?;
            let mut has_changed = false;
            for _ in 0..BURST_MAX {
                match ready.try_io(|socket| take(socket.get_ref())) {
                    Ok(is_change) => has_changed |= is_change?,
                    Err(_would_block) => break,
                }
            }
            if has_changed {
                return Ok(());
            }
        }
    }
}

/// Receives one datagram, and returns whether it may report a change.
fn take(socket: &OwnedFd) -> io::Result<bool> {
    // The kernel discards what does not fit.
    let mut buffer = [0; 256];
    match sys::receive_packet(socket, &mut buffer) {
        Ok((length, ..)) => Ok(!message::is_renewal(buffer.get(..length).unwrap_or_default())),
        Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(true),
        Err(error) => Err(error),
    }
}
