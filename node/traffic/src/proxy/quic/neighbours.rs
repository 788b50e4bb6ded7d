//! The Unix sockets between the workers of one node, in all its processes.
//!
//! Each worker binds one, under an abstract name that follows from its connection IDs. So the kernel knows which workers
//! are alive, and no file outlasts a crash.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::http3::steering::{Envelope, Owner, Sealer};

/// A message is sent once it has this many bytes. A socket may queue only ten, so each carries many datagrams.
const BATCH_BYTES: usize = 48 * 1024;
/// The longest message: a batch, the longest datagram, and room for its envelope and the tag.
pub(super) const MESSAGE_MAX: usize = BATCH_BYTES + 65 * 1024;

fn address(owner: Owner) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("cygnet-quic-{:08x}-{}", owner.process, owner.worker))
}

/// The socket on which a worker gets its packets from the others.
pub(super) fn bind(own: Owner) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::bind_addr(&address(own)?)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Each has a socket of its own, so that a worker that hangs fills no other's send buffer.
struct Neighbour {
    socket: UnixDatagram,
    message: Vec<u8>,
    was_used: bool,
}

impl Neighbour {
    fn connect(owner: Owner) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect_addr(&address(owner)?)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, message: Vec::new(), was_used: true })
    }

    /// Returns whether the worker is still there. A full queue loses the message.
    fn flush(&mut self, sealer: &Sealer) -> bool {
        if self.message.is_empty() {
            return true;
        }
        sealer.seal(&mut self.message, 0);
        let result = self.socket.send(&self.message);
        self.message.clear();
        !result.is_err_and(|error| {
            matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotConnected)
        })
    }
}

#[derive(Default)]
pub(super) struct Neighbours(HashMap<Owner, Neighbour>);

impl Neighbours {
    /// Queues an envelope. Returns false only if the worker is known to be gone.
    pub(super) fn send(&mut self, owner: Owner, envelope: &Envelope<'_>, sealer: &Sealer) -> bool {
        let neighbour = match self.0.entry(owner) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => match Neighbour::connect(owner) {
                Ok(neighbour) => free.insert(neighbour),
                Err(error) => return error.kind() != ErrorKind::ConnectionRefused,
            },
        };
        neighbour.was_used = true;
        envelope.write(&mut neighbour.message);
        if neighbour.message.len() >= BATCH_BYTES && !neighbour.flush(sealer) {
            self.0.remove(&owner);
        }
        true
    }

    pub(super) fn flush(&mut self, sealer: &Sealer) {
        self.0.retain(|_, neighbour| neighbour.flush(sealer));
    }

    /// Closes the sockets that were not used since the last call.
    pub(super) fn close_unused(&mut self) {
        self.0.retain(|_, neighbour| std::mem::take(&mut neighbour.was_used));
    }
}
