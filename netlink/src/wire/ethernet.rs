//! Ethernet II frames (IEEE 802.3 clause 3), as far as forwarding needs them: there are no VLAN tags, because
//! the kernel removes them.

use pnet_packet::ethernet::{EtherType, EtherTypes, EthernetPacket, MutableEthernetPacket};

use super::{Error, Mac};

/// The EtherType of IPv4.
pub const IPV4: u16 = EtherTypes::Ipv4.0;
/// The EtherType of IPv6.
pub const IPV6: u16 = EtherTypes::Ipv6.0;
/// The EtherType of ARP.
pub const ARP: u16 = EtherTypes::Arp.0;
/// Length of the header, bytes.
pub const HEADER: usize = EthernetPacket::minimum_packet_size();

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The receiver's MAC.
    pub destination: Mac,
    /// The sender's MAC.
    pub source: Mac,
    /// The type of the payload.
    pub ethertype: u16,
}

impl Header {
    /// Reads the header, and returns it with the payload (which may end with padding).
    ///
    /// # Errors
    /// [`Error::Truncated`].
    pub fn parse(frame: &[u8]) -> Result<(Self, &[u8]), Error> {
        let view = EthernetPacket::new(frame).ok_or(Error::Truncated)?;
        let header = Self {
            destination: Mac(view.get_destination().octets()),
            source: Mac(view.get_source().octets()),
            ethertype: view.get_ethertype().0,
        };
        Ok((header, &frame[HEADER..]))
    }

    /// Writes the header to the beginning of a frame; `None` if the frame is too short.
    #[must_use]
    pub fn write(&self, frame: &mut [u8]) -> Option<()> {
        let mut view = MutableEthernetPacket::new(frame)?;
        view.set_destination(self.destination.0.into());
        view.set_source(self.source.0.into());
        view.set_ethertype(EtherType(self.ethertype));
        Some(())
    }

    /// The frame with this header and a payload.
    #[must_use]
    pub fn frame(&self, payload: &[u8]) -> Vec<u8> {
        let mut frame = [&[0; HEADER], payload].concat();
        self.write(&mut frame).expect("room for the header");
        frame
    }
}

impl Mac {
    /// All hosts on the link.
    pub const BROADCAST: Self = Self([0xff; 6]);

    /// Whether this is the address of a single host: neither a group address nor zero.
    #[must_use]
    pub fn is_unicast(self) -> bool {
        self.0[0] & 1 == 0 && self != Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_read_and_written() {
        let mut frame = [0xa5; 20];
        let header = Header { destination: Mac::BROADCAST, source: Mac([2, 0, 0, 0, 0, 1]), ethertype: ARP };
        header.write(&mut frame).expect("long enough");
        assert_eq!(frame[..14], [255, 255, 255, 255, 255, 255, 2, 0, 0, 0, 0, 1, 8, 6]);
        assert_eq!(Header::parse(&frame), Ok((header, &[0xa5; 6][..])));
        assert_eq!(Header::parse(&frame[..13]), Err(Error::Truncated));
        assert_eq!(header.write(&mut frame[..13]), None);
    }

    #[test]
    fn multicast_and_zero_macs_are_not_unicast() {
        assert!(Mac([2, 0, 0, 0, 0, 1]).is_unicast());
        for other in [Mac::BROADCAST, Mac::default(), Mac([1, 0, 0x5e, 0, 0, 18])] {
            assert!(!other.is_unicast());
        }
    }
}
