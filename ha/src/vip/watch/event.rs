//! The watcher's events.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::vip::{Protocol, shown};
use cygnet_netlink::wire::Mac;

use super::Reason;
use super::reason::describe_offset;

/// Why the address passed directly from one holder to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A better advertisement, the old holder did not resign (RFC 9568 section 6.4.3).
    Preempted,
    /// The old holder resigned while another was advertising.
    Resigned,
    /// The old holder had fallen silent.
    TimedOut,
}

/// An event about a virtual router (by its index in the settings), or about the segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// A router has taken an address that had no holder.
    Appeared {
        /// Index of the virtual router.
        router: usize,
        /// The source of the advertisements.
        holder: IpAddr,
        /// Priority (VRRP) or advskew (CARP).
        priority: u8,
        /// Since the last advertisement of the former holder; `None` if there was none.
        gap: Option<Duration>,
    },
    /// Another node holds the address.
    Changed {
        /// Index of the virtual router.
        router: usize,
        /// The former holder.
        from: IpAddr,
        /// The present holder.
        to: IpAddr,
        /// Priority (VRRP) or advskew (CARP) of the present holder.
        priority: u8,
        /// The cause of the change.
        change: Change,
    },
    /// The holder resigned, and the address has no holder now.
    Resigned {
        /// Index of the virtual router.
        router: usize,
        /// The router that resigned.
        holder: IpAddr,
    },
    /// The holder fell silent without a resignation (crash or cut), and the address has no holder now.
    TimedOut {
        /// Index of the virtual router.
        router: usize,
        /// The router that fell silent.
        holder: IpAddr,
        /// The length of the silence.
        silent: Duration,
    },
    /// Two routers claim the address at the same time.
    SecondHolder {
        /// Index of the virtual router.
        router: usize,
        /// The preferred router.
        holder: IpAddr,
        /// The other router.
        rival: IpAddr,
    },
    /// A second holder fell silent or resigned.
    SecondHolderGone {
        /// Index of the virtual router.
        router: usize,
        /// The former rival.
        rival: IpAddr,
    },
    /// The holder advertises another priority (VRRP) or advskew (CARP).
    PriorityChanged {
        /// Index of the virtual router.
        router: usize,
        /// The holder.
        holder: IpAddr,
        /// The old value.
        from: u8,
        /// The new value.
        to: u8,
    },
    /// The holder changes repeatedly.
    Flapping {
        /// Index of the virtual router.
        router: usize,
        /// The number of changes within `window`.
        changes: usize,
        /// The period of observation.
        window: Duration,
    },
    /// No valid advertisement was received since the start.
    NothingHeard {
        /// Index of the virtual router.
        router: usize,
    },
    /// Something is wrong on the segment.
    Anomaly {
        /// Index of the virtual router, if it is about one.
        router: Option<usize>,
        /// The source address of the packet, if it could be read.
        source: Option<IpAddr>,
        /// The kind of anomaly.
        anomaly: Anomaly,
        /// The number of suppressed anomalies of this kind since the last report.
        suppressed: u64,
    },
}

/// A problem on the segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// A packet was discarded.
    Discarded(Reason),
    /// A packet was discarded because it has none of our addresses: another pair uses the number.
    OtherAddresses {
        /// The addresses that only the sender lists.
        foreign: Vec<IpAddr>,
        /// The addresses that only this node lists.
        missing: Vec<IpAddr>,
    },
    /// A packet was accepted although its list of addresses differs from ours.
    OtherList {
        /// The addresses that only the sender lists.
        foreign: Vec<IpAddr>,
        /// The addresses that only this node lists.
        missing: Vec<IpAddr>,
    },
    /// Another node of this cluster advertises other addresses, as it does until it has applied a change.
    PeerAddresses {
        /// The addresses that only the sender lists.
        foreign: Vec<IpAddr>,
        /// The addresses that only this node lists.
        missing: Vec<IpAddr>,
    },
    /// A packet was accepted without a valid signature; mode enforce would have discarded it.
    Unproven(Reason),
    /// A sender's clock differs from ours, but is still within the window; or it is outside, and the sender is a peer
    /// that has reported its time.
    ClockDrift {
        /// Seconds that the sender's clock is ahead; negative: behind.
        ahead_s: i32,
        /// The largest allowed difference, seconds.
        window_s: u16,
    },
    /// Advertisements of a virtual router that is not configured here.
    UnknownRouter {
        /// The unknown router's protocol.
        protocol: Protocol,
        /// VRID or vhid.
        id: u8,
    },
    /// VRRP and CARP with the same number: keepalived does not survive it undisturbed, and virtual MACs collide.
    SharedNumber {
        /// VRID and vhid.
        id: u8,
    },
    /// Senders of one virtual router use different checksum forms and may not accept each other (RFC 9568 5.2.8).
    MixedChecksums,
    /// The sender's MAC changed, its content did not.
    OtherMac,
    /// A sender advertises at another interval than is configured here; over VRRPv2 such a packet is discarded instead.
    OtherInterval {
        /// The advertised interval (CARP: advbase).
        told: Duration,
        /// The configured interval.
        configured: Duration,
    },
    /// A host other than the holder claims the address by ARP or neighbour advertisement.
    OtherAnswers(Mac),
    /// An unknown virtual router claims an address that this node has for itself.
    OwnAddressClaimed(IpAddr),
    /// A stream of packets that had to be discarded.
    JunkRate {
        /// The number of packets within `window`.
        packets: usize,
        /// The period of observation.
        window: Duration,
    },
}

