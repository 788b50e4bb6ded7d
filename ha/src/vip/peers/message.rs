//! The election messages that two nodes exchange over the cluster link. They are protobuf, which skips unknown fields,
//! so that nodes of two versions work together.

use prost::Message as _;

pub use super::move_message::WireMove;

use crate::spread::report::Report;
use crate::vip::ranking::LOST_MAX;

/// Maximum length of texts and lists in a message; a longer one is invalid.
const TEXT_MAX: usize = 1024;

/// Maximum virtual routers on one node; further ones are refused with an event. VRRP has 255 identifiers on an
/// interface; the driver looks through a list of this length for each advert.
pub const VIPS_MAX: usize = 256;

/// Maximum MACs in a status message.
pub const MACS_MAX: usize = 32;

/// One message, of which exactly one of the optional parts is set.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PeerMessage {
    /// The sender's status.
    #[prost(message, optional, tag = "1")]
    pub status: Option<PeerStatus>,
    /// The sender holds an address and wants the receiver to take it.
    #[prost(message, optional, tag = "2")]
    pub take: Option<Take>,
    /// The sender refuses a request to take an address.
    #[prost(message, optional, tag = "3")]
    pub refused: Option<Refused>,
    /// The sender has released an address that no other node has taken.
    #[prost(message, optional, tag = "4")]
    pub released: Option<Released>,
    /// A move that keeps connections.
    #[prost(message, optional, tag = "5")]
    pub move_message: Option<WireMove>,
    /// An operator has moved this virtual router to a third node, which the receiver must not preempt.
    #[prost(string, optional, tag = "6")]
    pub stand_back: Option<String>,
    /// A random number of the sender's process.
    #[prost(uint64, tag = "7")]
    pub process: u64,
    /// Counts the messages of that process, from 1.
    #[prost(uint64, tag = "8")]
    pub sequence: u64,
}

/// A node's status, sent on every change and periodically.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PeerStatus {
    /// Identifies the sender's death notice ([`cygnet_netlink::guard::DeathNotice`]); empty if it has no guard.
    #[prost(bytes = "vec", tag = "1")]
    pub notice_hash: Vec<u8>,
    /// Whether the sender can serve.
    #[prost(bool, tag = "2")]
    pub ready: bool,
    /// The reason for `ready`.
    #[prost(string, tag = "3")]
    pub reason: String,
    /// The sender's virtual routers.
    #[prost(message, repeated, tag = "4")]
    pub vips: Vec<RouterStatus>,
    /// The first services that the sender cannot serve.
    #[prost(string, repeated, tag = "5")]
    pub lost: Vec<String>,
    /// Whether the sender can take an address over without breaking connections. `None` means that it cannot.
    #[prost(message, optional, tag = "6")]
    pub keeps: Option<Keeps>,
    /// The moves that the sender takes part in.
    #[prost(uint64, repeated, tag = "7")]
    pub moves: Vec<u64>,
    /// The sender's time of day, ms since 1970 (UTC); 0 if unknown.
    #[prost(uint64, tag = "8")]
    pub utc_ms: u64,
    /// The sender's spread and routed addresses.
    #[prost(message, repeated, tag = "9")]
    pub spread: Vec<Report>,
    /// The worst [`crate::vip::takeover::Shortfall`] of all routers.
    #[prost(uint32, required, tag = "14")]
    pub shortfall: u32,
    /// The first MACs of the sender's links, one after the other.
    #[prost(bytes = "vec", tag = "15")]
    pub macs: Vec<u8>,
    /// The key of the sender's heartbeats ([`crate::spread::Heartbeat`]); empty if it sends none.
    #[prost(bytes = "vec", tag = "16")]
    pub heartbeat_key: Vec<u8>,
    /// The sender is about to fall silent for an upgrade, which its moves outlast.
    #[prost(bool, tag = "20")]
    pub is_upgrading: bool,
}

/// Whether a node can take part in a move.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Keeps {
    /// Why the node cannot; empty if it can.
    #[prost(string, tag = "1")]
    pub why_not: String,
    /// See `compat.rs`.
    #[prost(bool, tag = "2")]
    pub udp_flows: bool,
}

