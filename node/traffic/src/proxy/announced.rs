//! The header of the PROXY protocol, versions 1 and 2, with which a balancer in front names its client
//! (sections 2.1 and 2.2 of the specification).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::announce::SIGNATURE;

/// How a header of version 1 begins.
const WORD: &[u8] = b"PROXY ";
/// The longest header of version 1, its end included.
const LINE_MAX: usize = 107;
/// The longest header of version 2 that is taken: addresses, and what a balancer adds about TLS or the cloud.
pub(super) const HEADER_MAX: usize = 4096;

/// What is known from the first bytes of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Read {
    /// More bytes are needed.
    Incomplete,
    /// They are no such header.
    Missing,
    /// They begin like one, and are wrong.
    Wrong(&'static str),
    /// A header of this length.
    Whole(usize, Option<Announced>),
}

/// The connection of which a header tells. `None` in its place: the balancer speaks for itself, or knows no
/// addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Announced {
    pub(super) client: SocketAddr,
    /// The address that the client has connected to.
    pub(super) asked: SocketAddr,
}

impl Announced {
    /// A sender with one socket for both families names IPv4 clients as `::ffff:192.0.2.7`. They are the same clients.
    fn new([client, asked]: [IpAddr; 2], [from, to]: [u16; 2]) -> Self {
        Self {
            client: SocketAddr::new(client.to_canonical(), from),
            asked: SocketAddr::new(asked.to_canonical(), to),
        }
    }
}

/// Whether the bytes could be the beginning of a header.
fn may_begin(bytes: &[u8]) -> bool {
    let begins = |with: &[u8]| bytes.iter().zip(with).all(|(got, wanted)| got == wanted);
    begins(WORD) || begins(&SIGNATURE)
}

/// Whether the bytes begin with what only a header begins with.
pub(super) fn is_begun(bytes: &[u8]) -> bool {
    bytes.starts_with(WORD) || bytes.starts_with(&SIGNATURE)
}

/// Reads the header at the beginning of a connection.
pub(super) fn read(bytes: &[u8]) -> Read {
    if !may_begin(bytes) {
        return Read::Missing;
    }
    if !is_begun(bytes) {
        return Read::Incomplete;
    }
    if bytes.starts_with(WORD) { read_line(bytes) } else { read_binary(bytes) }
}

fn read_line(bytes: &[u8]) -> Read {
    let within = &bytes[..bytes.len().min(LINE_MAX)];
    let Some(end) = within.windows(2).position(|two| two == b"\r\n") else {
        return if bytes.len() < LINE_MAX { Read::Incomplete } else { Read::Wrong("its line has no end") };
    };
    let Ok(line) = std::str::from_utf8(&bytes[WORD.len()..end]) else {
        return Read::Wrong("it is no text");
    };
    let mut words = line.split(' ');
    let wants_ipv4 = match words.next() {
        Some("UNKNOWN") => return Read::Whole(end + 2, None),
        Some("TCP4") => true,
        Some("TCP6") => false,
        _ => return Read::Wrong("it names neither TCP4, TCP6 nor UNKNOWN"),
    };
    let mut address = || words.next()?.parse::<IpAddr>().ok();
    // nginx names the family of the client, whatever the family of the destination is.
    let addresses = (address().filter(|client| client.is_ipv4() == wants_ipv4), address());
    let mut port = || words.next()?.parse::<u16>().ok();
    match (addresses, port(), port(), words.next()) {
        ((Some(client), Some(asked)), Some(from), Some(to), None) => {
            Read::Whole(end + 2, Some(Announced::new([client, asked], [from, to])))
        }
        _ => Read::Wrong("its addresses or ports cannot be read"),
    }
}