impl Anomaly {
    /// A short stable name, the key of rate limiting.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Discarded(reason) | Self::Unproven(reason) => reason.name(),
            Self::ClockDrift { .. } => "clock-drift",
            Self::OtherAddresses { .. } | Self::OtherList { .. } => Reason::AddressMismatch.name(),
            Self::PeerAddresses { .. } => "peer-addresses",
            Self::UnknownRouter { .. } => "unknown-id",
            Self::SharedNumber { .. } => "shared-number",
            Self::MixedChecksums => "mixed-checksums",
            Self::OtherMac => "other-mac",
            Self::OtherInterval { .. } => "other-interval",
            Self::OtherAnswers(_) => "other-answers",
            Self::OwnAddressClaimed(_) => "own-address-claimed",
            Self::JunkRate { .. } => "junk-rate",
        }
    }
}

/// Whether a clock is further ahead or behind than it may be.
const fn is_far(ahead_s: i32, window_s: u16) -> bool {
    ahead_s.unsigned_abs() > window_s as u32
}

impl WatchEvent {
    /// The virtual router it is about, by its index in the settings.
    #[must_use]
    pub const fn router(&self) -> Option<usize> {
        match self {
            Self::Appeared { router, .. }
            | Self::Changed { router, .. }
            | Self::Resigned { router, .. }
            | Self::TimedOut { router, .. }
            | Self::SecondHolder { router, .. }
            | Self::SecondHolderGone { router, .. }
            | Self::PriorityChanged { router, .. }
            | Self::Flapping { router, .. }
            | Self::NothingHeard { router } => Some(*router),
            Self::Anomaly { router, .. } => *router,
        }
    }

    /// The event's short stable name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Appeared { .. } => "appeared",
            Self::Changed { .. } => "changed",
            Self::Resigned { .. } => "resigned",
            Self::TimedOut { .. } => "timed-out",
            Self::SecondHolder { .. } => "second-holder",
            Self::SecondHolderGone { .. } => "second-holder-gone",
            Self::PriorityChanged { .. } => "priority-changed",
            Self::Flapping { .. } => "flapping",
            Self::NothingHeard { .. } => "nothing-heard",
            Self::Anomaly { anomaly, .. } => anomaly.name(),
        }
    }

    /// Whether the event is an anomaly, which is counted and shown until its router is removed.
    #[must_use]
    pub const fn is_anomaly(&self) -> bool {
        matches!(self, Self::SecondHolder { .. } | Self::Flapping { .. } | Self::Anomaly { .. })
    }

    /// The severity.
    #[must_use]
    pub const fn severity(&self) -> Severity {
        match self {
            Self::Appeared { .. }
            | Self::SecondHolderGone { .. }
            | Self::PriorityChanged { .. }
            | Self::Resigned { .. }
            | Self::Changed { change: Change::Preempted | Change::Resigned, .. }
            | Self::Anomaly {
                anomaly:
                    Anomaly::UnknownRouter { .. }
                    | Anomaly::PeerAddresses { .. }
                    | Anomaly::OtherMac
                    | Anomaly::Unproven(Reason::AuthMissing),
                ..
            } => Severity::Info,
            Self::TimedOut { .. }
            | Self::SecondHolder { .. }
            | Self::Anomaly { anomaly: Anomaly::OtherAnswers(_), .. } => Severity::Alert,
            Self::Anomaly { anomaly: Anomaly::ClockDrift { ahead_s, window_s }, .. }
                if is_far(*ahead_s, *window_s) =>
            {
                Severity::Alert
            }
            // A clock difference makes two nodes discard each other's adverts, and both take the address.
            Self::Anomaly {
                anomaly: Anomaly::Discarded(Reason::OwnSource | Reason::Spoof | Reason::AuthClock { .. }),
                ..
            } => Severity::Alert,
            Self::Changed { change: Change::TimedOut, .. }
            | Self::Flapping { .. }
            | Self::NothingHeard { .. }
            | Self::Anomaly { .. } => Severity::Warning,
        }
    }
}

