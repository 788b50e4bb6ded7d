//! Segmentation offload (GSO and GRO) for UDP: several datagrams of one flow in one system call. The kernel
//! merges datagrams of one sender that arrive close together into a train if the socket requests it
//! (`UDP_GRO`), and splits a train into its datagrams when it is sent (`UDP_SEGMENT`); see udp(7). It never
//! merges datagrams of different senders, lengths or ports, so a train belongs to one flow.

use std::io;
use std::num::NonZeroU16;
use std::os::fd::AsRawFd;

use super::control::{Control, ControlData};

/// Datagrams of one flow, one after the other. All have the same length, except the last one, which may be
/// shorter. Usually it is just one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Train<'a> {
    /// The contents of all datagrams.
    pub bytes: &'a [u8],
    /// The length of each datagram; `None` if there is only one.
    pub segment: Option<NonZeroU16>,
}

impl<'a> Train<'a> {
    /// Creates a train. `segment` is dropped if there is only one datagram.
    #[must_use]
    pub fn new(bytes: &'a [u8], segment: Option<NonZeroU16>) -> Self {
        Self { bytes, segment: segment.filter(|segment| usize::from(segment.get()) < bytes.len()) }
    }

    /// Number of datagrams.
    #[must_use]
    pub fn count(&self) -> usize {
        self.segment.map_or(1, |segment| self.bytes.len().div_ceil(segment.get().into()))
    }

    /// Iterates over the datagrams.
    pub fn datagrams(self) -> impl Iterator<Item = &'a [u8]> {
        let length = self.segment.map_or(self.bytes.len(), |segment| segment.get().into());
        (0..self.count()).map(move |at| &self.bytes[at * length..self.bytes.len().min((at + 1) * length)])
    }
}

/// Whether the error means that the kernel cannot split a train: its datagrams are longer than the route's
/// MTU, there are too many of them, or the route or interface does not support it. Each datagram alone may
/// still be sent.
pub(super) fn cannot_split(error: &io::Error) -> bool {
    error
        .raw_os_error()
        .is_some_and(|number| [libc::EINVAL, libc::EMSGSIZE, libc::EIO, libc::EOPNOTSUPP].contains(&number))
}

/// Sends a train through a connected socket.
pub(super) fn send(socket: &impl AsRawFd, bytes: &[u8], segment: NonZeroU16) -> io::Result<()> {
    let mut control = Control::default();
    let length = control.write(ControlData { local: None, segment: Some(segment) });
    let mut vector = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    let header = header(&mut vector, &mut control, length);
    // SAFETY: the header points to one vector and to `length` bytes of control messages, both of this frame,
    // and the vector to `bytes`. The kernel only reads them, until the call returns.
    let sent = unsafe { libc::sendmsg(socket.as_raw_fd(), &raw const header, 0) };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Receives a datagram or a train. Returns the total length, and for a train that of each datagram.
pub(super) fn receive(socket: &impl AsRawFd, buffer: &mut [u8]) -> io::Result<(usize, Option<NonZeroU16>)> {
    let mut control = Control::default();
    let mut vector = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    let mut header = header(&mut vector, &mut control, Control::LENGTH);
    // SAFETY: the header points to one vector and to room for control messages, both of this frame, and the
    // vector to `buffer`, which is borrowed exclusively. The kernel writes no more than their lengths, until
    // the call returns.
    let received = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut header, 0) };
    let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
    #[allow(clippy::unnecessary_cast, reason = "another type in other C libraries")]
    let notes = control.parse(header.msg_controllen as usize);
    Ok((received, Train::new(&buffer[..received], notes.segment).segment))
}

fn header(vector: &mut libc::iovec, control: &mut Control, length: usize) -> libc::msghdr {
    // SAFETY: `msghdr` is integers and pointers, for which all bits zero is a valid value.
    let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
    header.msg_iov = vector;
    header.msg_iovlen = 1;
    header.msg_control = std::ptr::from_mut(control).cast();
    header.msg_controllen = length as _;
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn train_splits_into_exactly_its_datagrams() {
        for (length, segment, expected) in [
            (0, None, vec![0]),
            (7, None, vec![7]),
            (7, Some(7), vec![7]),
            (7, Some(3), vec![3, 3, 1]),
            (6, Some(3), vec![3, 3]),
        ] {
            let bytes: Vec<u8> = (0..length).collect();
            let train = Train::new(&bytes, segment.and_then(NonZeroU16::new));
            assert_eq!(train.datagrams().map(<[u8]>::len).collect::<Vec<_>>(), expected);
            assert_eq!(
                (train.datagrams().collect::<Vec<_>>().concat(), train.count()),
                (bytes.clone(), expected.len())
            );
        }
    }
}
