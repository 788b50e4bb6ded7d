//! An address moves and nobody was asked: another program has moved it, or two nodes of the cluster had it and one of them has given way (a
//! split has healed, a preferred node took it by its own timer). The node that loses it finds out afterwards, and the one that has it then
//! must not answer with resets until it has been told of the connections ([`crate::vip::transfer`]).

use std::net::IpAddr;
use std::time::Duration;

use super::transfer::{AGAIN, Part};
use super::{Node, Router};
use crate::events::Severity;
use crate::time::Time;
use crate::vip::transfer::{CONTEST_MAX, TransferTarget, WITHHOLD_MAX, withholds};
use crate::vip::{Mode, Role};

/// What the kernel was told of resets for the addresses of one virtual router.
#[derive(Default)]
pub(super) struct Resets {
    withheld: bool,
    /// The kernel is at a change; whether the one before was refused.
    asked: Option<bool>,
    /// The address is here; so long they are withheld at most.
    until: Option<Time>,
    /// The kernel has refused a change; it is asked again then.
    again: Option<Time>,
    /// A node of the cluster was heard to have an address that is and stays here, last counted then.
    contested: Option<Time>,
}

/// A contest counts as another one after this time. Where somebody only pretends to be the other node, resets are late by [`CONTEST_MAX`] every so often.
const CONTEST_AGAIN: Duration = Duration::from_secs(4);

impl Resets {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.again.or(self.until).filter(|_| self.asked.is_none())
    }
}

/// Who has moved an address that was not handed over.
pub(super) fn taken_by(mode: Mode) -> &'static str {
    match mode {
        Mode::Watch => "another program has moved",
        Mode::Hold => "a better node has taken",
    }
}

impl Router {
    /// Since when connections may be missed here that another node has yet to name. `None`: there are none, or the address is not here.
    fn misses_since(&self) -> Option<Time> {
        let part = self.transfers.taker.as_ref().filter(|part| part.machine.is_external());
        let (here, named) = (self.holder.role() == Role::Active, part.map(|part| part.since));
        let since = match self.settings().mode {
            // When the address came here, or another node has said that it lost it.
            Mode::Watch => Some(named.map_or(self.holder.since(), |lost| lost.max(self.holder.since()))),
            Mode::Hold => {
                let contested = self.transfers.resets.contested;
                named.filter(|since| contested.is_none_or(|then| then <= *since)).or(contested)
            }
        };
        since.filter(|_| here)
    }

    /// Whether an address that this node had went to another one without having been handed over.
    pub(super) fn was_taken_away(&self, node: &Node) -> bool {
        let stands_by = self.holder.role() == Role::Standby && !self.holder.stands_back();
        stands_by && !self.leaving && node.ending.is_none()
    }

    /// A node of the cluster says that it has an address which is here and stays here. It will give way and name its connections; what
    /// their clients send comes here before that, as soon as the address is announced again.
    pub(super) fn contest(&mut self, now: Time, rival: IpAddr, node: &mut Node) {
        // Just after a move it is only the last word of the one before.
        let settled =
            self.holder.role() == Role::Active && now.since(self.holder.since()) > self.settings().interval;
        let contested = self.transfers.resets.contested;
        let is_new = contested.is_none_or(|then| now.since(then) > CONTEST_AGAIN);
        if self.settings().mode == Mode::Hold
            && settled
            && is_new
            && node.peers.speaks_from(now, self.name(), rival)
        {
            self.transfers.resets.contested = Some(now);
            self.update_resets(now, node);
        }
    }

    /// Keeps the connections of an address that has gone to another node.
    pub(super) fn lost(&mut self, now: Time, node: &mut Node) {
        let heard = self.claims.heard.map(|(_, source)| source);
        match node.peers.new_holder(now, self.name(), heard) {
            Ok(successor) if node.why_not_kept.is_empty() => self.begin_transfer(now, successor, true, node),
            successor => {
                let by = taken_by(self.settings().mode);
                let what = format!("its connections break when their clients send next: {by} the address");
                let own = node.why_not_kept.clone();
                let why = if own.is_empty() { successor.err().unwrap_or_default() } else { own };
                node.emit_event(Severity::Info, &self.subject, what, why);
            }
        }
    }

    fn withholds(&self, now: Time, node: &Node) -> bool {
        let may = !self.leaving && node.ending.is_none() && node.why_not_kept.is_empty();
        let named = || node.peers.could_name(now, self.name());
        let misses = self.misses_since().map(|since| now.since(since));
        let taker = self.transfers.taker.as_ref();
        match self.settings().mode {
            Mode::Watch => {
                let taker = taker.map(|part| &part.machine);
                may && withholds(self.transfers.resets.withheld, misses, named(), taker)
            }
            // Who has taken over from a dead node shall tell its clients at once.
            Mode::Hold => {
                let begun = self.transfers.resets.contested;
                let knows = |part: &Part<TransferTarget>| {
                    part.machine.knows_all() && begun.is_none_or(|then| then <= part.since)
                };
                may && misses.is_some_and(|time| time < CONTEST_MAX) && !taker.is_some_and(knows) && named()
            }
        }
    }

    /// Makes the kernel suppress or send resets, as the current state requires.
    pub(super) fn update_resets(&mut self, now: Time, node: &mut Node) {
        let wanted = self.withholds(now, node);
        let resets = &mut self.transfers.resets;
        // What was refused may have happened all the same.
        let refused = resets.again.is_some();
        if resets.asked.is_some() || resets.again.is_some_and(|again| again > now) {
            return;
        }
        if wanted == resets.withheld && !refused {
            return self.time_resets();
        }
        resets.asked = Some(refused);
        self.change_resets(wanted, node);
    }

    /// The kernel has answered.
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
        self.time_resets();
        if let (Err(why), false) = (done, refused) {
            let what = "cannot change whether resets are held back; it is tried again";
            node.emit_event(Severity::Warning, &self.subject, what, why);
        }
    }

    /// So long they are held back at most.
    fn time_resets(&mut self) {
        let longest = match self.settings().mode {
            Mode::Watch => WITHHOLD_MAX,
            Mode::Hold => CONTEST_MAX,
        };
        let since = self.misses_since().filter(|_| self.transfers.resets.withheld);
        self.transfers.resets.until = since.map(|since| since + longest);
    }

    /// Another node was heard to have the address: it is announced when resets are held back, for clients of that node will come here.
    pub(super) fn is_contested(&self, now: Time) -> bool {
        self.transfers.resets.contested.is_some_and(|then| now.since(then) < CONTEST_MAX)
    }
}
