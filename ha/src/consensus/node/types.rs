//! What goes into a node and what comes out of it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use raft::eraftpb::Message;

use crate::consensus::core::AppliedEntry;
use crate::consensus::frame::Frame;
use crate::consensus::handle::{Committed, ProposeError};
use crate::consensus::rotation::{FOLLOWER_WAITS, Times};
use crate::consensus::soft::SOFT_MAX;
use crate::consensus::store::Epoch;
use crate::events::{Event, Severity};
use crate::state::command::BATCH_FACTS_MAX;
use crate::state::{ClientFact, Kind, MemberRecord, Members};

/// What a node has to know of itself.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    /// Its number.
    pub(crate) id: u64,
    /// The members as its file lists them.
    pub(crate) listed: Vec<MemberRecord>,
    /// Its state directory, as messages name it.
    pub(crate) directory: String,
    /// The number before that of its first change. It must be drawn anew in each life of the process: a number that the log has
    /// seen would be answered with the result of then.
    pub(crate) first_sequence: u64,
    /// The life of its events: see [`crate::events::EventLog::life`].
    pub(crate) life: u64,
    /// Client facts that wait at most.
    pub(crate) facts_max: usize,
    /// Client facts in one entry at most.
    pub(crate) batch_facts: usize,
    /// How long the keys of session tickets live.
    pub(crate) ticket_times: Times,
    /// So much longer a node that does not lead waits before it makes one.
    pub(crate) follower_waits: Duration,
}

impl NodeSettings {
    /// With the usual limits.
    pub(crate) fn new(id: u64, listed: Vec<MemberRecord>, first_sequence: u64, life: u64) -> Self {
        Self {
            id,
            listed,
            directory: String::new(),
            first_sequence,
            life,
            facts_max: SOFT_MAX,
            batch_facts: BATCH_FACTS_MAX,
            ticket_times: Times::default(),
            follower_waits: FOLLOWER_WAITS,
        }
    }
}

/// What a node sees around it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Surroundings {
    /// The wall clock, ms since 1970.
    pub(crate) unix_ms: u64,
    /// What this node says that it understands.
    pub(crate) level: u32,
    /// Where it listens.
    pub(crate) listens_on: Vec<SocketAddr>,
    /// A service here ends TLS.
    pub(crate) wants_tickets: bool,
    /// The other nodes.
    pub(crate) peers: BTreeMap<u64, Peer>,
}

impl Surroundings {
    /// Voters that can be reached and take part, node `own` included, and how many make a quorum. A node whose log contradicts the
    /// leader's acknowledges nothing.
    pub(crate) fn quorum(
        &self,
        own: u64,
        voters: &[u64],
        contradicting: impl Iterator<Item = u64>,
    ) -> (usize, usize) {
        // Before the log is read, and on a node that has none yet, all members are taken for voters.
        let all: Vec<u64> = self.peers.keys().copied().chain([own]).collect();
        let voters = if voters.is_empty() { &all } else { voters };
        let speaks = |id: &&u64| **id == own || self.peers.get(id).is_some_and(|peer| peer.has_voice);
        let silent: Vec<u64> = contradicting.collect();
        (voters.iter().filter(speaks).filter(|id| !silent.contains(id)).count(), voters.len() / 2 + 1)
    }

    /// The lowest feature level that any member has announced; what a member that was never heard knows is unknown: it
    /// may be one from before levels.
    pub(crate) fn common_level(&self) -> u32 {
        self.peers.values().map(|peer| peer.level.max(1)).fold(self.level, u32::min)
    }
}

/// Another node, as the connections know it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) name: String,
    /// It can be reached and takes part in the agreement.
    pub(crate) has_voice: bool,
    /// Its feature level; 0 until it has said hello.
    pub(crate) level: u32,
    /// Where it listens, by its own word; empty if it has not said so.
    pub(crate) listens_on: Vec<SocketAddr>,
}

