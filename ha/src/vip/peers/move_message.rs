//! The messages, and their wire format, about a move that keeps connections ([`crate::vip::moves`]).

use std::net::{IpAddr, SocketAddr};

use cygnet_netlink::sockets::flows::{Flow, FlowKind};
use cygnet_netlink::wire::Mac;

/// Flows in one message: at 36 bytes each over IPv6, they fit the limit of an election message (32 KiB).
pub const FLOWS_PER_MESSAGE: usize = 800;

/// A message between the two nodes of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveMessage {
    /// The old holder is about to move the address.
    Prepare,
    /// Another program has taken the address from the old holder.
    Lost,
    /// Flows that begin or end to be forwarded. Numbered from 1; `last` of a list: confirmed only when nothing of the new
    /// holder's own is among them.
    Flows {
        /// The message's sequence number.
        number: u64,
        /// The last one of a list.
        last: bool,
        /// To be forwarded.
        add: Vec<Flow>,
        /// Ended.
        remove: Vec<Flow>,
    },
    /// Flows that have ended after the move; from the new holder: because their clients have reconnected there. Not
    /// numbered: a lost message is repeated, or its flows are removed at the end of the move.
    Ended(Vec<Flow>),
    /// The kept UDP flows of which the new holder has just forwarded a datagram.
    Forwarded(Vec<Flow>),
    /// The old holder keeps the address.
    Abort,
    /// The new holder has applied the message with this number; 0: it is prepared.
    Confirm(u64),
    /// The response to a repeated `Prepare` or `Lost`: as `Confirm`, and no later message has arrived.
    Resume(u64),
    /// The new holder refuses, for this reason.
    Refuse(String),
}

/// A message of a move, of which exactly one part is set.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WireMove {
    /// The virtual router's name in the configuration.
    #[prost(string, tag = "1")]
    pub vip: String,
    /// The move: a random number of the old holder.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// The sender's own address on the link, as text.
    #[prost(string, tag = "3")]
    pub source: String,
    /// The sender's MAC on the link.
    #[prost(bytes = "vec", tag = "4")]
    pub mac: Vec<u8>,
    /// The old holder is about to move the address.
    #[prost(bool, tag = "5")]
    pub prepare: bool,
    /// Flows that begin or end to be forwarded.
    #[prost(message, optional, tag = "6")]
    pub flows: Option<Flows>,
    /// The old holder keeps the address.
    #[prost(bool, tag = "7")]
    pub abort: bool,
    /// Confirms all messages up to this number.
    #[prost(uint64, optional, tag = "8")]
    pub confirm: Option<u64>,
    /// The new holder refuses, for this reason.
    #[prost(string, optional, tag = "9")]
    pub refuse: Option<String>,
    /// Like `prepare`, but another program has already moved the address.
    #[prost(bool, tag = "10")]
    pub lost: bool,
    /// The sender on the links of the addresses that do not share the link of the adverts. Only with `prepare` and
    /// `confirm`.
    #[prost(message, repeated, tag = "11")]
    pub hops: Vec<WireHop>,
    /// The packets take the tunnel. Only with `prepare`.
    #[prost(bool, tag = "12")]
    pub tunnel: bool,
    /// The messages after `confirm` are to be sent again.
    #[prost(bool, tag = "13")]
    pub resume: bool,
    /// See [`MoveMessage::Forwarded`].
    #[prost(message, optional, tag = "14")]
    pub forwarded: Option<Flows>,
}

/// Maximum number of hops in a message. A router needs one for each interface and family of its addresses.
pub const HOPS_MAX: usize = 128;

/// A node on one link, as the next hop for the packets of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    /// A virtual address on the link. It identifies the link, whose name differs between nodes.
    pub serves: IpAddr,
    /// The node's own address on the link, in the same family.
    pub address: IpAddr,
    /// The node's MAC on the link.
    pub mac: Mac,
}

/// A [`Hop`] on the wire.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WireHop {
    /// The virtual address, as text.
    #[prost(string, tag = "1")]
    pub serves: String,
    /// The sender's own address, as text.
    #[prost(string, tag = "2")]
    pub address: String,
    /// The sender's MAC.
    #[prost(bytes = "vec", tag = "3")]
    pub mac: Vec<u8>,
}

/// A change to the forwarded flows.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Flows {
    /// Counts from 1; 0: these flows have ended after the move.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The last one of a list.
    #[prost(bool, tag = "2")]
    pub last: bool,
    /// The flows are IPv6: 36 bytes each, otherwise 12: the client's address and port, ours and its port. IPv4 ones
    /// among them are written as mapped addresses (RFC 4291 section 2.5.5.2).
    #[prost(bool, tag = "3")]
    pub v6: bool,
    /// Connections to be forwarded.
    #[prost(bytes = "vec", tag = "4")]
    pub add: Vec<u8>,
    /// Connections that have ended.
    #[prost(bytes = "vec", tag = "5")]
    pub remove: Vec<u8>,
    /// UDP flows to be forwarded.
    #[prost(bytes = "vec", tag = "6")]
    pub add_udp: Vec<u8>,
    /// UDP flows that have ended.
    #[prost(bytes = "vec", tag = "7")]
    pub remove_udp: Vec<u8>,
}

