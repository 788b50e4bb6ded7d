//! How the nodes agree: the Raft log, its store, and the transport between nodes.
//!
//! ```text
//!   Handle ──inbox──> raft thread (driver) ──> core (pure) ──> store (redb)
//!                        │  ▲                     └──> state ──> Applied
//!                     outbox │ inbox
//!                        ▼  │
//!                      transport (tokio) <──TCP──> other nodes
//! ```
//! Every queue is bounded. The core knows neither clock nor socket. When it fails, the node leaves consensus, and
//! traffic goes on.
//!
//! - `store` writes each round in one transaction before anything is acknowledged. `reads` serves linearizable reads.
//! - A node joins once, by a token, as a learner; the leader promotes it. A node without a log may be a voter that has lost it,
//!   so it does not vote before it has caught up. In a pair it may, because nothing was committed without the other node.
//! - Raft needs disks that forget nothing. `core::lineage` detects a log that was restored from a backup.
//! - A recovery makes the survivor the only voter of a new epoch. Nodes of different epochs exchange no Raft messages; the one
//!   that is behind keeps its state until the survivor's snapshot replaces it.
//! - Links are TLS with certificates of the cluster's authority. Both sides check them after the handshake, so that
//!   they can name the reason of a refusal; nothing is sent or trusted before that.
//! - Ticket keys and certificates are encrypted in the log (`encryption`). A ticket key is announced long before it is
//!   used, so that every node can decrypt every ticket (`rotation`).
//! - Each node counts down a configuration on trial by its own clock (`countdown`). The leader then proposes the return, which
//!   names the version, so that a second proposal does nothing.

mod acme;
pub mod backup;
mod certificates;
mod check;
mod clock;
pub mod core;
pub(crate) mod countdown;
pub mod credentials;
mod driver;
mod encryption;
mod files;
pub mod frame;
mod handle;
pub mod join;
mod keeper;
pub mod limits;
mod link;
mod logger;
pub mod node;
pub mod outbox;
mod outgoing;
mod paths;
mod proposals;
pub(crate) mod reads;
mod releases;
mod removal;
pub(crate) mod rotation;
mod shared;
pub mod soft;
mod status;
pub mod store;
mod succession;
mod tickets;
pub mod token;
mod transport;

pub use self::core::{Begin, Core, CoreSettings, RaftRole};
pub use countdown::Confirmation;
pub use handle::{Applied, Committed, Handle, ProposeError, RecoveryOutlook, StartError};
pub use link::Security;
pub use rotation::Times as TicketTimes;
pub use shared::{Member, Preflight, Settings};
pub use soft::SoftFigures;
pub use status::{Contradiction, CoreView, Inactive, MemberStatus, OneWay, Status, Unusable};
pub use tickets::{OwnKeys, TicketKeyAge, TicketStatus};
