//! Parses the PROXY protocol header that a proxy in front sends.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::encode::V2_SIGNATURE;

/// The first bytes of a version 1 header.
const V1_SIGNATURE: &[u8] = b"PROXY ";
/// The longest header of version 1, including its CRLF.
const LINE_MAX: usize = 107;
/// The longest header of version 2 that is accepted: the addresses, and the TLVs that proxies add.
pub(crate) const PARSED_MAX: usize = 4096;

/// The result of parsing the first bytes of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Parsed {
    /// More bytes are needed.
    Incomplete,
    /// The bytes are no PROXY protocol header.
    Missing,
    /// The bytes have the signature of a header, but are invalid for this reason.
    Invalid(&'static str),
    /// A header of this length. It has no addresses if the connection is the proxy's own, or is not TCP.
    Complete(usize, Option<Addresses>),
}

/// The addresses of the client's connection to the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub(crate) source: SocketAddr,
    /// The address that the client has connected to.
    pub(crate) destination: SocketAddr,
}

impl Addresses {
    /// Converts IPv4-mapped addresses such as `::ffff:192.0.2.7`, which a dual-stack sender uses, to IPv4.
    fn new([client, destination]: [IpAddr; 2], [from, to]: [u16; 2]) -> Self {
        Self {
            source: SocketAddr::new(client.to_canonical(), from),
            destination: SocketAddr::new(destination.to_canonical(), to),
        }
    }
}

/// Whether the bytes could be the beginning of a header.
fn may_be_header(bytes: &[u8]) -> bool {
    let begins = |with: &[u8]| bytes.iter().zip(with).all(|(got, wanted)| got == wanted);
    begins(V1_SIGNATURE) || begins(&V2_SIGNATURE)
}

/// Whether the bytes begin with the signature of either version.
pub(crate) fn has_signature(bytes: &[u8]) -> bool {
    bytes.starts_with(V1_SIGNATURE) || bytes.starts_with(&V2_SIGNATURE)
}

/// Parses the header at the beginning of a connection.
pub(crate) fn parse(bytes: &[u8]) -> Parsed {
    if !may_be_header(bytes) {
        return Parsed::Missing;
    }
    if !has_signature(bytes) {
        return Parsed::Incomplete;
    }
    if bytes.starts_with(V1_SIGNATURE) { parse_v1(bytes) } else { parse_v2(bytes) }
}

fn parse_v1(bytes: &[u8]) -> Parsed {
    let within = &bytes[..bytes.len().min(LINE_MAX)];
    let Some(end) = within.windows(2).position(|two| two == b"\r\n") else {
        return if bytes.len() < LINE_MAX {
            Parsed::Incomplete
        } else {
            Parsed::Invalid("no CRLF within 107 bytes")
        };
    };
    let Ok(line) = std::str::from_utf8(&bytes[V1_SIGNATURE.len()..end]) else {
        return Parsed::Invalid("it is not text");
    };
    let mut words = line.split(' ');
    let wants_ipv4 = match words.next() {
        Some("UNKNOWN") => return Parsed::Complete(end + 2, None),
        Some("TCP4") => true,
        Some("TCP6") => false,
        _ => return Parsed::Invalid("the protocol is not TCP4, TCP6 or UNKNOWN"),
    };
    let mut address = || words.next()?.parse::<IpAddr>().ok();
    // nginx names the family of the client, whatever the family of the destination is.
    let addresses = (address().filter(|client| client.is_ipv4() == wants_ipv4), address());
    let mut port = || words.next()?.parse::<u16>().ok();
    match (addresses, port(), port(), words.next()) {
        ((Some(client), Some(destination)), Some(from), Some(to), None) => {
            Parsed::Complete(end + 2, Some(Addresses::new([client, destination], [from, to])))
        }
        _ => Parsed::Invalid("invalid addresses or ports"),
    }
}

fn parse_v2(bytes: &[u8]) -> Parsed {
    let Some(head) = bytes.get(V2_SIGNATURE.len()..V2_SIGNATURE.len() + 4) else { return Parsed::Incomplete };
    let length = V2_SIGNATURE.len() + 4 + usize::from(u16::from_be_bytes([head[2], head[3]]));
    if length > PARSED_MAX {
        return Parsed::Invalid("it is longer than 4096 bytes");
    }
    let Some(header) = bytes.get(..length) else { return Parsed::Incomplete };
    let rest = &header[V2_SIGNATURE.len() + 4..];
    match (head[0], head[1]) {
        // A connection of the balancer itself, such as a health check.
        (0x20, _) => Parsed::Complete(length, None),
        (0x21, 0x11) => match rest.first_chunk::<12>() {
            Some([a, b, c, d, e, f, g, h, ports @ ..]) => {
                let ips = [Ipv4Addr::new(*a, *b, *c, *d), Ipv4Addr::new(*e, *f, *g, *h)];
                Parsed::Complete(length, Some(addresses_from(ips.map(IpAddr::V4), *ports)))
            }
            None => Parsed::Invalid("it is too short for its addresses"),
        },
        (0x21, 0x21) => match rest.first_chunk::<36>() {
            Some(addresses) => {
                let ip = |at: usize| {
                    let mut octets = [0; 16];
                    octets.copy_from_slice(&addresses[at..at + 16]);
                    IpAddr::V6(Ipv6Addr::from(octets))
                };
                let ports = [addresses[32], addresses[33], addresses[34], addresses[35]];
                Parsed::Complete(length, Some(addresses_from([ip(0), ip(16)], ports)))
            }
            None => Parsed::Invalid("it is too short for its addresses"),
        },
        // For UDP, Unix sockets and unknown families, the addresses of the connection itself are used.
        (0x21, _) => Parsed::Complete(length, None),
        _ => Parsed::Invalid("unknown version or command"),
    }
}

