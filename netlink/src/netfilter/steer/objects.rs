//! Sets of flows: how they are filled and read.

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::Flow;
use crate::base::dump::{self, attribute, attributes, messages};
use crate::netfilter::nfnetlink::{Attributes, HEADER};
use crate::netfilter::nft::message::{SUBSYSTEM, request};
use crate::netfilter::nft::rule::ITEM;
use crate::netfilter::nft::set::socket;
use crate::netfilter::nft::{Family, MessageType};

/// NFT_MSG_GETSETELEM.
const GET_ELEMENTS: u16 = 13;
/// NFTA_SET_ELEM_LIST_ELEMENTS; in it NFTA_SET_ELEM_KEY, and in that NFTA_DATA_VALUE.
const ELEMENTS: u16 = 3;
const KEY: u16 = 1;
const VALUE: u16 = 1;

/// Encodes a flow as an element of a set.
pub(super) fn element(list: &mut Attributes<'_>, flow: &Flow) {
    let key = [flow.client, flow.service].map(|end| socket(end.ip(), end.port())).concat();
    list.nest(ITEM, |element| element.nest(KEY, |data| data.bytes(VALUE, &key)));
}

/// Requests the flows in a set.
pub(super) fn list_flows(table: &str, family: Family, set: &str) -> Vec<u8> {
    request(GET_ELEMENTS, dump::REQUEST_DUMP, family as u8, |it| {
        it.text(1, table);
        it.text(2, set);
    })
}

/// Passes the flows in one datagram to `each`. Returns true at the end of the list.
///
/// # Errors
/// The kernel's, or `InvalidData` for a malformed message.
pub(super) fn flows(bytes: &[u8], each: &mut impl FnMut(Flow)) -> io::Result<bool> {
    messages(bytes, &mut |kind, body| {
        if kind == SUBSYSTEM << 8 | MessageType::NewElements as u16 {
            let list = body.get(HEADER - dump::HEADER..).and_then(|body| attribute(body, ELEMENTS));
            let items = attributes(list.unwrap_or_default()).filter(|(kind, _)| *kind == ITEM);
            items.filter_map(|(_, item)| flow(attribute(attribute(item, KEY)?, VALUE)?)).for_each(&mut *each);
        }
    })
}

/// Parses both endpoints, each an address and a port in four bytes.
fn flow(key: &[u8]) -> Option<Flow> {
    let (client, service) = key.split_at(key.len() / 2);
    Some(Flow { client: end(client)?, service: end(service)? })
}

fn end(bytes: &[u8]) -> Option<SocketAddr> {
    let (address, port) = bytes.split_last_chunk::<4>()?;
    let address = match address.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(address).ok()?),
        _ => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
    };
    Some(SocketAddr::new(address, u16::from_be_bytes([port[0], port[1]])))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_flows_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = flows(&bytes, &mut |_| {});
        }

        #[test]
        fn a_set_with_any_attributes_is_read_without_a_panic(
            body in prop::collection::vec(any::<u8>(), 0..100),
        ) {
            let mut bytes = u32::try_from(16 + body.len()).expect("short").to_ne_bytes().to_vec();
            bytes.extend((SUBSYSTEM << 8 | MessageType::NewElements as u16).to_ne_bytes());
            bytes.extend([0; 10]);
            bytes.extend(&body);
            prop_assert_eq!(flows(&bytes, &mut |_| {}).ok(), Some(false));
        }

        #[test]
        fn flow_round_trips(client: SocketAddr, service: SocketAddr) {
            let same = client.is_ipv4() == service.is_ipv4();
            let asked = Flow { client, service };
            let bytes = request(MessageType::NewElements as u16, 0, 0, |it| {
                it.text(2, "a set");
                it.nest(ELEMENTS, |list| element(list, &asked));
            });
            let mut read = Vec::new();
            flows(&bytes, &mut |flow| read.push((flow.client.ip(), flow.client.port(), flow.service.port())))
                .expect("flows");
            let expected = (client.ip(), client.port(), service.port());
            prop_assert_eq!(read, if same { vec![expected] } else { Vec::new() });
        }
    }
}
