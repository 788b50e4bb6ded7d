//! Derives the workers' routes from the views of the cluster and of its addresses. Pure.

use std::net::SocketAddr;

use cygnet_ha::consensus::MemberStatus;
use cygnet_ha::spread::SpreadRole;
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::http3::steering::{self, RELAY_PORT, Routes};

use crate::shared::view::{ClusterView, Peer, Presence};

/// The clients of an `unreachable` node are reset too, because they would only hang.
pub(super) fn of(
    view: &ClusterView,
    members: &[MemberStatus],
    vips: &[VipView],
    unreachable: &[String],
) -> Routes {
    let peers = view.balancers().filter_map(|peer| {
        let member = members.iter().find(|member| member.id == peer.id)?;
        Some(steering::Peer {
            id: peer.id,
            addresses: relays(member),
            is_gone: is_gone(peer, vips) || unreachable.contains(&peer.name),
        })
    });
    let held_elsewhere =
        vips.iter().filter(|vip| !vip.gets_clients()).filter_map(|vip| Some((vip, holder(vip, view)?)));
    let holders =
        held_elsewhere.flat_map(|(vip, id)| vip.addresses.iter().map(move |address| (*address, id)));
    Routes { peers: peers.collect(), holders: holders.collect() }
}

/// The link that the cluster uses comes first, because it is known to work.
fn relays(member: &MemberStatus) -> Vec<SocketAddr> {
    let mut addresses: Vec<SocketAddr> =
        std::iter::once(member.address).chain(member.more.iter().copied()).collect();
    addresses.sort_by_key(|address| Some(*address) != member.via);
    addresses.iter_mut().for_each(|address| address.set_port(RELAY_PORT));
    addresses
}

/// A reset ends a connection for good. So a silent node is gone only if it is not expected back, and if the elections,
/// which hear it on another way, no longer pass packets to it either.
fn is_gone(peer: &Peer, vips: &[VipView]) -> bool {
    let gets_packets = |vip: &VipView| {
        let mut shares = vip.spread.iter().flat_map(|spread| &spread.nodes);
        vip.moved.sends_on.as_ref().is_some_and(|moved| moved.to == peer.name)
            || shares.any(|share| share.id == peer.id && share.role != SpreadRole::Down)
    };
    let is_expected = matches!(peer.presence, Presence::Awaited | Presence::Upgrading);
    peer.is_overdue() && !is_expected && !vips.iter().any(gets_packets)
}

/// Right after a move, the report of the new holder is still on its way.
fn holder(vip: &VipView, view: &ClusterView) -> Option<u64> {
    let holds =
        |peer: &&Peer| peer.report().is_some_and(|report| report.roles.get(&vip.name) == Some(&Role::Active));
    let has_taken = |peer: &&Peer| vip.moved.left.as_ref().is_some_and(|left| left.through == peer.name);
    view.balancers().find(holds).or_else(|| view.balancers().find(has_taken)).map(|peer| peer.id)
}