/// A virtual router on the sender.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RouterStatus {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The source of its adverts, as text; empty: it has none.
    #[prost(string, tag = "2")]
    pub source: String,
    /// The router is a standby, and could take over.
    #[prost(bool, tag = "3")]
    pub standby: bool,
    /// The router's current priority.
    #[prost(uint32, tag = "4")]
    pub priority: u32,
    /// The source of its adverts over IPv6, where it advertises over both families; else empty.
    #[prost(string, tag = "5")]
    pub second_source: String,
    /// The router will not preempt although it may be better, for instance after it has moved the address away.
    #[prost(bool, tag = "6")]
    pub stands_back: bool,
    /// The configured priority; 0 if unknown.
    #[prost(uint32, tag = "7")]
    pub base: u32,
    /// The sender holds the address.
    #[prost(bool, tag = "8")]
    pub active: bool,
    /// The sender receives packets on that network while another node has the address as well.
    #[prost(bool, tag = "9")]
    pub reached: bool,
    /// The router sees no holder, and would take the address if its sync group let it.
    #[prost(bool, tag = "10")]
    pub held_back: bool,
    /// The sender takes no part in the election, but another daemon on its machine may.
    #[prost(bool, tag = "11")]
    pub watches: bool,
    /// How often the sender's process has taken the address. It reveals a time as the holder whose statuses were lost.
    #[prost(uint32, tag = "12")]
    pub takeovers: u32,
    /// The number of lost services behind the address or its sync group.
    #[prost(uint32, required, tag = "13")]
    pub lost: u32,
    /// The sender's [`crate::vip::takeover::Shortfall`] as their holder.
    #[prost(uint32, tag = "14")]
    pub shortfall: u32,
    /// The network drops the packets with a client's address that another node passes to the sender.
    #[prost(bool, tag = "15")]
    pub is_filtered: bool,
    /// The term in which the sender holds the address, or else the newest one that it knows ([`crate::vip::moves`]).
    #[prost(uint64, optional, tag = "16")]
    pub term: Option<u64>,
    /// The sender's record of fitness has a check for this address whose result is still to come.
    #[prost(bool, tag = "17")]
    pub has_pending_check: bool,
}

impl PeerStatus {
    /// The virtual router with this name.
    #[must_use]
    pub fn router(&self, vip: &str) -> Option<&RouterStatus> {
        self.vips.iter().find(|router| router.name == vip)
    }
}

impl RouterStatus {
    /// The priority that is configured, or the one of this moment.
    #[must_use]
    pub fn configured(&self) -> u32 {
        if self.base == 0 { self.priority } else { self.base }
    }
}

/// Offers the receiver an address, which the sender holds until then. It is repeated until it has a response.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Take {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub vip: String,
    /// The source of the sender's adverts, which the receiver must be following.
    #[prost(string, tag = "2")]
    pub source: String,
    /// The term in which the receiver is to hold the address.
    #[prost(uint64, optional, tag = "3")]
    pub term: Option<u64>,
    /// The move for which the receiver must be prepared, if connections are kept.
    #[prost(uint64, optional, tag = "4")]
    pub move_id: Option<u64>,
}

/// Refuses a [`Take`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Refused {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub vip: String,
    /// Why not.
    #[prost(string, tag = "2")]
    pub why: String,
    /// See [`Take::term`].
    #[prost(uint64, optional, tag = "3")]
    pub term: Option<u64>,
}

/// Reports that the sender has released an address.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Released {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub vip: String,
    /// The source of the sender's adverts.
    #[prost(string, tag = "2")]
    pub source: String,
}

impl PeerMessage {
    /// Builds a [`Released`] message.
    #[must_use]
    pub fn released(vip: &str, source: &str) -> Self {
        Self {
            released: Some(Released { vip: vip.to_owned(), source: source.to_owned() }),
            ..Self::default()
        }
    }

    /// Builds a status message.
    #[must_use]
    pub fn status(status: PeerStatus) -> Self {
        Self { status: Some(status), ..Self::default() }
    }

    /// Builds a move message.
    #[must_use]
    pub fn move_message(move_message: WireMove) -> Self {
        Self { move_message: Some(move_message), ..Self::default() }
    }

    /// Builds a [`Take`] message.
    #[must_use]
    pub fn take(take: Take) -> Self {
        Self { take: Some(take), ..Self::default() }
    }

