//! Deliberate faults of the program, injected from outside, to show that the simulator would find them.
//!
//! No node knows of this: each mutation lives in what the simulator wraps around it, namely its store, its transport, its operators,
//! its kernel or its timers. A core whose store forgets a vote behaves exactly like one that does not write it.

use std::collections::BTreeSet;

use cygnet_ha::consensus::core::Core;
use cygnet_ha::consensus::frame::Frame;
use cygnet_ha::consensus::{Committed, ProposeError};
use cygnet_ha::state::configuration::CONFIRM_WITHIN_MAX_MS;
use cygnet_ha::state::{Command, Kind, Origin};
use raft::eraftpb::{Message, MessageType};

use crate::disk::{Disk, Written};
use crate::features;
use crate::process::{Effects, Input, Requester};

/// Set in the number of a repeated proposal by [`Mutation::ForgetRepeats`]; numbers that are drawn do not have it.
pub const REPEAT: u64 = 1 << 63;

/// One deliberate fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutation {
    /// Term and vote are not written.
    SkipVote,
    /// A write is acknowledged before it is on the disk, so a crash loses it.
    AnswerBeforeFsync,
    /// The commit index of a hard entry is not written with it.
    SkipCommit,
    /// A new leader's entries do not replace those that they contradict.
    KeepConflicts,
    /// The log is truncated, but the snapshot that replaces it is not written.
    LoseSnapshot,
    /// A newer term is not noticed.
    IgnoreTerm,
    /// Every candidate gets the vote.
    GrantEveryVote,
    /// A leader takes a refused append for a success.
    AckRefused,
    /// A follower commits its whole log at any message of the leader.
    CommitAll,
    /// An entry is altered in transit.
    AlterEntry,
    /// A repeated proposal is taken for a new one.
    ForgetRepeats,
    /// The address stays when the role goes.
    KeepAddress,
    /// An Active node does not listen to a better one.
    IgnoreBetter,
    /// A Standby node takes over after a tenth of the time.
    TakeOverEarly,
    /// No guard removes the address of a killed node.
    NoGuard,
    /// The kernel's reports of the address are ignored.
    IgnoreKernel,
    /// A Standby node never takes over.
    NeverTakeOver,
    /// A node that cannot serve, and reaches no peer, advertises its usual priority.
    KeepRank,
    /// The kernel's result of an address change is not awaited.
    AnswerEarly,
    /// A node that hands its address over requests all others to take it.
    GiveTwice,
    /// The addresses of a sync group are not grouped.
    StayBehind,
    /// The connections of a move are not sent on to the old holder.
    ForgetFlows,
    /// Connections never end for a node that serves them after a move.
    KeepFlows,
    /// A leader does not roll back an unconfirmed configuration.
    NeverReturn,
    /// A read is served from local state.
    ReadHere,
    /// A change that timed out is reported as made.
    AnswerGivenUp,
    /// A change that is still in flight is reported as not made.
    DenyTooEarly,
    /// The node that holds the address is not given leadership.
    KeepLeading,
    /// Nodes of different epochs exchange messages.
    IgnoreEpoch,
    /// Some events of a node are taken for known to the others.
    SkipEvents,
    /// One of a feature's [`crate::feature::Feature::MUTATIONS`].
    Feature(&'static str),
}

impl Mutation {
    /// The mutations of the log and of the elections, each with a seed that finds it.
    const OF_CORES: [(Self, u64); 30] = [
        (Self::SkipVote, 0),
        (Self::AnswerBeforeFsync, 1),
        (Self::SkipCommit, 0),
        (Self::KeepConflicts, 3),
        (Self::LoseSnapshot, 1),
        (Self::IgnoreTerm, 0),
        (Self::GrantEveryVote, 87),
        (Self::AckRefused, 1),
        (Self::CommitAll, 9),
        (Self::AlterEntry, 2),
        (Self::ForgetRepeats, 9),
        (Self::KeepAddress, 1),
        (Self::IgnoreBetter, 1),
        (Self::TakeOverEarly, 0),
        (Self::NoGuard, 4),
        (Self::IgnoreKernel, 5),
        (Self::NeverTakeOver, 0),
        (Self::KeepRank, 0),
        (Self::AnswerEarly, 15),
        (Self::GiveTwice, 34),
        (Self::StayBehind, 38),
        (Self::ForgetFlows, 6),
        (Self::KeepFlows, 2),
        (Self::NeverReturn, 0),
        (Self::ReadHere, 1),
        (Self::AnswerGivenUp, 1),
        (Self::DenyTooEarly, 50),
        (Self::KeepLeading, 0),
        (Self::IgnoreEpoch, 1),
        (Self::SkipEvents, 0),
    ];

