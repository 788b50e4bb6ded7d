//! Changes that an operator of this node waits for, and how long.

use super::{LogStore, Node, Response};
use crate::consensus::core::Core;
use crate::consensus::handle::{Committed, ProposeError};
use crate::consensus::limits::{NO_QUORUM_WAIT, PENDING_MAX, PROPOSE_TIMEOUT, RESEND_AFTER, TICK};
use crate::state::Kind;
use crate::time::Time;

/// One change. It may be sent more than once; the log applies it once.
pub(super) struct Change<R> {
    command: Vec<u8>,
    pub(super) reply: R,
    patience: RequestDeadline,
    /// When it was last handed to a leader.
    sent: Option<Time>,
    /// A leader that does not take it is not asked again before.
    not_before: Time,
    /// How many leaders may have written it down; each that says no is taken off.
    handed_out: u32,
}

impl<R> Change<R> {
    /// The leader did not take it; the next tick tries again.
    pub(super) fn not_proposed(&mut self, now: Time) {
        self.sent = None;
        self.not_before = now + TICK;
        self.handed_out = self.handed_out.saturating_sub(1);
    }

    /// Repeats pending requests, because the leader has changed.
    pub(super) fn retry_pending(&mut self) {
        self.sent = None;
    }

    /// `ours`: this node leads. What is in our own log stays there meanwhile; a frame to another leader may be lost.
    fn is_due(&self, now: Time, ours: bool) -> bool {
        now >= self.not_before && self.sent.is_none_or(|sent| !ours && now.since(sent) >= RESEND_AFTER)
    }
}

/// The deadline of an operator's request, which is shorter without a quorum.
pub(super) struct RequestDeadline {
    since: Time,
    /// Since when no quorum is in sight.
    alone: Option<Time>,
}

impl RequestDeadline {
    pub(super) fn new(now: Time) -> Self {
        Self { since: now, alone: None }
    }

    pub(super) fn is_over(&mut self, now: Time, quorum: bool) -> bool {
        self.alone = if quorum { None } else { self.alone.or(Some(now)) };
        let alone_too_long = self.alone.is_some_and(|since| now.since(since) >= NO_QUORUM_WAIT);
        alone_too_long || now.since(self.since) >= PROPOSE_TIMEOUT
    }
}

impl<S: LogStore, R> Node<S, R> {
    pub(super) fn propose(&mut self, kind: Kind, reply: R, now: Time) {
        let (sequence, command) = self.command(kind);
        let common = self.level();
        let refused = match (self.silenced(), command.check()) {
            (Some(reason), _) => Some(ProposeError::Stopped(reason)),
            (None, Err(error)) => Some(ProposeError::Invalid(error)),
            _ if command.level > common => Some(ProposeError::TooOld { common, needed: command.level }),
            _ if self.changes.len() >= PENDING_MAX => Some(ProposeError::Busy),
            _ => None,
        };
        if let Some(error) = refused {
            return self.reply(reply, Err(error));
        }
        let (command, patience) = (command.encode(), RequestDeadline::new(now));
        let change = Change { command, reply, patience, sent: None, not_before: now, handed_out: 0 };
        self.changes.insert(sequence, change);
    }

    pub(super) fn reply(&mut self, to: R, result: Result<Committed, ProposeError>) {
        self.out.answers.push(Response { to, result });
    }

    /// Hands waiting changes to the leader, and gives up those that waited too long.
    pub(super) fn serve_changes(&mut self, now: Time) {
        if self.changes.is_empty() {
            return;
        }
        let quorum = self.has_quorum();
        let over = self.changes.extract_if(.., |_, change| change.patience.is_over(now, quorum));
        for (_, change) in over.collect::<Vec<_>>() {
            let error = self.excuse(change.handed_out > 0);
            self.reply(change.reply, Err(error));
        }
        // Without a quorum in sight it is better refused than left in doubt.
        if !quorum {
            return;
        }
        let ours = self.core.as_ref().is_some_and(Core::is_leader);
        let due = self.changes.iter().filter(|(_, change)| change.is_due(now, ours));
        let due: Vec<_> = due.map(|(sequence, change)| (*sequence, change.command.clone())).collect();
        for (sequence, command) in due {
            if self.hand_in(sequence, command, false)
                && let Some(change) = self.changes.get_mut(&sequence)
            {
                change.sent = Some(now);
                change.handed_out += 1;
            }
        }
    }

    pub(super) fn refuse_changes(&mut self, reason: &str) {
        for change in std::mem::take(&mut self.changes).into_values() {
            self.reply(change.reply, Err(ProposeError::Stopped(reason.to_owned())));
        }
    }

    /// Why patience is at its end. `undecided`: what is waited for may still happen.
    pub(super) fn excuse(&self, undecided: bool) -> ProposeError {
        let (reachable, needed) = self.quorum();
        if reachable >= needed {
            return ProposeError::Timeout { seconds: PROPOSE_TIMEOUT, undecided };
        }
        let voters = self.core.as_ref().map(Core::voters).unwrap_or_default();
        let votes = |id: &u64| voters.is_empty() || voters.contains(id);
        let missing = self.around.peers.iter().filter(|(id, peer)| votes(id) && !peer.has_voice);
        let missing = missing.map(|(_, peer)| peer.name.clone()).collect();
        ProposeError::NoQuorum { reachable, needed, missing, undecided }
    }

    pub(super) fn quorum(&self) -> (usize, usize) {
        let contradictions = self.core.as_ref().map(Core::contradictions).unwrap_or_default();
        let voters = self.core.as_ref().map(Core::voters).unwrap_or_default();
        self.around.quorum(self.settings.id, voters, contradictions.iter().map(|found| found.node))
    }

    /// Enough voters can be reached.
    pub(super) fn has_quorum(&self) -> bool {
        let (reachable, needed) = self.quorum();
        reachable >= needed
    }
}
