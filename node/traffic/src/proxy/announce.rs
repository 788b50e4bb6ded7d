//! The header of the PROXY protocol, version 2 or 1 (sections 2.2 and 2.1 of its specification). A server sees only where
//! our connection starts; this header tells it the client's address.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The signature, with which no other protocol begins.
pub(super) const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Version 2 and the command PROXY, TCP over IPv4, and the length of the addresses and ports that follow.
const OVER_IPV4: [u8; 4] = [0x21, 0x11, 0, 12];
/// The same for IPv6.
const OVER_IPV6: [u8; 4] = [0x21, 0x21, 0, 36];
/// The longest header, in bytes.
const HEADER_MAX: usize = 52;

/// Version 2 and the command LOCAL, without addresses: the server uses those of the connection itself. For
/// our own connections, and for clients without an address.
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
/// The same in version 1.
const UNKNOWN: &[u8] = b"PROXY UNKNOWN\r\n";

/// The header of a health check between these addresses: its own, and the server's. Version 1 names them, because receivers
/// such as Postfix reject `UNKNOWN` (section 2.1).
pub(crate) fn of_check(as_text: bool, addresses: Option<(SocketAddr, SocketAddr)>) -> Vec<u8> {
    match addresses {
        Some((own, server)) if as_text => line(own, server).into_bytes(),
        _ => own(as_text).to_vec(),
    }
}

/// The header without addresses. `as_text`: in version 1.
pub(super) fn own(as_text: bool) -> &'static [u8] {
    if as_text { UNKNOWN } else { LOCAL }
}

/// The header for a client that has connected to the address `asked`; `None`: to a Unix socket. `as_text`: in
/// version 1.
pub(super) fn header(as_text: bool, client: SocketAddr, asked: Option<SocketAddr>) -> Vec<u8> {
    let Some(asked) = asked else { return own(as_text).to_vec() };
    if as_text {
        return line(client, asked).into_bytes();
    }
    let mut header = Vec::with_capacity(HEADER_MAX);
    header.extend(SIGNATURE);
    match (client.ip().to_canonical(), asked.ip().to_canonical()) {
        (IpAddr::V4(client), IpAddr::V4(asked)) => {
            header.extend(OVER_IPV4);
            header.extend(client.octets());
            header.extend(asked.octets());
        }
        (client, asked) => {
            header.extend(OVER_IPV6);
            header.extend(in_ipv6(client).octets());
            header.extend(in_ipv6(asked).octets());
        }
    }
    header.extend(client.port().to_be_bytes());
    header.extend(asked.port().to_be_bytes());
    header
}

fn line(client: SocketAddr, asked: SocketAddr) -> String {
    let ports = format!("{} {}", client.port(), asked.port());
    match (client.ip().to_canonical(), asked.ip().to_canonical()) {
        (IpAddr::V4(client), IpAddr::V4(asked)) => format!("PROXY TCP4 {client} {asked} {ports}\r\n"),
        (client, asked) => format!("PROXY TCP6 {} {} {ports}\r\n", in_ipv6(client), in_ipv6(asked)),
    }
}

fn in_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(client: &str, asked: &str) -> Vec<u8> {
        header(false, client.parse().unwrap(), Some(asked.parse().unwrap()))
    }

    #[test]
    fn an_ipv4_client_is_named_with_the_address_that_it_asked() {
        let expected = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c\
            \xc0\x00\x02\x07\xc6\x33\x64\x09\xc3\x50\x01\xbb";
        assert_eq!(told("192.0.2.7:50000", "198.51.100.9:443"), expected);
        // The same from a socket that accepts both families.
        assert_eq!(told("[::ffff:192.0.2.7]:50000", "[::ffff:198.51.100.9]:443"), expected);
    }

    #[test]
    fn an_ipv6_client_is_named_with_the_address_that_it_asked() {
        let expected = b"\r\n\r\n\0\r\nQUIT\n\x21\x21\x00\x24\
            \x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x07\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x09\xc3\x50\x01\xbb";
        assert_eq!(told("[2001:db8::7]:50000", "[2001:db8::9]:443"), expected);
        assert_eq!(expected.len(), HEADER_MAX);
    }

    #[test]
    fn version_1_is_a_line() {
        let told = |client: &str, asked: &str| {
            let bytes = header(true, client.parse().unwrap(), Some(asked.parse().unwrap()));
            String::from_utf8(bytes).unwrap()
        };
        let line = "PROXY TCP4 192.0.2.7 198.51.100.9 50000 443\r\n";
        assert_eq!(told("192.0.2.7:50000", "198.51.100.9:443"), line);
        assert_eq!(told("[::ffff:192.0.2.7]:50000", "[::ffff:198.51.100.9]:443"), line);
        let line = "PROXY TCP6 2001:db8::7 2001:db8::9 50000 443\r\n";
        assert_eq!(told("[2001:db8::7]:50000", "[2001:db8::9]:443"), line);
    }

    #[test]
    fn a_client_of_a_unix_socket_has_no_address_to_name() {
        let nobody = SocketAddr::from(([0, 0, 0, 0], 0));
        assert_eq!(header(false, nobody, None), b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00");
        assert_eq!(header(true, nobody, None), b"PROXY UNKNOWN\r\n");
    }
}