impl WireMove {
    /// `own`: the sender's address and MAC on the link.
    #[must_use]
    pub fn of(vip: &str, id: u64, own: (IpAddr, Mac), message: &MoveMessage) -> Self {
        let mut move_message = Self {
            vip: vip.to_owned(),
            id,
            source: own.0.to_string(),
            mac: own.1.0.to_vec(),
            ..Self::default()
        };
        let pack = |number, last, add: &[Flow], remove: &[Flow]| {
            let v6 = add.iter().chain(remove).any(|flow| flow.client.is_ipv6() || flow.service.is_ipv6());
            Flows {
                number,
                last,
                v6,
                add: packed(add, FlowKind::Connection, v6),
                remove: packed(remove, FlowKind::Connection, v6),
                add_udp: packed(add, FlowKind::Udp, v6),
                remove_udp: packed(remove, FlowKind::Udp, v6),
            }
        };
        match message {
            MoveMessage::Prepare => move_message.prepare = true,
            MoveMessage::Lost => (move_message.prepare, move_message.lost) = (true, true),
            MoveMessage::Flows { number, last, add, remove } => {
                move_message.flows = Some(pack(*number, *last, add, remove));
            }
            MoveMessage::Ended(flows) => move_message.flows = Some(pack(0, false, &[], flows)),
            MoveMessage::Forwarded(flows) => move_message.forwarded = Some(pack(0, false, flows, &[])),
            MoveMessage::Abort => move_message.abort = true,
            MoveMessage::Confirm(number) => move_message.confirm = Some(*number),
            MoveMessage::Resume(number) => {
                move_message.confirm = Some(*number);
                move_message.resume = true;
            }
            MoveMessage::Refuse(why) => move_message.refuse = Some(why.chars().take(200).collect()),
        }
        move_message
    }

    /// Adds the sender's hops, if the receiver needs them with this message.
    #[must_use]
    pub fn with_hops(mut self, hops: &[Hop]) -> Self {
        let encode = |hop: &Hop| WireHop {
            serves: hop.serves.to_string(),
            address: hop.address.to_string(),
            mac: hop.mac.0.to_vec(),
        };
        if self.prepare || self.confirm.is_some() {
            self.hops = hops.iter().take(HOPS_MAX).map(encode).collect();
        }
        self
    }

    /// The sender's valid hops.
    #[must_use]
    pub fn decode_hops(&self) -> Vec<Hop> {
        let decode = |hop: &WireHop| {
            let (serves, address): (IpAddr, IpAddr) = (hop.serves.parse().ok()?, hop.address.parse().ok()?);
            let mac = Mac(hop.mac.as_slice().try_into().ok()?);
            (serves.is_ipv4() == address.is_ipv4()).then_some(Hop { serves, address, mac })
        };
        self.hops.iter().take(HOPS_MAX).filter_map(decode).collect()
    }

    /// Decodes the message; `None` if it is invalid.
    #[must_use]
    pub fn to_message(&self) -> Option<MoveMessage> {
        if let Some(Flows { number, last, v6, add, remove, add_udp, remove_udp }) = &self.flows {
            let add =
                [unpacked(add, FlowKind::Connection, *v6)?, unpacked(add_udp, FlowKind::Udp, *v6)?].concat();
            let remove =
                [unpacked(remove, FlowKind::Connection, *v6)?, unpacked(remove_udp, FlowKind::Udp, *v6)?]
                    .concat();
            return Some(match number {
                0 => MoveMessage::Ended(remove),
                _ => MoveMessage::Flows { number: *number, last: *last, add, remove },
            });
        }
        if let Some(Flows { v6, add_udp, .. }) = &self.forwarded {
            return unpacked(add_udp, FlowKind::Udp, *v6).map(MoveMessage::Forwarded);
        }
        match (self.prepare, self.abort, self.confirm, &self.refuse) {
            (true, ..) => Some(if self.lost { MoveMessage::Lost } else { MoveMessage::Prepare }),
            (_, true, ..) => Some(MoveMessage::Abort),
            (_, _, Some(number), _) if self.resume => Some(MoveMessage::Resume(number)),
            (_, _, Some(number), _) => Some(MoveMessage::Confirm(number)),
            (.., Some(why)) => Some(MoveMessage::Refuse(why.clone())),
            _ => None,
        }
    }

    /// The sender's address and MAC on the link.
    #[must_use]
    pub fn own(&self) -> Option<(IpAddr, Mac)> {
        Some((self.source.parse().ok()?, Mac(self.mac.as_slice().try_into().ok()?)))
    }

    /// The texts whose length is limited.
    pub(super) fn texts(&self) -> impl Iterator<Item = &str> {
        [self.vip.as_str(), self.source.as_str()].into_iter().chain(self.refuse.as_deref())
    }
}

