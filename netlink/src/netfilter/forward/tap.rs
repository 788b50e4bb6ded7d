//! Sends and receives TCP segments of forwarded connections, past connection tracking.
//!
//! Segments are sent through raw sockets. A temporary table keeps them untracked, and diverts the responses to this
//! process by NFLOG before the kernel translates them.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pnet_packet::tcp::TcpOption;
use socket2::{Domain, Protocol, Socket, Type};

use super::plan::{BEFORE_TRACKING, Plan, RuleSpec};
use super::rules::write_all;
use crate::base::sys;
use crate::netfilter::conntrack::Connection;
use crate::netfilter::nflog::{self, Logged};
use crate::netfilter::nfnetlink::Netfilter;
use crate::netfilter::nft::objects::{OUTPUT, PREROUTING, delete_table, new_table};
use crate::netfilter::nft::{Batch, Family, Kernel, Table};
use crate::wire::{ip, tcp};

pub(super) const TAP_TABLE: Table =
    Table { name: "cygnet_close", mark: "made by Cygnet to close connections" };
/// The `SO_PRIORITY` by which the rules recognize our segments. Unlike a mark, it has no effect on routing.
pub(super) const TAP_PRIORITY: u32 = 0xc947_c947;
/// Enough for an IP header with options and a TCP header without, bytes.
const SNAP_LENGTH: u32 = 80;
/// The send buffer, bytes. Segments for a dead server stay in it until ARP gives up.
const BUFFER: i32 = 16 * 1024 * 1024;
/// Segments that are read at once, so that a flood cannot keep the caller from its deadline.
const BURST_MAX: usize = 4096;

const IPV6_HDRINCL: libc::c_int = 36;

/// All taps of this process share the table's name.
static EXCLUSIVE: Mutex<()> = Mutex::new(());

/// A TCP segment without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
    pub(super) sequence: u32,
    pub(super) acknowledgment: u32,
    pub(super) flags: u8,
}

/// Dropping the value deletes its table.
pub(super) struct Tap {
    kernel: Kernel,
    families: BTreeSet<Family>,
    log: Netfilter,
    v4: Option<Socket>,
    v6: Option<Socket>,
    _exclusive: MutexGuard<'static, ()>,
}

impl Tap {
    /// `capture` makes the rule that diverts segments of a family to an NFLOG group.
    pub(super) fn open(
        connections: &[Connection],
        capture: impl Fn(Family, u16) -> RuleSpec,
    ) -> io::Result<Self> {
        let _exclusive = EXCLUSIVE.lock();
        let families: BTreeSet<Family> = connections.iter().map(|it| it.client.ip().into()).collect();
        let sender = |family| families.contains(&family).then(|| raw_socket(family)).transpose();
        let (v4, v6) = (sender(Family::Ip)?, sender(Family::Ip6)?);
        let (kernel, (log, group)) = (Kernel::connect(TAP_TABLE)?, nflog::bind(SNAP_LENGTH)?);
        let mut batch = Batch::new(TAP_TABLE);
        kernel.marked()?.into_iter().for_each(|family| delete_table(&mut batch, family));
        for family in &families {
            let mut plan = Plan::default();
            add_chains(&mut plan, capture(*family, group));
            new_table(&mut batch, *family);
            write_all(&mut batch, *family, &plan);
        }
        kernel.apply(&batch.finish())?;
        Ok(Self { kernel, families, log, v4, v6, _exclusive })
    }

    /// Deletes a table that a killed process has left, or that a saved ruleset has brought back.
    pub(super) fn delete_leftover() -> io::Result<()> {
        let Some(_exclusive) = EXCLUSIVE.try_lock() else { return Ok(()) };
        let kernel = Kernel::connect(TAP_TABLE)?;
        kernel.delete(kernel.marked()?)
    }

    /// Never waits. A segment that cannot be sent is lost, like any other.
    pub(super) fn send(&self, segment: &Segment) {
        let socket = if segment.destination.is_ipv4() { &self.v4 } else { &self.v6 };
        let to = SocketAddr::new(segment.destination.ip(), 0).into();
        if let Some(Err(error)) = socket.as_ref().map(|socket| socket.send_to(&segment.encode(), &to)) {
            tracing::debug!(%error, to = %segment.destination, "cannot send a TCP segment");
        }
    }

