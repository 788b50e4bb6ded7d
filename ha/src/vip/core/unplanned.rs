//! Unplanned moves: another program has moved an address, or one of two holders in the cluster has given way (a split
//! has healed, or a preferred node took it by its own timer). The old holder finds out afterwards, and the new one
//! must not send resets until it has the list of connections ([`crate::vip::moves`]).

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use super::transfer::{AGAIN, Part};
use super::{Node, Router};
use crate::vip::Role;
use crate::vip::moves::{CONTEST_MAX, NewHolder, WITHHOLD_MAX, withholds};

/// The suppression of resets for the addresses of one virtual router.
#[derive(Default)]
pub(super) struct Resets {
    withheld: bool,
    /// `Some` while a change is pending in the kernel; true if the previous change failed.
    asked: Option<bool>,
    /// The latest time until which resets are suppressed while the address is here.
    until: Option<Time>,
    /// When to retry a change that the kernel has refused.
    again: Option<Time>,
    /// When a peer's claim to an address that stays here was last counted.
    contested: Option<Time>,
    /// A peer only watches, so the address may come from its daemon without notice.
    has_watcher: bool,
}

/// A claim counts as a new contest after this time. So a host that impersonates a peer delays resets by
/// [`CONTEST_MAX`] only once in this time.
const CONTEST_INTERVAL: Duration = Duration::from_secs(4);

/// An advert that is older than this, and than three intervals, does not show where the address has gone.
const ADVERT_AGE_MAX: Duration = Duration::from_secs(3);

impl Resets {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.again.or(self.until).filter(|_| self.asked.is_none())
    }
}

/// Names the cause of a move that was no planned move.
pub(super) fn move_cause(mode: Mode) -> &'static str {
    match mode {
        Mode::Watch => "another program has moved",
        Mode::Hold => "a better node has taken",
    }
}

impl Router {
    /// The mode whose rules for resets apply.
    fn resets_mode(&self) -> Mode {
        if self.transfers.resets.has_watcher { Mode::Watch } else { self.settings().mode }
    }

    /// Since when packets may arrive for connections that a peer has not listed yet. `None` if there are none, or the
    /// address is not here.
    fn unknown_flows_since(&self) -> Option<Time> {
        let part = self.transfers.taker.as_ref().filter(|part| part.machine.is_unplanned());
        let (here, named) = (self.holder.role() == Role::Active, part.map(|part| part.since));
        let since = match self.resets_mode() {
            // When the address came here, or a peer reported that it lost it.
            Mode::Watch => Some(named.map_or(self.holder.since(), |lost| lost.max(self.holder.since()))),
            Mode::Hold => {
                let contested = self.transfers.resets.contested;
                named.filter(|since| contested.is_none_or(|then| then <= *since)).or(contested)
            }
        };
        since.filter(|_| here)
    }

    /// Whether an address that this node had went to another one without having been handed over.
    pub(super) fn was_lost_unplanned(&self, node: &Node) -> bool {
        let stands_by = self.holder.role() == Role::Standby && !self.holder.stands_back();
        stands_by && !self.leaving && node.ending.is_none()
    }

    /// Handles a peer's claim to an address that stays here. The peer will give way and list its connections, but
    /// their packets arrive earlier, as soon as the address is announced again.
    pub(super) fn contest(&mut self, now: Time, rival: IpAddr, node: &mut Node) {
        // Just after a move the claim is only the previous holder's final advert.
        let settled =
            self.holder.role() == Role::Active && now.since(self.holder.since()) > self.settings().interval;
        let contested = self.transfers.resets.contested;
        let is_new = contested.is_none_or(|then| now.since(then) > CONTEST_INTERVAL);
        if self.settings().mode == Mode::Hold
            && settled
            && is_new
            && node.peers.advertiser(now, self.name(), rival).is_some()
        {
            self.transfers.resets.contested = Some(now);
            self.update_resets(now, node);
        }
    }

