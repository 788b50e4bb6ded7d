//! Gets the index that a read must wait for from the leader, through Raft's ReadIndex.

use raft::ReadState;
use raft::eraftpb::{Message, MessageType};

use super::{Core, LogStore, ReadPoint};

/// Length of a request's context: the node ID and the request number.
const READ_CONTEXT_LEN: usize = 16;

impl<S: LogStore> Core<S> {
    /// Requests the current commit index. The response comes in a later [`super::Output`]. Without a leader that has
    /// committed in its term the request is lost, and must be repeated.
    pub fn request_read_index(&mut self, number: u64) {
        let mut question = self.settings.id.to_be_bytes().to_vec();
        question.extend(number.to_be_bytes());
        self.node.read_index(question);
    }

    /// Picks the responses to this node's requests.
    pub(super) fn read_points(&self, answers: Vec<ReadState>) -> impl Iterator<Item = ReadPoint> {
        let own = self.settings.id.to_be_bytes();
        answers.into_iter().filter_map(move |ReadState { index, request_ctx }| {
            let (asker, number) = request_ctx.split_at_checked(own.len())?;
            let number = u64::from_be_bytes(number.try_into().ok()?);
            (asker == own).then_some(ReadPoint { number, index })
        })
    }

    /// A read request for a former leader is dropped, because raft would forward it in another node's name.
    pub(super) fn may_serve_read(&self, kind: MessageType) -> bool {
        kind != MessageType::MsgReadIndex || self.is_leader()
    }
}

/// Whether a message carries exactly one ReadIndex request or response. Raft takes its first entry unchecked.
pub(in crate::consensus) fn has_read_context(message: &Message) -> bool {
    matches!(&message.entries[..], [question] if question.data.len() == READ_CONTEXT_LEN)
}
