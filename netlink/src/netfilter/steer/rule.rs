//! Expressions that only the steering rules need.

use super::Neighbour;
use crate::netfilter::nft::rule::{ACK, Base, End, FIRST, Is, RST, Rule, octets};
use crate::netfilter::tunnel::MOVES;
use crate::network::kernel::LOOPBACK;
use crate::wire::Mac;
use crate::wire::transit::UDP;

impl Rule<'_, '_> {
    /// Matches packets from, or to, an address in this set.
    pub(super) fn address_among(&mut self, end: End, set: &str) -> &mut Self {
        let (at, length) = self.address_at(end);
        self.load(Base::Network, at, length, FIRST).lookup_named(set)
    }

    /// Matches packets to an address that is not in this set.
    pub(super) fn not_to_any(&mut self, set: &str) -> &mut Self {
        let (at, length) = self.address_at(End::Destination);
        self.load(Base::Network, at, length, FIRST).lookup_named_inverted(set)
    }

    /// Matches ARP packets whose sender address is in this set.
    pub(super) fn arp_from_any(&mut self, set: &str) -> &mut Self {
        self.load(Base::Network, 14, 4, FIRST).lookup_named(set)
    }

    /// Matches ARP requests for an address in this set.
    pub(super) fn arp_request_for_any(&mut self, set: &str) -> &mut Self {
        self.load(Base::Network, 6, 2, FIRST).compare(Is::Equal, &[0, 1]);
        self.load(Base::Network, 24, 4, FIRST).lookup_named(set)
    }

    /// Matches packets that leave over this interface.
    pub(super) fn leaves_over(&mut self, interface: u32) -> &mut Self {
        const OIF: u32 = 5;
        self.meta(OIF).compare(Is::Equal, &interface.to_ne_bytes())
    }

    /// Matches packets that arrive over the tunnel for moves. It is found by its name, because it may be opened later.
    pub(super) fn came_through_tunnel(&mut self) -> &mut Self {
        const IIFNAME: u32 = 6;
        let mut name = MOVES.name.as_bytes().to_vec();
        name.resize(libc::IFNAMSIZ, 0);
        self.meta(IIFNAME).compare(Is::Equal, &name)
    }

    /// Matches the outer packets of the tunnel for moves.
    pub(super) fn is_tunnel_packet(&mut self, port: u16) -> &mut Self {
        /// The offset from the UDP header (RFC 7348 section 5).
        const VNI_AT: u32 = 12;
        self.protocol(UDP).load(Base::Transport, 2, 2, FIRST).compare(Is::Equal, &port.to_be_bytes());
        self.load(Base::Transport, VNI_AT, 3, FIRST).compare(Is::Equal, &[0, 0, MOVES.vni])
    }

    /// Delivers UDP datagrams to a transparent socket on port 1.
    pub(super) fn udp_tproxy(&mut self) -> &mut Self {
        let family = self.family as u32;
        self.protocol(UDP).value(FIRST, &1_u16.to_be_bytes()).expression("tproxy", |it| {
            it.number(1, family);
            it.number(3, FIRST);
        })
    }

    /// Matches packets that arrive over the loopback interface.
    pub(super) fn came_over_loopback(&mut self) -> &mut Self {
        self.came_over(LOOPBACK)
    }

    /// Matches packets that arrive over this interface.
    pub(super) fn came_over(&mut self, interface: u32) -> &mut Self {
        const IIF: u32 = 4;
        self.meta(IIF).compare(Is::Equal, &interface.to_ne_bytes())
    }

    /// Matches packets of connections whose destination the kernel translates.
    pub(super) fn has_dnat(&mut self) -> &mut Self {
        const NFT_CT_STATUS: u32 = 2;
        const IPS_DST_NAT: u32 = 1 << 5;
        self.has(NFT_CT_STATUS, IPS_DST_NAT)
    }

    /// Sends a copy to the packet's destination. Unlike routing, that needs no `ip_forward`, and accepts a local source.
    pub(super) fn copy_to_destination(&mut self) -> &mut Self {
        let (at, length) = self.address_at(End::Destination);
        self.load(Base::Network, at, length, FIRST).expression("dup", |it| it.number(1, FIRST))
    }

    /// Matches frames from this neighbour on an Ethernet link.
    pub(super) fn sent_by(&mut self, mac: Mac) -> &mut Self {
        const IIFTYPE: u32 = 8;
        const ETHER: u16 = 1;
        self.meta(IIFTYPE).compare(Is::Equal, &ETHER.to_ne_bytes());
        self.load(Base::Link, 6, 6, FIRST).compare(Is::Equal, &mac.0)
    }

    /// Matches the reset with which a host responds to a segment of an unknown connection: it has no ACK flag (RFC
    /// 9293 section 3.5.2). Resets of a socket have it.
    pub(super) fn bare_reset(&mut self) -> &mut Self {
        self.flags(RST | ACK, RST)
    }

    /// Counts the packet and sends a copy to a neighbour.
    pub(super) fn copy_to(&mut self, neighbour: &Neighbour) -> &mut Self {
        self.expression("counter", |it| {
            it.bytes(1, &0_u64.to_be_bytes());
            it.bytes(2, &0_u64.to_be_bytes());
        });
        self.value(FIRST, &octets(neighbour.address)).duplicate(neighbour.interface)
    }
}
