//! A move that keeps connections: what each of the two nodes does, and what it undoes; pure.
//!
//! ```text
//!   old holder (TransferSource)                          new holder (TransferTarget)
//!   lists its flows ------- prepare, flows ----------->  forwards them; has the address on its loopback
//!   hands new connections over  <----- each confirmed -
//!   waits, lists again ---- the difference ----------->  forwards that too
//!   asks it to take <------------------------ confirmed  takes the address, announces it: drops the loopback
//!   hears its advert: the address goes to the loopback
//!   serves its flows until they end, reports the ends ->  forgets them
//!   closes those <------------------------------------- whose clients have begun anew here
//! ```
//!
//! At no moment has nobody the address: the old holder lets go when the new one has announced itself, as in every hand-over
//! ([`super::holder`]). What differs is what the kernel is told besides, and that follows from the state alone ([`Wanted`]): a
//! failure changes the state, and the driver makes the kernel follow. So there is nothing to undo step by step.
//!
//! Where another program moves the address, the old holder is not asked, and the steps are the same but the first and the last:
//!
//! ```text
//!   old holder (TransferSource)                          new holder (TransferTarget)
//!   has lost the address: keeps it on its loopback       withholds resets, in case it comes here (withholds)
//!   lists its flows ------- lost, flows -------------->  forwards them
//!   hands new connections over  <----- each confirmed -  ... the last when it has the address
//!   waits, lists again ---- the difference ----------->  forwards that too; resets again
//!   serves its flows until they end, as above
//! ```
//!
//! Each node names the transfers that it takes part in whenever it says how it is. A node whose partner does not name one
//! any more, or is not heard any more, ends its own part: no message must arrive for all to be cleaned up.

mod source;
mod target;

pub use source::{DrainEvent, Left, SourceAction, TransferSource};
pub use target::{TargetAction, TransferTarget};

use std::time::Duration;

use cygnet_netlink::steer::Flow;
use serde::{Deserialize, Serialize};

/// New connections go to the new holder for so long before the difference is listed. Whoever was about to be accepted is, by
/// then.
pub const SETTLE: Duration = Duration::from_millis(10);

/// A move must have come to the point where the new holder is asked to take the address within this time; otherwise the old
/// one goes on.
pub const PREPARE_MAX: Duration = Duration::from_secs(3);

/// After an unasked move the new holder must have the address within this time, or the connections count as lost: keepalived waits for
/// three advertisements and a part, usually one a second.
pub const TAKE_MAX: Duration = Duration::from_secs(10);

/// Resets are withheld for so long, at most, after the address has come, or another node has said that it lost it. Who has no connection to this service any more is told
/// that much later.
pub const WITHHOLD_MAX: Duration = Duration::from_secs(1);

/// ... after another node was heard to have an address that is and stays here: it lives, and will name its connections when it has given way. Its
/// kernel may keep it waiting for the better part of this time.
pub const CONTEST_MAX: Duration = Duration::from_secs(3);

/// The first word is said again after this time, until it is confirmed: the connection to a node that has just come back may not be
/// there yet.
pub const PREPARE_AGAIN: Duration = Duration::from_millis(100);

/// Interval at which the old holder checks which of its connections have ended.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Neighbours may believe the old holder for so long although all of its connections have ended: the address is announced again
/// after a second ([`super::holder::ANNOUNCE_AGAIN`]).
pub const STRAGGLERS: Duration = Duration::from_secs(3);

/// Flows in one message: at 36 bytes each over IPv6, they fit the limit of an election message (32 KiB).
pub const FLOWS_PER_MESSAGE: usize = 800;

/// Maximum unconfirmed messages with flows: a quarter of the queue between the nodes' threads.
pub const MESSAGES_IN_FLIGHT: usize = 16;

/// A message between the two nodes of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferMessage {
    /// The old holder is about to move the address.
    Prepare,
    /// Another program has taken the address from the old holder.
    Lost,
    /// Flows that begin or end to be forwarded. Numbered from 1; `last` of a list: confirmed only when nothing of the new
    /// holder's own is among them.
    Flows {
        /// Its number.
        number: u64,
        /// The last one of a list.
        last: bool,
        /// To be forwarded.
        add: Vec<Flow>,
        /// Ended.
        remove: Vec<Flow>,
    },
    /// Flows that have ended, after the move; from the new holder: because their clients have begun anew there. Not numbered: what is lost
    /// goes with the end of the transfer, or is said again.
    Ended(Vec<Flow>),
    /// The old holder keeps the address.
    Abort,
    /// The new holder has done what was said under this number; 0: it is prepared.
    Confirm(u64),
    /// The new holder cannot.
    Refuse(String),
}

/// What becomes of connections that still go on through the old holder at their deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AtDeadline {
    /// They are closed, with a reset.
    #[default]
    Close,
    /// They go on; it is told once.
    Keep,
}

/// How long connections may go on through the old holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrainPolicy {
    /// After the move; `None`: for ever.
    pub deadline: Option<Duration>,
    /// What happens then.
    pub at_deadline: AtDeadline,
    /// The address stays on the loopback interface only for TCP connections, and not for late UDP responses. While it is
    /// there, local programs take it as their source address, and lose their connections when it goes.
    pub for_connections_only: bool,
}

/// What becomes of new connections at the old holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hand {
    /// They are its own.
    #[default]
    None,
    /// They go to the new holder.
    New,
    /// ... and no answer of the old one goes out.
    Silent,
    /// Those that went to the new holder stay there; others are ours again.
    Known,
}

/// What a transfer wants the kernel to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The address on the loopback, where no neighbour learns of it.
    pub loopback: bool,
    /// New connections.
    pub hand: Hand,
    /// Packets of the flows that were named go to the old holder.
    pub forward: bool,
}

impl Wanted {
    /// Of both parts that a node may have for one address. `active`: it has the address on the link.
    #[must_use]
    pub fn of(active: bool, giver: Option<&TransferSource>, taker: Option<&TransferTarget>) -> Self {
        let (giver, taker) = (giver.map(TransferSource::wanted), taker.map(TransferTarget::wanted));
        let (giver, taker) = (giver.unwrap_or_default(), taker.unwrap_or_default());
        Self {
            loopback: !active && (giver.loopback || taker.loopback),
            hand: giver.hand,
            forward: taker.forward,
        }
    }
}

/// Whether a node holds back the resets with which it would answer packets of connections that it does not know. `did`: it does so
/// far. `here`: so long ago the address came to the link, or another node has said that it lost it, whichever was later; `None`: it is
/// not here. `named`: another node could name connections.
#[must_use]
pub fn withholds(did: bool, here: Option<Duration>, named: bool, taker: Option<&TransferTarget>) -> bool {
    let learns = taker.is_some_and(|taker| taker.is_external() && !taker.knows_all());
    named
        && match here {
            None => true,
            Some(time) => {
                (did || learns) && time < WITHHOLD_MAX && !taker.is_some_and(TransferTarget::knows_all)
            }
        }
}

#[cfg(test)]
mod tests;