    /// Keeps the connections of an address that has gone to another node.
    pub(super) fn lost(&mut self, now: Time, node: &mut Node) {
        if self.spread.is_some() {
            return;
        }
        let age_max = ADVERT_AGE_MAX.max(self.settings().interval * 3);
        let heard = self.claims.heard.filter(|(at, _)| now.since(*at) <= age_max).map(|(_, source)| source);
        let new_holder = node.peers.new_holder(now, self.name(), heard);
        match new_holder.and_then(|peer| node.why_no_path(self.name(), peer).map_or(Ok(peer), Err)) {
            Ok(successor) if node.why_not_kept.is_empty() => self.begin_transfer(now, successor, true, node),
            successor => {
                let by = move_cause(self.settings().mode);
                let what =
                    format!("this node's connections break when their clients send next: {by} the address");
                let own = node.why_not_kept.clone();
                let why = if own.is_empty() { successor.err().unwrap_or_default() } else { own };
                node.emit_event(Severity::Info, &self.subject, what, why);
            }
        }
    }

    /// Corrects a wrong guess of the new holder when its first advert arrives.
    pub(super) fn redirect_transfer(&mut self, now: Time, source: IpAddr, node: &mut Node) {
        let giver = self.transfers.giver.as_ref();
        let Some(part) = giver.filter(|part| part.machine.is_unplanned() && part.machine.is_under_way())
        else {
            return;
        };
        if node.peers.advertiser(now, self.name(), source).is_some_and(|peer| peer != part.peer) {
            self.lost(now, node);
        }
    }

    fn withholds(&self, now: Time, node: &Node) -> bool {
        let may =
            !self.leaving && self.spread.is_none() && node.ending.is_none() && node.why_not_kept.is_empty();
        let named = || node.peers.could_name(now, self.name());
        let misses = self.unknown_flows_since().map(|since| now.since(since));
        let taker = self.transfers.taker.as_ref();
        match self.resets_mode() {
            Mode::Watch => {
                let taker = taker.map(|part| &part.machine);
                may && withholds(self.transfers.resets.withheld, misses, named(), taker)
            }
            // After a takeover from a dead node, its clients should get resets at once.
            Mode::Hold => {
                let begun = self.transfers.resets.contested;
                let knows = |part: &Part<NewHolder>| {
                    part.machine.knows_all() && begun.is_none_or(|then| then <= part.since)
                };
                may && misses.is_some_and(|time| time < CONTEST_MAX) && !taker.is_some_and(knows) && named()
            }
        }
    }

    /// Makes the kernel suppress or send resets, as the current state requires.
    pub(super) fn update_resets(&mut self, now: Time, node: &mut Node) {
        self.transfers.resets.has_watcher = node.peers.has_watcher(now, self.name());
        let wanted = self.withholds(now, node) || self.is_returning_unassigned();
        let resets = &mut self.transfers.resets;
        // A failed change may have been applied all the same.
        let refused = resets.again.is_some();
        if resets.asked.is_some() || resets.again.is_some_and(|again| again > now) {
            return;
        }
        if wanted == resets.withheld && !refused {
            return self.set_resets_deadline();
        }
        resets.asked = Some(refused);
        self.change_resets(wanted, node);
    }

    /// Handles the kernel's result of a change.
    pub(super) fn resets_changed(
        &mut self,
        now: Time,
        withhold: bool,
        done: Result<(), String>,
        node: &mut Node,
    ) {
        let resets = &mut self.transfers.resets;
        let refused = resets.asked.take().unwrap_or_default();
        resets.again = done.as_ref().err().map(|_| now + AGAIN);
        if done.is_ok() {
            resets.withheld = withhold;
        }
        self.set_resets_deadline();
        if let (Err(why), false) = (done, refused) {
            let what = "the rule that suppresses TCP resets cannot be changed; retrying";
            node.emit_event(Severity::Warning, &self.subject, what, why);
        }
    }

    /// Sets the deadline for suppressing resets.
    fn set_resets_deadline(&mut self) {
        let longest = match self.resets_mode() {
            Mode::Watch => WITHHOLD_MAX,
            Mode::Hold => CONTEST_MAX,
        };
        let since = self.unknown_flows_since().filter(|_| self.transfers.resets.withheld);
        self.transfers.resets.until = since.map(|since| since + longest);
    }

    /// Whether a peer has claimed the address. It is then announced only once resets are suppressed, because that
    /// peer's clients will come here.
    pub(super) fn is_contested(&self, now: Time) -> bool {
        self.transfers.resets.contested.is_some_and(|then| now.since(then) < CONTEST_MAX)
    }
}
