//! IPv4 (RFC 791) and IPv6 (RFC 8200) headers. IPv4 options are skipped. IPv6 extension headers are not followed: the
//! protocol is the first next header.

use std::net::IpAddr;

use pnet_packet::ip::IpNextHeaderProtocol;
use pnet_packet::ipv4::{self, Ipv4Flags, Ipv4Packet, MutableIpv4Packet};
use pnet_packet::ipv6::{Ipv6Packet, MutableIpv6Packet};

use super::{Error, checksum, padded};

/// Length of an IPv4 header without options, bytes.
pub(crate) const V4_HEADER: usize = Ipv4Packet::minimum_packet_size();
/// Length of an IPv6 header, bytes.
pub(crate) const V6_HEADER: usize = Ipv6Packet::minimum_packet_size();

/// A parsed IP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet<'a> {
    /// Source address.
    pub source: IpAddr,
    /// Destination address, of the same family.
    pub destination: IpAddr,
    /// TTL or hop limit.
    pub hop_limit: u8,
    /// Protocol or next header.
    pub protocol: u8,
    /// The payload, limited by the IP length so that it has no link-layer padding.
    pub payload: &'a [u8],
}

/// Reads an IP packet from its first byte. Bytes after the IP length (Ethernet padding) are ignored.
///
/// # Errors
/// [`Error::IpTruncated`], [`Error::IpVersion`], [`Error::IpHeader`], [`Error::IpLength`], [`Error::IpChecksum`],
/// [`Error::IpFragment`].
pub fn parse(bytes: &[u8]) -> Result<Packet<'_>, Error> {
    match version(bytes).ok_or(Error::IpTruncated)? {
        4 => parse_v4(bytes),
        6 => parse_v6(bytes),
        _ => Err(Error::IpVersion),
    }
}

/// The version field, which IPv4 and IPv6 share; `None` without any bytes.
#[must_use]
pub fn version(bytes: &[u8]) -> Option<u8> {
    if bytes.is_empty() {
        return None;
    }
    Some(Ipv4Packet::new(&padded::<V4_HEADER>(bytes))?.get_version())
}

/// Reads the beginning of a packet that the kernel has validated. The payload is whatever follows the header.
pub(crate) fn parse_truncated(bytes: &[u8]) -> Option<Packet<'_>> {
    if version(bytes)? == 4 {
        let view = Ipv4Packet::new(bytes)?;
        Some(Packet::of_v4(&view, bytes.get(header_length(&view).ok()?..)?))
    } else {
        Some(Packet::of_v6(&Ipv6Packet::new(bytes)?, bytes.get(V6_HEADER..)?))
    }
}

fn parse_v4(bytes: &[u8]) -> Result<Packet<'_>, Error> {
    let view = Ipv4Packet::new(bytes).ok_or(Error::IpTruncated)?;
    let header = bytes.get(..header_length(&view)?).ok_or(Error::IpTruncated)?;
    if checksum::of(header) != 0 {
        return Err(Error::IpChecksum);
    }
    let payload = bytes.get(header.len()..usize::from(view.get_total_length())).ok_or(Error::IpLength)?;
    if is_fragment(&view) {
        return Err(Error::IpFragment);
    }
    Ok(Packet::of_v4(&view, payload))
}

fn parse_v6(bytes: &[u8]) -> Result<Packet<'_>, Error> {
    let view = Ipv6Packet::new(bytes).ok_or(Error::IpTruncated)?;
    let end = V6_HEADER + usize::from(view.get_payload_length());
    let payload = bytes.get(V6_HEADER..end).ok_or(Error::IpLength)?;
    Ok(Packet::of_v6(&view, payload))
}

/// The length of the header with its options, bytes. The packet may be shorter.
pub(super) fn header_length(view: &Ipv4Packet<'_>) -> Result<usize, Error> {
    let length = usize::from(view.get_header_length()) * 4;
    if length < V4_HEADER { Err(Error::IpHeader) } else { Ok(length) }
}

