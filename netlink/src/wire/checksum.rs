//! The Internet checksum (RFC 1071), with the pseudo headers of IPv4 and IPv6.
//!
//! Both functions sum all bytes, at most those of one IP packet. So they return the checksum of a message whose checksum
//! field is zero, and 0 for a message with a correct checksum.

use std::net::{IpAddr, Ipv6Addr};

use pnet_packet::ip::IpNextHeaderProtocol;
use pnet_packet::util;

/// The word that `pnet` leaves out. Comparing with a skipped field would refuse 0xffff, the other form of zero.
const NO_WORD: usize = usize::MAX;

/// The checksum of the bytes alone.
#[must_use]
pub fn of(bytes: &[u8]) -> u16 {
    util::checksum(bytes, NO_WORD)
}

/// The checksum with the pseudo header: IPv4 as for UDP (RFC 768), IPv6 by RFC 8200 section 8.1.
#[must_use]
pub fn with_pseudo_header(source: IpAddr, destination: IpAddr, protocol: u8, bytes: &[u8]) -> u16 {
    let protocol = IpNextHeaderProtocol(protocol);
    util::ipv6_checksum(bytes, NO_WORD, &[], &widen(source), &widen(destination), protocol)
}

/// Pads an IPv4 address with zeros. The two pseudo headers differ only in zeros and order, so they have the same sum.
fn widen(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_compatible(),
        IpAddr::V6(v6) => v6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_rfc_1071_section_3() {
        let sum = of(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]);
        assert_eq!(sum, !0xddf2);
    }

    #[test]
    fn both_forms_of_a_zero_checksum_are_correct() {
        assert_eq!(of(&[0x12, 0x34, 0xed, 0xcb, 0, 0]), 0);
        assert_eq!(of(&[0x12, 0x34, 0xed, 0xcb, 0xff, 0xff]), 0);
    }

    #[test]
    fn an_odd_byte_is_the_high_half_of_its_word() {
        assert_eq!(of(&[0x12]), !0x1200);
    }

    #[test]
    fn the_pseudo_header_counts_addresses_protocol_and_length() {
        let sum = with_pseudo_header([192, 0, 2, 1].into(), [224, 0, 0, 18].into(), 112, &[0; 12]);
        // c000 + 0201 + e000 + 0012 + 0070 + 000c = 1a28f, folded a290.
        assert_eq!(sum, !0xa290);
    }
}
