//! Reads for which an operator of this node waits: see [`crate::consensus::reads`].

use super::changes::RequestDeadline;
use super::{LogStore, Node};
use crate::consensus::handle::{Committed, ProposeError};
use crate::consensus::limits::READS_MAX;
use crate::state::READS_LEVEL;
use crate::time::Time;

/// Who waits, to be told the entry up to which this node knows everything.
pub(super) struct Reader<R> {
    reply: R,
    patience: RequestDeadline,
}

impl<S: LogStore, R> Node<S, R> {
    pub(super) fn read(&mut self, reply: R, now: Time) {
        let common = self.level();
        let refused = match self.silenced() {
            Some(reason) => Some(ProposeError::Stopped(reason)),
            None if common < READS_LEVEL => Some(ProposeError::TooOld { common, needed: READS_LEVEL }),
            None if self.reads.len() >= READS_MAX => Some(ProposeError::Busy),
            None => None,
        };
        match refused {
            Some(error) => self.reply(reply, Err(error)),
            None => self.reads.add(Reader { reply, patience: RequestDeadline::new(now) }),
        }
    }

    /// Asks the leader, tells those that may read, and gives up those that waited too long.
    pub(super) fn serve_reads(&mut self, now: Time) {
        let Some(core) = self.core.as_mut().filter(|_| self.reads.len() > 0) else { return };
        let (index, version) = (core.state().index(), core.state().version());
        // Until the log of another life has come, the state is that of the life before, whose numbers say nothing now. Nor do those of a log that
        // contradicts the leader's.
        let ready = match core.is_waiting() || core.is_contradicted() {
            true => Vec::new(),
            false => self.reads.take_ready(index),
        };
        if core.leader().is_some()
            && let Some(number) = self.reads.question(core.ticks())
        {
            core.request_read_index(number);
        }
        for reader in ready {
            self.reply(reader.reply, Ok(Committed { version, index }));
        }
        let quorum = self.has_quorum();
        for (reader, ()) in self.reads.give_up(|reader| reader.patience.is_over(now, quorum).then_some(())) {
            let error = self.excuse(false);
            self.reply(reader.reply, Err(error));
        }
    }

    /// None of them can be told any more.
    pub(super) fn refuse_reads(&mut self, reason: &str) {
        for (reader, ()) in self.reads.give_up(|_| Some(())) {
            self.reply(reader.reply, Err(ProposeError::Stopped(reason.to_owned())));
        }
    }
}