    /// All mutations, each with a seed that finds it.
    pub fn all() -> impl Iterator<Item = (Self, u64)> {
        let of_features = features::ALL.iter().flat_map(|feature| feature.mutations);
        Self::OF_CORES.into_iter().chain(of_features.map(|(name, seed)| (Self::Feature(name), *seed)))
    }

    pub fn name(self) -> String {
        self.of_feature().map_or_else(|| format!("{self:?}"), str::to_owned)
    }

    pub fn by_name(name: &str) -> Option<Self> {
        Self::all().map(|(mutation, _)| mutation).find(|mutation| mutation.name().eq_ignore_ascii_case(name))
    }

    /// The name of a feature's mutation.
    pub fn of_feature(self) -> Option<&'static str> {
        match self {
            Self::Feature(name) => Some(name),
            _ => None,
        }
    }

    /// Corrupts a core's write.
    pub fn spoil_write(self, batch: &mut Written, before: Option<&raft::eraftpb::HardState>) {
        match (self, before, &mut batch.hard_state) {
            (Self::SkipVote, Some(before), Some(state)) => {
                (state.term, state.vote) = (before.term, before.vote);
            }
            (Self::SkipCommit, Some(before), Some(state)) if batch.snapshot.is_none() => {
                state.commit = before.commit;
            }
            (Self::LoseSnapshot, Some(_), _) => batch.snapshot = None,
            _ => {}
        }
    }

    /// Corrupts a node's input; false if it is dropped.
    pub fn spoil_input(self, input: &mut Input, core: Option<&Core<Disk>>) -> bool {
        match (self, input) {
            (_, Input::Raft { message, epoch, .. }) => {
                if let Some(core) = core {
                    self.spoil_message(message, core.term(), core.last());
                    *epoch = if self == Self::IgnoreEpoch { core.epoch().number } else { *epoch };
                }
            }
            (Self::NeverReturn, Input::Propose { kind, .. }) => {
                if let Kind::PutConfig(put) = &mut **kind {
                    put.confirm_within_ms = put.confirm_within_ms.map(|_| CONFIRM_WITHIN_MAX_MS);
                }
            }
            (Self::KeepLeading, Input::LeadershipRequest { .. })
            | (Self::IgnoreEpoch, Input::Adopt { .. }) => {
                return false;
            }
            (Self::SkipEvents, Input::Events(events)) if events.len() > 1 => drop(events.remove(0)),
            _ => {}
        }
        true
    }

    /// Corrupts the effects of a turn. `sent`: this process's proposals that were sent once.
    pub fn spoil_effects(self, effects: &mut Effects, sent: &mut BTreeSet<u64>, core: Option<&Core<Disk>>) {
        for outgoing in &mut effects.frames {
            let Frame::Propose(bytes) = &mut outgoing.frame else { continue };
            let Ok(command) = Command::decode(bytes) else { continue };
            let Some(Origin { node, sequence }) = command.origin else { continue };
            if !sent.insert(sequence) && self == Self::ForgetRepeats {
                let origin = Some(Origin { node, sequence: sequence | REPEAT });
                *bytes = Command { origin, ..command }.encode();
            }
        }
        for answer in &mut effects.answers {
            let Err(ProposeError::Timeout { undecided, .. } | ProposeError::NoQuorum { undecided, .. }) =
                &mut answer.result
            else {
                continue;
            };
            match (self, core) {
                (Self::DenyTooEarly, _) => *undecided = false,
                (Self::AnswerGivenUp, Some(core)) if matches!(answer.to, Requester::Change(_)) => {
                    let (version, index) = (core.state().version(), core.state().index());
                    answer.result = Ok(Committed { version, index });
                }
                _ => {}
            }
        }
    }

    /// Corrupts a message before its receiver sees it. `term` and `last` are the receiver's.
    fn spoil_message(self, message: &mut Message, term: u64, last: u64) {
        let kind = message.get_msg_type();
        match self {
            Self::IgnoreTerm if message.term > term => message.term = term,
            Self::GrantEveryVote if kind == MessageType::MsgRequestVoteResponse => message.reject = false,
            Self::AckRefused if kind == MessageType::MsgAppendResponse && message.reject => {
                message.reject = false;
                message.index = last.min(message.index);
            }
            Self::CommitAll if kind == MessageType::MsgHeartbeat => message.commit = last,
            Self::AlterEntry if kind == MessageType::MsgAppend && message.to == 2 => {
                for entry in message.entries.iter_mut().filter(|entry| entry.index % 16 == 0) {
                    entry.data.clear();
                }
            }
            _ => {}
        }
    }
}
