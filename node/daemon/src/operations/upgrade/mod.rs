//! `cygnet upgrade`: replaces the running program without losing a connection.
//!
//! The old process starts the new program, and hands over in steps:
//!
//! 1. The new process gets the configuration, and checks whether it could run it.
//! 2. It gets the listening sockets with their queues, and then the replicated log, which the old process closes.
//! 3. Its elections start as active for the addresses that the old process holds. Both advertise for a moment. Until
//!    the new process reports that it holds them, any failure leaves everything as it was.
//! 4. The old process keeps only its connections, until they end. The new one tracks all old processes
//!    (`old_processes`), lists and ends their connections (`query`), and sends them the state of the
//!    servers (`admissions`). After a crash, the next process finds them again (`adoption`); until then they are on
//!    their own (`orphan`).
//!
//! `predecessor` and `successor` are the two sides. Each has a pure state machine (`*_machine`); `message` is their
//! protocol.

mod adoption;
mod binary;
mod flows;
mod moves;
mod orphan;
pub(crate) mod predecessor;
mod retire;
pub mod routes;
pub(crate) mod settle;
mod state;
pub(crate) mod sticky;
mod successor;

use std::sync::Arc;

use crate::features::certificates::expiry::ExpiryMonitor;
use crate::operations::configuration::cluster_file::ClusterFile;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::Features;
use crate::types::facts::FactSource;

pub(crate) use adoption::adopt;
pub(crate) use predecessor::upgrade;
pub(crate) use retire::Retirement;
pub(crate) use settle::{Settled, settle};
pub(crate) use state::{Started, UpgradeState};
pub(crate) use successor::{Inheritance, Succession, spawn_second_stage};

/// The parts of a node whose state one process hands to the next.
pub(crate) struct Upgrader {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) features: Features,
    pub(crate) status: Arc<dyn FactSource>,
    pub(crate) state: Arc<UpgradeState>,
    pub(crate) cluster_file: Arc<ClusterFile>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
}

impl Upgrader {
    /// Publishes the node's report at once, so that the links send it before they close.
    pub(crate) fn publish_last_report(&self) {
        self.node.log.publish_report(self.status.report().encode());
    }
}