pub(super) fn is_fragment(view: &Ipv4Packet<'_>) -> bool {
    view.get_flags() & Ipv4Flags::MoreFragments != 0 || view.get_fragment_offset() != 0
}

impl<'a> Packet<'a> {
    fn of_v4(view: &Ipv4Packet<'_>, payload: &'a [u8]) -> Self {
        Self {
            source: view.get_source().into(),
            destination: view.get_destination().into(),
            hop_limit: view.get_ttl(),
            protocol: view.get_next_level_protocol().0,
            payload,
        }
    }

    fn of_v6(view: &Ipv6Packet<'_>, payload: &'a [u8]) -> Self {
        Self {
            source: view.get_source().into(),
            destination: view.get_destination().into(),
            hop_limit: view.get_hop_limit(),
            protocol: view.get_next_header().0,
            payload,
        }
    }

    /// The length of the packet that [`Packet::emit`] writes, in bytes.
    #[must_use]
    pub fn buffer_len(&self) -> usize {
        let header = if self.source.is_ipv4() { V4_HEADER } else { V6_HEADER };
        header + self.payload.len()
    }

    /// Writes header (no options, no fragment, identification 0, the given type of service or traffic class) and
    /// payload to the beginning of `buffer`; returns the bytes written.
    ///
    /// # Errors
    /// [`Error::Family`] when source and destination differ in family, [`Error::IpLength`] when the packet does not
    /// fit into the buffer or into the length field.
    pub fn emit<'b>(&self, tos: u8, buffer: &'b mut [u8]) -> Result<&'b [u8], Error> {
        self.emit_with_flags(tos, 0, buffer)
    }

    /// The packet as [`Packet::emit`] writes it, with the default type of service.
    pub(crate) fn to_vec(self) -> Result<Vec<u8>, Error> {
        let mut buffer = vec![0; self.buffer_len()];
        self.emit(0, &mut buffer)?;
        Ok(buffer)
    }

    /// Like [`Packet::emit`], with the given [`Ipv4Flags`].
    pub(super) fn emit_with_flags<'b>(
        &self,
        tos: u8,
        flags: u8,
        buffer: &'b mut [u8],
    ) -> Result<&'b [u8], Error> {
        let length = self.buffer_len();
        let buffer = buffer.get_mut(..length).ok_or(Error::IpLength)?;
        let (header, payload) = buffer.split_at_mut(length - self.payload.len());
        header.fill(0);
        match (self.source, self.destination) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                let mut view = MutableIpv4Packet::new(header).ok_or(Error::IpLength)?;
                view.set_version(4);
                view.set_header_length((V4_HEADER / 4) as u8);
                view.set_dscp(tos >> 2);
                view.set_ecn(tos & 0b11);
                view.set_total_length(u16::try_from(length).map_err(|_| Error::IpLength)?);
                view.set_flags(flags);
                view.set_ttl(self.hop_limit);
                view.set_next_level_protocol(IpNextHeaderProtocol(self.protocol));
                view.set_source(source);
                view.set_destination(destination);
                view.set_checksum(ipv4::checksum(&view.to_immutable()));
            }
            (IpAddr::V6(source), IpAddr::V6(destination)) => {
                let mut view = MutableIpv6Packet::new(header).ok_or(Error::IpLength)?;
                view.set_version(6);
                view.set_traffic_class(tos);
                view.set_payload_length(u16::try_from(payload.len()).map_err(|_| Error::IpLength)?);
                view.set_next_header(IpNextHeaderProtocol(self.protocol));
                view.set_hop_limit(self.hop_limit);
                view.set_source(source);
                view.set_destination(destination);
            }
            _ => return Err(Error::Family),
        }
        payload.copy_from_slice(self.payload);
        Ok(buffer)
    }
}

#[cfg(test)]
mod tests;
