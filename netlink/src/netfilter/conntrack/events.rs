//! Receives the kernel's events about entries.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rtnetlink::sys::{Socket, SocketAddr};
use socket2::{SockFilter, SockRef};
use tokio::io::unix::AsyncFd;

use super::entry::{TCP_CONNTRACK_CLOSE, TCP_CONNTRACK_ESTABLISHED, TCP_CONNTRACK_TIME_WAIT};
use super::message::{
    CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE, CTA_STATUS, IPCTNL_MSG_CT_DELETE, IPS_DST_NAT,
    counted, entry,
};
use super::{Connection, Event, Table};
use crate::base::{dump, sys};
use crate::netfilter::nfnetlink::{HEADER, NETFILTER};
use crate::sockets::capture::{TAKE, ancillary, op};

/// NFNLGRP_CONNTRACK_NEW, _UPDATE and _DESTROY, as bits.
const GROUPS: u32 = 0b111;
/// The socket's receive buffer, bytes. The kernel doubles it, and charges about 1 KiB for an event.
const RECEIVE_BUFFER: i32 = 32 * 1024 * 1024;
/// The longest event; bytes. It has all attributes of an entry.
const EVENT_MAX: usize = 4096;
/// Events that are read at once.
const BURST_MAX: usize = 8192;

/// A subscription to the events of entries whose destination is translated.
#[derive(Debug)]
pub struct Events {
    socket: AsyncFd<OwnedFd>,
}

impl Events {
    /// Subscribes. List the table afterwards, so that no entry is missed. Changes made through `own` cause no events.
    ///
    /// # Errors
    /// The kernel's: no CAP_NET_ADMIN, or no module nf_conntrack_netlink; or that there is no tokio runtime.
    pub fn open(own: &Table) -> io::Result<Self> {
        let mut socket = Socket::new(NETFILTER)?;
        socket.set_non_blocking(true)?;
        SockRef::from(&socket.as_fd()).attach_filter(&filter(own.port_id()))?;
        sys::set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, RECEIVE_BUFFER)?;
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
                    Ok(Ok((length, ..))) => parse(buffer.get(..length).unwrap_or_default(), events),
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

/// Parses one datagram. A malformed message ends it.
fn parse(bytes: &[u8], events: &mut Vec<Event>) {
    for message in dump::split(bytes).map_while(Result::ok) {
        let event = entry(message.body).and_then(|entry| match message.kind {
            IPCTNL_MSG_CT_DELETE if entry.replied => {
                Some(Event::Ended(counted(message.body, entry.connection)))
            }
            IPCTNL_MSG_CT_DELETE => Some(Event::Unreplied(counted(message.body, entry.connection))),
            _ => entry.event(),
        });
        events.extend(event);
    }
}

/// Parses one datagram of events, and returns their connections.
#[must_use]
pub fn parse_for_fuzzing(bytes: &[u8]) -> Vec<Connection> {
    let mut events = Vec::new();
    parse(bytes, &mut events);
    events.iter().filter_map(Event::connection).copied().collect()
}

/// A socket filter that spares this process the wake-ups for other events: those of untranslated entries, those that the
/// socket `own_port_id` has caused, updates by any program, and the TCP states of opening and closing.
fn filter(own_port_id: u32) -> Vec<SockFilter> {
    const NLMSG_TYPE: u32 = 4;
    const NLMSG_PID: u32 = 12;
    const NLA_HDRLEN: u32 = 4;
    /// The positions of the two verdicts.
    const ACCEPT: u8 = 27;
    const DROP: u8 = 28;
    let load = |size: u32, offset: u32| op(libc::BPF_LD | size | libc::BPF_ABS, 0, 0, offset);
    let load_value = |size: u32| op(libc::BPF_LD | size | libc::BPF_IND, 0, 0, NLA_HDRLEN);
    let first_attribute = || op(libc::BPF_LD | libc::BPF_IMM, 0, 0, HEADER as u32);
    let kind = |kind: u16| op(libc::BPF_LDX | libc::BPF_IMM, 0, 0, kind.into());
    let find = |how| load(libc::BPF_W, ancillary(how));
    let to_index = || op(libc::BPF_MISC | libc::BPF_TAX, 0, 0, 0);
    // Jumps from the position `at` to `yes` or `no`.
    let jump = |at: u8, test: u32, value: u32, yes: u8, no: u8| {
        op(libc::BPF_JMP | test | libc::BPF_K, yes - at - 1, no - at - 1, value)
    };
    let equal = libc::BPF_JEQ;
    // The filter loads in network byte order, and netlink's header is in the host's.
    vec![
        first_attribute(),
        kind(CTA_STATUS),
        find(libc::SKF_AD_NLATTR),
        to_index(),
        load_value(libc::BPF_W),
        jump(5, libc::BPF_JSET, IPS_DST_NAT, 6, DROP),
        load(libc::BPF_W, NLMSG_PID),
        jump(7, equal, own_port_id.to_be(), DROP, 8),
        load(libc::BPF_H, NLMSG_TYPE),
        jump(9, equal, IPCTNL_MSG_CT_DELETE.to_be().into(), ACCEPT, 10),
        load(libc::BPF_W, NLMSG_PID),
        jump(11, equal, 0, 12, DROP),
        first_attribute(),
        kind(CTA_PROTOINFO),
        find(libc::SKF_AD_NLATTR),
        jump(15, equal, 0, ACCEPT, 16),
        kind(CTA_PROTOINFO_TCP),
        find(libc::SKF_AD_NLATTR_NEST),
        jump(18, equal, 0, DROP, 19),
        kind(CTA_PROTOINFO_TCP_STATE),
        find(libc::SKF_AD_NLATTR_NEST),
        jump(21, equal, 0, DROP, 22),
        to_index(),
        load_value(libc::BPF_B),
        jump(24, equal, TCP_CONNTRACK_ESTABLISHED.into(), ACCEPT, 25),
        jump(25, equal, TCP_CONNTRACK_TIME_WAIT.into(), ACCEPT, 26),
        jump(26, equal, TCP_CONNTRACK_CLOSE.into(), ACCEPT, DROP),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, TAKE),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, 0),
    ]
}
