//! Why an advertisement was discarded, and how many were.

use std::collections::BTreeMap;

use cygnet_netlink::wire;

/// Discarded packets by [`Reason::name`]. Bounded by the number of names.
pub type Counters = BTreeMap<&'static str, u64>;

/// Why a packet was discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// None of our virtual addresses is in its list: another virtual router has the same number.
    AddressMismatch,
    /// Signed under a key of ours, but too long ago, or in the future.
    AuthClock {
        /// Seconds that the sender's clock is ahead of ours; negative: behind.
        ahead_s: i32,
        /// The largest allowed difference, seconds.
        window_s: u16,
    },
    /// Not signed under the key that it names.
    AuthHmac {
        /// The identifier of the key.
        id: u8,
    },
    /// The authentication trailer has an unknown format.
    AuthMalformed,
    /// Not signed at all.
    AuthMissing,
    /// Signed under a key of ours, but not newer than an earlier advert.
    AuthReplay,
    /// Another type of authentication than ours (VRRPv2).
    AuthType,
    /// Signed under a key that we do not have.
    AuthUnknownKey {
        /// The identifier of the key.
        id: u8,
    },
    /// The HMAC is not that of our password and addresses (CARP).
    Hmac,
    /// Another interval than ours (RFC 3768 section 7.1, version 2 only).
    IntervalMismatch,
    /// From an address that is none of the unicast peers (keepalived's check_unicast_src).
    NotAPeer,
    /// Our own address as source: we have not sent it, for own packets are not captured.
    OwnSource,
    /// Another plain text password than ours (VRRPv2).
    Password,
    /// An old packet sent again (CARP).
    Replay,
    /// From a unicast peer, but beyond more routers than `min_ttl` allows (RFC 5082).
    PeerTtl,
    /// A living sender's address, but another MAC and another content.
    Spoof,
    /// No virtual router of this number is configured here.
    UnknownId,
    /// VRRPv2 where version 3 is configured, or the other way round.
    VersionMismatch,
    /// The packet is malformed.
    Wire(wire::Error),
}

impl Reason {
    /// A short stable name for counters.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AddressMismatch => "address-mismatch",
            Self::AuthClock { .. } => "auth-clock",
            Self::AuthHmac { .. } => "auth-hmac",
            Self::AuthMalformed => "auth-malformed",
            Self::AuthMissing => "auth-missing",
            Self::AuthReplay => "auth-replay",
            Self::AuthType => "auth-type",
            Self::AuthUnknownKey { .. } => "auth-unknown-key",
            Self::Hmac => "hmac",
            Self::IntervalMismatch => "interval-mismatch",
            Self::NotAPeer => "not-a-peer",
            Self::OwnSource => "own-source",
            Self::Password => "password",
            Self::PeerTtl => "peer-ttl",
            Self::Replay => "replay",
            Self::Spoof => "spoof",
            Self::UnknownId => "unknown-id",
            Self::VersionMismatch => "version-mismatch",
            Self::Wire(error) => error.name(),
        }
    }

    /// Whether it counts as junk. Another virtual router on the segment is not.
    #[must_use]
    pub(super) const fn is_junk(self) -> bool {
        !matches!(self, Self::UnknownId)
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AddressMismatch => f.write_str(
                "another list of virtual addresses, with none that is configured here: another virtual router has the same \
                 number, and one of the two needs another `id`",
            ),
            Self::AuthClock { ahead_s, window_s } => write!(
                f,
                "signed under a key of ours, but the sender's clock is {} this node's, and {window_s} s are allowed: one of the \
                 clocks is wrong (NTP puts it right), and until then each node may hold the address; or an old \
                 advertisement was sent again",
                describe_offset(*ahead_s)
            ),
            Self::AuthHmac { id } => {
                write!(f, "not signed under key {id} as this node has it: another secret on one side, or forged")
            }
            Self::AuthMalformed => f.write_str("an authentication trailer of an unknown kind"),
            Self::AuthMissing => f.write_str(
                "no authentication trailer: the sender has no keys, or is set to receive only (or it is forged)",
            ),
            Self::AuthReplay => {
                f.write_str("signed under a key of ours, but seen before: an old advertisement was sent again (replay)")
            }
            Self::AuthType => f.write_str("another type of authentication than is configured here"),
            Self::AuthUnknownKey { id } => {
                write!(f, "signed under key {id}, which this node does not have (a key must be on all nodes before one sends it)")
            }
            Self::Hmac => {
                f.write_str("wrong HMAC: another password, or other virtual addresses, than configured here")
            }
            Self::IntervalMismatch => f.write_str("another advertisement interval than is configured here"),
            Self::NotAPeer => f.write_str("the sender is none of the configured `peers`"),
            Self::OwnSource => f.write_str("another host sends with an address of this node as source"),
            Self::Password => f.write_str("wrong password"),
            Self::PeerTtl => f.write_str("the TTL is below `min_ttl`: it comes from too far away"),
            Self::Replay => f.write_str("an old advertisement was sent again (replay)"),
            Self::Spoof => f.write_str(
                "the address of a living sender, but another MAC and another content (forged, or a conflict)",
            ),
            Self::UnknownId => f.write_str("a virtual router that is not configured here"),
            Self::VersionMismatch => f.write_str("another version of VRRP than is configured here"),
            Self::Wire(error) => error.fmt(f),
        }
    }
}

/// Describes another clock's offset, as text that goes before "this node's".
pub(super) fn describe_offset(ahead_s: i32) -> String {
    let side = if ahead_s < 0 { "behind" } else { "ahead of" };
    format!("{} s {side}", ahead_s.unsigned_abs())
}
