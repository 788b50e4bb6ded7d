//! Operators' pending linearizable reads: see [`crate::consensus::reads`].

use cygnet_base::time::Time;

use super::changes::RequestDeadline;
use super::{LogStore, Node};
use crate::consensus::handle::{Committed, ProposeError};
use crate::consensus::limits::READS_MAX;

/// A pending read. Its reply is the index that this node has applied.
pub(super) struct Reader<R> {
    reply: R,
    request_deadline: RequestDeadline,
}

impl<S: LogStore, R> Node<S, R> {
    pub(super) fn read(&mut self, reply: R, now: Time) {
        let refused = match self.refusal_reason() {
            Some(reason) => Some(ProposeError::Stopped(reason)),
            None if self.reads.len() >= READS_MAX => Some(ProposeError::Busy),
            None => None,
        };
        match refused {
            Some(error) => self.reply(reply, Err(error)),
            None => self.reads.add(Reader { reply, request_deadline: RequestDeadline::new(now) }),
        }
    }

    /// Queries the leader, completes the reads that are ready, and fails those that have timed out.
    pub(super) fn serve_reads(&mut self, now: Time) {
        let Some(core) = self.core.as_mut().filter(|_| self.reads.len() > 0) else { return };
        let (index, version) = (core.state().index(), core.state().version());
        // Until the log of a new epoch has arrived, the indices of the old state are meaningless. So are those of a
        // log that contradicts the leader's.
        let ready = match core.is_waiting() || core.is_contradicted() {
            true => Vec::new(),
            false => self.reads.take_ready(index),
        };
        if core.leader().is_some()
            && let Some(number) = self.reads.next_request(core.ticks())
        {
            core.request_read_index(number);
        }
        for reader in ready {
            self.reply(reader.reply, Ok(Committed { version, index }));
        }
        let quorum = self.has_quorum();
        for (reader, ()) in
            self.reads.give_up(|reader| reader.request_deadline.is_over(now, quorum).then_some(()))
        {
            let error = self.timeout_error(false);
            self.reply(reader.reply, Err(error));
        }
    }

    /// Fails all pending reads.
    pub(super) fn refuse_reads(&mut self, reason: &str) {
        for (reader, ()) in self.reads.give_up(|_| Some(())) {
            self.reply(reader.reply, Err(ProposeError::Stopped(reason.to_owned())));
        }
    }
}
