//! The inputs and effects of a node.

#![allow(missing_docs, reason = "the names of most fields say it all")]

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::events::{Event, Severity};
use raft::eraftpb::{Message, MessageType};

use crate::consensus::core::AppliedEntry;
use crate::consensus::frame::Frame;
use crate::consensus::handle::{Committed, ProposeError};
use crate::consensus::rotation::{FOLLOWER_DELAY, Times};
use crate::consensus::soft::SOFT_MAX;
use crate::consensus::store::Epoch;
use crate::state::command::BATCH_RECORDS_MAX;
use crate::state::{ClientExpiry, ClientRecord, Kind, MemberRecord, Members};

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The node ID.
    pub id: u64,
    /// The members as its file lists them.
    pub listed: Vec<MemberRecord>,
    /// An earlier process has learnt that the cluster has removed this node.
    pub is_removed: bool,
    /// The state directory, for messages.
    pub directory: String,
    /// The sequence number before that of the first change. It must be random for each process: a number that the log
    /// has seen would return the old result.
    pub first_sequence: u64,
    /// Identifies this process's events: see [`cygnet_base::events::EventLog::life`].
    pub life: u64,
    /// Maximum queued client records.
    pub records_max: usize,
    /// Maximum client records in one entry.
    pub batch_records: usize,
    /// How long the keys of session tickets live.
    pub ticket_times: Times,
    /// The extra delay before a follower generates a ticket key.
    pub follower_delay: Duration,
}

impl NodeSettings {
    /// With the usual limits.
    pub fn new(id: u64, listed: Vec<MemberRecord>, first_sequence: u64, life: u64) -> Self {
        Self {
            id,
            listed,
            is_removed: false,
            directory: String::new(),
            first_sequence,
            life,
            records_max: SOFT_MAX,
            batch_records: BATCH_RECORDS_MAX,
            ticket_times: Times::default(),
            follower_delay: FOLLOWER_DELAY,
        }
    }
}

/// The state of the rest of the node that consensus depends on.
#[derive(Clone, Debug, Default)]
pub struct NodeContext {
    /// The wall clock, ms since 1970.
    pub unix_ms: u64,
    /// The release that this node announces.
    pub release: u32,
    /// This node's listening addresses.
    pub listens_on: Vec<SocketAddr>,
    /// The real addresses of this machine. Until they are set, the node proposes no profile.
    pub host_addresses: Option<Vec<IpAddr>>,
    /// A service on this node terminates TLS.
    pub wants_tickets: bool,
    /// The other nodes.
    pub peers: BTreeMap<u64, Peer>,
}

impl NodeContext {
    /// Voters that can be reached and take part, node `own` included, and how many make a quorum. A node whose log contradicts the
    /// leader's acknowledges nothing.
    pub fn quorum(
        &self,
        own: u64,
        voters: &[u64],
        contradicting: impl Iterator<Item = u64>,
    ) -> (usize, usize) {
        // Before the log is read, and on a node that has none yet, all members are taken for voters.
        let all: Vec<u64> = self.peers.keys().copied().chain([own]).collect();
        let voters = if voters.is_empty() { &all } else { voters };
        let speaks = |id: &&u64| **id == own || self.peers.get(id).is_some_and(|peer| peer.takes_part);
        let silent: Vec<u64> = contradicting.collect();
        (voters.iter().filter(speaks).filter(|id| !silent.contains(id)).count(), voters.len() / 2 + 1)
    }
}

/// Another node, as the connections know it.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    pub name: String,
    /// The peer is reachable and takes part in consensus.
    pub takes_part: bool,
    /// The listening addresses that the peer has announced, if any.
    pub listens_on: Vec<SocketAddr>,
}