fn addresses_from(ips: [IpAddr; 2], [a, b, c, d]: [u8; 4]) -> Addresses {
    Addresses::new(ips, [[a, b], [c, d]].map(u16::from_be_bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::client_header;
    use super::*;

    fn addresses(client: &str, destination: &str) -> Option<Addresses> {
        Some(Addresses { source: client.parse().unwrap(), destination: destination.parse().unwrap() })
    }

    #[test]
    fn both_versions_name_the_client() {
        let cases = [("192.0.2.7:50000", "198.51.100.9:443"), ("[2001:db8::7]:50000", "[2001:db8::9]:443")];
        for (client, destination) in cases {
            let expected = addresses(client, destination);
            for is_v1 in [true, false] {
                let mut bytes =
                    client_header(is_v1, client.parse().unwrap(), Some(destination.parse().unwrap()));
                let length = bytes.len();
                for shorter in 0..length {
                    assert_eq!(
                        parse(&bytes[..shorter]),
                        Parsed::Incomplete,
                        "{shorter} bytes, as text: {is_v1}"
                    );
                }
                bytes.extend(b"GET / HTTP/1.1");
                assert_eq!(parse(&bytes), Parsed::Complete(length, expected));
            }
        }
    }

    #[test]
    fn an_ipv4_client_is_the_same_in_each_spelling() {
        let mapped = b"PROXY TCP6 ::ffff:192.0.2.7 ::ffff:198.51.100.9 1 2\r\n";
        assert_eq!(parse(mapped), Parsed::Complete(mapped.len(), addresses("192.0.2.7:1", "198.51.100.9:2")));
        let mixed = b"PROXY TCP4 192.0.2.7 2001:db8::9 1 2\r\n";
        assert_eq!(parse(mixed), Parsed::Complete(mixed.len(), addresses("192.0.2.7:1", "[2001:db8::9]:2")));
    }

    #[test]
    fn a_header_may_have_no_client_address() {
        assert_eq!(parse(b"PROXY UNKNOWN ffff::1 whatever\r\nx"), Parsed::Complete(32, None));
        assert_eq!(parse(b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\x02??x"), Parsed::Complete(18, None));
        assert_eq!(parse(b"\r\n\r\n\0\r\nQUIT\n\x21\x31\0\0"), Parsed::Complete(16, None), "a Unix socket");
    }

    #[test]
    fn extra_fields_are_skipped() {
        let with_more =
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x11\xc0\0\x02\x07\xc6\x33\x64\x09\xc3\x50\x01\xbb\x04\0\x02??";
        assert_eq!(parse(with_more), Parsed::Complete(33, addresses("192.0.2.7:50000", "198.51.100.9:443")));
    }

    #[test]
    fn other_input_is_rejected_at_its_first_invalid_byte() {
        for other in ["GET / HTTP/1.1\r\n", "PROXX", "\r\n\r\nx", "\u{16}\u{3}\u{1}"] {
            assert_eq!(parse(other.as_bytes()), Parsed::Missing, "{other:?}");
        }
        let wrong = [
            "PROXY TCP4 192.0.2.7 198.51.100.9 1 65536\r\n",
            "PROXY TCP4 192.0.2.7 198.51.100.9 1\r\n",
            "PROXY TCP4 192.0.2.7 198.51.100.9 1 2 3\r\n",
            "PROXY TCP4 ::1 ::1 1 2\r\n",
            "PROXY TCP6 192.0.2.7 198.51.100.9 1 2\r\n",
            "PROXY UDP4 192.0.2.7 198.51.100.9 1 2\r\n",
            "\r\n\r\n\0\r\nQUIT\n\u{11}\u{11}\0\0",
            "\r\n\r\n\0\r\nQUIT\n\u{21}\u{11}\0\u{2}??",
            "\r\n\r\n\0\r\nQUIT\n\u{21}\u{11}\u{7f}\0",
        ];
        for wrong in wrong {
            assert!(matches!(parse(wrong.as_bytes()), Parsed::Invalid(_)), "{wrong:?}");
        }
        let endless = format!("PROXY UNKNOWN {}", "x".repeat(LINE_MAX));
        assert!(matches!(parse(endless.as_bytes()), Parsed::Invalid(_)));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic_and_no_overread(
            begin in prop::sample::select(vec![&b""[..], b"PROXY ", b"PROXY TCP4 ", b"\r\n\r\n\0\r\nQUIT\n"]),
            rest in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let bytes = [begin, &rest].concat();
            if let Parsed::Complete(length, _) = parse(&bytes) {
                prop_assert!(length <= bytes.len());
            }
        }
    }
}
