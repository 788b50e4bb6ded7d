//! The state that the parts of the driver share. Each part keeps its other state to itself.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use cygnet_base::events::EventLog;
use cygnet_base::time::Time;
use cygnet_base::vip::PeerNode;
use cygnet_netlink::network::kernel::Snapshot;
use tokio::sync::watch;

use super::guardian::Guardian;
use super::interfaces::Interfaces;
use super::kernel::KernelClient;
use super::monitor::Monitor;
use crate::vip::core::VipCore;
use crate::vip::shared::RouterId;

/// The parts read the core, but feed it nothing: they return their inputs to [`super::run::Driver`].
pub(super) struct Context {
    pub(super) core: VipCore,
    pub(super) interfaces: Interfaces,
    pub(super) monitor: Monitor,
    pub(super) kernel: KernelClient,
    pub(super) guardian: Guardian,
    pub(super) events: EventLog,
    pub(super) cluster: watch::Receiver<Option<Arc<Cluster>>>,
    /// When the clock of the core was zero.
    pub(super) origin: Instant,
}

impl Context {
    pub(super) fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    /// The newest list of the members.
    pub(super) fn cluster(&self) -> Option<Arc<Cluster>> {
        self.cluster.borrow().clone()
    }

    /// The last snapshot of the kernel's links and addresses.
    pub(super) fn snapshot(&self) -> Option<&Snapshot> {
        self.monitor.snapshot().map(Arc::as_ref)
    }

    /// The index of a router's interface.
    pub(super) fn interface_index(&self, router: RouterId) -> Option<u32> {
        self.interfaces.index(self.core.router(router)?.settings())
    }
}

/// The peers, and the addresses for death notices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node's ID.
    pub id: u64,
    /// Our own address and port in the cluster. Death notices arrive there, over UDP.
    pub own: SocketAddr,
    /// Further addresses of ours that the others know: while one of them is on a link that is up, this node is not cut off.
    pub more: Vec<IpAddr>,
    /// The others, with their addresses.
    pub others: Vec<(PeerNode, SocketAddr)>,
    /// All cluster addresses of the other members, witnesses included.
    pub member_addresses: Vec<IpAddr>,
}
