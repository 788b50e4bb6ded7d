//! A non-blocking stream socket with its known readiness, which saves system calls that would return nothing.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use cygnet_netlink::sockets::stream::{set_fin_timeout, set_transparent, unacknowledged};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, Shutdown, getsockname, recv, send, shutdown, sockopt};

use super::reactor::{Reactor, Ready, Token};

/// Whether the kernel may delay small segments (Nagle's algorithm).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nagle {
    /// Nothing was sent yet. A first segment is never delayed.
    Unsent,
    /// Something was sent; the next segment might wait until that is acknowledged.
    Sent,
    /// `TCP_NODELAY` is set.
    Off,
}

#[derive(Debug)]
pub(crate) struct Socket {
    fd: OwnedFd,
    ready: Ready,
    nagle: Nagle,
    /// Whether input events are switched off.
    is_paused: bool,
    /// Whether the worker returns to this socket in its next turn. Edge-triggered epoll does not report it again.
    pub(crate) is_rescheduled: bool,
}

/// Detects whether a peer is still receiving, from samples of [`Socket::unacknowledged`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct AckProgress {
    last_sample: u32,
}

impl Default for AckProgress {
    fn default() -> Self {
        Self { last_sample: u32::MAX }
    }
}

impl AckProgress {
    /// Whether bytes are still in flight, and fewer than at the last call.
    pub(crate) fn is_receiving(&mut self, unacknowledged: u32) -> bool {
        let before = std::mem::replace(&mut self.last_sample, unacknowledged);
        0 < unacknowledged && unacknowledged < before
    }
}

impl Socket {
    /// The socket of an accepted client, which has inherited `TCP_NODELAY` from its listener.
    pub(crate) fn accepted(fd: OwnedFd, is_unix: bool) -> Self {
        let kind = if is_unix { Ready::SHORT_READS } else { Ready::default() };
        Self {
            fd,
            ready: kind.with(Ready::WRITE),
            nagle: Nagle::Off,
            is_paused: false,
            is_rescheduled: false,
        }
    }

    /// The socket to a server, whose connect is in progress.
    pub(crate) fn connecting(fd: OwnedFd, is_unix: bool) -> Self {
        let (ready, nagle) = match is_unix {
            // A Unix socket is connected already.
            true => (Ready::SHORT_READS.with(Ready::WRITE), Nagle::Off),
            false => (Ready::default(), Nagle::Unsent),
        };
        Self { fd, ready, nagle, is_paused: false, is_rescheduled: false }
    }

    pub(crate) fn fd(&self) -> &OwnedFd {
        &self.fd
    }

    /// The address that the peer has connected to; `None` for a Unix socket.
    pub(crate) fn local_ip(&self) -> Option<IpAddr> {
        Some(SocketAddr::try_from(getsockname(&self.fd).ok()?).ok()?.ip().to_canonical())
    }

    /// Records an event of the kernel.
    pub(crate) fn mark_ready(&mut self, ready: Ready) {
        self.ready = self.ready.with(ready);
    }

    pub(crate) fn ready(&self) -> Ready {
        self.ready
    }

    /// Records that there was nothing to read.
    pub(crate) fn clear_readable(&mut self) {
        self.ready = self.ready.without(Ready::READ);
    }

    /// Records that the socket's send buffer was full.
    pub(crate) fn clear_writable(&mut self) {
        self.ready = self.ready.without(Ready::WRITE);
    }

    /// Pauses input events while bytes that were read earlier still wait to be written (`is_congested`): a fast sender
    /// would wake the worker with each segment. Events resume when the known input has been read.
    pub(crate) fn update_interest(&mut self, is_congested: bool, token: Token, reactor: &Reactor) {
        // A full socket is never paused, because the worker needs the event that reports it as writable.
        let has_room = self.ready.any(Ready::WRITE);
        let paused = has_room && (is_congested || self.is_paused && self.ready.any(Ready::READ));
        if paused != self.is_paused && reactor.change_connection(&self.fd, token, paused).is_ok() {
            self.is_paused = paused;
        }
    }

    /// Whether the peer has shut down and all its bytes are read. That is known without another read if the kernel
    /// reported the shutdown before a short read.
    pub(crate) fn is_at_eof(&self) -> bool {
        self.ready.any(Ready::READ_CLOSED) && !self.ready.any(Ready::READ)
    }

    /// Like [`Socket::recv`], for callers that do not use [`Socket::is_at_eof`]: the socket stays readable until a read
    /// has returned 0, because the kernel does not report the shutdown again.
    pub(crate) fn recv_to_end(&mut self, buffer: &mut [u8]) -> Result<Option<usize>, Errno> {
        let count = self.recv(buffer)?;
        if count.is_some() && self.is_at_eof() {
            self.mark_ready(Ready::READ);
        }
        Ok(count)
    }

