//! Whether a server is usable by the results of real traffic: one state machine for all data paths.
//!
//! ```text
//!          a failure             failures that span a restart
//!   Good ------------> Failing -------------------------------> Out
//!    ^                    |                                     | ^
//!    | a response,        |  a sign of recovery, or the end     | | a failure
//!    | or passed checks   |  of `blacklist`                     v |
//!    +--- any state       +---------------------------------> OnTrial
//! ```
//!
//! Workers, the kernel's samplers, checks and the other nodes only report [`Evidence`]. `policy.rs` is the pure machine,
//! and `cell.rs` its only writer. [`crate::balance`] derives which clients stay, and [`Pool`](crate::health::Pool) combines
//! the state with checks, roles and drains. Pen's rules have no states, only a timer (`fixed.rs`).

mod cell;
mod evidence;
mod fixed;
mod policy;
mod rules;

pub use cell::{Availability, Change, RESOLUTION};
pub use evidence::{Evidence, ServerFailure};
pub use fixed::FixedBlacklist;
pub use policy::{Outage, State, Trial};
pub use rules::{RESPONSE_TIMEOUT, Rules};
