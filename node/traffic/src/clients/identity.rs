//! Extracts a name from a client's first bytes, for services whose clients are sticky by name instead of by
//! address.

use std::net::{IpAddr, Ipv6Addr};

use cygnet_config::model::StickyBy;

use crate::hash::hash_of_name;
use crate::tls::client_hello::{self, Hello};

/// Maximum number of bytes that are searched for a name.
pub const FIRST_BYTES_MAX: usize = client_hello::HELLO_MAX;
/// The first octet of the addresses that stand for names: multicast, from which no client ever connects.
const NAME_ADDRESS_PREFIX: u8 = 0xff;

/// The result of searching a client's first bytes for its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// More bytes are needed.
    Incomplete,
    /// The client sends no name, or uses another protocol, so it is sticky by its address.
    Unnamed,
    /// The address that stands for its name in the client table, the same on all nodes.
    Named(IpAddr),
}

/// Searches a client's first bytes for its name.
#[must_use]
pub fn identify(by: StickyBy, bytes: &[u8]) -> Identity {
    let name = match by {
        StickyBy::Address => Found::None,
        StickyBy::MqttClient => mqtt_client(bytes),
        StickyBy::RdpUser => rdp_user(bytes),
        StickyBy::TlsName => tls_name(bytes),
    };
    match name {
        Found::Incomplete if bytes.len() < FIRST_BYTES_MAX => Identity::Incomplete,
        Found::Name(name) if !name.is_empty() => Identity::Named(address_of(by, &name)),
        Found::Incomplete | Found::None | Found::Name(_) => Identity::Unnamed,
    }
}

/// Hashes a name to a pseudo address, which the log replicates like any other address.
#[must_use]
pub fn address_of(by: StickyBy, name: &str) -> IpAddr {
    // Two hashes of 64 bits; the first octet is replaced.
    let kind = by as u8;
    let halves = [0, 1].map(|half| hash_of_name(&format!("{half}{kind}{name}")));
    let mut octets = (u128::from(halves[0]) << 64 | u128::from(halves[1])).to_be_bytes();
    octets[0] = NAME_ADDRESS_PREFIX;
    IpAddr::V6(Ipv6Addr::from(octets))
}

/// Whether this address is the hash of a name.
#[must_use]
pub fn is_name(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.octets()[0] == NAME_ADDRESS_PREFIX)
}

enum Found {
    Incomplete,
    None,
    Name(String),
}

impl Found {
    /// Takes a field of `length` bytes, which may not have arrived completely.
    fn take_bytes<'b>(bytes: &mut &'b [u8], length: usize) -> Result<&'b [u8], Self> {
        let (field, rest) = bytes.split_at_checked(length).ok_or(Self::Incomplete)?;
        *bytes = rest;
        Ok(field)
    }

    /// Takes a big-endian 16-bit number.
    fn take_u16(bytes: &mut &[u8]) -> Result<usize, Self> {
        let field = Self::take_bytes(bytes, 2)?;
        Ok(usize::from(field[0]) << 8 | usize::from(field[1]))
    }

    /// Takes an MQTT Variable Byte Integer.
    fn take_varint(bytes: &mut &[u8]) -> Result<usize, Self> {
        let mut number = 0;
        for index in 0..4 {
            let octet = Self::take_bytes(bytes, 1)?[0];
            number |= usize::from(octet & 0x7f) << (7 * index);
            if octet & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Self::None)
    }
}

/// The client identifier of a CONNECT packet (MQTT 3.1.1 and 5.0, section 3.1).
fn mqtt_client(bytes: &[u8]) -> Found {
    mqtt_name(bytes).unwrap_or_else(|why| why)
}

fn mqtt_name(mut bytes: &[u8]) -> Result<Found, Found> {
    const CONNECT: u8 = 0x10;
    if Found::take_bytes(&mut bytes, 1)?[0] != CONNECT {
        return Ok(Found::None);
    }
    let length = Found::take_varint(&mut bytes)?;
    match bytes.get(..length) {
        // The client sends nothing more until it has a response.
        Some(whole) => mqtt_connect(whole).or(Ok(Found::None)),
        None => mqtt_connect(bytes),
    }
}

/// Reads a CONNECT packet from its variable header on.
fn mqtt_connect(mut bytes: &[u8]) -> Result<Found, Found> {
    const WITH_PROPERTIES: u8 = 5;
    /// Mosquitto's bridges set this bit in the protocol level (`try_private`).
    const BRIDGE: u8 = 0x80;
    let rest = &mut bytes;
    let length = Found::take_u16(rest)?;
    if !matches!(length, 4 | 6) || !matches!(Found::take_bytes(rest, length)?, b"MQTT" | b"MQIsdp") {
        return Ok(Found::None);
    }
    let version = Found::take_bytes(rest, 1)?[0] & !BRIDGE;
    // The flags and the keep-alive time.
    Found::take_bytes(rest, 3)?;
    if version >= WITH_PROPERTIES {
        let length = Found::take_varint(rest)?;
        Found::take_bytes(rest, length)?;
    }
    let length = Found::take_u16(rest)?;
    Ok(Found::Name(String::from_utf8_lossy(Found::take_bytes(rest, length)?).into_owned()))
}