/// What a node is told. `R` is whoever waits for an answer.
#[derive(Clone, Debug)]
pub(crate) enum Input<R> {
    Raft {
        from: u64,
        message: Box<Message>,
        /// The epoch of the connection that it came over.
        epoch: u64,
    },
    Connected {
        peer: u64,
        last: u64,
    },
    SnapshotSent {
        peer: u64,
        sent: bool,
    },
    Unreachable {
        peer: u64,
    },
    /// Another node asks us, as the leader, to propose.
    Forwarded {
        from: u64,
        command: Vec<u8>,
        soft: bool,
    },
    /// The leader did not take a proposal of ours.
    NotProposed {
        sequence: u64,
    },
    /// This node's operator wants a change.
    Propose {
        kind: Box<Kind>,
        reply: R,
    },
    /// He wants to know up to where this node knows everything.
    Read {
        reply: R,
    },
    /// He makes this node the only voter.
    Recover {
        reply: R,
    },
    Transfer {
        to: u64,
    },
    /// This node holds the address, or does not any more.
    Active(bool),
    /// That node does, and asks to lead.
    LeadWish {
        from: u64,
    },
    /// Another node lives in a later epoch.
    Adopt {
        from: u64,
        epoch: Epoch,
    },
    /// The cluster has removed this node.
    Removed,
    /// The workers have seen clients; `dropped` more did not fit into their queue.
    Clients {
        facts: Vec<ClientFact>,
        dropped: u64,
    },
    /// What happened on this node since [`Effects::events_after`].
    Events(Vec<Event>),
    /// The answer to [`Effects::seal_after`].
    TicketKey {
        after: u64,
        sealed: Vec<u8>,
    },
    /// The last turn took so long, most likely because of the disk.
    Busy(Duration),
}

impl<R> Input<R> {
    /// What a frame of node `from` says, which came over a connection of this epoch. The frame, if it is not for the raft thread.
    pub(crate) fn of(from: u64, epoch: u64, frame: Frame) -> Result<Self, Frame> {
        Ok(match frame {
            Frame::Raft(message) | Frame::Snapshot(message) => Self::Raft { from, message, epoch },
            Frame::Propose(command) => Self::Forwarded { from, command, soft: false },
            Frame::Soft(command) => Self::Forwarded { from, command, soft: true },
            Frame::NotProposed { sequence } => Self::NotProposed { sequence },
            Frame::Transfer { to } => Self::Transfer { to },
            Frame::Lead => Self::LeadWish { from },
            other => return Err(other),
        })
    }
}

/// A frame for another node.
#[derive(Debug)]
pub(crate) struct Outgoing<R> {
    pub(crate) to: u64,
    pub(crate) frame: Frame,
    /// The node is told this if the frame cannot be queued.
    pub(crate) if_lost: Option<Input<R>>,
}

/// The response to a waiting request: the version of the configuration, and the awaited entry.
#[derive(Debug)]
pub(crate) struct Response<R> {
    pub(crate) to: R,
    pub(crate) result: Result<Committed, ProposeError>,
}

/// An event for operators.
#[derive(Debug)]
pub(crate) struct Notification {
    pub(crate) severity: Severity,
    pub(crate) subject: &'static str,
    pub(crate) what: String,
    pub(crate) why: String,
    pub(crate) given_up: Option<GivenUp>,
}

/// A configuration that the cluster did not agree on. It is kept in a file.
#[derive(Debug)]
pub(crate) struct GivenUp {
    pub(crate) text: String,
    /// The words between the reason of the event and the name of the file.
    pub(crate) kept_in: &'static str,
}

/// What is to be done, in this order.
#[derive(Debug)]
pub(crate) struct Effects<R> {
    /// The node lives in this epoch from now on.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) frames: Vec<Outgoing<R>>,
    /// The state was replaced as a whole, before `applied`.
    pub(crate) restored: bool,
    /// In the order of the log.
    pub(crate) applied: Vec<AppliedEntry>,
    /// The members are others.
    pub(crate) members: Option<Members>,
    pub(crate) events: Vec<Notification>,
    pub(crate) answers: Vec<Response<R>>,
    /// The node wants to know what happened here after the event with this number.
    pub(crate) events_after: Option<u64>,
    /// It wants a new, sealed key for session tickets: the one after this.
    pub(crate) seal_after: Option<u64>,
    /// The turn is not over.
    pub(crate) again: bool,
}

impl<R> Default for Effects<R> {
    fn default() -> Self {
        Self {
            epoch: None,
            frames: Vec::new(),
            restored: false,
            applied: Vec::new(),
            members: None,
            events: Vec::new(),
            answers: Vec::new(),
            events_after: None,
            seal_after: None,
            again: false,
        }
    }
}
