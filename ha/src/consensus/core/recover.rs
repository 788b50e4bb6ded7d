//! Epochs: making a survivor the only voter, and following such a survivor.

use std::borrow::Cow;

use prost::Message as _;
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType, HardState, Snapshot};

use super::{Contradiction, Core, CoreError, Discarded};
use crate::consensus::store::{Batch, Epoch, LogStore, Position, Stored};
use crate::state::{Command, Kind, MemberRecord, Members, PutConfig, State};

impl<S: LogStore> Core<S> {
    /// The epoch of this node's log.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Makes this node the only voter under a new epoch, for a cluster whose other voters are gone. All entries of
    /// its log count as committed; the other members come back as learners. `listed` are the members, if they are not
    /// in the log yet.
    ///
    /// # Errors
    /// The store fails, or an entry cannot be applied.
    pub fn recover(mut self, listed: Vec<MemberRecord>) -> Result<Self, CoreError> {
        let store = self.node.store();
        let (last, last_term) = (store.last(), store.term_of(store.last()).unwrap_or(self.term()));
        let mut state = self.state.clone();
        for entry in store.log_after(state.index()) {
            apply_without_raft(&mut state, entry)?;
        }
        if state.members().is_empty() {
            state.set_members(Members::of(listed));
        }
        state.recover_members(self.settings.id);
        let learners = state.members().learners();
        let conf_state = ConfState::from((vec![self.settings.id], learners));
        let mut snapshot = Snapshot { data: state.snapshot(), ..Snapshot::default() };
        snapshot.mut_metadata().index = last;
        snapshot.mut_metadata().term = last_term;
        snapshot.mut_metadata().set_conf_state(conf_state.clone());
        let hard_state = HardState { term: self.term() + 1, vote: 0, commit: last };
        let epoch =
            Epoch { number: self.epoch.number + 1, index: last, term: last_term, node: self.settings.id };
        self.store.write(&Batch {
            snapshot: Some(&snapshot),
            truncate: Some(Position { index: last, term: last_term }),
            clear_log: true,
            hard_state: Some(&hard_state),
            conf_state: Some(&conf_state),
            epoch: Some(epoch),
            lost: Some(false),
            ..Batch::default()
        })?;
        Self::open(self.settings, self.store)
    }

    /// Follows another epoch, and fetches the whole log again. Until it arrives, the state and the disk stay as they
    /// are, and this node neither votes nor acknowledges.
    ///
    /// # Errors
    /// Raft refuses.
    pub fn adopt(self, epoch: Epoch) -> Result<(Self, Discarded), CoreError> {
        let discarded = self.discarded(epoch);
        let hard_state = HardState { term: self.term(), ..HardState::default() };
        let stored = Stored { hard_state, epoch, lost: self.lost, ..Stored::default() };
        let state = self.state.clone();
        Ok((Self::start(self.settings, self.store, stored, state)?, discarded))
    }

    /// The entries that are lost when this node follows the survivor of `epoch`.
    fn discarded(&self, epoch: Epoch) -> Discarded {
        let (store, cut) = (self.node.store(), self.node.store().truncated());
        // The survivor has its last term up to its last index, and all earlier commits, but nothing of a later term.
        // If logs contradict each other, all other nodes agree with the leader.
        let apart = |found: &&Contradiction| {
            found.node == epoch.node || (found.leader == epoch.node && found.node == self.settings.id)
        };
        let contradictions = self.contradictions();
        let contradicted =
            contradictions.iter().filter(apart).map(|found| found.index).min().unwrap_or(u64::MAX);
        let is_shared = |at: &Position| {
            at.index <= epoch.index
                && at.index < contradicted
                && (at.term == epoch.term || (at.term < epoch.term && at.index <= self.commit()))
        };
        let log = store.log_after(cut.index).map(|entry| Position { index: entry.index, term: entry.term });
        let shared = std::iter::once(cut).chain(log).filter(is_shared).last();
        let common = shared.map_or(cut.index.min(epoch.index), |at| at.index);
        let mut discarded = Discarded { entries: store.last() - common, ..Discarded::default() };
        for entry in store.log_after(common) {
            match Command::decode(&command_of(entry)).ok().and_then(|command| command.kind) {
                Some(Kind::PutConfig(put)) => discarded.configurations.push(put),
                // No loss: the nodes of the other epoch have clients, keys and addresses of their own.
                Some(
                    Kind::Clients(_)
                    | Kind::AnnounceTicketKey(_)
                    | Kind::UseTicketKey(_)
                    | Kind::SetAddresses(_),
                )
                | None => {}
                Some(_) => discarded.changes += 1,
            }
        }
        if shared.is_none() && discarded.configurations.is_empty() {
            // Compaction has removed entries that the survivor lacks, perhaps including the last configuration.
            discarded.configurations.extend(self.state.configuration().current().map(|current| PutConfig {
                text: current.text.to_string(),
                author: current.author.clone(),
                comment: current.comment.clone(),
                ..PutConfig::default()
            }));
        }
        discarded
    }
}

/// The command in an entry; empty if there is none. Changes of members have theirs within raft's own.
pub(super) fn command_of(entry: &Entry) -> Cow<'_, [u8]> {
    if entry.get_entry_type() == EntryType::EntryNormal {
        return Cow::Borrowed(&entry.data);
    }
    let change = ConfChangeV2::decode(entry.data.as_slice());
    Cow::Owned(change.map(|change| change.context).unwrap_or_default())
}

/// Applies an entry without Raft, because no other voter is left.
fn apply_without_raft(state: &mut State, entry: &Entry) -> Result<(), CoreError> {
    let command = command_of(entry);
    if !command.is_empty() {
        state.apply_bytes(entry.index, &command)?;
    }
    state.skip_to(entry.index);
    Ok(())
}
