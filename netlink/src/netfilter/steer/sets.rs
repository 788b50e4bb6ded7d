//! The sets of flows, which all chains of a table share: how they are created, filled and read.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::effect::Part;
use super::{FLOWS_MAX, TABLE};
use crate::base::dump::{self, attribute, attributes, messages};
use crate::netfilter::nfnetlink::HEADER;
use crate::netfilter::nft::message::{SUBSYSTEM, request};
use crate::netfilter::nft::rule::ITEM;
use crate::netfilter::nft::set::{Type, change_named, new_dynamic, socket};
use crate::netfilter::nft::{Batch, Family, Kernel, MessageType};
use crate::sockets::flows::{Flow, FlowKind};

/// NFT_MSG_GETSETELEM.
const GET_ELEMENTS: u16 = 13;
/// NFTA_SET_ELEM_LIST_ELEMENTS; in it NFTA_SET_ELEM_KEY, and in that NFTA_DATA_VALUE.
const ELEMENTS: u16 = 3;
const KEY: u16 = 1;
const VALUE: u16 = 1;

/// Maximum number of listed flows of all moves together. Memory is only taken for those that exist.
const LISTED_MAX: u32 = 16 * FLOWS_MAX as u32;

/// Maximum number of new connections that are remembered as the new holder's, while neighbours still have the
/// old ARP entry.
const HANDED_MAX: u32 = 65_536;

/// How long these are remembered after their first packet: an ARP entry is valid for a minute or two.
const HANDED_FOR: Duration = Duration::from_secs(120);

/// Maximum number of flows whose clients have reconnected to this host while the old holder still has the previous
/// connection. The old holder is notified, or learns it from its kernel, long before there are so many.
const RECONNECTED_MAX: u32 = 16_384;

/// How long these are remembered: long enough for several reports to the old holder, as one may be lost.
const RECONNECTED_LIFETIME: Duration = Duration::from_secs(10);

/// How long a forwarded datagram shows that its flow passes this host's firewall.
const SENT_LIFETIME: Duration = Duration::from_secs(1);

/// A set of flows in each table of IPv4 and IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FlowSet {
    /// The old holder's connections.
    KeptTcp,
    /// The old holder's UDP flows.
    KeptUdp,
    /// Those of them whose forwarded datagrams have just left this host.
    SentUdp,
    /// The old holder's connections whose clients have reconnected to this host.
    Reconnected,
    /// The new connections that were forwarded to the new holder.
    Handed,
    /// On the old holder: its own UDP flows.
    OwnUdp,
}

impl FlowSet {
    pub(super) const ALL: [Self; 6] =
        [Self::KeptTcp, Self::KeptUdp, Self::SentUdp, Self::Reconnected, Self::Handed, Self::OwnUdp];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::KeptTcp => "kept_tcp",
            Self::KeptUdp => "kept_udp",
            Self::SentUdp => "sent_udp",
            Self::Reconnected => "reconnected",
            Self::Handed => "handed",
            Self::OwnUdp => "own_udp",
        }
    }

    /// The part with which the set's flows must end; `None` if they can be left to expire.
    pub(super) fn ends_with(self) -> Option<Part> {
        match self {
            Self::KeptTcp | Self::KeptUdp | Self::Reconnected => Some(Part::Keep),
            Self::SentUdp => None,
            Self::Handed => Some(Part::Hand),
            Self::OwnUdp => Some(Part::HandUdp),
        }
    }

    pub(super) fn kind(self) -> FlowKind {
        match self {
            Self::KeptTcp | Self::Reconnected | Self::Handed => FlowKind::Connection,
            Self::KeptUdp | Self::SentUdp | Self::OwnUdp => FlowKind::Udp,
        }
    }

    /// The maximum number of flows, and their lifetime.
    fn limits(self) -> (u32, Option<Duration>) {
        match self {
            Self::KeptTcp | Self::KeptUdp | Self::OwnUdp => (LISTED_MAX, None),
            Self::SentUdp => (LISTED_MAX, Some(SENT_LIFETIME)),
            Self::Reconnected => (RECONNECTED_MAX, Some(RECONNECTED_LIFETIME)),
            Self::Handed => (HANDED_MAX, Some(HANDED_FOR)),
        }
    }

    /// Whether packets add its flows, so that only the kernel knows them.
    pub(super) fn is_filled_by_packets(self) -> bool {
        matches!(self, Self::SentUdp | Self::Reconnected | Self::Handed)
    }
}

