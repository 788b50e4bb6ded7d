//! Control messages of datagrams: the address of this node that a datagram was sent to or shall be sent from
//! (`IP_PKTINFO` of ip(7), `IPV6_PKTINFO` of ipv6(7) and RFC 3542 section 6), and the length of the datagrams
//! in a train (`UDP_SEGMENT`, `UDP_GRO` of udp(7)).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;

/// Size of a control message's header: its length including the header (a `size_t`), level and type (an `int`
/// each).
const HEADER: usize = size_of::<usize>() + 2 * size_of::<i32>();
/// Control messages start at multiples of this.
const ALIGN: usize = size_of::<usize>();
/// Buffer size for control messages, bytes: the longest one (`in6_pktinfo`, 40) and the segment length of a train.
const LENGTH: usize = 40 + SEGMENT;
/// Size of the segment length's message: a `u16` when sending, an `int` when receiving.
const SEGMENT: usize = HEADER + ALIGN;
/// `in_pktinfo`: the interface's index, the local address, the address in the IP header.
const V4_INFO: usize = 12;
const V4_LOCAL_AT: usize = 4;
const V4_HEADER_AT: usize = 8;
/// `in6_pktinfo`: the address, the interface's index.
const V6_INFO: usize = 20;
const V6_INDEX_AT: usize = 16;

/// A buffer for control messages, with the required alignment.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(8))]
pub(super) struct Control([u8; LENGTH]);

impl Default for Control {
    fn default() -> Self {
        Self([0; LENGTH])
    }
}

/// One of this node's addresses, and its interface if it is link-local (else 0).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Local {
    pub(super) address: IpAddr,
    pub(super) interface: u32,
}

/// The contents of a datagram's control messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ControlData {
    /// The local address: the destination when receiving, the source when sending.
    pub(super) local: Option<Local>,
    /// Length of each datagram in a train, bytes. The last one may be shorter.
    pub(super) segment: Option<NonZeroU16>,
}

impl Control {
    /// The number of bytes that the kernel may write.
    pub(super) const LENGTH: usize = LENGTH;
    /// Size of the message that [`Control::write`] appends for the segment length.
    pub(super) const SEGMENT: usize = SEGMENT;

    /// Parses the first `length` bytes.
    pub(super) fn parse(&self, length: usize) -> ControlData {
        let mut notes = ControlData::default();
        let mut rest = self.0.get(..length).unwrap_or_default();
        while let Some((level, kind, data, next)) = message(rest) {
            match (level, kind) {
                (libc::SOL_IP, libc::IP_PKTINFO) if data.len() >= V4_INFO => {
                    let address = Ipv4Addr::from_bits(u32::from_be(word(data, V4_HEADER_AT).cast_unsigned()));
                    notes.local = Some(Local { address: address.into(), interface: 0 });
                }
                (libc::SOL_IPV6, libc::IPV6_PKTINFO) if data.len() >= V6_INFO => {
                    let address = Ipv6Addr::from(data.first_chunk().copied().unwrap_or([0; 16]));
                    let index = word(data, V6_INDEX_AT).cast_unsigned();
                    let interface = if address.is_unicast_link_local() { index } else { 0 };
                    notes.local = Some(Local { address: address.into(), interface });
                }
                (libc::SOL_UDP, libc::UDP_GRO) if data.len() >= size_of::<i32>() => {
                    notes.segment = u16::try_from(word(data, 0)).ok().and_then(NonZeroU16::new);
                }
                _ => {}
            }
            rest = next;
        }
        notes
    }

    /// Writes the messages for the kernel, and returns their length.
    pub(super) fn write(&mut self, notes: ControlData) -> usize {
        self.0 = [0; LENGTH];
        let mut length = 0;
        if let Some(local) = notes.local {
            let data = &mut self.0[HEADER..];
            let (level, kind, info) = match local.address {
                IpAddr::V4(v4) => {
                    data[V4_LOCAL_AT..][..4].copy_from_slice(&v4.octets());
                    (libc::SOL_IP, libc::IP_PKTINFO, V4_INFO)
                }
                IpAddr::V6(v6) => {
                    data[..16].copy_from_slice(&v6.octets());
                    data[V6_INDEX_AT..][..4].copy_from_slice(&local.interface.to_ne_bytes());
                    (libc::SOL_IPV6, libc::IPV6_PKTINFO, V6_INFO)
                }
            };
            length = self.head(0, level, kind, info);
        }
        if let Some(segment) = notes.segment {
            self.0[length + HEADER..][..2].copy_from_slice(&segment.get().to_ne_bytes());
            length = self.head(length, libc::SOL_UDP, libc::UDP_SEGMENT, size_of::<u16>());
        }
        length
    }

