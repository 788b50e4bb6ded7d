//! The tunnel of moves: its link, and the routes of the responses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use super::Neighbour;
use crate::base::sys;
use crate::netfilter::tunnel::{MOVES, Tunnel, TunnelLink, TunnelProbe};
use crate::network::policy;

#[derive(Debug)]
pub(super) struct MoveTunnel {
    pub(super) ends: Tunnel,
    link: TunnelLink,
    probe: TunnelProbe,
}

impl MoveTunnel {
    pub(super) fn new(ends: Tunnel) -> io::Result<Self> {
        Ok(Self { ends, link: TunnelLink::open(MOVES)?, probe: TunnelProbe::default() })
    }

    /// Keeps the link up, and returns the members that reply through it.
    pub(super) fn probe(&mut self) -> io::Result<BTreeSet<u16>> {
        self.link.prepare(Some(&self.ends))?;
        self.link.activate()?;
        let missed = self.probe.round(MOVES, &self.ends)?;
        let replies = |number: &u16| {
            self.probe.has_replied(*number)
                && missed.get(number).is_none_or(|count| *count < TunnelProbe::MISSES_MAX)
        };
        Ok(self.ends.others.iter().map(|other| other.number).filter(replies).collect())
    }
}

impl Neighbour {
    /// The tunnel's member with this number, in the family of `like`. `interface`: the index of the tunnel's link.
    #[must_use]
    pub fn in_tunnel(number: u16, like: IpAddr, interface: u32) -> Self {
        Self { address: MOVES.hop(number, like), mac: MOVES.mac(number), interface }
    }

    /// The number of a neighbour in the tunnel.
    pub(super) fn member(&self) -> Option<u16> {
        let [.., high, low] = self.mac.0;
        let number = u16::from_be_bytes([high, low]);
        (self.address == MOVES.hop(number, self.address)).then_some(number)
    }
}

/// Sends the packets from each address through its holder if that is in the tunnel, and otherwise directly.
pub(super) fn route_responses(holders: &BTreeMap<IpAddr, Option<Neighbour>>) -> io::Result<()> {
    let mut direct = BTreeSet::new();
    for (&address, holder) in holders {
        match holder.and_then(|holder| Some((holder, holder.member()?))) {
            Some((holder, member)) => policy::divert(address, member, holder.address, holder.interface)?,
            None => drop(direct.insert(address)),
        }
    }
    if direct.is_empty() { Ok(()) } else { stop_routing_responses(|address| direct.contains(address)) }
}

/// Undoes [`route_responses`] for the selected addresses, also those of another process.
pub(super) fn stop_routing_responses(selects: impl Fn(&IpAddr) -> bool) -> io::Result<()> {
    if is_open() { policy::stop_diverting(selects) } else { Ok(()) }
}

fn is_open() -> bool {
    sys::interface_index(MOVES.name).is_ok()
}

/// Deletes the link with its routing rules, also those of another process.
pub(super) fn close() -> io::Result<()> {
    if !is_open() {
        return Ok(());
    }
    policy::stop_diverting(|_| true)?;
    MOVES.delete_link()
}