/// An input for a node. `R` is the reply channel of a request.
#[derive(Clone, Debug)]
pub enum Input<R> {
    Raft {
        from: u64,
        message: Box<Message>,
        /// The epoch of the connection that carried the message.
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
    /// A peer has forwarded a proposal to this leader.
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
    /// An operator requests a linearizable read.
    Read {
        reply: R,
    },
    /// An operator makes this node the only voter.
    Recover {
        reply: R,
    },
    Transfer {
        to: u64,
    },
    /// This node holds the address, or does not any more.
    Active(bool),
    /// A peer holds the address, and requests leadership.
    LeadershipRequest {
        from: u64,
    },
    /// A peer is in a later epoch.
    Adopt {
        from: u64,
        epoch: Epoch,
    },
    /// The cluster has removed this node.
    Removed,
    /// The workers have seen clients; `dropped` more did not fit into their queue.
    Clients {
        records: Vec<ClientRecord>,
        dropped: u64,
    },
    /// These sticky clients are to be removed.
    ExpireClients(ClientExpiry),
    /// This node has recorded an event since the last [`Input::Events`].
    NewEvents,
    /// This node's events since [`Effects::events_after`].
    Events(Vec<Event>),
    /// The new key requested by [`Effects::generate_key_after`].
    TicketKey {
        after: u64,
        encrypted: Vec<u8>,
    },
    /// The last turn took this long, most likely because of the disk.
    Busy(Duration),
}

impl<R> Input<R> {
    /// False for the inputs that a driver also sends when nothing happens.
    pub(super) fn is_work(&self) -> bool {
        match self {
            Self::Active(_) | Self::Busy(_) => false,
            Self::Events(events) => !events.is_empty(),
            Self::Raft { message, .. } => {
                let heartbeats = [MessageType::MsgHeartbeat as i32, MessageType::MsgHeartbeatResponse as i32];
                // One with a context confirms a read.
                !heartbeats.contains(&message.msg_type) || !message.context.is_empty()
            }
            _ => true,
        }
    }

    /// Converts a frame from node `from`, received in this epoch. Returns the frame if it is not for the raft thread.
    pub fn of(from: u64, epoch: u64, frame: Frame) -> Result<Self, Frame> {
        Ok(match frame {
            Frame::Raft(message) | Frame::Snapshot(message) => Self::Raft { from, message, epoch },
            Frame::Propose(command) => Self::Forwarded { from, command, soft: false },
            Frame::Soft(command) => Self::Forwarded { from, command, soft: true },
            Frame::NotProposed { sequence } => Self::NotProposed { sequence },
            Frame::Transfer { to } => Self::Transfer { to },
            Frame::Lead => Self::LeadershipRequest { from },
            other => return Err(other),
        })
    }
}

/// A frame for another node.
#[derive(Debug)]
pub struct Outgoing<R> {
    pub to: u64,
    pub frame: Frame,
    /// The input to feed back if the frame cannot be queued.
    pub if_lost: Option<Input<R>>,
}

/// The response to a waiting request: the version of the configuration, and the awaited entry.
#[derive(Debug)]
pub struct Response<R> {
    pub to: R,
    pub result: Result<Committed, ProposeError>,
}

/// An event for operators.
#[derive(Debug)]
pub struct Notification {
    pub severity: Severity,
    pub subject: &'static str,
    pub what: String,
    pub why: String,
    pub given_up: Option<DiscardedConfig>,
}

/// A configuration that the cluster did not agree on. It is kept in a file.
#[derive(Debug)]
pub struct DiscardedConfig {
    pub text: String,
    /// The text between the event's reason and the name of the file.
    pub kept_in: &'static str,
}

/// The work for the driver, in this order.
#[derive(Debug)]
pub struct Effects<R> {
    /// The node's new epoch.
    pub epoch: Option<Epoch>,
    pub frames: Vec<Outgoing<R>>,
    /// The state was replaced as a whole, before `applied`.
    pub restored: bool,
    /// The state is from an incomplete log, and may be long outdated: it must not run. `restored` follows when the log is
    /// complete.
    pub is_partial: bool,
    /// The applied entries, in the order of the log.
    pub applied: Vec<AppliedEntry>,
    /// The new members, if they have changed.
    pub members: Option<Members>,
    /// The current members are to be stored for the next start.
    pub stores_members: bool,
    pub events: Vec<Notification>,
    pub answers: Vec<Response<R>>,
    /// Requests this node's events after this sequence number.
    pub events_after: Option<u64>,
    /// Requests a new, encrypted ticket key to follow the one with this number.
    pub generate_key_after: Option<u64>,
    /// The turn is not over.
    pub again: bool,
}

impl<R> Default for Effects<R> {
    fn default() -> Self {
        Self {
            epoch: None,
            frames: Vec::new(),
            restored: false,
            is_partial: false,
            applied: Vec::new(),
            members: None,
            stores_members: false,
            events: Vec::new(),
            answers: Vec::new(),
            events_after: None,
            generate_key_after: None,
            again: false,
        }
    }
}
