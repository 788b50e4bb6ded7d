//! Receives and sends many datagrams with one system call: recvmmsg(2) and sendmmsg(2), with headers and
//! buffers that are allocated once.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::os::fd::{AsFd, AsRawFd};
use std::ptr::NonNull;

use super::address::Name;
use super::control::{Control, ControlData, Local};
use super::gso::{self, Train};

/// Datagrams per batch. With 32, the system call costs a few nanoseconds per datagram; more would only take
/// cache space.
pub const BATCH: usize = 32;
/// Size of a buffer, bytes. The longest datagram has 65,507 in IPv4 and 65,527 in IPv6. A buffer only takes
/// memory as far as it has ever been filled.
pub const DATAGRAM_MAX: usize = 1 << 16;
/// Bytes between two buffers. If their distance were a multiple of the page size, the beginnings of all
/// buffers would compete for the same few cache lines.
const GAP: usize = 17 * 64;

/// A boxed slice to which the kernel writes through pointers that were made once.
///
/// The slice is stored as a raw pointer, because moving a `Box` would invalidate pointers into it.
#[derive(Debug)]
pub(crate) struct Fixed<T>(NonNull<[T]>);

impl<T> Fixed<T> {
    pub(crate) fn new(items: Box<[T]>) -> Self {
        // SAFETY: a pointer from a box is never null.
        Self(unsafe { NonNull::new_unchecked(Box::into_raw(items)) })
    }

    pub(crate) fn repeat(item: T) -> Self
    where
        T: Copy,
    {
        Self::new(vec![item; BATCH].into_boxed_slice())
    }

    /// A pointer to an item, valid as long as this value lives and no reference from the methods below
    /// exists.
    pub(crate) fn pointer(&self, at: usize) -> *mut T {
        assert!(at < self.0.len());
        // SAFETY: `at` is within the allocation (asserted above).
        unsafe { self.0.cast::<T>().as_ptr().add(at) }
    }

    pub(crate) fn items(&self) -> &[T] {
        // SAFETY: the slice is owned and initialised. Nothing writes to it while `self` is borrowed: the kernel only
        // writes during a call that has `&mut self` of the owner.
        unsafe { self.0.as_ref() }
    }

    pub(crate) fn items_mut(&mut self) -> &mut [T] {
        // SAFETY: as above, and `&mut self` makes it the only reference.
        unsafe { self.0.as_mut() }
    }
}

impl<T> Drop for Fixed<T> {
    fn drop(&mut self) {
        // SAFETY: the pointer came out of a box, and nothing uses it after this.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

/// Message headers, with the buffers that they point to.
#[derive(Debug)]
pub(crate) struct Messages {
    pub(crate) headers: Fixed<libc::mmsghdr>,
    pub(crate) vectors: Fixed<libc::iovec>,
    names: Fixed<Name>,
    controls: Fixed<Control>,
    bytes: Fixed<u8>,
    /// Size of a buffer, bytes.
    room: usize,
}

// SAFETY: all pointers, including those within headers and vectors, are to memory that `Messages` owns
// exclusively; nothing in it belongs to a thread.
unsafe impl Send for Messages {}

impl Messages {
    /// Creates BATCH headers, each with a buffer of `room` bytes.
    pub(crate) fn new(room: usize) -> Self {
        let stride = room + GAP;
        let vector = libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 };
        // SAFETY: `mmsghdr` is integers and pointers, for which all bits zero is a valid value.
        let header: libc::mmsghdr = unsafe { std::mem::zeroed() };
        let mut messages = Self {
            headers: Fixed::repeat(header),
            vectors: Fixed::repeat(vector),
            names: Fixed::repeat(Name::default()),
            controls: Fixed::repeat(Control::default()),
            // The kernel provides zeroed memory of this size page by page, when it is first written to.
            bytes: Fixed::new(vec![0; BATCH * stride].into_boxed_slice()),
            room,
        };
        for at in 0..BATCH {
            let base = messages.bytes.pointer(at * stride).cast();
            messages.vectors.items_mut()[at] = libc::iovec { iov_base: base, iov_len: room };
        }
        for at in 0..BATCH {
            let (vector, name) = (messages.vectors.pointer(at), messages.names.pointer(at));
            let header = &mut messages.headers.items_mut()[at].msg_hdr;
            header.msg_iov = vector;
            header.msg_iovlen = 1;
            header.msg_name = name.cast();
        }
        messages
    }

    /// Sets the length of the address and of the control messages, or of their buffers.
    pub(crate) fn set_lengths(&mut self, at: usize, name: libc::socklen_t, control: usize) {
        let pointer = self.controls.pointer(at);
        let header = &mut self.headers.items_mut()[at].msg_hdr;
        header.msg_namelen = name;
        header.msg_control = if control == 0 { std::ptr::null_mut() } else { pointer.cast() };
        header.msg_controllen = control as _;
        header.msg_flags = 0;
    }

    /// A pointer into a buffer, `from` bytes after its beginning.
    fn pointer(&self, at: usize, from: usize) -> *mut libc::c_void {
        self.bytes.pointer(at * (self.room + GAP) + from).cast()
    }

    pub(crate) fn buffer(&self, at: usize) -> &[u8] {
        &self.bytes.items()[at * (self.room + GAP)..][..self.room]
    }

    pub(crate) fn buffer_mut(&mut self, at: usize) -> &mut [u8] {
        &mut self.bytes.items_mut()[at * (self.room + GAP)..][..self.room]
    }
}

/// A datagram from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram<'a> {
    /// The client.
    pub from: SocketAddr,
    /// The address of this node to which it was sent; `None` unless the listener has a wildcard address.
    pub to: Option<SocketAddr>,
    /// One datagram, or several that arrived close together.
    pub train: Train<'a>,
}