fn read_binary(bytes: &[u8]) -> Read {
    let Some(head) = bytes.get(SIGNATURE.len()..SIGNATURE.len() + 4) else { return Read::Incomplete };
    let length = SIGNATURE.len() + 4 + usize::from(u16::from_be_bytes([head[2], head[3]]));
    if length > HEADER_MAX {
        return Read::Wrong("it is longer than 4096 bytes");
    }
    let Some(header) = bytes.get(..length) else { return Read::Incomplete };
    let rest = &header[SIGNATURE.len() + 4..];
    match (head[0], head[1]) {
        // A connection of the balancer itself, such as a health check.
        (0x20, _) => Read::Whole(length, None),
        (0x21, 0x11) => match rest.first_chunk::<12>() {
            Some([a, b, c, d, e, f, g, h, ports @ ..]) => {
                let ips = [Ipv4Addr::new(*a, *b, *c, *d), Ipv4Addr::new(*e, *f, *g, *h)];
                Read::Whole(length, Some(announced(ips.map(IpAddr::V4), *ports)))
            }
            None => Read::Wrong("it has no room for its addresses"),
        },
        (0x21, 0x21) => match rest.first_chunk::<36>() {
            Some(addresses) => {
                let ip = |at: usize| {
                    let mut octets = [0; 16];
                    octets.copy_from_slice(&addresses[at..at + 16]);
                    IpAddr::V6(Ipv6Addr::from(octets))
                };
                let ports = [addresses[32], addresses[33], addresses[34], addresses[35]];
                Read::Whole(length, Some(announced([ip(0), ip(16)], ports)))
            }
            None => Read::Wrong("it has no room for its addresses"),
        },
        // Datagrams, Unix sockets, and what is not known: the addresses of the connection itself count.
        (0x21, _) => Read::Whole(length, None),
        _ => Read::Wrong("it is of another version, or has an unknown command"),
    }
}

fn announced(ips: [IpAddr; 2], [a, b, c, d]: [u8; 4]) -> Announced {
    Announced::new(ips, [[a, b], [c, d]].map(u16::from_be_bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::announce::header;
    use super::*;

    fn tells(client: &str, asked: &str) -> Option<Announced> {
        Some(Announced { client: client.parse().unwrap(), asked: asked.parse().unwrap() })
    }

    #[test]
    fn both_versions_name_the_client() {
        let cases = [("192.0.2.7:50000", "198.51.100.9:443"), ("[2001:db8::7]:50000", "[2001:db8::9]:443")];
        for (client, asked) in cases {
            let told = tells(client, asked);
            for as_text in [true, false] {
                let mut bytes = header(as_text, client.parse().unwrap(), Some(asked.parse().unwrap()));
                let length = bytes.len();
                for shorter in 0..length {
                    assert_eq!(
                        read(&bytes[..shorter]),
                        Read::Incomplete,
                        "{shorter} bytes, as text: {as_text}"
                    );
                }
                bytes.extend(b"GET / HTTP/1.1");
                assert_eq!(read(&bytes), Read::Whole(length, told));
            }
        }
    }

    #[test]
    fn an_ipv4_client_is_the_same_in_each_spelling() {
        let mapped = b"PROXY TCP6 ::ffff:192.0.2.7 ::ffff:198.51.100.9 1 2\r\n";
        assert_eq!(read(mapped), Read::Whole(mapped.len(), tells("192.0.2.7:1", "198.51.100.9:2")));
        let mixed = b"PROXY TCP4 192.0.2.7 2001:db8::9 1 2\r\n";
        assert_eq!(read(mixed), Read::Whole(mixed.len(), tells("192.0.2.7:1", "[2001:db8::9]:2")));
    }

    #[test]
    fn a_balancer_may_speak_for_itself() {
        assert_eq!(read(b"PROXY UNKNOWN ffff::1 whatever\r\nx"), Read::Whole(32, None));
        assert_eq!(read(b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\x02??x"), Read::Whole(18, None));
        assert_eq!(read(b"\r\n\r\n\0\r\nQUIT\n\x21\x31\0\0"), Read::Whole(16, None), "a Unix socket");
    }

    #[test]
    fn what_a_balancer_adds_is_passed_over() {
        let with_more =
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x11\xc0\0\x02\x07\xc6\x33\x64\x09\xc3\x50\x01\xbb\x04\0\x02??";
        assert_eq!(read(with_more), Read::Whole(33, tells("192.0.2.7:50000", "198.51.100.9:443")));
    }

    #[test]
    fn anything_else_is_told_apart_at_its_first_wrong_byte() {
        for other in ["GET / HTTP/1.1\r\n", "PROXX", "\r\n\r\nx", "\u{16}\u{3}\u{1}"] {
            assert_eq!(read(other.as_bytes()), Read::Missing, "{other:?}");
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
            assert!(matches!(read(wrong.as_bytes()), Read::Wrong(_)), "{wrong:?}");
        }
        let endless = format!("PROXY UNKNOWN {}", "x".repeat(LINE_MAX));
        assert!(matches!(read(endless.as_bytes()), Read::Wrong(_)));
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic_or_read_beyond_them(
            begin in prop::sample::select(vec![&b""[..], b"PROXY ", b"PROXY TCP4 ", b"\r\n\r\n\0\r\nQUIT\n"]),
            rest in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let bytes = [begin, &rest].concat();
            if let Read::Whole(length, _) = read(&bytes) {
                prop_assert!(length <= bytes.len());
            }
        }
    }
}
