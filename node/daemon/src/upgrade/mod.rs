//! `cygnet upgrade`: replaces the running program by a new one.
//!
//! The running process starts the new program next to itself and hands over to it in steps. First the new one
//! only gets what it needs to check whether it can take over (`giver.rs` and `taker.rs` are the state
//! machines, `message.rs` has the messages). Then it gets the listening sockets with their queues, then the
//! log, and at last the addresses, which stay in place while both processes advertise. Until the new one
//! reports that it holds them, any failure leaves everything as it was. The old process keeps running without
//! all of that until its connections have ended.
//!
//! `give.rs` drives the old process, and `retire.rs` what is left of it afterwards; `succeed.rs` and
//! `settle.rs` drive the new one. The new one keeps track of all old processes (`old.rs`), and lists and ends
//! their connections through `query.rs`.

mod binary;
mod channel;
mod give;
mod giver;
pub mod message;
mod old;
mod query;
mod retire;
pub mod routes;
pub(crate) mod settle;
mod state;
mod succeed;
mod taker;
pub mod types;

use std::sync::Arc;

use crate::context::{NodeContext, Traffic};
use crate::health::Monitor;

pub(crate) use give::upgrade;
pub(crate) use old::{Missing, OldProcesses};
pub(crate) use retire::Retirement;
pub(crate) use settle::{Settled, settle};
pub(crate) use state::{Started, UpgradeState};
pub(crate) use succeed::{Inheritance, Succession, beside};

/// The parts of a node whose state one process hands to the next.
pub(crate) struct Upgrader {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) state: Arc<UpgradeState>,
}
