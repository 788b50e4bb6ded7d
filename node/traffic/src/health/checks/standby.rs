//! How the nodes share the checks. The active node checks each server at the full rate. A standby that gets
//! the same result checks less often, and checks at once when the active node reports a change. A standby
//! never adopts a verdict without a check: its own route to a server may be the only one that works, or the
//! only one that is broken.

use cygnet_base::time::Time;

use super::{Checks, FIRST_CHECK_SPREAD, Flip, Key, State, Target};

/// The active node's report about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActiveReport {
    /// There is no reliable report, or this node serves clients itself.
    Nothing,
    Up,
    Down,
    /// The active node's last check contradicts its verdict.
    Wavering,
}

impl Target {
    /// Whether this node and the active node have the same stable verdict.
    pub(super) fn agrees_with_active(&self) -> bool {
        let agrees =
            self.report == if self.verdict.state().serves() { ActiveReport::Up } else { ActiveReport::Down };
        agrees && !self.verdict.is_uncertain()
    }
}

impl Checks {
    /// Applies the active node's report about each server (service and name). Returns the servers that are
    /// now down because of it.
    ///
    /// A holder gives way when it has served less than a standby for a few seconds. So a server that is dead for both must be down on the
    /// standby by then, however long the interval is.
    pub fn follow(&mut self, now: Time, report_of: impl Fn(&Key) -> ActiveReport) -> Vec<(Key, Flip)> {
        let (mut targets, mut flips) = (std::mem::take(&mut self.targets), Vec::new());
        for (key, target) in &mut targets {
            let report = report_of(key);
            let is_news = std::mem::replace(&mut target.report, report) != report;
            if report == ActiveReport::Down
                && let Some(flip) = target.verdict.confirm_down(now)
            {
                target.flips += 1;
                flips.push((key.clone(), flip));
            }
            match report {
                _ if !is_news || target.agrees_with_active() => {}
                ActiveReport::Nothing => self.resume(key, target, now),
                // Consecutive checks must stay one interval apart.
                _ if target.verdict.is_uncertain() => {}
                _ => self.schedule_by(key, target, now),
            }
        }
        self.targets = targets;
        flips
    }

    /// Returns all servers to the full check rate. A server has failed only from this node, so the routes to
    /// the others may be broken too.
    pub(super) fn resume_all(&mut self, now: Time) {
        // If the network has failed, every server fails, and one pass over all of them is enough.
        if self.resumed_at.is_some_and(|ended| now.since(ended) < FIRST_CHECK_SPREAD) {
            return;
        }
        self.resumed_at = Some(now);
        let mut targets = std::mem::take(&mut self.targets);
        targets.iter_mut().for_each(|(key, target)| self.resume(key, target, now));
        self.targets = targets;
    }

    /// Returns a server to the full check rate: its next check follows the last after the usual interval, or
    /// soon if that has passed.
    fn resume(&mut self, key: &Key, target: &mut Target, now: Time) {
        let soon = now + self.random_fraction(FIRST_CHECK_SPREAD);
        self.schedule_by(key, target, soon.max(target.began + target.check.interval));
    }

    /// The servers whose last check contradicts their verdict.
    pub fn wavering(&self) -> impl Iterator<Item = &Key> {
        let wavers =
            |target: &Target| target.verdict.state() != State::Unknown && target.verdict.is_uncertain();
        self.targets.iter().filter(move |(_, target)| wavers(target)).map(|(key, _)| key)
    }
}
