//! Membership in the core: whose messages are accepted, who should lead, and the entries that change the members.

use cygnet_base::coverage;
use prost::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType,
};
use raft::{INVALID_ID, ProgressState, StateRole};

use super::{AppliedEntry, Core, CoreError, NotProposed, Output, Rejected, WITNESS_PRIORITY};
use crate::consensus::store::{Batch, LogStore};
use crate::state::{Command, EntryEffect, Kind};

/// A change of members: Raft's configuration change and the matching command for the state, in one entry.
pub(super) struct Change {
    pub(super) node: u64,
    pub(super) kind: ConfChangeType,
    pub(super) command: Vec<u8>,
}

/// The change that a command makes to raft's own list of voters and learners, if any.
pub(super) fn change_of(command: &[u8]) -> Option<Change> {
    let (node, kind) = match Command::decode(command).ok()?.kind? {
        Kind::AddMember(add) => (add.member?.id, ConfChangeType::AddLearnerNode),
        Kind::PromoteMember(which) => (which.id, ConfChangeType::AddNode),
        Kind::RemoveMember(which) => (which.id, ConfChangeType::RemoveNode),
        _ => return None,
    };
    Some(Change { node, kind, command: command.to_vec() })
}

impl<S: LogStore> Core<S> {
    /// Checks that the sender may send a message of this kind.
    pub(super) fn check_sender(&self, message: &Message, kind: MessageType) -> Result<(), Rejected> {
        let from = message.from;
        let members = self.state.members();
        if members.was_removed(from) && !self.is_waiting() {
            return Err(Rejected("the sender was removed from the cluster".to_owned()));
        }
        // With members in the log, the connection has authenticated the sender. A node that we do not know yet may be
        // the leader, also before our log has arrived.
        if members.is_empty() && !self.is_waiting() && !self.settings.voters.contains(&from) {
            return Err(Rejected("the sender is no member".to_owned()));
        }
        let is_allowed = match kind {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => self.may_complete_quorum(message),
            MessageType::MsgTimeoutNow => self.may_campaign(),
            _ => true,
        };
        coverage::mark_if("log: a node votes with an incomplete log of one voter", || {
            is_allowed && kind == MessageType::MsgRequestVote && self.lost && self.voters().len() == 1
        });
        if !is_allowed {
            return Err(Rejected("this node does not vote before it has fetched the log".to_owned()));
        }
        Ok(())
    }

    /// Whether this node may vote. One that fetches its log has forgotten its vote and its acknowledgements. In a
    /// pair that is harmless: nothing was committed without the other voter, the only possible candidate. The
    /// snapshot alone does not prove a pair: a third voter may have joined after it. It may also be from before the
    /// second voter.
    pub(super) fn may_vote(&self) -> bool {
        if self.lost {
            self.settings.voters.len() == 2 && self.voters().len() <= 2
        } else {
            !self.is_waiting()
        }
    }

    /// Whether this node may grant the vote or confirm the read that `request` is for. A node without its log may have
    /// been restored from a backup that is older than the third voter, so the sender must count a pair too.
    pub(super) fn may_complete_quorum(&self, request: &Message) -> bool {
        let voters_of_sender = request.reject_hint;
        self.may_vote() && (!self.lost || voters_of_sender <= 2)
    }

    /// Writes the number of voters into the requests for a quorum. Raft leaves their `reject_hint` unused, and older
    /// versions send 0.
    pub(super) fn state_voters(&self, messages: &mut [Message]) {
        for message in messages {
            if matches!(
                message.get_msg_type(),
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgHeartbeat
            ) {
                message.reject_hint = self.voters().len() as u64;
            }
        }
    }

    /// A candidate votes for itself. An incomplete log in which this node is the only voter would need no other vote.
    pub(super) fn may_campaign(&self) -> bool {
        self.may_vote() && !(self.lost && self.voters() == [self.settings.id])
    }

    /// Whether nothing has arrived from the leader yet: this node is new, or follows a new epoch.
    pub fn is_waiting(&self) -> bool {
        self.node.store().snapshot_index() == 0
    }

    /// Whether this node lost its log and is not complete again.
    pub fn is_incomplete(&self) -> bool {
        self.lost
    }

    /// Marks the log as complete once it has the leader's `commit`, and that is in the leader's term. It then has
    /// every entry that was ever committed with our acknowledgement.
    pub(super) fn complete_if_caught_up(&mut self, commit: u64) {
        let log = &self.node.raft.raft_log;
        if !self.is_waiting() && log.committed == commit && log.term(commit).ok() == Some(self.node.raft.term)
        {
            self.lost = false;
            self.found = true;
        }
    }

