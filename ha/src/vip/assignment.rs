//! The state of an address that a hook assigns to its holder, as in a cloud whose network ignores announcements.

use super::takeover::Blocker;

/// Where the network delivers the packets of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The hook has succeeded on this node.
    Here,
    /// The hook has succeeded on another node.
    Elsewhere,
    /// The holder's hook has not ended, so either node of a move may get the packets.
    Pending,
    /// The holder's hook has failed, which does not prove that it had no effect.
    Failed,
}

/// The hooks' input to the elections, for one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Where the network delivers the packets.
    pub delivery: Delivery,
    /// Why the hook would fail on this node. It never counts against the holder.
    pub blocker: Option<Blocker>,
}
