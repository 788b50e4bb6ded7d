//! Receives copies of the packets that show whether a UDP server works.
//!
//! Conntrack has no event for an ICMP error, nor for the later datagrams of a flow. So rules copy these to an NFLOG group,
//! at a limited rate: port unreachable from any server, and the datagrams of the servers that are watched.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use tokio::io::unix::AsyncFd;

use super::Rate;
use super::endpoint::Endpoint;
use super::plan::{AFTER_TRACKING, Plan, RuleSpec};
use crate::base::sys;
use crate::netfilter::conntrack::{Connection, Entry, Table, Transport};
use crate::netfilter::nflog::{self, Logged};
use crate::netfilter::nft::Family;
use crate::netfilter::nft::objects::{OUTPUT, PREROUTING};
use crate::wire::icmp::RefusedDatagram;
use crate::wire::transit::UDP;

/// The packets that each rule copies at most.
pub(super) const SAMPLE_RATE: Rate = Rate { connections: 1000, within: Duration::from_secs(1) };
/// Enough for an ICMP error up to the ports that it quotes, bytes.
const SNAP_LENGTH: u32 = 136;
/// Maximum packets that are read at once.
const BURST_MAX: usize = 8192;

/// A packet of a forwarded UDP flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    /// The server's host has sent ICMP port unreachable.
    Refusal(Connection),
    /// A datagram to a watched server, in a flow that has had a response.
    Request(Connection),
    /// A datagram from a watched server.
    Response(Connection),
}

/// The packets that the rules copy, and their receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sampling {
    group: u16,
    watched: BTreeSet<SocketAddr>,
}

impl Sampling {
    /// A client or server on this host sends through `output`, the others through `prerouting`.
    pub(super) fn add_chains(&self, plan: &mut Plan, family: Family) {
        let watched = self.watched.iter().filter(|server| family == server.ip().into());
        let watched: BTreeSet<Endpoint> = watched.map(|server| (Transport::Udp, (*server).into())).collect();
        let mut rules = vec![RuleSpec::SampleRefusals(self.group)];
        if !watched.is_empty() {
            rules.push(RuleSpec::SampleFlows(watched, self.group));
        }
        plan.hooked("sample_in", "filter", PREROUTING, AFTER_TRACKING, rules.clone());
        plan.hooked("sample_out", "filter", OUTPUT, AFTER_TRACKING, rules);
    }
}

/// The receiver of samples. Its rules outlive it, and copy to the next socket that binds its group.
#[derive(Debug)]
pub struct Sampler {
    socket: AsyncFd<OwnedFd>,
    group: u16,
    table: Table,
}

impl Sampler {
    /// Binds an NFLOG group.
    ///
    /// # Errors
    /// The kernel's, or that there is no tokio runtime.
    pub fn open() -> io::Result<Self> {
        let (log, group) = nflog::bind(SNAP_LENGTH)?;
        let socket = sys::register(log.socket().as_fd().try_clone_to_owned()?)?;
        Ok(Self { socket, group, table: Table::open()? })
    }

    /// The argument of [`super::Forward::set_sampling`] that watches these servers.
    #[must_use]
    pub fn watching(&self, watched: BTreeSet<SocketAddr>) -> Sampling {
        Sampling { group: self.group, watched }
    }

    /// Waits until more packets have arrived. Cancel safe.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn arrived(&self) -> io::Result<()> {
        self.socket.ready(sys::INPUT).await.map(|mut ready| ready.clear_ready())
    }

    /// Returns the samples since the last call, in their order. Never waits for more.
    ///
    /// # Errors
    /// The kernel's.
    pub fn receive(&self) -> io::Result<Vec<Sample>> {
        let (mut samples, mut buffer) = (Vec::new(), [0; 4096]);
        for _ in 0..BURST_MAX {
            let length = match sys::receive_packet(&self.socket, &mut buffer) {
                Ok((length, ..)) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => continue,
                Err(error) => return Err(error),
            };
            for packet in nflog::packets(buffer.get(..length).unwrap_or_default()) {
                let sample =
                    if packet.protocol == UDP { self.datagram(packet)? } else { self.refusal(packet)? };
                samples.extend(sample);
            }
        }
        Ok(samples)
    }

    fn datagram(&self, packet: Logged<'_>) -> io::Result<Option<Sample>> {
        let entry = self.table.flow(packet.source, packet.destination)?;
        Ok(entry.map(|Entry { connection: flow, .. }| match packet.source == flow.server {
            true => Sample::Response(flow),
            false => Sample::Request(flow),
        }))
    }

    fn refusal(&self, error: Logged<'_>) -> io::Result<Option<Sample>> {
        let Some(quoted) = RefusedDatagram::parse(error.transport, error.source.ip()) else {
            return Ok(None);
        };
        let entry = self.table.flow(quoted.destination, quoted.source)?;
        Ok(entry.map(|entry| Sample::Refusal(entry.connection)))
    }
}
