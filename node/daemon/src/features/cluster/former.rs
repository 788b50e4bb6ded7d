//! Recognises a removed node that claims a virtual address, by the source of its advertisements, and notifies it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::vip::Mode;
use cygnet_ha::consensus::Member;
use cygnet_ha::vip::VipView;

use crate::shared::context::NodeContext;
use crate::types::cluster::RemovedHolder;

const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until it is dropped.
pub(crate) async fn run(node: Arc<NodeContext>) {
    if node.config.standalone {
        return std::future::pending().await;
    }
    let mut running = node.running.clone();
    loop {
        node.log.set_host_addresses(own_addresses(&node));
        let mut removed = BTreeMap::new();
        for vip in node.vip_views().iter() {
            removed.extend(claimant(&node, vip).map(|(_, former)| (former.id, former)));
        }
        for former in removed.into_values() {
            node.log.notify_removed(former).await;
        }
        tokio::select! {
            Ok(()) = running.changed() => {}
            () = node.beat.sleep(INTERVAL) => {}
        }
    }
}

/// The real addresses of this machine.
fn own_addresses(node: &NodeContext) -> Vec<IpAddr> {
    let check = Arc::clone(&node.running.borrow().address_check);
    // The sources come first, because a profile has only so many addresses.
    let others = check.own.iter().flatten().filter(|address| !check.advert_sources.contains(*address));
    check.advert_sources.iter().chain(others).copied().collect()
}

/// Whether this machine or a connected one has the address.
fn is_in_use(node: &NodeContext, address: IpAddr) -> bool {
    let view = node.view();
    let mut of_peers = view.peers.iter().filter_map(|peer| peer.report()?.addresses.as_ref());
    own_addresses(node).contains(&address) || of_peers.any(|addresses| addresses.contains(&address))
}

/// The former member that advertises an address, with its source. A watched address is another program's, which may
/// well run on that machine.
pub(crate) fn claimant(node: &NodeContext, vip: &VipView) -> Option<(IpAddr, Member)> {
    if vip.mode != Mode::Hold {
        return None;
    }
    let mut sources = vip.holder.iter().chain(&vip.rivals).copied();
    sources.find_map(|source| {
        let former = node.log.former_member_at(source)?;
        // A replacement may have the address before its profile is committed.
        (!is_in_use(node, source)).then_some((source, former))
    })
}

pub(crate) fn facts(node: &NodeContext) -> Vec<RemovedHolder> {
    let mut holders = Vec::new();
    for vip in node.vip_views().iter() {
        if let Some((source, former)) = claimant(node, vip) {
            holders.push(RemovedHolder { vip: vip.name.clone(), node: former.name, source });
        }
    }
    holders
}
