//! Receives the packets that a rule logs to an NFLOG group (linux/netfilter/nfnetlink_log.h).

use std::io;
use std::net::SocketAddr;

use crate::base::dump::{self, attribute};
use crate::base::sys;
use crate::netfilter::nfnetlink::{ACK, HEADER, Header, Netfilter, REQUEST, append};
use crate::wire::{ip, udp};

/// The groups that are tried. Other programs use low numbers.
const GROUPS: std::ops::Range<u16> = 0xc947..0xc957;
/// The receive buffer, bytes.
const BUFFER: i32 = 16 * 1024 * 1024;

const NFULNL_MSG_PACKET: u16 = 4 << 8;
const NFULNL_MSG_CONFIG: u16 = 4 << 8 | 1;
const NFULA_CFG_CMD: u16 = 1;
const NFULA_CFG_MODE: u16 = 2;
const NFULA_CFG_QTHRESH: u16 = 5;
const NFULNL_CFG_CMD_BIND: u8 = 1;
const NFULNL_COPY_PACKET: u8 = 2;
const NFULA_IFINDEX_INDEV: u16 = 4;
const NFULA_IFINDEX_OUTDEV: u16 = 5;
const NFULA_PAYLOAD: u16 = 9;
const NFULA_PREFIX: u16 = 10;

/// The beginning of a logged IP packet with ports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Logged<'b> {
    /// The prefix of the rule.
    pub(crate) prefix: &'b [u8],
    /// The index of the interface over which the packet leaves, or else has arrived.
    pub(crate) interface: u32,
    pub(crate) protocol: u8,
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    /// The packet from its transport header on.
    pub(crate) transport: &'b [u8],
}

/// Binds a free group, which then passes the first `snap_length` bytes of each packet.
pub(crate) fn bind(snap_length: u32) -> io::Result<(Netfilter, u16)> {
    let (log, mut refusal) = (Netfilter::connect()?, 0);
    // A user namespace may not exceed the host's maximum, and keeps the default.
    let _ = sys::set_option(log.socket(), libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, BUFFER);
    for group in GROUPS {
        let mut request = Vec::new();
        let header =
            Header { kind: NFULNL_MSG_CONFIG, flags: REQUEST | ACK, sequence: 1, family: 0, resource: group };
        append(&mut request, header, |it| {
            it.bytes(NFULA_CFG_CMD, &[NFULNL_CFG_CMD_BIND]);
            it.bytes(NFULA_CFG_MODE, &[&snap_length.to_be_bytes()[..], &[NFULNL_COPY_PACKET, 0]].concat());
            it.number(NFULA_CFG_QTHRESH, 1);
        });
        log.request(&request, |_, code| refusal = code)?;
        if refusal == 0 {
            return Ok((log, group));
        }
    }
    let error = io::Error::from_raw_os_error(refusal);
    Err(io::Error::new(
        error.kind(),
        format!("cannot bind an NFLOG group: {error}. Try `modprobe nfnetlink_log`"),
    ))
}

/// The packets in one datagram.
pub(crate) fn packets(datagram: &[u8]) -> impl Iterator<Item = Logged<'_>> {
    let messages =
        dump::split(datagram).map_while(Result::ok).filter(|message| message.kind == NFULNL_MSG_PACKET);
    messages.filter_map(|message| {
        let attributes = message.body.get(HEADER - dump::HEADER..)?;
        let interface = attribute(attributes, NFULA_IFINDEX_OUTDEV)
            .or_else(|| attribute(attributes, NFULA_IFINDEX_INDEV))
            .and_then(|index| index.first_chunk().copied());
        Some(Logged {
            prefix: attribute(attributes, NFULA_PREFIX).and_then(|it| it.strip_suffix(&[0])).unwrap_or(&[]),
            interface: interface.map_or(0, u32::from_be_bytes),
            ..Logged::parse(attribute(attributes, NFULA_PAYLOAD)?)?
        })
    })
}

impl<'b> Logged<'b> {
    /// Parses the beginning of an IP packet.
    pub(crate) fn parse(packet: &'b [u8]) -> Option<Self> {
        let packet = ip::parse_truncated(packet)?;
        let (source_port, destination_port) = udp::ports(packet.payload)?;
        Some(Self {
            prefix: &[],
            interface: 0,
            protocol: packet.protocol,
            source: SocketAddr::new(packet.source, source_port),
            destination: SocketAddr::new(packet.destination, destination_port),
            transport: packet.payload,
        })
    }
}
