//! How the nodes share the checks. The active node asks each server at the full rate. A standby that finds the same asks less often (the
//! server *rests*), and asks at once when the active node has doubts. It never takes a verdict over unchecked: its own way to a server may
//! be the only one that works, or the only one that is broken.

use cygnet_ha::time::Time;

use super::{Checks, FIRST_WITHIN, Flip, Key, State, Target};

/// What the active node says of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Nothing that this node could rely on, or this node serves clients itself.
    Nothing,
    Up,
    Down,
    /// Its last check contradicts its verdict.
    Wavering,
}

impl Target {
    /// Whether both nodes are sure of the same.
    pub(super) fn rests(&self) -> bool {
        let agrees = self.heard == if self.verdict.state().serves() { Heard::Up } else { Heard::Down };
        agrees && !self.verdict.is_uncertain()
    }
}

impl Checks {
    /// Takes in what the active node says of each server (service and name). Returns the servers that are down because of it.
    ///
    /// A holder gives way when it has served less than a standby for a few seconds. So a server that is dead for both must be down on the
    /// standby by then, however long the interval is.
    pub fn follow(&mut self, now: Time, says: impl Fn(&Key) -> Heard) -> Vec<(Key, Flip)> {
        let (mut targets, mut flips) = (std::mem::take(&mut self.targets), Vec::new());
        for (key, target) in &mut targets {
            let heard = says(key);
            let is_news = std::mem::replace(&mut target.heard, heard) != heard;
            if heard == Heard::Down
                && let Some(flip) = target.verdict.confirm_down(now)
            {
                target.flips += 1;
                flips.push((key.clone(), flip));
            }
            match heard {
                _ if !is_news || target.rests() => {}
                Heard::Nothing => self.end_rest(key, target, now),
                // Checks in a row must keep their distance.
                _ if target.verdict.is_uncertain() => {}
                _ => self.ask_by(key, target, now),
            }
        }
        self.targets = targets;
        flips
    }

    /// A server has failed from here alone, so this node may have lost its way to the others, too.
    pub(super) fn end_all_rest(&mut self, now: Time) {
        // If it has, each of them fails, and one pass over all is enough.
        if self.rest_ended.is_some_and(|ended| now.since(ended) < FIRST_WITHIN) {
            return;
        }
        self.rest_ended = Some(now);
        let mut targets = std::mem::take(&mut self.targets);
        targets.iter_mut().for_each(|(key, target)| self.end_rest(key, target, now));
        self.targets = targets;
    }

    /// Has the next check follow the last one after the usual interval, or soon if that is over.
    fn end_rest(&mut self, key: &Key, target: &mut Target, now: Time) {
        let soon = now + self.part_of(FIRST_WITHIN);
        self.ask_by(key, target, soon.max(target.began + target.check.interval));
    }

    /// The servers whose last check contradicts their verdict.
    pub fn wavering(&self) -> impl Iterator<Item = &Key> {
        let wavers =
            |target: &Target| target.verdict.state() != State::Unknown && target.verdict.is_uncertain();
        self.targets.iter().filter(move |(_, target)| wavers(target)).map(|(key, _)| key)
    }
}