    /// Reads available bytes; returns `None` if there are none now, and 0 at the end of stream.
    pub(crate) fn recv(&mut self, buffer: &mut [u8]) -> Result<Option<usize>, Errno> {
        loop {
            match recv(&self.fd, &mut *buffer, RecvFlags::empty()) {
                Ok((0, _)) if self.ready.any(Ready::FAILED) => return Err(Errno::CONNRESET),
                Ok((count, _)) => {
                    let may_have_more = count == buffer.len();
                    if !may_have_more && count > 0 && !self.ready.any(Ready::SHORT_READS.with(Ready::ERROR)) {
                        self.clear_readable();
                    }
                    return Ok(Some(count));
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    self.clear_readable();
                    return Ok(None);
                }
                Err(error) => return Err(self.record_error(error)),
            }
        }
    }

    /// Writes as many bytes as the socket takes, possibly 0. With `has_more`, data or a FIN follows at once, and may
    /// share a segment with these bytes.
    pub(crate) fn send(&mut self, bytes: &[u8], has_more: bool) -> Result<usize, Errno> {
        self.prepare_send()?;
        let more = if has_more { SendFlags::MORE } else { SendFlags::empty() };
        loop {
            match send(&self.fd, bytes, SendFlags::NOSIGNAL | more) {
                Ok(count) => {
                    if count < bytes.len() {
                        self.clear_writable();
                    }
                    return Ok(count);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    self.clear_writable();
                    return Ok(0);
                }
                Err(error) => return Err(self.record_error(error)),
            }
        }
    }

    /// Remembers an error. The kernel returns it only once, and later reads look like an end of stream. That end is real
    /// only after EPIPE, which means that the peer had shut down before the reset.
    pub(crate) fn record_error(&mut self, error: Errno) -> Errno {
        let kind = if error == Errno::PIPE { Ready::default() } else { Ready::FAILED };
        self.mark_ready(kind.with(Ready::READ).with(Ready::SHORT_READS));
        error
    }

    /// Switches Nagle's algorithm off before the second send: a connection that sends once saves the call.
    pub(crate) fn prepare_send(&mut self) -> Result<(), Errno> {
        match self.nagle {
            Nagle::Unsent => self.nagle = Nagle::Sent,
            Nagle::Sent => {
                sockopt::set_tcp_nodelay(&self.fd, true)?;
                self.nagle = Nagle::Off;
            }
            Nagle::Off => {}
        }
        Ok(())
    }

    /// Shuts down the sending direction.
    pub(crate) fn shutdown_write(&self) -> Result<(), Errno> {
        shutdown(&self.fd, Shutdown::Write)
    }

    /// Makes close(2) send a reset, so that the peer does not take half a message for a whole one.
    pub(crate) fn reset_on_close(&self) {
        // Fails only if the peer has gone already.
        let _ = sockopt::set_socket_linger(&self.fd, Some(Duration::ZERO));
    }

    /// Lets the kernel send the last packets even if the socket's address has left this node.
    pub(crate) fn allow_lost_address(&self) {
        // A node that holds addresses has the necessary capability.
        let _ = set_transparent(&self.fd, true);
    }

    /// Bytes that the peer has not acknowledged yet; a FIN counts as one.
    pub(crate) fn unacknowledged(&self) -> u32 {
        u32::try_from(unacknowledged(&self.fd).unwrap_or(0)).unwrap_or(u32::MAX)
    }

    /// Makes the kernel forget the connection soon after it is closed. An HTTP client's pool may not close its end
    /// before its next request, and that would keep a move of the address open for a minute.
    pub(crate) fn forget_after_close(&self) {
        // A Unix socket has no such state.
        let _ = set_fin_timeout(&self.fd, 1);
    }

    /// Shuts both directions down as if the peer had failed: received bytes can still be read, and an error follows them.
    pub(crate) fn force_failure(&mut self) {
        let _ = shutdown(&self.fd, Shutdown::Both);
        self.mark_ready(Ready::FAILED.with(Ready::READ).with(Ready::SHORT_READS));
    }

    /// The error of a failed connect.
    pub(crate) fn take_error(&self) -> Option<Errno> {
        match sockopt::socket_error(&self.fd) {
            Ok(Ok(())) => None,
            Ok(Err(error)) | Err(error) => Some(error),
        }
    }
}

/// Has the kernel probe a connection that was idle for `time`, and end it after about as long again without a response.
pub(crate) fn set_keepalive_time(socket: &OwnedFd, time: Duration) -> Result<(), Errno> {
    const PROBES: u32 = 3;
    sockopt::set_tcp_keepidle(socket, time)?;
    sockopt::set_tcp_keepintvl(socket, time / PROBES)?;
    sockopt::set_tcp_keepcnt(socket, PROBES)?;
    sockopt::set_socket_keepalive(socket, true)
}