    /// Returns the captured segments, after waiting at most `timeout` for the first one.
    pub(super) fn receive(&self, timeout: Duration) -> io::Result<Vec<Segment>> {
        let (socket, mut segments, mut buffer) = (self.log.socket(), Vec::new(), [0; 4096]);
        sys::wait_readable([socket.as_fd()], Some(timeout))?;
        for _ in 0..BURST_MAX {
            match sys::receive_packet(socket, &mut buffer) {
                Ok((length, ..)) => {
                    segments.extend(
                        nflog::packets(buffer.get(..length).unwrap_or_default()).filter_map(Segment::of),
                    );
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(segments)
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if let Err(error) = self.kernel.delete(self.families.iter().copied()) {
            tracing::warn!(%error, "cannot delete the nftables table {}", TAP_TABLE.name);
        }
    }
}

/// An end on this host sends through `output`, the others through `prerouting`.
pub(super) fn add_chains(plan: &mut Plan, capture: RuleSpec) {
    const FIRST: i32 = BEFORE_TRACKING - 10;
    plan.hooked("tap_in", "filter", PREROUTING, FIRST, vec![capture.clone()]);
    plan.hooked("tap_out", "filter", OUTPUT, FIRST, vec![RuleSpec::UntrackTap, capture]);
}

fn raw_socket(family: Family) -> io::Result<Socket> {
    let domain = if family == Family::Ip6 { Domain::IPV6 } else { Domain::IPV4 };
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW)))?;
    if family == Family::Ip6 {
        sys::set_option(&socket, libc::IPPROTO_IPV6, IPV6_HDRINCL, 1)?;
    }
    sys::set_option(&socket, libc::SOL_SOCKET, libc::SO_PRIORITY, TAP_PRIORITY.cast_signed())?;
    // A user namespace may not exceed the host's maximum, and keeps the default.
    let _ = sys::set_option(&socket, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, BUFFER);
    Ok(socket)
}

impl Segment {
    fn of(packet: Logged<'_>) -> Option<Self> {
        let header = tcp::Header::parse(packet.transport).ok()?;
        (i32::from(packet.protocol) == libc::IPPROTO_TCP).then_some(Self {
            source: packet.source,
            destination: packet.destination,
            sequence: header.sequence,
            acknowledgment: header.acknowledgment,
            flags: header.flags,
        })
    }

    /// Encodes the IP packet.
    fn encode(&self) -> Vec<u8> {
        const WINDOW: u16 = 4096;
        let mut options = Vec::new();
        if self.flags == tcp::flag::ACK {
            // Some systems drop a plain ACK without a timestamp (RFC 7323 section 3.2).
            options.extend([TcpOption::nop(), TcpOption::nop(), TcpOption::timestamp(1, 0)]);
        }
        let header = tcp::Header {
            source: self.source.port(),
            destination: self.destination.port(),
            sequence: self.sequence,
            acknowledgment: self.acknowledgment,
            flags: self.flags,
            window: WINDOW,
        };
        let (source, destination, protocol) =
            (self.source.ip(), self.destination.ip(), libc::IPPROTO_TCP as u8);
        let mut bytes = vec![0; tcp::header_length(&options)];
        header.emit(source, destination, &options, &mut bytes);
        let packet = ip::Packet { source, destination, hop_limit: 64, protocol, payload: &bytes };
        // Both addresses of a connection are of one family, so this cannot fail.
        packet.to_vec().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_segment_is_parsed_as_it_was_encoded_and_a_truncated_one_not_at_all(
            ip: IpAddr, ports: [u16; 2], sequence: u32, acknowledgment: u32, flags: u8, cut in 0..40_usize,
        ) {
            let [source, destination] = ports.map(|port| SocketAddr::new(ip, port));
            let segment = Segment { source, destination, sequence, acknowledgment, flags };
            prop_assert_eq!(Logged::parse(&segment.encode()).and_then(Segment::of), Some(segment));
            prop_assert_eq!(Logged::parse(&segment.encode()[..cut]).and_then(Segment::of), None);
        }
    }
}
