//! Withholds the kernel's resets after an unplanned move.
//!
//! The old holder learns of such a move only afterwards. Until it has listed its connections, their packets arrive at the
//! new holder, whose kernel would reset them.
//!
//! | mode | resets are withheld |
//! |---|---|
//! | watch, on this node or on a peer | while the address is elsewhere, and for up to [`WITHHOLD_MAX`] after it has come |
//! | hold | for up to [`CONTEST_MAX`] after a peer has claimed or lost the address. After a peer's death, never. |

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use super::side::Side;
use super::{CONTEST_MAX, NewHolder, RULES_RETRY, WITHHOLD_MAX, withholds};
use crate::vip::shared::{Node, Vip};

/// A claim counts as a new contest after this time. So a host that impersonates a peer delays resets by
/// [`CONTEST_MAX`] only once in this time.
const CONTEST_INTERVAL: Duration = Duration::from_secs(4);

/// The last change of the rule in the kernel.
#[derive(Clone, Copy, Default)]
enum LastChange {
    #[default]
    Applied,
    Pending {
        is_retry: bool,
    },
    /// It may have been applied all the same.
    Refused {
        retry_at: Time,
    },
}

/// The rule against resets for the addresses of one virtual router.
#[derive(Default)]
pub(super) struct Resets {
    is_withheld: bool,
    last_change: LastChange,
    /// The latest time until which resets are withheld while the address is here.
    deadline: Option<Time>,
    /// When a peer's claim to an address that stays here was last counted.
    contested: Option<Time>,
    /// A peer only watches, so the address may come from its daemon without notice.
    has_watching_peer: bool,
}

impl Resets {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        match self.last_change {
            LastChange::Applied => self.deadline,
            LastChange::Pending { .. } => None,
            LastChange::Refused { retry_at } => Some(retry_at),
        }
    }

    /// Counts a peer's claim to an address that stays here. Returns whether it begins a contest.
    pub(super) fn contest(&mut self, now: Time) -> bool {
        let is_new = self.contested.is_none_or(|then| now.since(then) > CONTEST_INTERVAL);
        if is_new {
            self.contested = Some(now);
        }
        is_new
    }

    pub(super) fn is_contested(&self, now: Time) -> bool {
        self.contested.is_some_and(|then| now.since(then) < CONTEST_MAX)
    }

    /// Returns the change to order from the kernel, if one is needed: whether to withhold. `is_forced`: resets must be
    /// withheld for another reason than an unplanned move.
    pub(super) fn update(
        &mut self,
        now: Time,
        incoming: Option<&Side<NewHolder>>,
        is_forced: bool,
        vip: &Vip,
        node: &Node,
    ) -> Option<bool> {
        self.has_watching_peer = node.peers.has_watcher(now, vip.name());
        let is_retry = match self.last_change {
            LastChange::Applied => false,
            LastChange::Refused { retry_at } if retry_at <= now => true,
            LastChange::Pending { .. } | LastChange::Refused { .. } => return None,
        };
        let withhold = is_forced || self.is_needed(now, incoming, vip, node);
        if withhold == self.is_withheld && !is_retry {
            self.set_deadline(incoming, vip);
            return None;
        }
        self.last_change = LastChange::Pending { is_retry };
        Some(withhold)
    }

    /// Handles the kernel's result of a change: whether resets are withheld now, or the error.
    pub(super) fn on_changed(
        &mut self,
        now: Time,
        result: Result<bool, String>,
        incoming: Option<&Side<NewHolder>>,
        vip: &Vip,
        node: &mut Node,
    ) {
        match result {
            Ok(is_withheld) => {
                self.is_withheld = is_withheld;
                self.last_change = LastChange::Applied;
            }
            Err(why) => {
                if !matches!(self.last_change, LastChange::Pending { is_retry: true }) {
                    let what = "the rule that suppresses TCP resets cannot be changed; retrying";
                    vip.emit(node, Severity::Warning, what, why);
                }
                self.last_change = LastChange::Refused { retry_at: now + RULES_RETRY };
            }
        }
        self.set_deadline(incoming, vip);
    }

    /// The mode whose row of the table applies.
    fn mode(&self, vip: &Vip) -> Mode {
        if self.has_watching_peer { Mode::Watch } else { vip.settings().mode }
    }

    /// Since when packets may arrive for connections that a peer has not listed yet. `None` if there are none, or the
    /// address is not here.
    fn unknown_flows_since(&self, incoming: Option<&Side<NewHolder>>, vip: &Vip) -> Option<Time> {
        if !vip.is_active() {
            return None;
        }
        let lost_by_peer = incoming.filter(|side| side.machine.is_unplanned()).map(Side::since);
        match self.mode(vip) {
            Mode::Watch => lost_by_peer.max(Some(vip.holder.since())),
            Mode::Hold => lost_by_peer.max(self.contested),
        }
    }

    fn is_needed(&self, now: Time, incoming: Option<&Side<NewHolder>>, vip: &Vip, node: &Node) -> bool {
        if vip.is_leaving || vip.is_spread() || node.is_stopping || !node.can_keep_connections() {
            return false;
        }
        let can_peer_list = node.peers.could_list_connections(now, vip.name());
        let unknown_for = self.unknown_flows_since(incoming, vip).map(|since| now.since(since));
        match self.mode(vip) {
            Mode::Watch => {
                withholds(self.is_withheld, unknown_for, can_peer_list, incoming.map(|side| &side.machine))
            }
            Mode::Hold => {
                let knows_all = incoming.is_some_and(|side| {
                    side.machine.knows_all() && self.contested.is_none_or(|then| then <= side.since())
                });
                can_peer_list && !knows_all && unknown_for.is_some_and(|time| time < CONTEST_MAX)
            }
        }
    }

    fn set_deadline(&mut self, incoming: Option<&Side<NewHolder>>, vip: &Vip) {
        let longest = match self.mode(vip) {
            Mode::Watch => WITHHOLD_MAX,
            Mode::Hold => CONTEST_MAX,
        };
        let since = self.unknown_flows_since(incoming, vip).filter(|_| self.is_withheld);
        self.deadline = since.map(|since| since + longest);
    }
}
