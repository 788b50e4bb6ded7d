//! Moves an address by agreement, and keeps its connections; pure.
//!
//! The connections stay on the old holder, which keeps the address on its loopback. The new holder forwards their packets
//! to it. Each holder has the address in a numbered **term** (`shared/terms.rs`), and a planned move offers the next one.
//! The address has a holder all the time:
//!
//! | old holder | message | new holder | if the message is lost |
//! |---|---|---|---|
//! | lists its flows | `Prepare`, `Flows` → | forwards them; puts the address on its loopback | `Prepare` is repeated, and `Resume` says what is missing |
//! | forwards new connections | ← `Confirm` | | the same |
//! | lists again | `Flows`: the difference → | forwards those too | the same |
//! | offers the next term | `Take` → | adds the address, announces it, advertises | `Take` is repeated |
//! | gives way; the address goes to its loopback | ← the advert, or a status with that term | ignores the old holder's adverts until its status shows the end of its term | each `Take` gets another advert |
//! | or goes on in a newer term | ← `Refused`, or a status without the address | never accepts that term again | each `Take` is refused again |
//! | serves its flows | `Ended` → | forwards them no more | they go with the rules |
//! | closes those | ← `Ended` | finds clients that have reconnected here | it is repeated |
//! | renews the leases of UDP flows | ← `Forwarded` | finds the flows with datagrams | it is repeated |
//! | removes its rules after the last flow | a status without the move → | removes its rules | it is repeated |
//!
//! Before `Take`, the old holder can abort the move. Afterwards only the new holder decides. The move has succeeded when its
//! advert has arrived, and has failed when it has refused or died. If it is silent for the time of a failover, the old holder
//! begins a newer term, and the result is unknown. A message that is repeated or overtaken is void
//! ([`super::peers::Peers::admit`]). A move and an upgrade wait for each other: the one that has begun first ends first.
//!
//! In an unplanned move, the election or another program has taken the address, and the old holder learns that afterwards.
//! It begins with `Lost` instead of `Prepare`, and offers nothing. Until the new holder has the lists, it withholds
//! the resets for connections that it does not know.
//!
//! The lists of a planned move also have the proxy's UDP flows. No packet marks the start of a flow, so from the offer on,
//! both nodes steer by the last list: a listed flow belongs to the old holder, and any other to the new one.
//!
//! The kernel's rules follow from the state of the two machines alone ([`required_rules`]), so a failure leaves nothing to
//! undo step by step. A node ends its side when the other's status no longer lists the move, at the other's death notice, or
//! after a silence that is long enough for a failover. So the cleanup depends on no single message.
//!
//! | file | job |
//! |---|---|
//! | `old_holder`, `new_holder` | the two state machines |
//! | `transfer` | the numbered messages with the lists |
//! | `kept_udp`, `leases` | the old holder's UDP flows, and whether their paths work |
//! | `connections` | runs the machines for one virtual router, and turns their actions into orders |
//! | `side` | one machine, with what is known about the other node |
//! | `kernel_rules`, `resets` | the rules that the kernel has, and those that are ordered |
//! | `remaining` | the events and views of the connections that stay on the old holder |
//! | `takeover` | the offer, also for a move that keeps no connections. `router/agreement.rs` has the responses. |
//!
//! `ha/tests/moves/` tries each fault, and each pair of faults, at each of these steps.

mod connections;
mod kept_udp;
mod kernel_rules;
mod leases;
mod new_holder;
mod old_holder;
mod remaining;
mod resets;
mod side;
mod takeover;
mod transfer;

use std::time::Duration;

pub(crate) use connections::KeptConnections;
pub use new_holder::{NewHolder, NewHolderAction};
pub use old_holder::{ClientsArrive, DrainEvent, OldHolder, OldHolderAction, Remaining};
pub use remaining::RemainingConnections;
pub(crate) use takeover::{on_counted, send_offer};

use super::shared::MoveRules;

/// New connections go to the new holder for this long before the second list is made. Handshakes in progress are
/// complete by then.
pub const SETTLE: Duration = Duration::from_millis(10);

/// The timeout for each confirmation, up to the offer. After it the old holder keeps the address.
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

/// The interval at which the first message is repeated while a confirmation is missing.
pub const PREPARE_RETRY: Duration = Duration::from_millis(100);

/// Interval at which the old holder checks which of its connections have ended.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Neighbours may still send to the old holder for this long after its last connection has ended: the address is
/// announced again after a second ([`super::holder::ANNOUNCE_AGAIN`]).
pub const STALE_NEIGHBOUR_TIME: Duration = Duration::from_secs(3);

/// Maximum unconfirmed messages with flows, which must fit into the receiver's queue.
pub const MESSAGES_IN_FLIGHT: usize = 16;

/// The delay before a change of the rules that the kernel has refused is tried again.
const RULES_RETRY: Duration = Duration::from_secs(1);

/// Merges the needs of both sides that a node may have for one address. `is_active`: it has the address on the link.
#[must_use]
pub fn required_rules(
    is_active: bool,
    outgoing: Option<&OldHolder>,
    incoming: Option<&NewHolder>,
) -> MoveRules {
    let outgoing = outgoing.map(OldHolder::wanted).unwrap_or_default();
    let incoming = incoming.map(NewHolder::wanted).unwrap_or_default();
    MoveRules {
        loopback: !is_active && (outgoing.loopback || incoming.loopback),
        forward: incoming.forward,
        redirect_local_clients: !is_active && outgoing.redirect_local_clients,
        ..outgoing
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