/// Receives datagrams. One per worker takes some 100 KiB of memory (more after long datagrams, 2 MiB at
/// most).
#[derive(Debug)]
pub struct Inbox {
    messages: Messages,
    filled: usize,
    /// How many headers must be reset before the next call.
    stale: usize,
}

impl Default for Inbox {
    fn default() -> Self {
        Self::new()
    }
}

impl Inbox {
    /// An empty inbox.
    #[must_use]
    pub fn new() -> Self {
        Self { messages: Messages::new(DATAGRAM_MAX), filled: 0, stale: BATCH }
    }

    /// Receives the datagrams that wait at the socket, at most [`BATCH`], and returns their number. Replaces
    /// the previous contents. Never blocks.
    ///
    /// # Errors
    /// As recvmmsg(2). An empty queue is no error.
    pub fn receive(&mut self, socket: &impl AsFd) -> io::Result<usize> {
        for at in 0..self.stale {
            self.messages.set_lengths(at, Name::LENGTH, Control::LENGTH);
        }
        (self.filled, self.stale) = (0, BATCH);
        let headers = self.messages.headers.pointer(0);
        // SAFETY: there are BATCH headers, and each points to one vector, name, control and buffer of
        // `self.messages` with their lengths. All of it lives as long as `self`, to which no other reference
        // exists during the call.
        let received = unsafe {
            libc::recvmmsg(
                socket.as_fd().as_raw_fd(),
                headers,
                BATCH as libc::c_uint,
                libc::MSG_DONTWAIT as _,
                std::ptr::null_mut(),
            )
        };
        match usize::try_from(received) {
            Ok(received) => {
                (self.filled, self.stale) = (received.min(BATCH), received.min(BATCH));
                Ok(self.filled)
            }
            Err(_) => {
                let error = io::Error::last_os_error();
                if error.kind() == io::ErrorKind::WouldBlock { Ok(0) } else { Err(error) }
            }
        }
    }

    /// The datagram at this position. `None` if there are fewer, or if it has no valid source address.
    #[must_use]
    pub fn datagram(&self, at: usize) -> Option<Datagram<'_>> {
        let header = self.messages.headers.items().get(..self.filled)?.get(at)?;
        let from = self.messages.names.items()[at].parse()?;
        #[allow(clippy::unnecessary_cast, reason = "another type in other C libraries")]
        let control = header.msg_hdr.msg_controllen as usize;
        let ControlData { local, segment } = self.messages.controls.items()[at].parse(control);
        let bytes = self.messages.buffer(at).get(..header.msg_len as usize)?;
        Some(Datagram { from, to: local.map(Local::socket_address), train: Train::new(bytes, segment) })
    }
}

/// The result of sending a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed {
    /// Datagrams that the kernel accepted.
    pub sent: usize,
    /// Datagrams that the kernel refused: a full buffer, no route, or the source address is gone.
    pub dropped: usize,
    /// A bit for each message that was refused for another reason than a full buffer.
    pub(super) refused: u32,
}

impl Flushed {
    /// The positions of the messages that have no way to their client: a firewall drops them, there is no route, or the
    /// source address is gone.
    pub fn refused(self) -> impl Iterator<Item = usize> {
        const { assert!(BATCH <= u32::BITS as usize) };
        let end = u32::BITS - self.refused.leading_zeros();
        (0..end as usize).filter(move |at| self.refused & (1 << at) != 0)
    }

    fn count_failure(&mut self, at: usize, error: &io::Error) {
        self.dropped += 1;
        if !matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::ENOBUFS | libc::ENOMEM | libc::EMSGSIZE))
        {
            self.refused |= 1 << at;
        }
    }
}

/// Collects datagrams and sends them. One per worker; memory as for [`Inbox`].
#[derive(Debug)]
pub struct Outbox {
    messages: Messages,
    /// For each message that is a train, the length of its datagrams.
    segments: [Option<NonZeroU16>; BATCH],
    filled: usize,
}