/// The user in the cookie of a connection request (MS-RDPBCGR section 2.2.1.1), in lower case. Clients shorten
/// long names, always in the same way.
fn rdp_user(bytes: &[u8]) -> Found {
    const COOKIE: &[u8] = b"Cookie: mstshash=";
    const REQUEST: u8 = 0xe0;
    /// TPKT, and the fixed part of X.224.
    const HEADERS: usize = 11;
    let is_other = |at: usize, wanted: u8| bytes.get(at).is_some_and(|byte| *byte != wanted);
    if is_other(0, 3) || is_other(5, REQUEST) {
        return Found::None;
    }
    let Some(length) = bytes.get(2..4) else { return Found::Incomplete };
    let length = usize::from(length[0]) << 8 | usize::from(length[1]);
    let Some(request) = bytes.get(..length) else { return Found::Incomplete };
    let Some(user) = request.get(HEADERS..).and_then(|text| text.strip_prefix(COOKIE)) else {
        return Found::None;
    };
    let end = user.iter().position(|byte| matches!(byte, b'\r' | b'\n')).unwrap_or(user.len());
    Found::Name(String::from_utf8_lossy(&user[..end]).to_lowercase())
}

fn tls_name(bytes: &[u8]) -> Found {
    match client_hello::peek(bytes) {
        Hello::Incomplete => Found::Incomplete,
        Hello::Hello { server_name: Some(name), .. } => Found::Name(name),
        Hello::NotTls | Hello::Hello { .. } => Found::None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const V4: &[u8] = b"\x10\x12\0\x04MQTT\x04\x02\0\x3c\0\x06dev-17";
    const V5: &[u8] = b"\x10\x18\0\x04MQTT\x05\x02\0\x3c\x05\x11\0\0\0\x0a\0\x06dev-17";
    const RDP: &[u8] = b"\x03\0\0\x2b\x26\xe0\0\0\0\0\0Cookie: mstshash=Alice\r\n\x01\0\x08\0\x03\0\0\0";

    fn named(by: StickyBy, bytes: &[u8]) -> IpAddr {
        match identify(by, bytes) {
            Identity::Named(address) => address,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_client_id_is_found_in_all_mqtt_versions() {
        let name = named(StickyBy::MqttClient, V4);
        assert_eq!(named(StickyBy::MqttClient, V5), name);
        let other = [&V4[..V4.len() - 1], b"8"].concat();
        assert_ne!(named(StickyBy::MqttClient, &other), name);
        assert!(is_name(name) && !is_name("fd00::1".parse().unwrap()));
        // All nodes and versions have to agree on it.
        assert_eq!(name.to_string(), "ff76:d23c:d2:67a3:ec30:3704:ae5f:1976");
        let nameless = b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0";
        assert_eq!(identify(StickyBy::MqttClient, nameless), Identity::Unnamed);
    }

    #[test]
    fn a_bridges_client_id_is_found_and_a_complete_packet_needs_no_more_bytes() {
        let at_level = |level: u8| [&V4[..8], &[level], &V4[9..]].concat();
        assert_eq!(named(StickyBy::MqttClient, &at_level(0x84)), named(StickyBy::MqttClient, V4));
        assert_eq!(identify(StickyBy::MqttClient, &at_level(5)), Identity::Unnamed);
    }

    #[test]
    fn an_rdp_user_name_is_case_insensitive() {
        let shouted = RDP.to_ascii_uppercase();
        let shouted = [&RDP[..28], &shouted[28..]].concat();
        assert_eq!(named(StickyBy::RdpUser, RDP), named(StickyBy::RdpUser, &shouted));
        let without = b"\x03\0\0\x13\x0e\xe0\0\0\0\0\0\x01\0\x08\0\x03\0\0\0";
        assert_eq!(identify(StickyBy::RdpUser, without), Identity::Unnamed);
    }

    #[test]
    fn a_truncated_name_is_not_used() {
        for (by, whole) in [(StickyBy::MqttClient, V4), (StickyBy::MqttClient, V5), (StickyBy::RdpUser, RDP)]
        {
            for length in 0..whole.len() {
                assert_eq!(identify(by, &whole[..length]), Identity::Incomplete, "{by:?}, {length}");
            }
            assert_eq!(identify(by, b"GET / HTTP/1.1\r\n"), Identity::Unnamed);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic_and_no_endless_wait(
            begin in prop::sample::select(vec![&b""[..], &V4[..9], &V5[..14], &RDP[..12], b"\x16\x03\x01"]),
            rest in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let mut bytes = [begin, &rest].concat();
            for by in [StickyBy::MqttClient, StickyBy::RdpUser, StickyBy::TlsName] {
                let _ = identify(by, &bytes);
            }
            bytes.resize(FIRST_BYTES_MAX, 0);
            for by in [StickyBy::MqttClient, StickyBy::RdpUser, StickyBy::TlsName] {
                prop_assert_ne!(identify(by, &bytes), Identity::Incomplete);
            }
        }
    }
}
