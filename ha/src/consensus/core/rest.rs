//! Finds the ticks in which nothing can happen, so that a node at rest may sleep through them.
//!
//! Such a tick is made up for later, and counts towards every timeout as usual. Only its heartbeat is left out, which to
//! Raft is a lost message. So a leader at rest sends every second heartbeat, and no election comes earlier or later.

use raft::StateRole;
use raft::eraftpb::MessageType;

use super::{Core, CoreError, LogStore};
use crate::consensus::limits::{ELECTION_TICKS, HEARTBEAT_TICKS, OVERDUE_TICKS};

impl<S: LogStore> Core<S> {
    /// The number of coming ticks for which [`Core::skip_tick`] will do, unless an input arrives.
    pub(crate) fn idle_ticks(&self) -> usize {
        let has_work = self.commit_unsaved
            || self.lost
            || self.is_waiting()
            || self.last() != self.commit()
            || !self.contradictions().is_empty();
        let next_needed = match self.node.raft.state {
            _ if has_work => 1,
            StateRole::Leader if self.has_nothing_to_replicate() => self.next_tick_of_leader(),
            StateRole::Follower if self.leader().is_some() => {
                OVERDUE_TICKS.saturating_sub(self.node.raft.election_elapsed)
            }
            _ => 1,
        };
        next_needed.saturating_sub(1)
    }

    fn has_nothing_to_replicate(&self) -> bool {
        let raft = &self.node.raft;
        raft.prs().iter().all(|(_, progress)| progress.matched == self.last())
            && raft.pending_read_count() == 0
            && raft.lead_transferee.is_none()
            && !self.is_witness(self.settings.id)
    }

    /// The ticks until the next heartbeat that is sent, or until a check of the quorum that may fail.
    fn next_tick_of_leader(&self) -> usize {
        let raft = &self.node.raft;
        let mut heartbeat = HEARTBEAT_TICKS.saturating_sub(raft.heartbeat_elapsed());
        let number = (self.ticks + heartbeat as u64) / HEARTBEAT_TICKS as u64;
        if !number.is_multiple_of(2) {
            heartbeat += HEARTBEAT_TICKS;
        }
        let have_all_responded =
            raft.prs().iter().all(|(id, progress)| progress.recent_active || *id == self.settings.id);
        if have_all_responded {
            heartbeat
        } else {
            heartbeat.min(ELECTION_TICKS.saturating_sub(raft.election_elapsed))
        }
    }

    /// Makes up for one of the [idle ticks](Core::idle_ticks).
    ///
    /// # Errors
    /// As [`Core::tick`].
    pub(crate) fn skip_tick(&mut self) -> Result<(), CoreError> {
        let role = self.role();
        let queued = self.node.raft.msgs.len();
        self.tick()?;
        debug_assert_eq!(self.role(), role, "an idle tick changes no role");
        for message in self.node.raft.msgs.drain(queued..) {
            debug_assert_eq!(
                message.get_msg_type(),
                MessageType::MsgHeartbeat,
                "only heartbeats are left out"
            );
        }
        Ok(())
    }
}