impl Default for Outbox {
    fn default() -> Self {
        Self::new()
    }
}

impl Outbox {
    /// An empty outbox.
    #[must_use]
    pub fn new() -> Self {
        Self { messages: Messages::new(DATAGRAM_MAX), segments: [None; BATCH], filled: 0 }
    }

    /// The buffer for the next datagram; `None` if the outbox is full and must be flushed first.
    pub fn room(&mut self) -> Option<&mut [u8]> {
        (!self.is_full()).then(|| self.messages.buffer_mut(self.filled))
    }

    /// Adds the datagram that the first `length` bytes of [`Outbox::room`] contain. `to` is the client, and
    /// `from` one of this node's addresses (`None`: the socket's own; the port is ignored). `segment`: the
    /// bytes are a train of datagrams of this length.
    pub fn push(
        &mut self,
        length: usize,
        segment: Option<NonZeroU16>,
        to: SocketAddr,
        from: Option<SocketAddr>,
    ) {
        if self.is_full() {
            return;
        }
        let at = self.filled;
        let name = self.messages.names.items_mut()[at].write(to);
        let notes = ControlData { local: from.map(Local::from), segment };
        let is_plain = notes == ControlData::default();
        let control = if is_plain { 0 } else { self.messages.controls.items_mut()[at].write(notes) };
        self.segments[at] = segment;
        self.messages.set_lengths(at, name, control);
        self.messages.vectors.items_mut()[at].iov_len = length.min(DATAGRAM_MAX);
        self.filled += 1;
    }

    /// Number of queued datagrams and trains.
    #[must_use]
    pub fn len(&self) -> usize {
        self.filled
    }

    /// Whether the outbox must be flushed before the next push.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.filled == BATCH
    }

    /// Whether there is nothing to send.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// Sends everything and empties the outbox. Never blocks: datagrams that the kernel does not accept at
    /// once are dropped.
    pub fn flush(&mut self, socket: &impl AsFd) -> Flushed {
        let mut flushed = Flushed::default();
        let mut next = 0;
        while next < self.filled {
            // An error concerns the first datagram only; those after it may still be accepted.
            match self.send(socket, next, self.filled - next) {
                Ok(sent) if sent > 0 => (flushed.sent, next) = (flushed.sent + sent, next + sent),
                Err(error) if gso::cannot_split(&error) && self.segments[next].is_some() => {
                    self.send_singly(socket, next, &mut flushed);
                    next += 1;
                }
                Ok(_) => (flushed.dropped, next) = (flushed.dropped + 1, next + 1),
                Err(error) => {
                    flushed.count_failure(next, &error);
                    next += 1;
                }
            }
        }
        self.filled = 0;
        flushed
    }

    /// Sends `count` messages starting with `first`, and returns how many the kernel accepted.
    fn send(&mut self, socket: &impl AsFd, first: usize, count: usize) -> io::Result<usize> {
        assert!(first + count <= self.filled, "only what is filled");
        let headers = self.messages.headers.pointer(first);
        // SAFETY: the `count` headers from `first` on point to vectors, names, controls and buffers of
        // `self.messages` with their lengths. The kernel reads them, and writes the headers' `msg_len`, until
        // the call returns.
        let sent = unsafe {
            libc::sendmmsg(
                socket.as_fd().as_raw_fd(),
                headers,
                count as libc::c_uint,
                libc::MSG_DONTWAIT as _,
            )
        };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }

    /// Sends the datagrams of a train one by one, because the kernel cannot split it.
    fn send_singly(&mut self, socket: &impl AsFd, at: usize, flushed: &mut Flushed) {
        let Some(segment) = self.segments[at].take() else { return };
        let (whole, step) = (self.messages.vectors.items()[at], usize::from(segment.get()));
        let header = &mut self.messages.headers.items_mut()[at].msg_hdr;
        header.msg_controllen -= Control::SEGMENT as libc::size_t;
        for from in (0..whole.iov_len).step_by(step) {
            let base = self.messages.pointer(at, from);
            self.messages.vectors.items_mut()[at] =
                libc::iovec { iov_base: base, iov_len: step.min(whole.iov_len - from) };
            match self.send(socket, at, 1) {
                Ok(sent) => flushed.sent += sent,
                Err(error) => flushed.count_failure(at, &error),
            }
        }
        self.messages.vectors.items_mut()[at] = whole;
    }
}

impl Local {
    fn socket_address(self) -> SocketAddr {
        let mut address = SocketAddr::new(self.address, 0);
        if let SocketAddr::V6(v6) = &mut address {
            v6.set_scope_id(self.interface);
        }
        address
    }
}

impl From<SocketAddr> for Local {
    fn from(address: SocketAddr) -> Self {
        let interface = match address {
            SocketAddr::V4(_) => 0,
            SocketAddr::V6(v6) => v6.scope_id(),
        };
        let address: IpAddr = address.ip();
        Self { address, interface }
    }
}
