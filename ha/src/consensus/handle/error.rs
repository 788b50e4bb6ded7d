//! The errors of proposals and of the start, each with a remedy.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cygnet_netlink::sockets::occupant::explain;

use crate::consensus::core::CoreError;
use crate::consensus::store::StoreError;
use crate::consensus::tickets::OwnKeys;
use crate::state::{CommandError, Refusal};

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Too few nodes can be reached.
    #[error(
        "no quorum: {reachable} of {needed} needed nodes can be reached (missing: {}); start the missing node, \
         or restart it if it runs; if it will not come back, run `cygnet cluster recover` here; a third node as witness lets changes \
         go on when one fails; traffic needs no quorum{}",
        missing.join(", "),
        undecided_text(*undecided)
    )]
    NoQuorum {
        /// Nodes that can be reached, this one included.
        reachable: usize,
        /// The size of a quorum.
        needed: usize,
        /// The names of the unreachable nodes.
        missing: Vec<String>,
        /// The change may be in a log, and may still be committed when the quorum returns.
        undecided: bool,
    },
    /// The state has refused the command, as it does on every node.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The command exceeds a limit.
    #[error(transparent)]
    Invalid(#[from] CommandError),
    /// The change or read timed out, although a quorum is reachable.
    #[error("not agreed within {} s; look at the status of the nodes and try again{}", seconds.as_secs(),
        undecided_text(*undecided))]
    Timeout {
        /// The timeout.
        seconds: Duration,
        /// The change may still be made.
        undecided: bool,
    },
    /// Too many changes wait.
    #[error("too many changes wait on this node; try again")]
    Busy,
    /// Tokens need an authority.
    #[error(
        "the links of this cluster are not encrypted, so no node can join by a token; add the node to the list \
             of members in all node files, or begin the cluster with `cygnet cluster init`"
    )]
    Insecure,
    /// Certificates are encrypted with the authority's key, which a cluster with plain links lacks.
    #[error(
        "the links of this cluster are not encrypted, so its nodes share no secret that a private key could be sealed \
             with; keep the files on each node, or begin the cluster with `cygnet cluster init`"
    )]
    NoSecret,
    /// This node has no key of the authority.
    #[error(
        "this node has no key of the cluster's authority (a witness never has); ask another node with traffic"
    )]
    Locked,
    /// The nodes do not share the keys of session tickets.
    #[error("each node seals session tickets with a key of its own: {0}; see `cygnet status`")]
    OwnTicketKeys(OwnKeys),
    /// The remaining members would have no quorum.
    #[error(
        "without it only {reachable} of {needed} needed voters could be reached; bring the others back first, or \
             add --force"
    )]
    WouldLoseQuorum {
        /// Voters that can be reached, without the one that leaves.
        reachable: usize,
        /// The size of a quorum.
        needed: usize,
    },
    /// The learner is too far behind: as a voter it would delay or block commits.
    #[error("it is {behind} entries behind; wait until it has caught up")]
    NotCaughtUp {
        /// The number of entries that it lacks.
        behind: u64,
    },
    /// The leader did not see the learner catch up in time.
    #[error(
        "it did not become a voter within {} s: it must run and have all that is agreed on first; see `cygnet cluster \
             members` on the node that leads", seconds.as_secs()
    )]
    NotFollowing {
        /// The timeout.
        seconds: Duration,
    },
    /// A recovery would throw away what need not be lost.
    #[error("there is a quorum, and nothing to recover; remove a lost node with `cygnet cluster remove`")]
    NothingToRecover,
    /// A recovery would make a part of the log the whole.
    #[error(
        "this node has no complete log to recover from; run `cygnet cluster recover` on a node that has one"
    )]
    IncompleteLog,
    /// This node has left consensus.
    #[error("this node takes no part in the cluster any more: {0}")]
    Stopped(String),
}

fn undecided_text(undecided: bool) -> &'static str {
    if undecided { "; this change may still be made when the nodes agree again" } else { "" }
}

/// Why a node cannot take part.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict themselves.
    #[error("cluster settings: {0}")]
    Settings(String),
    /// The log is damaged or unreadable.
    #[error(
        "{0}; while the other nodes are up and agree, stop this node, move the file away and start it again: it \
         fetches everything from them"
    )]
    Damaged(StoreError),
    /// The log is good, and this program is too old for it.
    #[error(transparent)]
    TooNew(StoreError),
    /// Another process has the log open.
    #[error(
        "{0}; another Cygnet with this `state_dir` still runs or is still stopping, so wait for it or stop it"
    )]
    InUse(StoreError),
    /// The log cannot be opened.
    #[error("{0}; check the state directory, its owner and the space on the disk")]
    Store(StoreError),
    /// The log is another node's.
    #[error("{0}; check `state_dir`, the name of the cluster and the ids of the members")]
    Foreign(StoreError),
    /// The members are not those of the log.
    #[error(
        "{}: {error}; restore the list of members: once the nodes have agreed, members come and go by \
         `cygnet cluster`, not by the list", file.display()
    )]
    Members {
        /// The state directory.
        file: PathBuf,
        /// The two lists of members.
        error: CoreError,
    },
    /// Raft refuses to start.
    #[error("{}: {error}", file.display())]
    Core {
        /// The state directory.
        file: PathBuf,
        /// The cause.
        error: CoreError,
    },
    /// The node's own address cannot be listened on.
    #[error("cannot listen for the other nodes on {address}: {}", explain(error, *address, false))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        error: std::io::Error,
    },
    /// The thread could not be made, or there is no runtime.
    #[error("cannot start the raft thread: {0}")]
    Thread(String),
}
