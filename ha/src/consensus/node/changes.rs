//! Operators' pending changes, and their timeouts.

use cygnet_base::time::Time;

use super::{LogStore, Node, Response};
use crate::consensus::core::Core;
use crate::consensus::handle::{Committed, ProposeError};
use crate::consensus::limits::{NO_QUORUM_WAIT, PENDING_MAX, PROPOSE_TIMEOUT, RESEND_AFTER, TICK};
use crate::state::Kind;

/// One change. It may be sent more than once; the log applies it once.
pub(super) struct Change<R> {
    command: Vec<u8>,
    pub(super) reply: R,
    request_deadline: RequestDeadline,
    /// When the change was last sent to a leader.
    sent: Option<Time>,
    /// The earliest retry after a leader has declined the change.
    not_before: Time,
    /// The number of leaders that may have appended the change: those that got it and have not declined.
    handed_out: u32,
}

impl<R> Change<R> {
    /// Handles a leader's refusal; the next tick tries again.
    pub(super) fn not_proposed(&mut self, now: Time) {
        self.sent = None;
        self.not_before = now + TICK;
        self.handed_out = self.handed_out.saturating_sub(1);
    }

    /// Repeats pending requests, because the leader has changed.
    pub(super) fn retry_pending(&mut self) {
        self.sent = None;
    }

    /// Whether to send the change again. `ours`: this node leads, so the entry cannot be lost on the way.
    fn is_due(&self, now: Time, ours: bool) -> bool {
        now >= self.not_before && self.sent.is_none_or(|sent| !ours && now.since(sent) >= RESEND_AFTER)
    }
}

/// The deadline of an operator's request, which is shorter without a quorum.
pub(super) struct RequestDeadline {
    since: Time,
    /// Since when no quorum is reachable.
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
        let refused = match (self.refusal_reason(), command.check()) {
            (Some(reason), _) => Some(ProposeError::Stopped(reason)),
            (None, Err(error)) => Some(ProposeError::Invalid(error)),
            _ if self.changes.len() >= PENDING_MAX => Some(ProposeError::Busy),
            _ => None,
        };
        if let Some(error) = refused {
            return self.reply(reply, Err(error));
        }
        let (command, request_deadline) = (command.encode(), RequestDeadline::new(now));
        let change = Change { command, reply, request_deadline, sent: None, not_before: now, handed_out: 0 };
        self.changes.insert(sequence, change);
    }

    pub(super) fn reply(&mut self, to: R, result: Result<Committed, ProposeError>) {
        self.out.answers.push(Response { to, result });
    }

    /// Sends pending changes to the leader, and fails those that have timed out.
    pub(super) fn serve_changes(&mut self, now: Time) {
        if self.changes.is_empty() {
            return;
        }
        let quorum = self.has_quorum();
        let over = self.changes.extract_if(.., |_, change| change.request_deadline.is_over(now, quorum));
        for (_, change) in over.collect::<Vec<_>>() {
            let error = self.timeout_error(change.handed_out > 0);
            self.reply(change.reply, Err(error));
        }
        // Without a quorum, a refusal is better than an unknown outcome.
        if !quorum {
            return;
        }
        let ours = self.core.as_ref().is_some_and(Core::is_leader);
        let due = self.changes.iter().filter(|(_, change)| change.is_due(now, ours));
        let due: Vec<_> = due.map(|(sequence, change)| (*sequence, change.command.clone())).collect();
        for (sequence, command) in due {
            if self.submit(sequence, command, false)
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

    /// The error for a request that has timed out. `undecided`: the change may still be committed.
    pub(super) fn timeout_error(&self, undecided: bool) -> ProposeError {
        let (reachable, needed) = self.quorum();
        if reachable >= needed {
            return ProposeError::Timeout { seconds: PROPOSE_TIMEOUT, undecided };
        }
        let voters = self.core.as_ref().map(Core::voters).unwrap_or_default();
        let votes = |id: &u64| voters.is_empty() || voters.contains(id);
        let missing = self.context.peers.iter().filter(|(id, peer)| votes(id) && !peer.takes_part);
        let missing = missing.map(|(_, peer)| peer.name.clone()).collect();
        ProposeError::NoQuorum { reachable, needed, missing, undecided }
    }

    pub(super) fn quorum(&self) -> (usize, usize) {
        let contradictions = self.core.as_ref().map(Core::contradictions).unwrap_or_default();
        let voters = self.core.as_ref().map(Core::voters).unwrap_or_default();
        self.context.quorum(self.settings.id, voters, contradictions.iter().map(|found| found.node))
    }

    /// Whether enough voters are reachable.
    pub(super) fn has_quorum(&self) -> bool {
        let (reachable, needed) = self.quorum();
        reachable >= needed
    }
}
