//! This node's view of a virtual address, as plain data. It is a part of the API and of the reports between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cygnet_base::vip::{LeftView, Mode, Protocol, RouteView};
use serde::{Deserialize, Serialize};

use super::holder::Stray;
use super::ranking::RankingView;
use super::role::Role;
use super::takeover::TakeoverView;
use super::watch::view::WireView;
use crate::spread::SpreadView;

/// This node's view of one virtual address, for status, CLI and tests. Times are ages in milliseconds, so that the
/// view means the same wherever it is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipView {
    /// The name in the configuration.
    pub name: String,
    /// The virtual address; of several, the first.
    pub address: IpAddr,
    /// All of them in the order of the configuration, the unadvertised ones last.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// The interface of the advertisements, and of the addresses that are not in `interfaces`.
    pub interface: String,
    /// The addresses that are on another interface, with that interface.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<IpAddr, String>,
    /// The routes that this node needs for the addresses now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteView>,
    /// Protocol, mode and identifier.
    pub protocol: Protocol,
    /// Hold or watch.
    pub mode: Mode,
    /// VRID or vhid.
    pub id: u8,
    /// The MAC of the virtual router, where it has one of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_mac: Option<String>,
    /// The router's sync group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_group: Option<String>,
    /// This node's role. In watch mode: `Active` when the address is on our interface, else `Standby`.
    pub role: Role,
    /// The reason for the role, in one line.
    pub reason: String,
    /// Time since the role began, ms.
    pub role_age_ms: u64,
    /// This node's priority.
    pub priority: u8,
    /// The source address of the active router, which may be our own; `None` if no router advertises.
    pub holder: Option<IpAddr>,
    /// The holder's priority (VRRP) or advskew (CARP).
    pub holder_priority: Option<u8>,
    /// Age of the holder's last valid advertisement, ms.
    pub holder_heard_ms: Option<u64>,
    /// The sources of the routers that claim the address at the same time, if there are several.
    pub rivals: Vec<IpAddr>,
    /// Whether the kernel has all addresses on the interface, apart from [`TakeoverView::unheld`].
    pub address_present: bool,
    /// Valid advertisements received since start.
    pub adverts_heard: u64,
    /// Advertisements sent since start.
    pub adverts_sent: u64,
    /// Discarded packets, by reason, in alphabetical order.
    pub discarded: Vec<(String, u64)>,
    /// Further observations of the watcher.
    #[serde(default)]
    pub wire: WireView,
    /// The connections and rules that remain after moves.
    #[serde(default)]
    pub moved: MovedView,
    /// Virtual addresses that are on this node without having been put there by this program, which does not remove
    /// them. While another node holds the address both answer ARP or NDP for it; on the active node they stay behind
    /// when the address moves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strays: Vec<Stray>,
    /// The results of the rehearsal, and the other machines that respond for the addresses.
    #[serde(default, skip_serializing_if = "TakeoverView::is_empty")]
    pub takeover: TakeoverView,
    /// The nodes that serve a spread or routed address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<SpreadView>,
    /// How this node compares with the others.
    #[serde(default, skip_serializing_if = "RankingView::is_empty")]
    pub ranking: RankingView,
    /// Whether this node takes part in a move that an upgrade must wait for. Not part of the API.
    #[serde(skip)]
    pub is_moving: bool,
    /// Not part of the API.
    #[serde(skip)]
    pub peer_terms: PeerTerms,
    /// The signs of the end of a split: see [`super::driver::VipHandle::delay_reclaim`]. Not part of the API.
    #[serde(skip)]
    pub split_ends: u32,
}

/// The times in which other nodes hold an address, and so may reset the clients of this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerTerms {
    /// Grows whenever such a time has ended, or may have.
    pub ended: u32,
    /// Another node reports that it holds the address now.
    pub is_current: bool,
}

impl VipView {
    /// The parts that tasks wait for.
    pub(super) fn progress(&self) -> impl PartialEq {
        (
            &self.name,
            self.role,
            self.address_present,
            self.split_ends,
            self.is_moving,
            &self.moved,
            &self.spread,
        )
    }

    /// Whether this node gets new clients of the address.
    #[must_use]
    pub fn gets_clients(&self) -> bool {
        self.role == Role::Active || self.spread.as_ref().is_some_and(SpreadView::serves_here)
    }

    /// The interface of the advertisements, followed by the other interfaces that have addresses.
    #[must_use]
    pub fn all_interfaces(&self) -> Vec<String> {
        let others: BTreeSet<&String> = self.interfaces.values().collect();
        std::iter::once(&self.interface).chain(others).cloned().collect()
    }
}

/// Connections of a virtual address that a move has left on another node than the address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedView {
    /// The address has moved unplanned, and the list of our connections is still being sent to the new holder.
    #[serde(default)]
    pub under_way: bool,
    /// The connections that continue here although the address has moved.
    pub left: Option<LeftView>,
    /// The connections of another node whose packets this one forwards.
    pub sends_on: Option<ForwardingView>,
    /// The router's chains in nf_tables, as nft names them: family, table, chain.
    pub rules: Vec<String>,
}

impl MovedView {
    /// The number of connections and UDP flows that would be lost without this node; `None` if all moves are complete. A move
    /// without connections is complete when no neighbour can have the old holder's MAC cached.
    #[must_use]
    pub fn connections(&self) -> Option<usize> {
        let left = self.left.as_ref().map(|left| left.left + left.flows);
        let sends_on = self.sends_on.as_ref().map(|sends_on| sends_on.connections + sends_on.flows);
        left.into_iter().chain(sends_on).reduce(|left, sends_on| left + sends_on)
    }
}

/// Connections of another node whose packets this one forwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardingView {
    /// The node that serves the connections.
    pub to: String,
    /// The number of connections that it reports.
    pub connections: usize,
    /// The number of UDP flows that it reports.
    #[serde(default)]
    pub flows: usize,
    /// Since the move was begun, ms.
    pub since_ms: u64,
}
