//! Writes the PROXY protocol header for a connection to a server.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The first bytes of a version 2 header. No other protocol begins with them.
pub(super) const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// Version 2 and the command PROXY, TCP over IPv4, and the length of the addresses and ports that follow.
const OVER_IPV4: [u8; 4] = [0x21, 0x11, 0, 12];
/// Version 2 and the command PROXY, TCP over IPv6, and the length of the addresses and ports.
const OVER_IPV6: [u8; 4] = [0x21, 0x21, 0, 36];
/// The longest header, in bytes.
const HEADER_MAX: usize = 52;

/// Version 2 and the command LOCAL, without addresses: the server uses those of the connection itself. For
/// our own connections, and for clients without an address.
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
/// The version 1 header without addresses.
const UNKNOWN: &[u8] = b"PROXY UNKNOWN\r\n";

/// The header for a health check, given its local address and the server's. Version 1 includes the addresses, because
/// receivers such as Postfix reject `UNKNOWN` (section 2.1).
pub(crate) fn check_header(is_v1: bool, addresses: Option<(SocketAddr, SocketAddr)>) -> Vec<u8> {
    match addresses {
        Some((own, server)) if is_v1 => v1_line(own, server).into_bytes(),
        _ => header_without_addresses(is_v1).to_vec(),
    }
}

/// The header without addresses.
fn header_without_addresses(is_v1: bool) -> &'static [u8] {
    if is_v1 { UNKNOWN } else { LOCAL }
}

/// The header for a client that has connected to `destination`, which is `None` for a Unix socket.
pub(crate) fn client_header(is_v1: bool, client: SocketAddr, destination: Option<SocketAddr>) -> Vec<u8> {
    let Some(destination) = destination else { return header_without_addresses(is_v1).to_vec() };
    if is_v1 {
        return v1_line(client, destination).into_bytes();
    }
    let mut header = Vec::with_capacity(HEADER_MAX);
    header.extend(V2_SIGNATURE);
    match (client.ip().to_canonical(), destination.ip().to_canonical()) {
        (IpAddr::V4(client), IpAddr::V4(destination)) => {
            header.extend(OVER_IPV4);
            header.extend(client.octets());
            header.extend(destination.octets());
        }
        (client, destination) => {
            header.extend(OVER_IPV6);
            header.extend(in_ipv6(client).octets());
            header.extend(in_ipv6(destination).octets());
        }
    }
    header.extend(client.port().to_be_bytes());
    header.extend(destination.port().to_be_bytes());
    header
}

fn v1_line(client: SocketAddr, destination: SocketAddr) -> String {
    let ports = format!("{} {}", client.port(), destination.port());
    match (client.ip().to_canonical(), destination.ip().to_canonical()) {
        (IpAddr::V4(client), IpAddr::V4(destination)) => {
            format!("PROXY TCP4 {client} {destination} {ports}\r\n")
        }
        (client, destination) => {
            format!("PROXY TCP6 {} {} {ports}\r\n", in_ipv6(client), in_ipv6(destination))
        }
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

    fn encoded(client: &str, destination: &str) -> Vec<u8> {
        client_header(false, client.parse().unwrap(), Some(destination.parse().unwrap()))
    }

    #[test]
    fn an_ipv4_header_has_the_client_and_destination_addresses() {
        let expected = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c\
            \xc0\x00\x02\x07\xc6\x33\x64\x09\xc3\x50\x01\xbb";
        assert_eq!(encoded("192.0.2.7:50000", "198.51.100.9:443"), expected);
        // The same from a socket that accepts both families.
        assert_eq!(encoded("[::ffff:192.0.2.7]:50000", "[::ffff:198.51.100.9]:443"), expected);
    }

    #[test]
    fn an_ipv6_header_has_the_client_and_destination_addresses() {
        let expected = b"\r\n\r\n\0\r\nQUIT\n\x21\x21\x00\x24\
            \x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x07\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x09\xc3\x50\x01\xbb";
        assert_eq!(encoded("[2001:db8::7]:50000", "[2001:db8::9]:443"), expected);
        assert_eq!(expected.len(), HEADER_MAX);
    }

    #[test]
    fn version_1_is_a_text_line() {
        let encoded = |client: &str, destination: &str| {
            let bytes = client_header(true, client.parse().unwrap(), Some(destination.parse().unwrap()));
            String::from_utf8(bytes).unwrap()
        };
        let line = "PROXY TCP4 192.0.2.7 198.51.100.9 50000 443\r\n";
        assert_eq!(encoded("192.0.2.7:50000", "198.51.100.9:443"), line);
        assert_eq!(encoded("[::ffff:192.0.2.7]:50000", "[::ffff:198.51.100.9]:443"), line);
        let line = "PROXY TCP6 2001:db8::7 2001:db8::9 50000 443\r\n";
        assert_eq!(encoded("[2001:db8::7]:50000", "[2001:db8::9]:443"), line);
    }

    #[test]
    fn a_client_of_a_unix_socket_has_no_address_to_name() {
        let unspecified = SocketAddr::from(([0, 0, 0, 0], 0));
        assert_eq!(client_header(false, unspecified, None), b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00");
        assert_eq!(client_header(true, unspecified, None), b"PROXY UNKNOWN\r\n");
    }
}
