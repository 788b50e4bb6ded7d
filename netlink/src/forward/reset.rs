//! Ends the connections of servers that are down, and finds out which connections are alive.
//!
//! Clients of a dead server would wait for minutes. A reset needs the numbers of the connection, which only its ends
//! know. So this host answers in place of the server: whatever a client sends on such a connection is answered with
//! a reset that fits. Clients who send nothing get an empty segment with a number from nowhere, as if from the
//! service. Their kernels answer it with the right numbers (RFC 9293 section 3.10.7.4). A connection that is alive
//! takes no harm, and a client that does not know the connection any more answers with a reset.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};

use super::plan::{BEFORE_FILTER, BEFORE_TRACKING, Endpoint, Line};
use super::rules::{protocol, write_line};
use crate::conntrack::{Connection, Counted, Table, Transport};
use crate::nft::objects::{FORWARD, Hook, OUTPUT, delete_table, new_chain, new_table};
use crate::nft::rule::End;
use crate::nft::{Batch, Family, Kernel};
use crate::sys;
use crate::wire::checksum::Sum;
use crate::wire::{ip, tcp};

/// A table that only exists while a server is down, or segments are sent. It is apart from the others because it
/// must be there at once, and they take longer.
pub(super) const RESETS: crate::nft::Table =
    crate::nft::Table { name: "cygnet_reset", mark: "made by Cygnet to end connections" };
/// We write the IP header too (linux/in6.h).
const IPV6_HDRINCL: libc::c_int = 36;
/// Length of a TCP header with a time stamp, bytes.
const SEGMENT: usize = 32;

/// Virtual addresses with their ports, and the servers of each that are down.
pub type Down = BTreeMap<SocketAddr, BTreeSet<SocketAddr>>;

/// Resets TCP connections. Dropping the value leaves the rules for servers that are down, and the next one replaces
/// them.
#[derive(Debug)]
pub struct Resets {
    kernel: Kernel,
    table: Table,
    down: Down,
}

impl Resets {
    /// Connects to the kernel, and removes what an earlier process has left.
    ///
    /// # Errors
    /// The kernel's.
    pub fn open() -> io::Result<Self> {
        let resets = Self { kernel: Kernel::connect(RESETS)?, table: Table::open()?, down: Down::new() };
        resets.write(&BTreeSet::new())?;
        let closing = Kernel::connect(super::close::CLOSING)?;
        closing.delete(closing.marked()?)?;
        Ok(resets)
    }

    /// From now on, this host answers TCP clients in place of these servers, and of no others. New clients are left
    /// alone: they are led to other servers soon.
    ///
    /// # Errors
    /// The kernel's.
    pub fn answer_for(&mut self, down: Down) -> io::Result<()> {
        if down == self.down {
            return Ok(());
        }
        self.down = down;
        self.write(&BTreeSet::new())
    }

    /// The same, and ends the connections for which `lost` is true, so that their clients notice at once. Returns them.
    /// To be called on the node that has the address.
    ///
    /// # Errors
    /// The kernel's.
    pub fn reset(&mut self, down: Down, lost: impl Fn(&Connection) -> bool) -> io::Result<Vec<Counted>> {
        let counted = self.table.counted(usize::MAX, lost)?;
        let connections: Vec<Connection> = counted.iter().map(|counted| counted.connection).collect();
        if connections.iter().all(|connection| connection.transport != Transport::Tcp) {
            self.answer_for(down)?;
        } else {
            // Laid together with what is needed to ask the clients.
            self.down = down;
        }
        self.table.delete(&connections)?;
        self.ask(&connections)?;
        Ok(counted)
    }

    /// Lists connections that were inserted, and of which no packet has come since ([`Table::silent`]).
    ///
    /// # Errors
    /// The kernel's.
    pub fn silent(&mut self, ours: impl Fn(&Connection) -> bool) -> io::Result<Vec<Connection>> {
        self.table.silent(ours)
    }

    /// Has the clients of these connections say something. Those that do not know the connection any more end it, and
    /// the kernel forgets it.
    ///
    /// # Errors
    /// The kernel's.
    pub fn ask(&mut self, connections: &[Connection]) -> io::Result<()> {
        let tcp = || connections.iter().filter(|connection| connection.transport == Transport::Tcp);
        let services: BTreeSet<SocketAddr> = tcp().map(|connection| connection.service).collect();
        if services.is_empty() {
            return Ok(());
        }
        self.write(&services)?;
        let sent = nudge(tcp().map(|connection| (connection.service, connection.client)));
        self.write(&BTreeSet::new())?;
        sent
    }

    fn write(&self, speaking: &BTreeSet<SocketAddr>) -> io::Result<()> {
        write(&self.kernel, Batch::new(RESETS), speaking, &self.down, Line::ResetTo)
    }
}

