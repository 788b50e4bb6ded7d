//! Judges a move that the probes have caused by its result on one port. Pure.
//!
//! Probes cannot see every fault of a standby, such as a dead gateway. If its clients stall on a port that had worked, it
//! is the worse node after all, and the address returns. Each failure of another node causes one such move at most.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::ranking::WORSE_FOR;

/// A later stall is taken for a new fault, which the other node may share.
pub(super) const TRIAL_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Takeover {
    #[default]
    None,
    /// This node stands by, and another one has been failing since this time.
    Expected(Time),
    /// It has served in that node's place since this time.
    OnTrial(Time),
    Failed,
}

impl Takeover {
    /// `is_wanted`: another node has a failing port, and this is not the port.
    pub(super) fn update(&mut self, now: Time, is_wanted: bool, serves: bool, stalls: bool) {
        *self = match *self {
            _ if !is_wanted => Self::None,
            Self::Failed => Self::Failed,
            Self::Expected(since) if !serves => Self::Expected(since),
            _ if !serves => Self::Expected(now),
            Self::Expected(_) => Self::OnTrial(now),
            Self::OnTrial(since) if now.since(since) >= TRIAL_TIME => Self::None,
            Self::OnTrial(_) if stalls => Self::Failed,
            unchanged => unchanged,
        };
    }

    /// Whether the failing node still waits before it yields, so that new results can prevent the move.
    pub(super) fn is_imminent(self, now: Time) -> bool {
        matches!(self, Self::Expected(since) if now.since(since) < WORSE_FOR)
    }

    /// A real client has completed its handshake.
    pub(super) fn on_served(&mut self) {
        if *self == Self::Failed {
            *self = Self::None;
        }
    }
}
