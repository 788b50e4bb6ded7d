//! UDP sockets for the data path: one listening socket per worker, which receives and sends datagrams in
//! batches, and one socket per flow, connected to its server.
//!
//! A connected socket only receives datagrams of its server. It can be kept for the next flow to the same
//! server, which saves most of the cost of a flow: socket, bind, connect, epoll_ctl and close take as long as
//! five datagrams.

mod address;
mod batch;
mod control;
mod gso;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{RecvFlags, SendFlags, recv, send};
use socket2::{Domain, Protocol, Socket, Type};

use crate::base::sys;
use crate::sockets::stream;

pub(crate) use batch::Messages;
pub use batch::{BATCH, DATAGRAM_MAX, Datagram, Flushed, Inbox, Outbox};
pub use gso::Train;

/// Receive buffer for datagrams that wait while the worker is busy, bytes of kernel memory: some 5,000 small
/// datagrams, or 20 ms at 250,000 a second. Needs CAP_NET_ADMIN or a sufficient `net.core.rmem_max`.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Send buffer, bytes.
const SEND_BUFFER: usize = 1 << 20;
/// More errors than a receive buffer of the default size holds. A further one makes the next call fail.
const QUEUED_ERRORS_MAX: usize = 1024;

/// A listening socket.
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
}

/// Listens on an address that need not be on this node yet (`IP_FREEBIND`), beside other sockets of this
/// process on the same port (`SO_REUSEPORT`; the kernel delivers all datagrams from one client address and
/// port to the same socket). `only_v6`: `[::]` accepts IPv6 only, otherwise IPv4 clients as well, with mapped
/// addresses. Nonblocking.
///
/// # Errors
/// The port is taken (`EADDRINUSE`), no permission for a low port.
pub fn listen(address: SocketAddr, only_v6: bool) -> io::Result<Listener> {
    let socket = udp(address)?;
    socket.set_reuse_port(true)?;
    stream::set_freebind(&socket, address, only_v6)?;
    if address.ip().is_unspecified() {
        let (level, option) = match address {
            SocketAddr::V4(_) => (libc::SOL_IP, libc::IP_PKTINFO),
            SocketAddr::V6(_) => (libc::SOL_IPV6, libc::IPV6_RECVPKTINFO),
        };
        sys::set_option(&socket, level, option, 1)?;
    }
    coalesce(&socket);
    enlarge(&socket, libc::SO_RCVBUFFORCE, libc::SO_RCVBUF, RECEIVE_BUFFER);
    enlarge(&socket, libc::SO_SNDBUFFORCE, libc::SO_SNDBUF, SEND_BUFFER);
    socket.bind(&address.into())?;
    Ok(Listener { socket })
}

impl Listener {
    /// Sets the Don't Fragment bit, and ignores the kernel's estimate of the path's MTU, which ICMP can forge. QUIC needs
    /// both (RFC 9000 section 14).
    ///
    /// # Errors
    /// As setsockopt(2); none is expected.
    pub fn forbid_fragments(&self) -> io::Result<()> {
        match self.local_addr()? {
            SocketAddr::V4(_) => {
                sys::set_option(&self.socket, libc::SOL_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE)
            }
            SocketAddr::V6(_) => sys::set_option(
                &self.socket,
                libc::SOL_IPV6,
                libc::IPV6_MTU_DISCOVER,
                libc::IPV6_PMTUDISC_PROBE,
            ),
        }
    }

    /// Duplicates the socket, for another process of this node.
    ///
    /// # Errors
    /// There is no free descriptor.
    pub fn copy(&self) -> io::Result<OwnedFd> {
        Ok(self.socket.try_clone()?.into())
    }

    /// Uses a socket that another process of this node has opened with [`listen`], with all its options.
    #[must_use]
    pub fn succeed(socket: OwnedFd) -> Self {
        Self { socket: socket.into() }
    }

    /// The number of the socket's inode, which is the same in all processes that have it.
    ///
    /// # Errors
    /// As fstat(2); none is expected.
    pub fn inode(&self) -> io::Result<u64> {
        Ok(rustix::fs::fstat(&self.socket)?.st_ino)
    }

    /// The local address and port.
    ///
    /// # Errors
    /// As getsockname(2); none is expected.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()?.as_socket().ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// The source address of datagrams to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The kernel's choice for this family, by its routes.
    Kernel {
        /// Whether the servers are IPv6 ones.
        v6: bool,
    },
    /// This address of this node.
    Own(IpAddr),
    /// The client's address (`IP_TRANSPARENT`). Needs CAP_NET_ADMIN, and routes that bring the responses back to this
    /// node.
    Foreign(IpAddr),
}

/// A socket for one flow at a time, connected to the flow's server.
#[derive(Debug)]
pub struct Upstream(Socket);

