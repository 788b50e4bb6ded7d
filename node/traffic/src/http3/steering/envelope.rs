//! The messages in which workers and nodes pass datagrams on.
//!
//! A message is a series of envelopes, followed by the first 16 bytes of their HMAC-SHA-256. An envelope has:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | its kind; unknown ones are skipped |
//! | 18 | the client's address and port, with IPv4 mapped into IPv6 |
//! | 18 | the same for the address that the client has connected to |
//! | 2 | the length of the datagram, which follows |

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use ring::hmac;

const TAG_LEN: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A client's datagram that has arrived at this node.
    Received = 0,
    /// One that has arrived at another node.
    Relayed = 1,
    /// A datagram for a client, from a node that cannot send with the virtual address.
    Outbound = 2,
    /// A test of the way between two nodes, and its response. Both have the length of the longest datagram.
    Ping = 3,
    Pong = 4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    pub kind: Kind,
    pub client: SocketAddr,
    pub local: SocketAddr,
    pub datagram: &'a [u8],
}

impl Envelope<'_> {
    /// Appends the envelope. No UDP datagram is too long for it.
    pub fn write(&self, message: &mut Vec<u8>) {
        message.push(self.kind as u8);
        for address in [self.client, self.local] {
            let ip = match address.ip() {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            };
            message.extend_from_slice(&ip.octets());
            message.extend_from_slice(&address.port().to_be_bytes());
        }
        message.extend_from_slice(&(self.datagram.len() as u16).to_be_bytes());
        message.extend_from_slice(self.datagram);
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn read_address(bytes: &mut &[u8]) -> Option<SocketAddr> {
    Some(SocketAddr::new(Ipv6Addr::from(take::<16>(bytes)?).to_canonical(), u16::from_be_bytes(take(bytes)?)))
}

fn read<'a>(bytes: &mut &'a [u8]) -> Option<Envelope<'a>> {
    loop {
        let [number] = take(bytes)?;
        let (client, local) = (read_address(bytes)?, read_address(bytes)?);
        let length = u16::from_be_bytes(take(bytes)?);
        let datagram = bytes.split_off(..usize::from(length))?;
        let kinds = [Kind::Received, Kind::Relayed, Kind::Outbound, Kind::Ping, Kind::Pong];
        if let Some(&kind) = kinds.get(usize::from(number)) {
            return Some(Envelope { kind, client, local, datagram });
        }
    }
}

/// Authenticates messages. A replayed one is a duplicate datagram, which QUIC ignores.
#[derive(Clone)]
pub struct Sealer(pub(super) hmac::Key);

impl Sealer {
    /// Ends the message that begins at `start`.
    pub fn seal(&self, buffer: &mut Vec<u8>, start: usize) {
        let tag = hmac::sign(&self.0, &buffer[start..]);
        buffer.extend_from_slice(&tag.as_ref()[..TAG_LEN]);
    }

    /// The envelopes of a message; none if it is not authentic.
    pub fn open<'a>(&self, message: &'a [u8]) -> impl Iterator<Item = Envelope<'a>> + use<'a> {
        let is_authentic = |(body, tag): &(&[u8], &[u8; TAG_LEN])| {
            openssl::memcmp::eq(&hmac::sign(&self.0, body).as_ref()[..TAG_LEN], *tag)
        };
        let mut body = message.split_last_chunk().filter(is_authentic).map_or(&[][..], |(body, _)| body);
        std::iter::from_fn(move || read(&mut body))
    }
}
