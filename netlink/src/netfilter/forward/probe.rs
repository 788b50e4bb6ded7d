//! Resets forwarded connections, and finds those that their server has forgotten.
//!
//! Both need the sequence numbers, which only the ends know. An end reveals them in a challenge ACK when it gets a SYN on
//! an established connection (RFC 5961 section 4.2), and the connection takes no harm. A segment outside the window would
//! do as well, but stateful firewalls drop that as invalid, and a NAT router responds with a reset of its own. They pass
//! a SYN to the server and a SYN-ACK to the client, because these look like retransmissions.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::plan::RuleSpec;
use super::tap::{Segment, Tap};
use crate::netfilter::conntrack::{Connection, Table, Transport};
use crate::wire::tcp::flag::{ACK, RST, SYN};

/// The sequence number of probes. Each is sent twice, 2^31 apart, because some states ignore a number from the past.
pub(super) const PROBE_SEQUENCE: u32 = 0x4379_676e;
const HALF: u32 = 1 << 31;

/// The rounds of [`reset`]: the flags for the server and for the client, and the time to wait for responses. Linux sends
/// one challenge ACK per connection in 500 ms. The plain ACK is for firewalls that drop a late SYN-ACK.
const ROUNDS: [([u8; 2], Duration); 3] = [
    ([SYN, SYN | ACK], Duration::from_millis(550)),
    ([ACK, ACK], Duration::from_millis(550)),
    ([SYN, SYN | ACK], Duration::from_millis(300)),
];
/// The timeout for a server's response. Servers are nearby.
const SERVER_TIMEOUT: Duration = Duration::from_millis(50);
/// Connections that are probed before the responses are read.
const BATCH: usize = 64;

/// A direction of a connection as this node receives it: source and destination.
type Flow = (SocketAddr, SocketAddr);

const SERVER: usize = 0;
const CLIENT: usize = 1;

fn flows(connection: &Connection) -> [Flow; 2] {
    [(connection.server, connection.source), (connection.client, connection.service)]
}

fn tcp(connections: &[Connection]) -> Vec<Connection> {
    connections.iter().filter(|connection| connection.transport == Transport::Tcp).copied().collect()
}

/// Resets TCP connections at both ends, and deletes their entries and those of UDP flows. Call it on the holder of the
/// address. `blocked` is called as soon as no more data of the TCP connections passes.
///
/// Returns the TCP connections that could not be reset, because neither end responded. Blocks for a round trip, or for
/// 1.4 s if there are any.
///
/// # Errors
/// The kernel refuses the rules, or raw sockets.
pub fn reset(connections: &[Connection], blocked: impl FnOnce()) -> io::Result<Vec<Connection>> {
    let table = Table::open()?;
    let (streams, datagrams): (Vec<_>, Vec<_>) =
        connections.iter().partition(|it| it.transport == Transport::Tcp);
    if streams.is_empty() {
        blocked();
        return table.delete(&datagrams).map(|_| Vec::new());
    }
    let mut resetter = Resetter::new(&streams)?;
    blocked();
    table.delete(&datagrams)?;
    for (flags, timeout) in ROUNDS {
        resetter.round(flags, timeout)?;
    }
    table.delete(&streams)?;
    Ok(resetter.pending().into_iter().map(|position| streams[position]).collect())
}

struct Resetter<'c> {
    tap: Tap,
    connections: &'c [Connection],
    /// The position of each flow's connection, and which end sends it.
    ends: HashMap<Flow, (usize, usize)>,
    progress: Vec<Progress>,
    silent_clients: usize,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    responded: [bool; 2],
    /// One end has revealed the numbers, and both were sent a reset.
    is_reset: bool,
}

impl<'c> Resetter<'c> {
    fn new(connections: &'c [Connection]) -> io::Result<Self> {
        let mut ends = HashMap::new();
        for (position, connection) in connections.iter().enumerate() {
            ends.extend([SERVER, CLIENT].map(|end| (flows(connection)[end], (position, end))));
        }
        let tap = Tap::open(connections, |family, group| {
            let of_family = ends.keys().filter(|(source, _)| family == source.ip().into());
            RuleSpec::CaptureFlows(of_family.copied().collect(), group)
        })?;
        let progress = vec![Progress::default(); connections.len()];
        Ok(Self { tap, connections, ends, progress, silent_clients: connections.len() })
    }

