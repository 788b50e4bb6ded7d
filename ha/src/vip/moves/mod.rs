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
//! The address always has a holder: the old one releases it when the new one has announced it, as in every planned move
//! ([`super::holder`]). A move adds kernel rules, which follow from the state alone ([`MoveRules`]): a failure
//! changes the state, and the driver updates the kernel. So there is nothing to undo step by step.
//!
//! Where another program moves the address, the old holder gets no warning, and the steps are the same but the first
//! and the last:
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
//! Each node lists its moves in every status message. A node ends its own part when the partner no longer lists
//! the move, or falls silent. So cleanup does not depend on any message.

mod new_holder;
mod old_holder;
mod saved;

use std::time::Duration;

use cygnet_netlink::sockets::flows::Flow;

pub use new_holder::{NewHolder, NewHolderAction};
pub use old_holder::{DrainEvent, OldHolder, OldHolderAction, Remaining};
pub use saved::{SavedNewHolder, SavedOldHolder};

/// New connections go to the new holder for this long before the second list is made. Handshakes in progress are
/// complete by then.
pub const SETTLE: Duration = Duration::from_millis(10);

/// The timeout for preparing a move, up to the takeover request. After it the old holder keeps the address.
pub const PREPARE_MAX: Duration = Duration::from_secs(3);

/// After an unplanned move the new holder must have the address within this time, or the connections count as lost:
/// keepalived waits for three advertisements and a part, usually one a second.
pub const TAKE_MAX: Duration = Duration::from_secs(10);

/// Maximum time for which resets are suppressed after the address has come, or a peer has reported losing it. Clients
/// with dead connections get their reset that much later.
pub const WITHHOLD_MAX: Duration = Duration::from_secs(1);

/// Maximum time for which resets are suppressed after a peer has claimed an address that stays here. That peer lives,
/// and will list its connections when it has given way; its kernel may delay that for most of this time.
pub const CONTEST_MAX: Duration = Duration::from_secs(3);

/// Retry interval of the first message until it is confirmed: the link to a node that has just come back may not be
/// up yet.
pub const PREPARE_RETRY: Duration = Duration::from_millis(100);

/// Interval at which the old holder checks which of its connections have ended.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Neighbours may still send to the old holder for this long after its last connection has ended: the address is
/// announced again after a second ([`super::holder::ANNOUNCE_AGAIN`]).
pub const STALE_NEIGHBOUR_TIME: Duration = Duration::from_secs(3);

/// Flows in one message: at 36 bytes each over IPv6, they fit the limit of an election message (32 KiB).
pub const FLOWS_PER_MESSAGE: usize = 800;

/// Maximum unconfirmed messages with flows: a quarter of the queue between the nodes' threads.
pub const MESSAGES_IN_FLIGHT: usize = 16;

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
    /// The old holder keeps the address.
    Abort,
    /// The new holder has applied the message with this number; 0: it is prepared.
    Confirm(u64),
    /// The new holder refuses, for this reason.
    Refuse(String),
}

/// The treatment of new connections at the old holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NewConnections {
    /// The old holder serves them.
    #[default]
    Served,
    /// They are forwarded to the new holder.
    Forwarded,
    /// As `Forwarded`, and the old holder sends no response to them.
    ForwardedSilently,
    /// Connections that were forwarded stay with the new holder; others are served here again.
    KnownForwarded,
}

/// The kernel state that a move needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveRules {
    /// The address on the loopback, where no neighbour learns of it.
    pub loopback: bool,
    /// The treatment of new connections.
    pub new_connections: NewConnections,
    /// Packets of the listed flows are forwarded to the old holder.
    pub forward: bool,
}

impl MoveRules {
    /// Merges the needs of both sides that a node may have for one address. `active`: it has the address on the link.
    #[must_use]
    pub fn of(active: bool, old_holder: Option<&OldHolder>, new_holder: Option<&NewHolder>) -> Self {
        let (old_holder, new_holder) = (old_holder.map(OldHolder::wanted), new_holder.map(NewHolder::wanted));
        let (old_holder, new_holder) = (old_holder.unwrap_or_default(), new_holder.unwrap_or_default());
        Self {
            loopback: !active && (old_holder.loopback || new_holder.loopback),
            new_connections: old_holder.new_connections,
            forward: new_holder.forward,
        }
    }
}

/// Whether a node suppresses the resets for packets of unknown connections. `did`: it does so far. `here`: the time
/// since the address came to the link, or since a peer reported losing it, whichever was later; `None` if it is not
/// here. `named`: a peer could list connections.
#[must_use]
pub fn withholds(did: bool, here: Option<Duration>, named: bool, new_holder: Option<&NewHolder>) -> bool {
    let accepts_flows =
        new_holder.is_some_and(|new_holder| new_holder.is_unplanned() && !new_holder.knows_all());
    named
        && match here {
            None => true,
            Some(time) => {
                (did || accepts_flows) && time < WITHHOLD_MAX && !new_holder.is_some_and(NewHolder::knows_all)
            }
        }
}

#[cfg(test)]
mod tests;
