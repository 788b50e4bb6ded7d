//! The reasons for a change of role, with their texts for the operator.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;

/// The rank that a CARP host advertises; smaller is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// OpenBSD's demotion counter.
    pub demote: u8,
    /// Seconds.
    pub advbase: u8,
    /// 1/256 s.
    pub advskew: u8,
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "advbase {} advskew {}", self.advbase, self.advskew)?;
        if self.demote > 0 { write!(f, " demotion {}", self.demote) } else { Ok(()) }
    }
}

/// Why the role changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The election begins.
    Started,
    /// Priority 255 is Active at once.
    Owner,
    /// No advert for a whole Active_Down_Interval.
    Silence {
        /// The source of the last advert, if any.
        last: Option<IpAddr>,
        /// How long the timer ran.
        waited: Duration,
    },
    /// The Active router has resigned.
    Resigned(IpAddr),
    /// The Active router has a lower priority than we.
    Preempts {
        /// The Active router.
        from: IpAddr,
        /// That router's priority.
        priority: u8,
    },
    /// The Active router is a node that advertises that it cannot serve ([`crate::vip::ranking`]).
    Relieves {
        /// The Active router.
        from: IpAddr,
        /// That router's priority.
        priority: u8,
    },
    /// Another router has a higher priority.
    Higher {
        /// The other router.
        to: IpAddr,
        /// That router's priority.
        priority: u8,
    },
    /// Another router has the same priority and a higher address.
    HigherAddress(IpAddr),
    /// CARP: the active host is not as good as we.
    PreemptsRank {
        /// The active host.
        from: IpAddr,
        /// That host's advertised rank.
        rank: Rank,
    },
    /// CARP: another host is better.
    Better {
        /// The other host.
        to: IpAddr,
        /// That host's advertised rank.
        rank: Rank,
    },
    /// CARP: another host is as good, and has the lower address.
    LowerAddress(IpAddr),
    /// CARP: another host is as good, has the higher address, and does not give way.
    Insists(IpAddr),
    /// CARP: the active host advertises so seldom that it would be taken for dead.
    TooSlow {
        /// The active host.
        from: IpAddr,
        /// That host's advertised rank.
        rank: Rank,
    },
    /// The active node has died, and its guard has sent a death notice.
    Died(IpAddr),
    /// The active node has reported over the cluster link that it released the address.
    Released(IpAddr),
    /// The active node moves the address to this one.
    Requested(IpAddr),
    /// The predecessor process on this node held the address.
    Upgraded,
    /// This node has moved the address to another.
    MovedTo(IpAddr),
    /// The process did not run for too long.
    Stalled {
        /// How late the timer was noticed.
        late: Duration,
    },
    /// Another member of the sync group has given way, for this reason.
    Together(String),
    /// The holder has left the election, for this reason.
    Withdrawn(String),
}

impl Reason {
    /// The severity of a change of role for this reason.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self {
            Self::Silence { last: Some(_), .. }
            | Self::Died(_)
            | Self::Released(_)
            | Self::Insists(_)
            | Self::Relieves { .. }
            | Self::Stalled { .. } => Severity::Warning,
            _ => Severity::Info,
        }
    }

    /// Whether this reason implies that another router has taken and announced the address, so that requests in
    /// flight may finish here.
    #[must_use]
    pub fn has_new_holder(&self) -> bool {
        matches!(
            self,
            Self::Higher { .. }
                | Self::HigherAddress(_)
                | Self::Better { .. }
                | Self::LowerAddress(_)
                | Self::Insists(_)
                | Self::MovedTo(_)
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started => write!(f, "it has joined the election and waits"),
            Self::Owner => write!(f, "this node owns the address (priority 255)"),
            Self::Silence { last: Some(last), waited } => {
                write!(f, "no advertisement from {last} for {} ms", waited.as_millis())
            }
            Self::Silence { last: None, waited } => {
                write!(f, "no advertisement within {} ms", waited.as_millis())
            }
            Self::Resigned(source) => write!(f, "{source} has resigned"),
            Self::Preempts { from, priority } => {
                write!(f, "preferred to {from}, which advertised the lower priority {priority}")
            }
            Self::Relieves { from, priority } => {
                write!(f, "{from} advertises that it cannot serve (priority {priority})")
            }
            Self::Higher { to, priority } => write!(f, "{to} advertised the higher priority {priority}"),
            Self::HigherAddress(source) => {
                write!(f, "{source} advertised the same priority and has the higher address")
            }
            Self::PreemptsRank { from, rank } => write!(f, "preferred to {from}, which advertised {rank}"),
            Self::Better { to, rank } => write!(f, "{to} advertised {rank}, which is better"),
            Self::LowerAddress(source) => {
                write!(f, "{source} advertised the same and has the lower address")
            }
            Self::Insists(source) => write!(
                f,
                "{source} advertises the same and does not give way (ucarp compares addresses in another order, or it does not \
                 hear this node): give the two different advskews, `advskew` below [vip.NAME] or `priority`"
            ),
            Self::TooSlow { from, rank } => {
                write!(f, "{from} advertised {rank}: too seldom to be waited for")
            }
            Self::Died(source) => {
                write!(
                    f,
                    "{source} has died: its guard reports that its process has ended and the address is gone"
                )
            }
            Self::Released(source) => write!(f, "{source} reports that it has let go of it"),
            Self::Requested(source) => write!(f, "{source} hands it over"),
            Self::Upgraded => f.write_str("the process before this one held it, and hands over"),
            Self::MovedTo(source) => write!(f, "handed over to {source}"),
            Self::Stalled { late } => {
                write!(
                    f,
                    "this process did not run for {} ms; another may hold the address",
                    late.as_millis()
                )
            }
            Self::Together(why) | Self::Withdrawn(why) => f.write_str(why),
        }
    }
}