/// Encodes the flows of one kind.
fn packed(flows: &[Flow], kind: FlowKind, v6: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for end in flows.iter().filter(|flow| flow.kind == kind).flat_map(|flow| [flow.client, flow.service]) {
        match end.ip() {
            IpAddr::V4(address) if v6 => bytes.extend(address.to_ipv6_mapped().octets()),
            IpAddr::V4(address) => bytes.extend(address.octets()),
            IpAddr::V6(address) => bytes.extend(address.octets()),
        }
        bytes.extend(end.port().to_be_bytes());
    }
    bytes
}

/// Decodes flows; `None` if there are too many, or the last is truncated.
fn unpacked(bytes: &[u8], kind: FlowKind, v6: bool) -> Option<Vec<Flow>> {
    let length = if v6 { 18 } else { 6 };
    if !bytes.len().is_multiple_of(2 * length) || bytes.len() > 2 * length * FLOWS_PER_MESSAGE {
        return None;
    }
    let end = |bytes: &[u8]| -> Option<SocketAddr> {
        let (address, port) = bytes.split_at_checked(length - 2)?;
        let address: IpAddr = match v6 {
            true => IpAddr::from(<[u8; 16]>::try_from(address).ok()?).to_canonical(),
            false => IpAddr::from(<[u8; 4]>::try_from(address).ok()?),
        };
        Some(SocketAddr::new(address, u16::from_be_bytes(port.try_into().ok()?)))
    };
    let flow = |both: &[u8]| -> Option<Flow> {
        let (client, service) = both.split_at_checked(length)?;
        Some(Flow { client: end(client)?, service: end(service)?, kind })
    };
    bytes.chunks_exact(2 * length).map(flow).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::vip::peers::message::PeerMessage;

    fn flow(host: u8, port: u16, v6: bool) -> Flow {
        let (client, service) = match v6 {
            true => ([u8::from(v6); 16].into(), IpAddr::from([host; 16])),
            false => (IpAddr::from([198, 51, 100, host]), IpAddr::from([192, 0, 2, 100])),
        };
        Flow::connection(SocketAddr::new(client, port), SocketAddr::new(service, 80))
    }

    fn survives(message: &MoveMessage) {
        let own = (IpAddr::from([192, 0, 2, 1]), Mac([2, 0, 0, 0, 0, 1]));
        let wire = PeerMessage::move_message(WireMove::of("www", 7, own, message));
        let bytes = wire.encode();
        assert!(bytes.len() <= crate::consensus::frame::ELECTION_MESSAGE_MAX, "{} bytes", bytes.len());
        let heard = PeerMessage::decode(&bytes).and_then(|message| message.move_message).expect("a transfer");
        assert_eq!((heard.to_message().as_ref(), heard.own(), heard.id), (Some(message), Some(own), 7));
    }

    #[test]
    fn transfer_messages_round_trip_and_the_longest_fits() {
        for message in [
            MoveMessage::Prepare,
            MoveMessage::Lost,
            MoveMessage::Abort,
            MoveMessage::Confirm(0),
            MoveMessage::Confirm(u64::MAX),
            MoveMessage::Resume(3),
            MoveMessage::Refuse("no nf_tables".to_owned()),
            MoveMessage::Flows { number: 1, last: true, add: Vec::new(), remove: Vec::new() },
        ] {
            survives(&message);
        }
        for v6 in [false, true] {
            let many: Vec<Flow> = (0..FLOWS_PER_MESSAGE).map(|port| flow(9, port as u16, v6)).collect();
            survives(&MoveMessage::Flows { number: 3, last: false, add: many.clone(), remove: Vec::new() });
            survives(&MoveMessage::Ended(many));
        }
        let udp = Flow { kind: FlowKind::Udp, ..flow(9, 1, false) };
        survives(&MoveMessage::Flows {
            number: 1,
            last: false,
            add: vec![flow(9, 1, false), udp],
            remove: vec![udp],
        });
        survives(&MoveMessage::Forwarded(vec![udp]));
        // A vhid with both families.
        survives(&MoveMessage::Ended(vec![flow(9, 1, false), flow(9, 1, true), flow(9, 2, false)]));
    }

    #[test]
    fn oversized_or_truncated_flow_list_is_rejected() {
        let one = packed(&[flow(1, 1, false)], FlowKind::Connection, false);
        assert_eq!(unpacked(&one, FlowKind::Connection, false), Some(vec![flow(1, 1, false)]));
        assert_eq!(unpacked(&one[1..], FlowKind::Connection, false), None);
        assert_eq!(unpacked(&one, FlowKind::Connection, true), None);
        assert_eq!(unpacked(&one.repeat(FLOWS_PER_MESSAGE + 1), FlowKind::Connection, false), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn decoding_any_flow_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200), v6: bool) {
            let _ = unpacked(&bytes, FlowKind::Connection, v6);
        }
    }
}