    /// Writes a header at `at`, and returns where the next message starts.
    fn head(&mut self, at: usize, level: i32, kind: i32, data: usize) -> usize {
        self.0[at..][..ALIGN].copy_from_slice(&(HEADER + data).to_ne_bytes());
        self.0[at + ALIGN..][..4].copy_from_slice(&level.to_ne_bytes());
        self.0[at + ALIGN + 4..][..4].copy_from_slice(&kind.to_ne_bytes());
        at + (HEADER + data).next_multiple_of(ALIGN)
    }
}

/// Splits off the first control message: level, type, data, and the remaining bytes.
fn message(bytes: &[u8]) -> Option<(i32, i32, &[u8], &[u8])> {
    let length = number(bytes).filter(|length| (HEADER..=bytes.len()).contains(length))?;
    let next = bytes.get(length.next_multiple_of(ALIGN)..).unwrap_or_default();
    Some((word(bytes, ALIGN), word(bytes, ALIGN + 4), &bytes[HEADER..length], next))
}

fn number(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|bytes| usize::from_ne_bytes(*bytes))
}

fn word(bytes: &[u8], at: usize) -> i32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| i32::from_ne_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(local: Local) -> ControlData {
        ControlData { local: Some(local), segment: None }
    }

    #[test]
    fn control_message_sets_the_source_address() {
        let mut control = Control([0xa5; LENGTH]);
        let local = Local { address: "2001:db8::1".parse().unwrap(), interface: 0 };
        let length = control.write(of(local));
        assert_eq!(control.parse(length), of(local));
        let link = Local { address: "fe80::1".parse().unwrap(), interface: 7 };
        let length = control.write(of(link));
        assert_eq!(control.parse(length), of(link));
        assert_eq!(control.parse(length - 8), ControlData::default(), "cut short");
    }

    #[test]
    fn the_address_in_the_header_of_a_received_datagram_counts() {
        let mut control = Control::default();
        let length = control.write(of(Local { address: "192.0.2.1".parse().unwrap(), interface: 0 }));
        control.0[HEADER + V4_HEADER_AT..][..4].copy_from_slice(&[192, 0, 2, 9]);
        let expected = Local { address: "192.0.2.9".parse().unwrap(), interface: 0 };
        assert_eq!(control.parse(length), of(expected));
    }

    #[test]
    fn segment_size_is_encoded_beside_either_address_family() {
        let segment = NonZeroU16::new(1200);
        for address in ["192.0.2.1", "2001:db8::1"] {
            let local = Some(Local { address: address.parse().unwrap(), interface: 0 });
            let mut control = Control([0xa5; LENGTH]);
            let without = Control::default().write(ControlData { local, segment: None });
            let length = control.write(ControlData { local, segment });
            assert_eq!(length, without + Control::SEGMENT);
            assert!(length <= LENGTH);
            assert_eq!(control.parse(length).segment, None, "the kernel says it in another way");
            // The kernel writes it with another type, and as an `int`.
            control.0[without + 16..][..4].copy_from_slice(&1200_i32.to_ne_bytes());
            control.head(without, libc::SOL_UDP, libc::UDP_GRO, 4);
            assert_eq!(control.parse(length).segment, segment);
        }
    }

    proptest! {
        #[test]
        fn parsing_any_control_bytes_terminates(bytes: [u8; 32], length in 0usize..=LENGTH + 8) {
            let mut control = Control::default();
            control.0[..32].copy_from_slice(&bytes);
            // Also with lengths that a kernel would write.
            let _ = control.parse(length);
            control.0[..8].copy_from_slice(&usize::from(bytes[0] % 40).to_ne_bytes());
            let _ = control.parse(length);
        }
    }
}
