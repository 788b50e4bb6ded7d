//! Talks to the kernel's netfilter subsystems (linux/netfilter/nfnetlink.h): writes messages, sends them, and
//! collects what the kernel refuses. Attributes are in network byte order, headers in the host's.

use std::io;
use std::os::fd::{AsFd, FromRawFd, IntoRawFd, OwnedFd};

use rtnetlink::sys::{Socket, SocketAddr};

use crate::base::{dump, sys};
use crate::process::descriptors;

/// NETLINK_NETFILTER.
pub(crate) const NETFILTER: isize = 12;
/// The largest message that a socket takes by default, bytes, with some reserve (net.core.wmem_default).
const DEFAULT_SEND_MAX: usize = 200_000;
/// `nlmsghdr` and `nfgenmsg`, bytes.
pub(crate) const HEADER: usize = 20;
/// NLM_F_REQUEST, NLM_F_ACK, NLM_F_CREATE.
pub(crate) const REQUEST: u16 = 1;
pub(crate) const ACK: u16 = 4;
pub(crate) const CREATE: u16 = 0x400;
/// NLA_F_NESTED: an attribute that contains attributes.
const NESTED: u16 = 0x8000;

/// A connection to the kernel that never waits: the kernel does its work within `send`, and its responses are queued
/// at once.
#[derive(Debug)]
pub(crate) struct Netfilter {
    socket: Socket,
    port_id: u32,
}

/// Adds a remedy to an error. The kernel loads the module by itself, unless it is missing or loading is forbidden.
fn with_remedy(error: io::Error) -> io::Error {
    if error.raw_os_error() != Some(libc::EPROTONOSUPPORT) {
        return error;
    }
    let what = "the kernel does not speak of netfilter: its module nfnetlink is not loaded. Try `modprobe nfnetlink`";
    io::Error::new(io::ErrorKind::Unsupported, what)
}

impl Netfilter {
    pub(crate) fn connect() -> io::Result<Self> {
        let mut socket = Socket::new(NETFILTER).map_err(with_remedy)?;
        let port_id = socket.bind_auto()?.port_number();
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_non_blocking(true)?;
        // Responses should not contain a copy of the request.
        socket.set_cap_ack(true)?;
        Ok(Self { socket, port_id })
    }

    /// Another descriptor for the same connection.
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        self.duplicate(|descriptor| descriptor)
    }

    /// Moves the connection to a descriptor that a killed process closes late; see [`descriptors`].
    pub(crate) fn closed_last(self) -> io::Result<Self> {
        self.duplicate(descriptors::close_last)
    }

    fn duplicate(&self, place: fn(OwnedFd) -> OwnedFd) -> io::Result<Self> {
        let descriptor = place(self.socket.as_fd().try_clone_to_owned()?);
        // SAFETY: the descriptor is open, is a netlink socket, and has no other owner.
        Ok(Self { socket: unsafe { Socket::from_raw_fd(descriptor.into_raw_fd()) }, port_id: self.port_id })
    }

    /// The number by which the kernel's events name this socket as their cause.
    pub(crate) fn port_id(&self) -> u32 {
        self.port_id
    }

    pub(crate) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Requests a list. `each` reads a datagram of it, and returns true at its end.
    pub(crate) fn list(
        &self,
        request: &[u8],
        mut each: impl FnMut(&[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        self.socket.send(request, 0)?;
        while !each(&self.socket.recv_from_full()?.0)? {}
        Ok(())
    }

    /// Sends messages. `answer` gets the sequence number of each acknowledged one, and 0 or its error.
    pub(crate) fn request(&self, messages: &[u8], mut answer: impl FnMut(u32, i32)) -> io::Result<()> {
        self.exchange(messages, |message| {
            if let Some(code) = message.answer() {
                answer(message.sequence, code);
            }
        })
    }

    /// Sends messages. `each` gets all that the kernel sends back.
    pub(crate) fn exchange(
        &self,
        messages: &[u8],
        mut each: impl FnMut(dump::Message<'_>),
    ) -> io::Result<()> {
        if messages.len() > DEFAULT_SEND_MAX {
            let room = i32::try_from(messages.len()).unwrap_or(i32::MAX);
            sys::set_option(&self.socket, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, room)?;
        }
        self.socket.send(messages, 0)?;
        loop {
            let answers = match self.socket.recv_from_full() {
                Ok((answers, _)) => answers,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            for message in dump::split(&answers) {
                each(message?);
            }
        }
    }
}

/// The header of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    /// The subsystem and its message type.
    pub(crate) kind: u16,
    pub(crate) flags: u16,
    pub(crate) sequence: u32,
    /// NFPROTO, or AF.
    pub(crate) family: u8,
    pub(crate) resource: u16,
}

/// Appends a message, whose attributes `fill` writes.
pub(crate) fn append(bytes: &mut Vec<u8>, header: Header, fill: impl FnOnce(&mut Attributes<'_>)) {
    let start = bytes.len();
    bytes.extend([0; 4]);
    bytes.extend(header.kind.to_ne_bytes());
    bytes.extend(header.flags.to_ne_bytes());
    bytes.extend(header.sequence.to_ne_bytes());
    // The port, which the kernel fills in. Then family, version 0, and the resource.
    bytes.extend([0, 0, 0, 0, header.family, 0]);
    bytes.extend(header.resource.to_be_bytes());
    fill(&mut Attributes { bytes });
    let length = u32::try_from(bytes.len() - start).unwrap_or(u32::MAX);
    bytes[start..start + 4].copy_from_slice(&length.to_ne_bytes());
}

/// Writes the attributes of a message, or of a nested attribute.
pub(crate) struct Attributes<'b> {
    bytes: &'b mut Vec<u8>,
}

impl Attributes<'_> {
    pub(crate) fn bytes(&mut self, kind: u16, value: &[u8]) {
        let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
        self.bytes.extend(length.to_ne_bytes());
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend(value);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }

    pub(crate) fn text(&mut self, kind: u16, value: &str) {
        let value: Vec<u8> = value.bytes().chain([0]).collect();
        self.bytes(kind, &value);
    }

    pub(crate) fn number(&mut self, kind: u16, value: u32) {
        self.bytes(kind, &value.to_be_bytes());
    }

    /// Writes a nested attribute, whose contents must be shorter than 64 KiB.
    pub(crate) fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Attributes<'_>)) {
        let start = self.bytes.len();
        self.bytes.extend([0, 0]);
        self.bytes.extend((kind | NESTED).to_ne_bytes());
        fill(&mut Attributes { bytes: self.bytes });
        let length = u16::try_from(self.bytes.len() - start).unwrap_or(u16::MAX);
        self.bytes[start..start + 2].copy_from_slice(&length.to_ne_bytes());
    }
}
