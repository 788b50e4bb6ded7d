//! The election messages that two nodes exchange over the cluster link. They are protobuf, which skips unknown fields,
//! so that nodes of two versions work together.

use prost::Message as _;

pub use super::transfer_message::Transfer;
use crate::vip::fitness::LOST_MAX;

/// Texts and lists in a word, at most; what is longer came from no node of ours.
const TEXT_MAX: usize = 1024;

/// Virtual routers in a standing, at most: as many as a node handles.
const VIPS_MAX: usize = crate::vip::driver::VIPS_MAX;

/// One message, of which exactly one part is set.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PeerMessage {
    /// How the sender is.
    #[prost(message, optional, tag = "1")]
    pub standing: Option<Standing>,
    /// The sender holds an address and wants the receiver to take it.
    #[prost(message, optional, tag = "2")]
    pub take: Option<Take>,
    /// The sender does not take what it was asked to.
    #[prost(message, optional, tag = "3")]
    pub refused: Option<Refused>,
    /// The sender has let go of an address, and nobody else has it.
    #[prost(message, optional, tag = "4")]
    pub released: Option<Released>,
    /// A move that keeps connections.
    #[prost(message, optional, tag = "5")]
    pub transfer: Option<Transfer>,
}

/// How a node is; said on every change, and every now and then.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Standing {
    /// The seal of its last word ([`cygnet_netlink::guard::DeathNotice`]); empty: it has no guard.
    #[prost(bytes = "vec", tag = "1")]
    pub seal: Vec<u8>,
    /// Whether it can serve.
    #[prost(bool, tag = "2")]
    pub ready: bool,
    /// Why.
    #[prost(string, tag = "3")]
    pub reason: String,
    /// Its virtual routers.
    #[prost(message, repeated, tag = "4")]
    pub vips: Vec<VipStanding>,
    /// Services that cannot be served from there.
    #[prost(string, repeated, tag = "5")]
    pub lost: Vec<String>,
    /// It can take an address over so that connections go on; why not, if it cannot. A node that says nothing cannot.
    #[prost(message, optional, tag = "6")]
    pub keeps: Option<Keeps>,
    /// The transfers that it takes part in.
    #[prost(uint64, repeated, tag = "7")]
    pub transfers: Vec<u64>,
    /// What time of day it has, ms since 1970 (UTC); 0: it does not say.
    #[prost(uint64, tag = "8")]
    pub utc_ms: u64,
}

/// Whether a node can take part in a transfer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Keeps {
    /// Why not; empty: it can.
    #[prost(string, tag = "1")]
    pub why_not: String,
}

/// A virtual router on the sender.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct VipStanding {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The source of its adverts, as text; empty: it has none.
    #[prost(string, tag = "2")]
    pub source: String,
    /// It follows another and could take over.
    #[prost(bool, tag = "3")]
    pub standby: bool,
    /// Its priority at this moment.
    #[prost(uint32, tag = "4")]
    pub priority: u32,
    /// The source of its adverts over IPv6, where it advertises over both families; else empty.
    #[prost(string, tag = "5")]
    pub second_source: String,
    /// It was asked to hand the address over, and does not want it back, although it may be better.
    #[prost(bool, tag = "6")]
    pub stands_back: bool,
    /// The priority that is configured; 0: it does not say.
    #[prost(uint32, tag = "7")]
    pub base: u32,
    /// It has the address.
    #[prost(bool, tag = "8")]
    pub active: bool,
    /// Packets come to it on that network, while another node has the address as well.
    #[prost(bool, tag = "9")]
    pub reached: bool,
    /// It hears no holder, and would take the address if its sync group let it.
    #[prost(bool, tag = "10")]
    pub held_back: bool,
}

impl VipStanding {
    /// The priority that is configured, or the one of this moment.
    #[must_use]
    pub fn configured(&self) -> u32 {
        if self.base == 0 { self.priority } else { self.base }
    }
}

/// "Take this address; I hold it until you do."
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Take {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub vip: String,
    /// The source of the sender's adverts: whom the receiver must be following.
    #[prost(string, tag = "2")]
    pub source: String,
}

