//! Expressions that only the steering rules need.

use std::net::IpAddr;

use crate::netfilter::nft::rule::{ACK, Base, End, FIRST, Is, RST, Rule, octets};
use crate::network::kernel::LOOPBACK;
use crate::wire::Mac;

impl Rule<'_, '_> {
    /// Matches packets to any other address.
    pub(super) fn not_to(&mut self, address: IpAddr) -> &mut Self {
        let (at, length) = self.address_at(End::Destination);
        self.load(Base::Network, at, length, FIRST).compare(Is::NotEqual, &octets(address))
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
    pub(super) fn copy_to(&mut self, neighbour: IpAddr, interface: u32) -> &mut Self {
        self.expression("counter", |it| {
            it.bytes(1, &0_u64.to_be_bytes());
            it.bytes(2, &0_u64.to_be_bytes());
        });
        self.value(FIRST, &octets(neighbour)).duplicate(interface)
    }
}
