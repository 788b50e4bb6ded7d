//! Keeps the tables of the probes in the kernel, and receives what they log.
//!
//! The tables have the flag `owner`: they end with the process, and `nft flush ruleset` leaves them alone.

use std::collections::BTreeSet;
use std::io;

use super::packet::{id_of_probe, id_of_response};
use super::rules::{POINTS, SIGNS, Writer};
use super::{Observation, Point, Watched};
use crate::base::sys;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nflog::{self, Logged};
use crate::netfilter::nfnetlink::Netfilter;
use crate::netfilter::nft::objects::{delete_table, new_owned_table};
use crate::netfilter::nft::{Batch, End, Family, Kernel, Table};
use crate::wire::tcp;
use crate::wire::transit::{TCP, UDP};

const MARK: &str = "made by Cygnet to probe the path of clients";
/// Enough for an IP header and a probe's id, bytes.
const SNAP_LENGTH: u32 = 96;
/// Maximum datagrams that are read at once.
const BURST_MAX: usize = 16_384;

/// The receiver of probes. Changes of the tables wait for the kernel. Dropping the value deletes them.
#[derive(Debug)]
pub struct Monitor {
    kernel: Kernel,
    log: Netfilter,
    group: u16,
    token: u64,
    watched: Watched,
    has_ingress: bool,
}

impl Monitor {
    /// Connects to the kernel, and changes nothing yet. `token` must be random: the rules trust a packet that has it.
    ///
    /// # Errors
    /// The kernel lacks NFLOG, or the process lacks `CAP_NET_ADMIN`.
    pub fn open(token: u64) -> io::Result<Self> {
        // Deleting the tables delays the end of a killed process, and must not delay its guard.
        let socket = Netfilter::connect()?.closed_last()?;
        // nft's parser drops the space, so a saved ruleset describes another table, and still loads.
        let name = format!("cygnet_probe_{} ", socket.port_id()).leak();
        let (log, group) = nflog::bind(SNAP_LENGTH)?;
        let kernel = Kernel::over(socket, Table { name, mark: MARK });
        Ok(Self { kernel, log, group, token, watched: Watched::default(), has_ingress: false })
    }

    /// The value by which the rules recognize their probes.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Replaces the tables in one transaction, if `watched` is new.
    ///
    /// # Errors
    /// The kernel's. The tables are then as before.
    pub fn watch(&mut self, watched: &Watched) -> io::Result<()> {
        if *watched == self.watched {
            return Ok(());
        }
        let mut batch = Batch::new(self.kernel.table());
        let empty = batch.sequence();
        for family in [Family::Ip, Family::Ip6] {
            if self.watched.ports.iter().any(|(_, at)| family == Family::from(at.ip())) {
                delete_table(&mut batch, family);
            }
            Writer { batch: &mut batch, family, token: self.token, group: self.group }.write_table(watched);
        }
        if batch.sequence() > empty {
            self.kernel.apply(&batch.finish()).map_err(|error| {
                let what = format!("the kernel refuses their rules ({error}); they need Linux 5.13");
                io::Error::new(error.kind(), what)
            })?;
        }
        self.watched.clone_from(watched);
        Ok(())
    }

    /// Also traces probes at the ingress of these interfaces, until the next call. Keep that time short: a saved ruleset
    /// with such a chain does not load while its interface is missing, as it may be at boot.
    ///
    /// # Errors
    /// The kernel's.
    pub fn watch_ingress(&mut self, interfaces: &BTreeSet<String>) -> io::Result<()> {
        if self.has_ingress {
            self.kernel.delete([Family::Netdev])?;
            self.has_ingress = false;
        }
        if interfaces.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::new(self.kernel.table());
        new_owned_table(&mut batch, Family::Netdev);
        let mut writer =
            Writer { batch: &mut batch, family: Family::Netdev, token: self.token, group: self.group };
        for (number, interface) in interfaces.iter().enumerate() {
            writer.write_ingress(&format!("ingress_{number}"), interface);
        }
        self.kernel.apply(&batch.finish())?;
        self.has_ingress = true;
        Ok(())
    }

    /// Returns the packets that were logged since the last call, in their order. Never waits.
    #[must_use]
    pub fn receive(&self) -> Vec<Observation> {
        let (mut all, mut buffer) = (Vec::new(), [0; 4096]);
        for _ in 0..BURST_MAX {
            match sys::receive_packet(self.log.socket(), &mut buffer) {
                Ok((length, ..)) => all.extend(observations(buffer.get(..length).unwrap_or_default())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return all,
                Err(_) => break,
            }
        }
        all.push(Observation::Overflow);
        all
    }
}

fn observations(datagram: &[u8]) -> impl Iterator<Item = Observation> {
    nflog::packets(datagram).filter_map(|packet| of_probe(&packet).or_else(|| of_client(&packet)))
}

fn of_probe(packet: &Logged<'_>) -> Option<Observation> {
    let (point, _) = POINTS.into_iter().find(|(_, prefix)| prefix.as_bytes() == packet.prefix)?;
    let (id, point) = if point == Point::Reset {
        let header = tcp::Header::parse(packet.transport).ok()?;
        (id_of_response(&header), if header.flags & tcp::flag::SYN == 0 { point } else { Point::SynAck })
    } else {
        (id_of_probe(packet.transport)?, point)
    };
    Some(Observation::Probe { id, point, destination: packet.destination })
}

fn of_client(packet: &Logged<'_>) -> Option<Observation> {
    let (sign, _, end) = SIGNS.into_iter().find(|(_, prefix, _)| prefix.as_bytes() == packet.prefix)?;
    let transport = match packet.protocol {
        TCP => Transport::Tcp,
        UDP => Transport::Udp,
        _ => return None,
    };
    let (service, client) = match end {
        End::Source => (packet.source, packet.destination),
        End::Destination => (packet.destination, packet.source),
    };
    Some(Observation::Client {
        sign,
        port: (transport, service),
        client: client.ip(),
        interface: packet.interface,
    })
}

/// Parses any bytes as a datagram of NFLOG.
#[doc(hidden)]
#[must_use]
pub fn parse_for_fuzzing(datagram: &[u8]) -> Vec<Observation> {
    observations(datagram).collect()
}