/// Replaces a table by one with a rule `reset` for each service and its `hosts`.
/// `speaking`: connection tracking ignores what this host sends from these addresses. It would take
/// the segments for connections of this host, and the answers of clients for part of these.
pub(super) fn write(
    kernel: &Kernel,
    mut batch: Batch,
    speaking: &BTreeSet<SocketAddr>,
    hosts: &Down,
    reset: fn(Endpoint, BTreeSet<Endpoint>) -> Line,
) -> io::Result<()> {
    let there = kernel.marked()?;
    let before = batch.sequence();
    for family in [Family::Ip, Family::Ip6] {
        let is_ours = |address: &SocketAddr| Family::from(address.ip()) == family;
        let endpoint = |address: &SocketAddr| (Transport::Tcp, *address);
        if there.contains(&family) {
            delete_table(&mut batch, family);
        }
        let speaking: BTreeSet<_> =
            speaking.iter().filter(|service| is_ours(service)).map(endpoint).collect();
        let mut down = hosts.iter().filter(|(service, _)| is_ours(service)).peekable();
        if speaking.is_empty() && down.peek().is_none() {
            continue;
        }
        new_table(&mut batch, family);
        if !speaking.is_empty() {
            let hook = Hook { kind: "filter", number: OUTPUT, priority: BEFORE_TRACKING };
            new_chain(&mut batch, family, "out", Some(hook));
            write_line(&mut batch, family, "out", &Line::Untrack(End::Source, speaking));
        }
        if down.peek().is_some() {
            let hook = Hook { kind: "filter", number: FORWARD, priority: BEFORE_FILTER };
            new_chain(&mut batch, family, "down", Some(hook));
        }
        for (service, hosts) in down {
            let hosts = hosts.iter().filter(|host| is_ours(host)).map(endpoint);
            let line = reset(endpoint(service), hosts.collect());
            write_line(&mut batch, family, "down", &line);
        }
    }
    if batch.sequence() > before { kernel.apply(&batch.finish()) } else { Ok(()) }
}

/// Sends empty segments, each from the first address to the second.
pub(super) fn nudge(ways: impl Iterator<Item = (SocketAddr, SocketAddr)>) -> io::Result<()> {
    let v4 = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW)))?;
    let v6 =
        Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW))).and_then(|socket| {
            sys::set_option(&socket, libc::IPPROTO_IPV6, IPV6_HDRINCL, 1)?;
            Ok(socket)
        });
    let random = RandomState::new();
    for (from, host) in ways {
        let number = random.hash_one((from, host)) as u32;
        // Newer kernels do not answer a segment whose number and time stamp are both older than what they
        // expect. One of two numbers from opposite halves is not.
        for number in [number, number ^ 1 << 31] {
            let packet = segment(from, host, number);
            let to = SocketAddr::new(host.ip(), 0).into();
            let sent = match (host.is_ipv4(), &v6) {
                (true, _) => v4.send_to(&packet, &to),
                (false, Ok(v6)) => v6.send_to(&packet, &to),
                (false, Err(error)) => Err(error.kind().into()),
            };
            // A host that cannot be reached must not keep the others waiting.
            if let Err(error) = sent {
                tracing::debug!(%error, %host, "the host cannot be asked");
            }
        }
    }
    Ok(())
}

/// An IP packet with an empty TCP segment.
fn segment(from: SocketAddr, to: SocketAddr, number: u32) -> Vec<u8> {
    /// In units of four bytes, in the upper half of the byte.
    const LENGTH: u8 = (SEGMENT as u8 / 4) << 4;
    const WINDOW: [u8; 2] = [0x10, 0];
    /// Two fillers, then a time stamp of 1 that answers none. Some systems ignore segments without one.
    const TIME_STAMP: [u8; 12] = [1, 1, 8, 10, 0, 0, 0, 1, 0, 0, 0, 0];
    let mut bytes = Vec::with_capacity(SEGMENT);
    bytes.extend(from.port().to_be_bytes());
    bytes.extend(to.port().to_be_bytes());
    bytes.extend(number.to_be_bytes());
    bytes.extend([0; 4]);
    bytes.extend([LENGTH, tcp::flag::ACK]);
    bytes.extend(WINDOW);
    bytes.extend([0; 4]);
    bytes.extend(TIME_STAMP);
    let sum = Sum::default().pseudo_header(from.ip(), to.ip(), protocol(Transport::Tcp), SEGMENT);
    let checksum = sum.bytes(&bytes).finish();
    bytes[16..18].copy_from_slice(&checksum.to_be_bytes());
    let packet = ip::Packet {
        source: from.ip(),
        destination: to.ip(),
        hop_limit: 64,
        protocol: protocol(Transport::Tcp),
        payload: &bytes,
    };
    let mut buffer = vec![0; packet.buffer_len()];
    // A connection has two addresses of one family, so this cannot fail.
    let _ = packet.emit(0, &mut buffer);
    buffer
}