    /// Marks the log of a leader as complete. In a pair, the other voter has found nothing missing in it.
    pub(super) fn complete_if_elected(&mut self) {
        if self.lost && self.is_leader() {
            (self.lost, self.found) = (false, true);
        }
    }

    /// Updates the election priority from the members: a witness avoids leading.
    pub(super) fn follow_members(&mut self) {
        let id = self.settings.id;
        let priority = if self.is_witness(id) { WITNESS_PRIORITY } else { 0 };
        self.node.raft.set_priority(priority);
    }

    pub(super) fn is_witness(&self, id: u64) -> bool {
        let listed = self.state.members().get(id).map(|member| member.witness);
        listed.unwrap_or_else(|| self.settings.witnesses.contains(&id))
    }

    /// Proposes an entry that changes the members.
    pub(super) fn propose_members(&mut self, change: Change) -> Result<(), NotProposed> {
        // Raft would silently replace the change with an empty entry.
        if self.node.raft.has_pending_conf() {
            return Err(NotProposed::Busy);
        }
        // A leader that leaves transfers its role first.
        if change.kind == ConfChangeType::RemoveNode
            && change.node == self.settings.id
            && self.voters().len() > 1
        {
            self.transfer_leadership_to(None);
            return Err(NotProposed::Busy);
        }
        // A voter that is down or behind raises the quorum without helping to reach it. Only the leader knows its
        // progress.
        if change.kind == ConfChangeType::AddNode
            && self.learners().contains(&change.node)
            && !self.has_caught_up(change.node)
        {
            return Err(NotProposed::Busy);
        }
        let single = ConfChangeSingle { change_type: change.kind as i32, node_id: change.node };
        let conf_change =
            ConfChangeV2 { changes: vec![single], context: change.command, ..Default::default() };
        self.node.propose_conf_change(Vec::new(), conf_change).map_err(|_| NotProposed::Busy)
    }

    pub(super) fn apply_members(&mut self, entry: &Entry, output: &mut Output) -> Result<(), CoreError> {
        let garbled = |error: prost::DecodeError| {
            raft::Error::ConfChangeError(format!("entry {}: {error}", entry.index))
        };
        if entry.get_entry_type() == EntryType::EntryConfChange {
            // The old form, which this version never writes.
            let change = ConfChange::decode(entry.data.as_slice()).map_err(garbled)?;
            let conf_state = self.node.apply_conf_change(&change)?;
            self.node.mut_store().apply(&Batch { conf_state: Some(&conf_state), ..Batch::default() });
            return Ok(());
        }
        let change = ConfChangeV2::decode(entry.data.as_slice()).map_err(garbled)?;
        if !change.context.is_empty() {
            let (origin, outcome) = self.state.apply_bytes(entry.index, &change.context)?;
            let refused = !matches!(outcome, EntryEffect::Members { .. });
            output.applied.push(AppliedEntry { index: entry.index, origin, outcome });
            if refused {
                return Ok(());
            }
        }
        let conf_state = self.node.apply_conf_change(&change)?;
        self.node.mut_store().apply(&Batch { conf_state: Some(&conf_state), ..Batch::default() });
        self.follow_members();
        // A node can be elected with its own removal in its log. The `raft` crate leaves it the leader, and then panics.
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            coverage::mark("log: a leader commits its own removal");
            raft.become_follower(raft.term, INVALID_ID);
        }
        Ok(())
    }

    /// Whether `peer` is active and has all committed entries; leader only.
    pub fn has_caught_up(&self, peer: u64) -> bool {
        let log = &self.node.raft.raft_log;
        self.is_leader()
            && self.node.raft.prs().get(peer).is_some_and(|progress| {
                progress.matched >= log.committed
                    && progress.state == ProgressState::Replicate
                    && progress.recent_active
            })
    }

    /// A witness that leads transfers its role to a node with traffic that has all entries.
    pub(super) fn transfer_leadership_away(&mut self) {
        if self.is_leader() && self.is_witness(self.settings.id) {
            self.transfer_leadership_to(None);
        }
    }

    /// Hands leadership to `wanted`, or to any voter with traffic, if it has all entries. Leader only.
    pub fn transfer_leadership_to(&mut self, wanted: Option<u64>) {
        if !self.is_leader() || self.node.raft.lead_transferee.is_some() {
            return;
        }
        let last = self.node.raft.raft_log.last_index();
        let candidates: Vec<u64> = self.voters().to_vec();
        let successor = candidates.into_iter().find(|id| {
            let fits = wanted.map_or(!self.is_witness(*id), |wanted| wanted == *id);
            fits && *id != self.settings.id && self.has_caught_up(*id) && self.matched(*id) == Some(last)
        });
        if let Some(successor) = successor {
            self.node.transfer_leader(successor);
        }
    }
}
