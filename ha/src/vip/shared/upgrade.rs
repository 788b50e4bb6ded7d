//! The place of this process in an upgrade: it may have a predecessor, or be about to get a successor.

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::time::Time;

use crate::vip::peers::Peers;

/// The time that the links to the peers get to return after this node's upgrade.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a peer that has announced its upgrade may be silent: twice the usual time limit of its new process.
const PEER_SILENCE_MAX: Duration = Duration::from_secs(30);

/// The interruption of the links to the peers by this node's own upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Interruption {
    #[default]
    None,
    UnderWay,
    Ended(Time),
}

#[derive(Default)]
pub(crate) struct Upgrade {
    /// While the predecessor process runs: the virtual routers that it held when the upgrade began.
    held_by_predecessor: Option<BTreeSet<String>>,
    interruption: Interruption,
}

impl Upgrade {
    pub(super) fn new(held_by_predecessor: Option<BTreeSet<String>>) -> Self {
        Self { held_by_predecessor, interruption: Interruption::None }
    }

    /// Whether the predecessor process still runs, and represents the node.
    pub(crate) fn has_predecessor(&self) -> bool {
        self.held_by_predecessor.is_some()
    }

    /// Whether this process takes the address over from its predecessor.
    pub(crate) fn inherits(&self, vip: &str) -> bool {
        self.held_by_predecessor.as_ref().is_some_and(|held| held.contains(vip))
    }

    pub(crate) fn on_predecessor_ended(&mut self) {
        self.held_by_predecessor = None;
    }

    /// Whether this process is being replaced.
    pub(crate) fn is_under_way(&self) -> bool {
        self.interruption == Interruption::UnderWay
    }

    pub(crate) fn begin(&mut self) {
        self.interruption = Interruption::UnderWay;
    }

    /// Ends the upgrade: in the new process if it has succeeded, and in the old one if it has failed.
    pub(crate) fn end(&mut self, now: Time) {
        self.interruption = Interruption::Ended(now);
    }

    /// Whether an upgrade of either node may keep messages from reaching a peer.
    pub(crate) fn interrupts(&self, now: Time, peers: &Peers, peer: u64) -> bool {
        let is_own = match self.interruption {
            Interruption::None => false,
            Interruption::UnderWay => true,
            Interruption::Ended(at) => now < at + RECONNECT_TIMEOUT && !peers.is_fresh(now, peer),
        };
        is_own || Self::is_announced(now, peers, peer)
    }

    /// Whether a peer is being upgraded.
    pub(crate) fn is_announced(now: Time, peers: &Peers, peer: u64) -> bool {
        peers.status(peer).is_some_and(|status| status.is_upgrading)
            && peers.age(now, peer).is_some_and(|age| age < PEER_SILENCE_MAX)
    }
}