/// Sets the times of keepalive that the connections of a listener inherit, which saves four calls for each of them. `None`
/// stands for the kernel's times.
pub(crate) fn set_inherited_keepalive_time(listener: &OwnedFd, time: Option<Duration>) -> Result<(), Errno> {
    if let Some(time) = time {
        return set_keepalive_time(listener, time);
    }
    // An option that has been set cannot be unset.
    let unset = rustix::net::socket_with(
        rustix::net::AddressFamily::INET,
        rustix::net::SocketType::STREAM,
        rustix::net::SocketFlags::CLOEXEC,
        None,
    )?;
    sockopt::set_tcp_keepidle(listener, sockopt::tcp_keepidle(&unset)?)?;
    sockopt::set_tcp_keepintvl(listener, sockopt::tcp_keepintvl(&unset)?)?;
    sockopt::set_tcp_keepcnt(listener, sockopt::tcp_keepcnt(&unset)?)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::*;
    use crate::proxy::io::slots::Slots;

    fn pair() -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let ours = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        ours.set_nonblocking(true).expect("a flag");
        (Socket::connecting(ours.into(), false), listener.accept().expect("it waits").0)
    }

    #[test]
    fn input_that_cannot_be_read_yet_causes_no_event_until_it_can() {
        const NO_TICK: Duration = Duration::from_secs(3600);
        // Bytes written to a Unix socket have arrived when the call returns.
        let (ours, mut other) = UnixStream::pair().expect("a pair");
        let (mut socket, mut reactor) =
            (Socket::accepted(ours.into(), true), Reactor::new(NO_TICK).expect("a reactor"));
        let token = Token::Server(Slots::default().insert(()));
        reactor.add_connection(socket.fd(), token).expect("added");
        let next_event = |reactor: &mut Reactor| {
            reactor.wait(Some(Duration::ZERO)).expect("no error");
            reactor.event(0).map_or(Ready::default(), |(_, ready)| ready)
        };
        let mut say = || other.write_all(b"more").expect("sent");
        say();
        assert!(next_event(&mut reactor).any(Ready::READ));
        socket.mark_ready(Ready::READ);
        socket.update_interest(true, token, &reactor);
        say();
        assert_eq!(next_event(&mut reactor), Ready::default(), "it waits for a slow reader");
        socket.update_interest(false, token, &reactor);
        say();
        assert_eq!(next_event(&mut reactor), Ready::default(), "there is something known to be read first");
        socket.clear_readable();
        socket.update_interest(false, token, &reactor);
        assert!(next_event(&mut reactor).any(Ready::READ), "what came meanwhile");
        say();
        assert!(next_event(&mut reactor).any(Ready::READ), "and all that comes from now on");
    }

    #[test]
    fn nodelay_is_set_at_the_second_send() {
        let (mut socket, _other) = pair();
        for expected in [false, true, true] {
            socket.send(b"x", false).expect("room");
            assert_eq!(sockopt::tcp_nodelay(socket.fd()), Ok(expected));
        }
    }

    #[test]
    fn a_short_read_after_a_hangup_usually_counts_as_end_of_stream() {
        for (ready, known) in [
            (Ready::READ_CLOSED, true),
            (Ready::default(), false),
            (Ready::READ_CLOSED.with(Ready::SHORT_READS), false),
            (Ready::READ_CLOSED.with(Ready::ERROR), false),
        ] {
            let (mut socket, mut other) = pair();
            other.write_all(b"last").expect("sent");
            drop(other);
            socket.mark_ready(ready.with(Ready::READ));
            let deadline = std::time::Instant::now() + Duration::from_secs(20);
            while socket.recv(&mut [0; 64]).expect("no error").is_none() {
                assert!(std::time::Instant::now() < deadline);
                socket.mark_ready(Ready::READ);
            }
            assert_eq!(socket.is_at_eof(), known, "{ready:?}");
        }
    }

    #[test]
    fn a_reset_found_by_a_write_is_not_read_as_a_clean_end() {
        let (mut socket, mut other) = pair();
        socket.send(b"unread", false).expect("room");
        other.write_all(b"last").expect("sent");
        // Closing with unread input sends a reset.
        drop(other);
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        while socket.send(b"more", false).is_ok() {
            assert!(std::time::Instant::now() < deadline);
        }
        assert!(socket.ready().any(Ready::READ));
        assert_eq!(socket.recv(&mut [0; 64]), Ok(Some(4)));
        assert!(!socket.is_at_eof());
        assert_eq!(socket.recv(&mut [0; 64]), Err(Errno::CONNRESET));
    }
}
