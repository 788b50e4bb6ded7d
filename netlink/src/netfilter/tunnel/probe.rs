//! Finds the members that the tunnel does not reach, for instance because a firewall drops its port.
//!
//! The probe is an ARP request inside the tunnel. The other node's kernel replies, so a busy or restarting process does
//! not count as a failure, and no IP firewall has to permit it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::{MOVES, Member, Overlay, Tunnel};
use crate::base::sys;
use crate::process::descriptors;
use crate::wire::{Mac, arp, ethernet};

/// Maximum replies that one round reads: several for each member of the largest cluster.
const REPLIES_MAX: usize = 256;

/// The frame of a client's largest packet.
const FULL_FRAME: usize = ethernet::HEADER + 1500;

/// Sends probes through the tunnel, and counts those without a reply.
#[derive(Debug, Default)]
pub struct TunnelProbe {
    /// The packet socket, with the index of the link that it is bound to.
    socket: Option<(u32, Socket)>,
    /// The probes that each member has missed in a row, by its number.
    missed: BTreeMap<u16, u32>,
    /// The members that have ever replied.
    replied: BTreeSet<u16>,
}

impl TunnelProbe {
    /// The time between two rounds.
    pub const INTERVAL: Duration = Duration::from_millis(200);
    /// A member that misses this many probes in a row is unreachable.
    pub const MISSES_MAX: u32 = 3;

    /// Reads the replies to the earlier probes, and sends one more to each member. Returns the number of probes in a row
    /// that each has not replied to, without the new one. Never blocks.
    ///
    /// # Errors
    /// The link does not exist, or CAP_NET_RAW is missing.
    pub fn round(&mut self, overlay: Overlay, tunnel: &Tunnel) -> io::Result<BTreeMap<u16, u32>> {
        let index = sys::interface_index(overlay.name)?;
        let socket = match self.socket.take().filter(|(bound, _)| *bound == index) {
            Some(open) => &self.socket.insert(open).1,
            None => &self.socket.insert((index, open(index)?)).1,
        };
        self.missed.retain(|number, _| tunnel.others.iter().any(|other| other.number == *number));
        let mut frame = [0; arp::FRAME_LENGTH];
        for _ in 0..REPLIES_MAX {
            let Ok(length) = (&*socket).read(&mut frame) else { break };
            let reply = frame.get(ethernet::HEADER..length).and_then(|bytes| arp::Packet::parse(bytes).ok());
            if let Some(reply) = reply.filter(|reply| reply.operation == arp::Operation::Reply) {
                let numbers = tunnel.others.iter().map(|other| other.number);
                for number in numbers.filter(|number| overlay.ipv4_hop(*number) == reply.sender_ip) {
                    self.missed.remove(&number);
                    self.replied.insert(number);
                }
            }
        }
        let missed = self.missed.clone();
        for other in &tunnel.others {
            // A probe that cannot be sent counts as missed.
            let _ = socket.send(&request(overlay, tunnel.own, *other));
            *self.missed.entry(other.number).or_default() += 1;
        }
        Ok(missed)
    }

    /// Whether a member has replied to any probe.
    pub(in crate::netfilter) fn has_replied(&self, number: u16) -> bool {
        self.replied.contains(&number)
    }
}

fn open(index: u32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
    sys::bind_packet(&socket, index, libc::ETH_P_ARP as u16)?;
    Ok(descriptors::close_last(socket.into()).into())
}

/// A request without a sender address (RFC 5227 section 2.1.1), to which a host replies without a route back.
fn request(overlay: Overlay, own: Member, other: Member) -> Vec<u8> {
    let packet = arp::Packet {
        operation: arp::Operation::Request,
        sender_mac: overlay.mac(own.number),
        sender_ip: Ipv4Addr::UNSPECIFIED,
        target_mac: Mac::default(),
        target_ip: overlay.ipv4_hop(other.number),
    };
    let mut frame = packet.frame(overlay.mac(other.number)).to_vec();
    if overlay == MOVES {
        // The connections of a move have agreed on their segment size without the tunnel, so they need its fragments.
        frame.resize(FULL_FRAME, 0);
    }
    frame
}
