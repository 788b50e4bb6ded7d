//! Virtual addresses: which node holds each, and how it moves.
//!
//! Settings go in, and [`VipView`]s come out. The folders follow an address from the wire to the kernel. Each imports
//! only those before it, and all but the last are pure.
//!
//! | folder | job |
//! |---|---|
//! | [`watch`] | validates each advertisement, and notices second holders, replays and junk |
//! | [`election`] | runs the state machine of RFC 9568 section 6.4, or that of CARP |
//! | [`holder`] | follows the election: adds, announces and removes the addresses of one virtual router |
//! | [`sync_group`] | gives several virtual routers one role |
//! | [`ranking`] | compares the faults of the nodes |
//! | [`peers`] | defines the messages between the nodes, and keeps each peer's last status |
//! | `shared` | defines the inputs and orders of the core, and the state that its parts share |
//! | [`moves`] | keeps the connections of an address that moves |
//! | `router` | connects the parts of one virtual router, and executes the holder's actions in order |
//! | [`core`] | connects all virtual routers of the node, and plans their moves |
//! | [`driver`] | owns the sockets, the clock and the kernel, and executes the orders of the core |
//!
//! Without the links between the nodes, the election decides alone. ARCHITECTURE.md follows a failover and a
//! switchover through these folders.

mod assignment;
pub mod core;
pub mod driver;
pub mod election;
pub mod holder;
pub mod moves;
pub mod peers;
pub mod ranking;
mod role;
mod router;
mod shared;
pub mod stamps;
pub mod sync_group;
mod takeover;
mod view;
pub mod watch;

pub use assignment::{Assignment, Delivery};
pub use role::Role;
pub use takeover::{Blocker, Conflict, Shortfall, TakeoverView};
pub use view::{ForwardingView, MovedView, PeerTerms, VipView};
pub use watch::view::{AnomalyView, ClaimantView, WireView};