impl fmt::Display for WatchEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Appeared { holder, priority, gap: Some(gap), .. } => {
                let ms = gap.as_millis();
                write!(f, "{holder} ({priority}) holds the address, {ms} ms after the former holder's last advertisement")
            }
            Self::Appeared { holder, priority, gap: None, .. } => write!(f, "{holder} ({priority}) holds the address"),
            Self::Changed { from, to, priority, change, .. } => {
                let how = match change {
                    Change::Preempted => "which it outranks",
                    Change::Resigned => "which resigned",
                    Change::TimedOut => "which fell silent",
                };
                write!(f, "{to} ({priority}) holds the address instead of {from}, {how}")
            }
            Self::Resigned { holder, .. } => write!(f, "{holder} resigned; the address has no holder"),
            Self::TimedOut { holder, silent, .. } => {
                let ms = silent.as_millis();
                write!(f, "{holder} is silent for {ms} ms (crash or cut, no resignation); the address has no holder")
            }
            Self::SecondHolder { holder, rival, .. } => write!(f, "two nodes claim the address: {holder}, and {rival} as well"),
            Self::SecondHolderGone { rival, .. } => write!(f, "{rival} no longer claims the address"),
            Self::PriorityChanged { holder, from, to, .. } => write!(f, "{holder} went from priority {from} to {to}"),
            Self::Flapping { changes, window, .. } => {
                write!(f, "the address moved {changes} times in {} s", window.as_secs())
            }
            Self::NothingHeard { .. } => f.write_str(
                "no valid advertisement was received: the address has no holder, or its routers use unicast, which cannot \
                 be observed here",
            ),
            Self::Anomaly { source, anomaly, suppressed, .. } => {
                anomaly.fmt(f)?;
                if let Some(source) = source {
                    write!(f, ", from {source}")?;
                }
                if *suppressed > 0 {
                    write!(f, " ({suppressed} more not reported)")?;
                }
                Ok(())
            }
        }
    }
}

/// Writes the addresses that only one of two lists has.
fn write_difference(f: &mut fmt::Formatter<'_>, foreign: &[IpAddr], missing: &[IpAddr]) -> fmt::Result {
    for (addresses, whose) in [(foreign, "the sender"), (missing, "this node")] {
        if !addresses.is_empty() {
            write!(f, "; only {whose} has {}", shown(addresses))?;
        }
    }
    Ok(())
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Discarded(reason) => write!(f, "an advertisement was discarded: {reason}"),
            Self::Unproven(reason) => write!(f, "an advertisement was accepted, but mode enforce would discard it: {reason}"),
            Self::ClockDrift { ahead_s, window_s } if is_far(*ahead_s, *window_s) => write!(
                f,
                "a node's clock is {} this node's, and {window_s} s are allowed: one of the clocks is wrong (NTP puts it right). Its \
                 advertisements count only because it has reported its time over the cluster's own connection",
                describe_offset(*ahead_s)
            ),
            Self::ClockDrift { ahead_s, window_s } => write!(
                f,
                "a sender's clock is {} this node's; from more than {window_s} s on its advertisements do not count (NTP puts \
                 it right)",
                describe_offset(*ahead_s)
            ),
            Self::OtherAddresses { foreign, missing } => {
                write!(f, "an advertisement was discarded: {}", Reason::AddressMismatch)?;
                write_difference(f, foreign, missing)
            }
            Self::OtherList { foreign, missing } => {
                f.write_str(
                    "another list of virtual addresses is advertised than is configured here; it counts all the same, but \
                     keepalived before 2.3.3 does not hear this node until the lists are equal",
                )?;
                write_difference(f, foreign, missing)
            }
            Self::PeerAddresses { foreign, missing } => {
                f.write_str("a node of this cluster advertises other virtual addresses, until both run the same configuration")?;
                write_difference(f, foreign, missing)
            }
            Self::UnknownRouter { protocol, id } => {
                let protocol = match protocol {
                    Protocol::Vrrp2 => "VRRPv2",
                    Protocol::Vrrp3 => "VRRPv3",
                    Protocol::Carp => "CARP",
                };
                write!(f, "a virtual router that is not configured here: {protocol} {id}")
            }
            Self::SharedNumber { id } => write!(f, "VRRP and CARP use the same number {id} on this segment"),
            Self::MixedChecksums => f.write_str(
                "the senders of this virtual router use different checksum forms and may not understand each other",
            ),
            Self::OtherMac => f.write_str("a sender's MAC changed"),
            Self::OtherInterval { told, configured } => {
                let (told, configured) = (told.as_millis(), configured.as_millis());
                write!(f, "a sender advertises every {told} ms; {configured} ms are configured here")
            }
            Self::OtherAnswers(mac) => write!(
                f,
                "{mac} claims the address, beside the holder: hosts may reach the wrong node (an address left \
                 behind, or a conflict)"
            ),
            Self::OwnAddressClaimed(address) => {
                write!(f, "an unknown virtual router claims {address}, an address of this node")
            }
            Self::JunkRate { packets, window } => {
                write!(f, "{packets} packets were discarded within {} s", window.as_secs())
            }
        }
    }
}