impl Upstream {
    /// Opens a nonblocking socket with its own port, to which only `target` can send.
    ///
    /// # Errors
    /// `InvalidInput` for `0.0.0.0` or `::` as an own address (that would leave the choice to the kernel);
    /// `EADDRNOTAVAIL` for an address that is not on this node; `EPERM` for a foreign address without the
    /// privilege; `EMFILE`; `EAGAIN` if no port is free; `ENETUNREACH`.
    pub fn connect(target: SocketAddr, origin: Origin) -> io::Result<Self> {
        let socket = udp(target)?;
        let source = match origin {
            Origin::Kernel { .. } => None,
            Origin::Own(source) => Some(source),
            Origin::Foreign(source) => {
                match source {
                    IpAddr::V4(_) => socket.set_ip_transparent_v4(true)?,
                    IpAddr::V6(_) => socket.set_ip_transparent_v6(true)?,
                }
                Some(source)
            }
        };
        if let Some(source) = source {
            // The kernel chooses the port when the socket connects.
            sys::set_option(&socket, libc::SOL_IP, libc::IP_BIND_ADDRESS_NO_PORT, 1)?;
            socket.bind(&stream::bound(source, target)?.into())?;
        }
        socket.connect(&target.into())?;
        Ok(Self(socket))
    }

    /// Also reports that the host or its network is unreachable (`IP_RECVERR`). By default only a refusal is an error.
    ///
    /// # Errors
    /// As setsockopt(2); none is expected.
    pub fn report_unreachable(&self, target: SocketAddr) -> io::Result<()> {
        match target {
            SocketAddr::V4(_) => sys::set_option(&self.0, libc::SOL_IP, libc::IP_RECVERR, 1),
            SocketAddr::V6(_) => sys::set_option(&self.0, libc::SOL_IPV6, libc::IPV6_RECVERR, 1),
        }
    }

    /// Empties the error queue after a failed call, because epoll reports the socket for as long as it has entries.
    fn checked<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            for _ in 0..QUEUED_ERRORS_MAX {
                if recv(&self.0, &mut [0; 1], RecvFlags::ERRQUEUE).is_err() {
                    break;
                }
            }
        }
        result
    }

    /// Discards up to `most` waiting datagrams and errors, and returns their number. If it equals `most`,
    /// there may be more.
    pub fn discard(&self, most: usize) -> usize {
        let mut byte = [0];
        let is_there =
            |_: &usize| !self.receive(&mut byte).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock);
        (0..most).take_while(is_there).count()
    }

    /// Sends a datagram, or a train of them, to the server.
    ///
    /// # Errors
    /// An ICMP error about an earlier datagram (`ECONNREFUSED`, `EHOSTUNREACH`), in which case this one was
    /// not sent; `EMSGSIZE`, `WouldBlock`.
    pub fn send(&self, train: Train<'_>) -> io::Result<()> {
        let Some(segment) = train.segment else { return self.send_one(train.bytes) };
        match self.checked(gso::send(&self.0, train.bytes, segment)) {
            Err(error) if gso::cannot_split(&error) => {
                train.datagrams().try_for_each(|bytes| self.send_one(bytes))
            }
            done => done,
        }
    }

    fn send_one(&self, bytes: &[u8]) -> io::Result<()> {
        self.checked(send(&self.0, bytes, SendFlags::empty()).map(drop).map_err(io::Error::from))
    }

    /// Receives datagrams of the server that arrive close together as a train from now on, where the kernel
    /// supports it (Linux 5.0). Worth it for a server that sends many; single datagrams cost a little more
    /// then.
    pub fn coalesce(&self) {
        coalesce(&self.0);
    }

    /// Receives the next datagram or train, and returns its length, and for a train that of each datagram.
    ///
    /// # Errors
    /// As for [`Upstream::receive`].
    pub fn receive_train(&self, buffer: &mut [u8]) -> io::Result<(usize, Option<NonZeroU16>)> {
        self.checked(gso::receive(&self.0, buffer))
    }

    /// Receives the next datagram, and returns its length.
    ///
    /// # Errors
    /// `WouldBlock` if there is none, or an ICMP error about an earlier datagram.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let received = recv(&self.0, buffer, RecvFlags::empty());
        self.checked(received.map(|(length, _)| length).map_err(io::Error::from))
    }

    /// The local address and port.
    ///
    /// # Errors
    /// As getsockname(2); none is expected.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()?.as_socket().ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

impl From<Upstream> for std::net::UdpSocket {
    /// For callers with an asynchronous runtime.
    fn from(Upstream(socket): Upstream) -> Self {
        socket.into()
    }
}

impl From<Upstream> for OwnedFd {
    /// For another process of this node.
    fn from(Upstream(socket): Upstream) -> Self {
        socket.into()
    }
}

impl From<OwnedFd> for Upstream {
    /// Uses a socket that another process of this node has opened with [`Upstream::connect`], with all its options.
    fn from(socket: OwnedFd) -> Self {
        Self(socket.into())
    }
}

impl AsFd for Upstream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn udp(address: SocketAddr) -> io::Result<Socket> {
    // socket2 adds SOCK_CLOEXEC.
    Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), Some(Protocol::UDP))
}

/// Lets the socket receive trains, where the kernel supports it (UDP_GRO). The receive buffer must hold the
/// longest one.
fn coalesce(socket: &Socket) {
    let _ = sys::set_option(socket, libc::SOL_UDP, libc::UDP_GRO, 1);
}

/// Sets a buffer size, beyond the system's limit if allowed. A smaller buffer only loses datagrams sooner.
fn enlarge(socket: &Socket, force: libc::c_int, ask: libc::c_int, size: usize) {
    let size = size as i32;
    if sys::set_option(socket, libc::SOL_SOCKET, force, size).is_err() {
        let _ = sys::set_option(socket, libc::SOL_SOCKET, ask, size);
    }
}

#[cfg(test)]
mod tests;