/// "I do not take it."
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Refused {
    /// The name in the configuration.
    #[prost(string, tag = "1")]
    pub vip: String,
    /// Why not.
    #[prost(string, tag = "2")]
    pub why: String,
}

/// "I do not have it any more."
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
    /// A release.
    #[must_use]
    pub fn released(vip: &str, source: &str) -> Self {
        Self {
            released: Some(Released { vip: vip.to_owned(), source: source.to_owned() }),
            ..Self::default()
        }
    }

    /// A standing.
    #[must_use]
    pub fn standing(standing: Standing) -> Self {
        Self { standing: Some(standing), ..Self::default() }
    }

    /// A word of a transfer.
    #[must_use]
    pub fn transfer(transfer: Transfer) -> Self {
        Self { transfer: Some(transfer), ..Self::default() }
    }

    /// A take.
    #[must_use]
    pub fn take(vip: &str, source: &str) -> Self {
        Self { take: Some(Take { vip: vip.to_owned(), source: source.to_owned() }), ..Self::default() }
    }

    /// A refusal.
    #[must_use]
    pub fn refused(vip: &str, why: &str) -> Self {
        Self { refused: Some(Refused { vip: vip.to_owned(), why: why.to_owned() }), ..Self::default() }
    }

    /// As bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// From bytes; `None` if they are none of ours. Never panics.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let message = <Self as prost::Message>::decode(bytes).ok()?;
        let mut texts: Vec<&str> = Vec::new();
        if let Some(standing) = &message.standing {
            texts.push(&standing.reason);
            if standing.vips.len() > VIPS_MAX
                || standing.lost.len() > LOST_MAX
                || standing.seal.len() > TEXT_MAX
                || standing.transfers.len() > 2 * VIPS_MAX
            {
                return None;
            }
            texts.extend(standing.keeps.iter().map(|keeps| keeps.why_not.as_str()));
            texts.extend(standing.lost.iter().map(String::as_str));
            for VipStanding { name, source, second_source, .. } in &standing.vips {
                texts.extend([name.as_str(), source.as_str(), second_source.as_str()]);
            }
        }
        texts.extend(message.take.iter().flat_map(|take| [take.vip.as_str(), take.source.as_str()]));
        texts.extend(message.refused.iter().flat_map(|refused| [refused.vip.as_str(), refused.why.as_str()]));
        texts.extend(message.released.iter().flat_map(|it| [it.vip.as_str(), it.source.as_str()]));
        if let Some(transfer) = &message.transfer {
            texts.extend(transfer.texts());
        }
        texts.iter().all(|text| text.len() <= TEXT_MAX).then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_word_survives_the_wire_and_one_beyond_its_bounds_is_none() {
        let vip = VipStanding {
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
        };
        let standing = Standing {
            seal: vec![7; 32],
            ready: true,
            reason: "listening".into(),
            vips: vec![vip],
            lost: vec!["web".into()],
            keeps: Some(Keeps { why_not: "no nf_tables".into() }),
            transfers: vec![7, u64::MAX],
            utc_ms: 1_764_331_200_000,
        };
        for message in [
            PeerMessage::standing(standing.clone()),
            PeerMessage::take("www", "192.0.2.1"),
            PeerMessage::refused("www", "no"),
            PeerMessage::released("www", "192.0.2.1"),
        ] {
            assert_eq!(PeerMessage::decode(&message.encode()), Some(message));
        }
        let many = vec![standing.vips[0].clone(); VIPS_MAX + 1];
        let long = "x".repeat(TEXT_MAX + 1);
        for message in [
            PeerMessage::standing(Standing { vips: many, ..standing.clone() }),
            PeerMessage::standing(Standing { reason: long.clone(), ..standing }),
            PeerMessage::refused("www", &long),
            PeerMessage::standing(Standing { lost: vec!["web".into(); LOST_MAX + 1], ..Standing::default() }),
        ] {
            assert_eq!(PeerMessage::decode(&message.encode()), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_a_word_or_none(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = PeerMessage::decode(&bytes);
        }
    }
}