    /// The connections that an end may still have.
    fn pending(&self) -> Vec<usize> {
        let is_pending = |it: &Progress| !it.is_reset && it.responded != [true; 2];
        (0..).zip(&self.progress).filter(|(_, it)| is_pending(it)).map(|(position, _)| position).collect()
    }

    fn round(&mut self, flags: [u8; 2], timeout: Duration) -> io::Result<()> {
        let pending = self.pending();
        if pending.is_empty() {
            return Ok(());
        }
        for batch in pending.chunks(BATCH) {
            for position in batch {
                let ends = flows(&self.connections[*position]).into_iter().zip(flags);
                ends.for_each(|(flow, flags)| probe(&self.tap, flow, flags));
            }
            self.receive(Duration::ZERO)?;
        }
        let mut deadline = Instant::now() + timeout;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            if self.silent_clients == 0 && left > SERVER_TIMEOUT && self.pending().is_empty() {
                deadline = Instant::now() + SERVER_TIMEOUT;
            }
            self.receive(left.min(SERVER_TIMEOUT))?;
        }
        Ok(())
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<()> {
        for segment in self.tap.receive(timeout)? {
            let flow = (segment.source, segment.destination);
            let Some(&(position, end)) = self.ends.get(&flow) else { continue };
            let progress = &mut self.progress[position];
            let is_first = !std::mem::replace(&mut progress.responded[end], true);
            self.silent_clients -= usize::from(is_first && end == CLIENT);
            if segment.flags & (ACK | RST) != ACK {
                continue;
            }
            send(&self.tap, flow, segment.acknowledgment, RST);
            // A SYN-ACK is from a server that no longer has the connection.
            if segment.flags & SYN == 0 && !std::mem::replace(&mut progress.is_reset, true) {
                // The other end may be unable to respond, and expects this segment next.
                send(&self.tap, flows(&self.connections[position])[1 - end], segment.sequence, RST);
            }
        }
        Ok(())
    }
}

/// Probes the servers of TCP connections, and deletes the entries of those that are proven dead: the server accepts the
/// SYN as a new connection. Returns these. Call it on the holder of the address. Blocks for 50 ms.
///
/// A reset or silence proves nothing, as a firewall may be the cause. The challenge ACK of a living connection goes on to
/// its client like a keepalive, and refreshes the entry.
///
/// # Errors
/// The kernel refuses the rules, or raw sockets.
pub fn delete_dead(connections: &[Connection]) -> io::Result<BTreeSet<Connection>> {
    let (connections, mut dead) = (tcp(connections), BTreeSet::new());
    if connections.is_empty() {
        return Ok(dead);
    }
    let (table, tap) =
        (Table::open()?, Tap::open(&connections, |_, group| RuleSpec::CaptureProbeReplies(group))?);
    let by_flow: HashMap<Flow, &Connection> = connections.iter().map(|it| (flows(it)[SERVER], it)).collect();
    let mut receive = |timeout| {
        for segment in tap.receive(timeout)?.into_iter().filter(|segment| segment.flags & SYN != 0) {
            let flow = (segment.source, segment.destination);
            send(&tap, flow, segment.acknowledgment, RST);
            // At once, before the client uses its port again.
            if let Some(connection) = by_flow.get(&flow).filter(|connection| dead.insert(***connection)) {
                table.delete(&[**connection])?;
            }
        }
        io::Result::Ok(())
    };
    for batch in connections.chunks(BATCH) {
        batch.iter().for_each(|connection| probe(&tap, flows(connection)[SERVER], SYN));
        receive(Duration::ZERO)?;
    }
    let deadline = Instant::now() + SERVER_TIMEOUT;
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        receive(left)?;
    }
    Ok(dead)
}

fn probe(tap: &Tap, flow: Flow, flags: u8) {
    for sequence in [PROBE_SEQUENCE, PROBE_SEQUENCE ^ HALF] {
        send(tap, flow, sequence, flags);
    }
}

/// Sends a segment to the end from which `flow` comes.
fn send(tap: &Tap, (destination, source): Flow, sequence: u32, flags: u8) {
    tap.send(&Segment { source, destination, sequence, acknowledgment: 0, flags });
}
