//! The driver of the virtual addresses: one thread with its own runtime, which owns the sockets and the clock. It feeds
//! the core ([`super::core`]), executes its orders, and decides nothing.
//!
//! ```text
//!   capture (one task an interface) --> bounded queue --+
//!   monitor (kernel's thread) -------> one at a time ---+--> loop: watcher -> core -> orders
//!   handle (settings, ready, stop) --> newest wins -----+        timers       ^            |
//!   the kernel's results -------------------------------+                     +-- results -+--> sockets, kernel, guard
//! ```
//!
//! Received adverts are handled before timers: a thread that the scheduler has delayed must not take an address over
//! while its holder's adverts lie unread in the socket.
//!
//! `run` has the loop, whose timers `pacing` schedules. It passes each order to one of these parts:
//!
//! | part | job |
//! |---|---|
//! | `interfaces` | receives frames, and reports the state of each interface |
//! | `adverts` | sends adverts, and gratuitous ARP |
//! | `addresses` | adds and removes addresses, on the interface or on a link of `virtual_macs` |
//! | `routing` | keeps the routes that the addresses need |
//! | `steering`, `lists` | change the rules of a move, and list its connections |
//! | `spreading` | changes the rules of spread addresses |
//! | `peer_link` | sends messages to the peers, and receives their death notices |
//! | `guardian`, `resignation` | instruct the guard, which cleans up after a crash |
//! | `rehearsal` | finds out whether the kernel would refuse a takeover |
//! | `publisher` | publishes the views |
//!
//! A request to the kernel may block, so none runs on this thread (`kernel`).

mod addresses;
mod advertised;
mod adverts;
mod channels;
mod conflicts;
mod connections;
mod context;
mod guardian;
mod handle;
mod interfaces;
mod kernel;
mod kernel_state;
mod leftovers;
mod lists;
mod monitor;
mod new_addresses;
mod other_links;
mod pacing;
mod paths;
mod peer_link;
mod port;
pub mod preview;
mod publisher;
mod rehearsal;
mod resignation;
mod route_plan;
mod routing;
mod run;
mod spread_location;
mod spreading;
mod steering;
mod support;
mod virtual_macs;

pub use channels::DriverSettings;
pub use connections::{Connections, UdpFlow, UdpFlows, UnlistedConnections};
pub use context::Cluster;
pub use handle::VipHandle;
pub use new_addresses::find_conflicts;
pub use peer_link::SendMessage;
pub use support::supported;

pub use super::core::{
    MoveReply, MoveRequest, Moved, NotMoved, NotMovedCause, RemainingConnections, SavedMove, UdpTraffic,
    extra_move_time,
};
