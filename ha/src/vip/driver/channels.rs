//! The settings, requests and channels between the handle and the thread.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use cygnet_base::events::EventLog;
use cygnet_base::vip::VipSettings;
use cygnet_netlink::guard::Guard;
use tokio::sync::{mpsc, oneshot, watch};

use super::connections::Connections;
use super::context::Cluster;
use super::peer_link::SendMessage;
use crate::vip::core::{MoveReply, MoveRequest, Readiness, RemainingConnections, SavedMove};
use crate::vip::ranking::fitness::Fitness;
use crate::vip::view::VipView;

/// The initial settings of the driver.
pub struct DriverSettings {
    /// The guard, started; the driver keeps it alive. Without one a killed process leaves its addresses behind.
    pub guard: Option<Guard>,
    /// Where events go.
    pub events: EventLog,
    /// Addresses of this node that the operator has named as its own (`source`): preferred as the source of adverts.
    pub own_fixed: Vec<IpAddr>,
    /// Sends election messages to the peers; `None` if there are none.
    pub send_message: Option<SendMessage>,
    /// The names of the addresses that a predecessor process holds and passes on; `None` without one. They are not
    /// stale, and this process begins as Active. It sends no election messages until [`super::VipHandle::on_predecessor_ended`], and its
    /// guard is inactive until [`super::VipHandle::arm`].
    pub succeeds: Option<BTreeSet<String>>,
    /// The connections that moves and drains count.
    pub connections: Connections,
}

/// A request, with the channel for its reply.
pub(super) enum Request {
    Move { what: MoveRequest, reply: oneshot::Sender<MoveReply> },
    RemainingConnections { limit: usize, reply: oneshot::Sender<Vec<RemainingConnections>> },
    Arm { reply: oneshot::Sender<()> },
    PredecessorEnded(Vec<SavedMove>),
    Announce,
    FlowsClosed,
    Upgrading(bool),
    ConnectionsReset,
}

/// How the thread is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Resigns, and removes the addresses.
    Resign,
    /// Another process of this node has taken over: sends nothing, and leaves the addresses where they are.
    Cede,
}

/// The thread's ends of the handle's channels.
pub(super) struct ThreadChannels {
    pub(super) settings: watch::Receiver<Arc<Vec<VipSettings>>>,
    pub(super) ready: watch::Receiver<Readiness>,
    pub(super) stop: watch::Receiver<Option<End>>,
    pub(super) cluster: watch::Receiver<Option<Arc<Cluster>>>,
    pub(super) messages: mpsc::Receiver<(u64, Vec<u8>)>,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) fitness: watch::Receiver<Fitness>,
    pub(super) views: watch::Sender<Arc<Vec<VipView>>>,
    pub(super) known: Arc<ArcSwap<BTreeSet<IpAddr>>>,
    pub(super) has_rules: watch::Sender<()>,
    pub(super) resets_due: watch::Sender<bool>,
    pub(super) ceded_moves: watch::Sender<Vec<SavedMove>>,
}
