//! ARP for IPv4 over Ethernet (RFC 826), and the gratuitous request (RFC 5227 section 3).

use std::net::Ipv4Addr;

use pnet_packet::arp::{ArpHardwareTypes, ArpOperation, ArpOperations, ArpPacket, MutableArpPacket};
use pnet_packet::ethernet::EtherTypes;

use super::{Error, Mac, ethernet};

/// The length of a packet, bytes.
pub(super) const LENGTH: usize = ArpPacket::minimum_packet_size();
/// The length of a packet with its Ethernet header, bytes.
pub const FRAME_LENGTH: usize = ethernet::HEADER + LENGTH;
const MAC_LENGTH: u8 = 6;
const IPV4_LENGTH: u8 = 4;

/// The operation of an ARP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// 1: who has the target address?
    Request,
    /// 2: the sender has its address.
    Reply,
    /// Anything else (RARP and others).
    Other(u16),
}

impl From<u16> for Operation {
    fn from(number: u16) -> Self {
        match ArpOperation(number) {
            ArpOperations::Request => Self::Request,
            ArpOperations::Reply => Self::Reply,
            _ => Self::Other(number),
        }
    }
}

impl From<Operation> for u16 {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::Request => ArpOperations::Request.0,
            Operation::Reply => ArpOperations::Reply.0,
            Operation::Other(other) => other,
        }
    }
}

/// An ARP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Request or reply.
    pub operation: Operation,
    /// The link-layer address that the sender claims.
    pub sender_mac: Mac,
    /// The address of the sender.
    pub sender_ip: Ipv4Addr,
    /// The link-layer address of the target; without meaning in a request.
    pub target_mac: Mac,
    /// The address that the sender looks for.
    pub target_ip: Ipv4Addr,
}

impl Packet {
    /// Reads the packet after the Ethernet header; padding is ignored.
    ///
    /// # Errors
    /// [`Error::Truncated`], [`Error::ArpFormat`].
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let view = ArpPacket::new(bytes).ok_or(Error::Truncated)?;
        if view.get_hardware_type() != ArpHardwareTypes::Ethernet
            || view.get_protocol_type() != EtherTypes::Ipv4
            || view.get_hw_addr_len() != MAC_LENGTH
            || view.get_proto_addr_len() != IPV4_LENGTH
        {
            return Err(Error::ArpFormat);
        }
        Ok(Self {
            operation: view.get_operation().0.into(),
            sender_mac: Mac(view.get_sender_hw_addr().octets()),
            sender_ip: view.get_sender_proto_addr(),
            target_mac: Mac(view.get_target_hw_addr().octets()),
            target_ip: view.get_target_proto_addr(),
        })
    }

    /// Whether the packet announces an address: sender and target address are equal.
    #[must_use]
    pub fn is_gratuitous(&self) -> bool {
        self.sender_ip == self.target_ip
    }

    /// Writes the packet as it follows the Ethernet header.
    #[must_use]
    pub fn emit(&self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        let mut view = MutableArpPacket::new(&mut bytes).expect("room for the packet");
        view.set_hardware_type(ArpHardwareTypes::Ethernet);
        view.set_protocol_type(EtherTypes::Ipv4);
        view.set_hw_addr_len(MAC_LENGTH);
        view.set_proto_addr_len(IPV4_LENGTH);
        view.set_operation(ArpOperation(self.operation.into()));
        view.set_sender_hw_addr(self.sender_mac.0.into());
        view.set_sender_proto_addr(self.sender_ip);
        view.set_target_hw_addr(self.target_mac.0.into());
        view.set_target_proto_addr(self.target_ip);
        bytes
    }

    /// The Ethernet frame with this packet, from the sender's MAC.
    pub(crate) fn frame(&self, destination: Mac) -> [u8; FRAME_LENGTH] {
        let header = ethernet::Header { destination, source: self.sender_mac, ethertype: ethernet::ARP };
        let mut frame = [0; FRAME_LENGTH];
        header.write(&mut frame).expect("room for the header");
        frame[ethernet::HEADER..].copy_from_slice(&self.emit());
        frame
    }
}

/// The Ethernet frame of a gratuitous request, which tells all hosts that `ip` is now at `mac` (RFC 5227
/// section 3).
#[must_use]
pub fn gratuitous_request(mac: Mac, ip: Ipv4Addr) -> [u8; FRAME_LENGTH] {
    let packet = Packet {
        operation: Operation::Request,
        sender_mac: mac,
        sender_ip: ip,
        target_mac: Mac::default(),
        target_ip: ip,
    };
    packet.frame(Mac::BROADCAST)
}

#[cfg(test)]
mod tests;