    /// Builds a [`Refused`] message.
    #[must_use]
    pub fn refused(take: &Take, why: &str) -> Self {
        let refused = Refused { vip: take.vip.clone(), why: why.to_owned(), term: take.term };
        Self { refused: Some(refused), ..Self::default() }
    }

    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Decodes a message; `None` if it is invalid. Never panics.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let message = <Self as prost::Message>::decode(bytes).ok()?;
        let mut texts: Vec<&str> = Vec::new();
        if let Some(status) = &message.status {
            texts.push(&status.reason);
            if status.vips.len() > VIPS_MAX
                || status.lost.len() > LOST_MAX
                || status.notice_hash.len() > TEXT_MAX
                || status.macs.len() > TEXT_MAX
                || status.heartbeat_key.len() > TEXT_MAX
                || status.moves.len() > 2 * VIPS_MAX
                || status.spread.len() > VIPS_MAX
                || !status.spread.iter().all(Report::is_bounded)
            {
                return None;
            }
            texts.extend(status.keeps.iter().map(|keeps| keeps.why_not.as_str()));
            texts.extend(status.spread.iter().flat_map(Report::texts));
            texts.extend(status.lost.iter().map(String::as_str));
            for RouterStatus { name, source, second_source, .. } in &status.vips {
                texts.extend([name.as_str(), source.as_str(), second_source.as_str()]);
            }
        }
        texts.extend(message.take.iter().flat_map(|take| [take.vip.as_str(), take.source.as_str()]));
        texts.extend(message.refused.iter().flat_map(|refused| [refused.vip.as_str(), refused.why.as_str()]));
        texts.extend(message.released.iter().flat_map(|it| [it.vip.as_str(), it.source.as_str()]));
        texts.extend(message.stand_back.as_deref());
        if let Some(move_message) = &message.move_message {
            texts.extend(move_message.texts());
        }
        texts.iter().all(|text| text.len() <= TEXT_MAX).then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn message_round_trips_and_an_oversized_one_is_rejected() {
        let vip = RouterStatus {
            name: "www".into(),
            source: "192.0.2.1".into(),
            standby: true,
            priority: 150,
            second_source: "fe80::1".into(),
            stands_back: true,
            base: 200,
            active: true,
            reached: true,
            held_back: false,
            watches: true,
            takeovers: 3,
            lost: 0,
            shortfall: 1,
            is_filtered: true,
            term: Some(4),
            has_pending_check: true,
        };
        let take = Take { vip: "www".into(), source: "192.0.2.1".into(), term: Some(5), move_id: Some(7) };
        let status = PeerStatus {
            notice_hash: vec![7; 32],
            ready: true,
            reason: "listening".into(),
            vips: vec![vip],
            lost: vec!["web".into()],
            keeps: Some(Keeps { why_not: "no nf_tables".into(), udp_flows: true }),
            moves: vec![7, u64::MAX],
            utc_ms: 1_764_331_200_000,
            shortfall: 0,
            macs: vec![2, 0, 0, 0, 0, 1],
            heartbeat_key: vec![9; 32],
            is_upgrading: true,
            spread: vec![Report {
                vip: "www".into(),
                walk: vec![2, 3],
                connections: Some(0),
                ..Report::default()
            }],
        };
        for message in [
            PeerMessage::status(status.clone()),
            PeerMessage::take(take.clone()),
            PeerMessage::refused(&take, "no"),
            PeerMessage::released("www", "192.0.2.1"),
        ] {
            assert_eq!(PeerMessage::decode(&message.encode()), Some(message));
        }
        let many = vec![status.vips[0].clone(); VIPS_MAX + 1];
        let long = "x".repeat(TEXT_MAX + 1);
        for message in [
            PeerMessage::status(PeerStatus { vips: many, ..status.clone() }),
            PeerMessage::status(PeerStatus { reason: long.clone(), ..status }),
            PeerMessage::refused(&take, &long),
            PeerMessage::status(PeerStatus {
                lost: vec!["web".into(); LOST_MAX + 1],
                ..PeerStatus::default()
            }),
        ] {
            assert_eq!(PeerMessage::decode(&message.encode()), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn decoding_any_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = PeerMessage::decode(&bytes);
        }
    }
}
