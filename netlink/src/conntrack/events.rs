//! Tells when connections begin and end.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rtnetlink::sys::{Socket, SocketAddr};
use socket2::{SockFilter, SockRef};
use tokio::io::unix::AsyncFd;

use super::Event;
use super::message::{DELETE, STATUS, TRANSLATED, counted, entry};
use crate::capture::{TAKE, ancillary, op};
use crate::netfilter::{HEADER, NETFILTER};
use crate::{dump, sys};

/// NFNLGRP_CONNTRACK_UPDATE and _DESTROY, as bits.
const GROUPS: u32 = 1 << 1 | 1 << 2;
/// Room for events that are not read yet, bytes: some 10,000, the kernel counts almost 1 kB for each.
const ROOM: i32 = 8 * 1024 * 1024;
/// The longest event; bytes. It has all attributes of an entry.
const EVENT_MAX: usize = 4096;
/// Events that are read at once.
const BURST_MAX: usize = 1024;

/// The events of connections whose destination is translated. Those that this node has caused itself, by
/// [`super::Table`], are left out.
#[derive(Debug)]
pub struct Events {
    socket: AsyncFd<OwnedFd>,
}

impl Events {
    /// Begins to listen. List the connections afterwards: then none is missed.
    ///
    /// # Errors
    /// The kernel's: no CAP_NET_ADMIN, or no module nf_conntrack_netlink; or that there is no tokio runtime.
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETFILTER)?;
        socket.set_non_blocking(true)?;
        SockRef::from(&socket.as_fd()).attach_filter(&filter())?;
        sys::set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, ROOM)?;
        socket.bind(&SocketAddr::new(0, GROUPS))?;
        Ok(Self { socket: sys::register(socket.as_fd().try_clone_to_owned()?)? })
    }

    /// Waits for events, and appends them to `events`. Cancel safe.
    ///
    /// # Errors
    /// The kernel's.
    pub async fn read(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        let before = events.len();
        let mut buffer = [0; EVENT_MAX];
        while events.len() == before {
            let mut ready = self.socket.ready(sys::INPUT).await?;
            for _ in 0..BURST_MAX {
                match ready.try_io(|socket| sys::receive_packet(socket, &mut buffer)) {
                    Ok(Ok((length, ..))) => read(buffer.get(..length).unwrap_or_default(), events),
                    Ok(Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => events.push(Event::Lost),
                    Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                    Ok(Err(error)) => return Err(error),
                    Err(_would_block) => break,
                }
            }
        }
        Ok(())
    }
}

/// Reads one datagram.
pub(super) fn read(bytes: &[u8], events: &mut Vec<Event>) {
    // A malformed message ends the datagram.
    for message in dump::split(bytes).map_while(Result::ok).filter(|message| message.port == 0) {
        let event = entry(message.body).and_then(|entry| match message.kind {
            // One that another node has told may have ended without a packet here.
            DELETE if entry.answered => Some(Event::Ended(counted(message.body, entry.connection))),
            DELETE => Some(Event::Unanswered(counted(message.body, entry.connection))),
            _ => entry.change(),
        });
        events.extend(event);
    }
}

/// Accepts only events of connections whose destination is translated. Those of others, such as all
/// connections of the proxy, do not even wake this process up.
fn filter() -> [SockFilter; 10] {
    let (load, word) = (libc::BPF_LD, libc::BPF_W);
    [
        // The sender's port is 0 unless a program has caused the event, as a standby does for each connection.
        op(load | word | libc::BPF_ABS, 0, 0, 12),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 7, 0),
        // Where is the status among the attributes?
        op(load | libc::BPF_IMM, 0, 0, HEADER as u32),
        op(libc::BPF_LDX | libc::BPF_IMM, 0, 0, STATUS.into()),
        op(load | word | libc::BPF_ABS, 0, 0, ancillary(libc::SKF_AD_NLATTR)),
        op(libc::BPF_MISC | libc::BPF_TAX, 0, 0, 0),
        // Behind the attribute's own header.
        op(load | word | libc::BPF_IND, 0, 0, 4),
        op(libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, 0, 1, TRANSLATED),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, TAKE),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, 0),
    ]
}