/// Creates the sets of a table. Existing ones keep their flows.
pub(super) fn write_creation(batch: &mut Batch, family: Family) {
    if family != Family::Arp {
        FlowSet::ALL.iter().for_each(|set| new_dynamic(batch, family, set.name(), Type::Flow, set.limits()));
    }
}

/// Adds flows to a set, or deletes them.
pub(super) fn write_change(batch: &mut Batch, change: MessageType, set: FlowSet, flows: &[Flow]) {
    for family in [Family::Ip, Family::Ip6] {
        let of_family = flows.iter().filter(|flow| Family::from(flow.service.ip()) == family);
        change_named(batch, family, change, set.name(), &of_family.map(key).collect::<Vec<_>>());
    }
}

fn key(flow: &Flow) -> Vec<u8> {
    [flow.client, flow.service].map(|end| socket(end.ip(), end.port())).concat()
}

/// Lists the flows in a set.
pub(super) fn list_flows(
    kernel: &Kernel,
    family: Family,
    set: &str,
    kind: FlowKind,
) -> io::Result<Vec<Flow>> {
    list(kernel, family, set, |key| parse_flow(key, kind))
}

/// Lists the addresses in the set of a chain.
pub(super) fn list_addresses(kernel: &Kernel, family: Family, set: &str) -> io::Result<Vec<IpAddr>> {
    list(kernel, family, set, parse_address)
}

fn list<T>(
    kernel: &Kernel,
    family: Family,
    set: &str,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> io::Result<Vec<T>> {
    let wanted = request(GET_ELEMENTS, dump::REQUEST_DUMP, family as u8, |it| {
        it.text(1, TABLE);
        it.text(2, set);
    });
    let mut all = Vec::new();
    kernel.list(&wanted, |responses| keys(responses, &mut |key| all.extend(parse(key))))?;
    Ok(all)
}

/// Passes the keys in one datagram to `each`. Returns true at the end of the list.
fn keys(bytes: &[u8], each: &mut impl FnMut(&[u8])) -> io::Result<bool> {
    messages(bytes, &mut |kind, body| {
        if kind == SUBSYSTEM << 8 | MessageType::NewElements as u16 {
            let list = body.get(HEADER - dump::HEADER..).and_then(|body| attribute(body, ELEMENTS));
            let items = attributes(list.unwrap_or_default()).filter(|(kind, _)| *kind == ITEM);
            items.filter_map(|(_, item)| attribute(attribute(item, KEY)?, VALUE)).for_each(&mut *each);
        }
    })
}

/// Parses both endpoints, each an address and a port in four bytes.
fn parse_flow(key: &[u8], kind: FlowKind) -> Option<Flow> {
    let (client, service) = key.split_at(key.len() / 2);
    Some(Flow { client: parse_end(client)?, service: parse_end(service)?, kind })
}

fn parse_end(bytes: &[u8]) -> Option<SocketAddr> {
    let (address, port) = bytes.split_last_chunk::<4>()?;
    Some(SocketAddr::new(parse_address(address)?, u16::from_be_bytes([port[0], port[1]])))
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_flows_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = keys(&bytes, &mut |key| _ = parse_flow(key, FlowKind::Udp));
        }

        #[test]
        fn a_set_with_any_attributes_is_read_without_a_panic(
            body in prop::collection::vec(any::<u8>(), 0..100),
        ) {
            let mut bytes = u32::try_from(16 + body.len()).expect("short").to_ne_bytes().to_vec();
            bytes.extend((SUBSYSTEM << 8 | MessageType::NewElements as u16).to_ne_bytes());
            bytes.extend([0; 10]);
            bytes.extend(&body);
            prop_assert_eq!(keys(&bytes, &mut |key| _ = parse_flow(key, FlowKind::Udp)).ok(), Some(false));
        }

        #[test]
        fn flow_round_trips(client: SocketAddr, service: SocketAddr) {
            let same = client.is_ipv4() == service.is_ipv4();
            let bytes = request(MessageType::NewElements as u16, 0, 0, |it| {
                it.text(2, "a set");
                let key = key(&Flow::udp(client, service));
                it.nest(ELEMENTS, |list| list.nest(ITEM, |item| item.nest(KEY, |data| data.bytes(VALUE, &key))));
            });
            let mut read = Vec::new();
            keys(&bytes, &mut |key| read.extend(parse_flow(key, FlowKind::Udp))).expect("flows");
            let read: Vec<_> =
                read.iter().map(|flow| (flow.client.ip(), flow.client.port(), flow.service.port())).collect();
            let expected = (client.ip(), client.port(), service.port());
            prop_assert_eq!(read, if same { vec![expected] } else { Vec::new() });
        }
    }
}
