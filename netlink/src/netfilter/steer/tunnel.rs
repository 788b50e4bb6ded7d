//! The tunnel of moves: its link, its filter, and the routes of the responses.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use super::part::Part;
use super::{Neighbour, filter};
use crate::base::sys;
use crate::netfilter::nft::objects::{INPUT, new_chain, new_rule};
use crate::netfilter::nft::rule::{Base, FIRST, Is};
use crate::netfilter::nft::{Batch, End, Family, Verdict};
use crate::netfilter::tunnel::{MOVES, Tunnel, TunnelLink, TunnelProbe};
use crate::network::policy;
use crate::wire::transit::UDP;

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

pub(super) fn route_responses(address: IpAddr, holder: Option<&Neighbour>) -> io::Result<()> {
    match holder.and_then(|holder| Some((holder, holder.member()?))) {
        Some((holder, member)) => policy::divert(address, member, holder.address, holder.interface),
        None => policy::stop_diverting(Some(address)),
    }
}

/// Deletes the link with its routing rules, also those of another process.
pub(super) fn close() -> io::Result<()> {
    if sys::interface_index(MOVES.name).is_err() {
        return Ok(());
    }
    policy::stop_diverting(None)?;
    MOVES.delete_link()
}

/// Writes the chain that admits only the members.
pub(super) fn write_filter(batch: &mut Batch, tunnel: &Tunnel) {
    /// The offset from the UDP header (RFC 7348 section 5).
    const VNI_AT: u32 = 12;
    let family = Family::from(tunnel.own.address);
    let chain = Part::Members.name(tunnel.own.address);
    new_chain(batch, family, &chain, Some(filter(INPUT, 0)));
    for member in tunnel.reachable() {
        new_rule(batch, family, &chain, |it| {
            _ = it.address(End::Source, member.address).verdict(Verdict::Accept);
        });
    }
    new_rule(batch, family, &chain, |it| {
        it.protocol(UDP).load(Base::Transport, 2, 2, FIRST).compare(Is::Equal, &tunnel.port.to_be_bytes());
        it.load(Base::Transport, VNI_AT, 3, FIRST)
            .compare(Is::Equal, &[0, 0, MOVES.vni])
            .verdict(Verdict::Drop);
    });
}
