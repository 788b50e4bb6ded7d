//! The effects of an [`Assignment`] on moves and on the ranking.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Router, VipCore};
use crate::vip::{Assignment, Blocker, Delivery, Role};

impl Router {
    /// The reason why this node would be a worse holder.
    pub(super) fn blocker(&self) -> Option<Blocker> {
        match &self.assignment {
            Some(Assignment { blocker, .. }) if self.holder.role() != Role::Active => {
                self.holder.blocker().or_else(|| blocker.clone())
            }
            _ => self.holder.blocker(),
        }
    }

    /// Whether the network may deliver the clients here, whichever node holds the address.
    pub(super) fn may_be_assigned_here(&self) -> bool {
        self.assignment.as_ref().is_some_and(|it| it.delivery != Delivery::Elsewhere)
    }

    /// Whether the address is moving back before the network has followed it. The other node's clients then arrive here
    /// before it has listed them, and must get no reset.
    pub(super) fn is_returning_unassigned(&self) -> bool {
        let (Some(source), Some(target)) = (&self.transfers.giver, &self.transfers.taker) else {
            return false;
        };
        self.may_be_assigned_here()
            && source.machine.keeps()
            && target.since > source.since
            && target.machine.wanted().loopback
    }

    /// The other node of the latest move, if that takes the tunnel and the network has not followed it yet.
    fn unassigned_tunnel_peer(&self) -> Option<u64> {
        let delivery = self.assignment.as_ref()?.delivery;
        let source = self.transfers.giver.as_ref();
        let source = source.filter(|part| part.machine.is_under_way() || part.machine.keeps());
        let source = source.map(|part| (part.since, part.peer, Delivery::Elsewhere));
        let target = self.transfers.taker.as_ref().map(|part| (part.since, part.peer, Delivery::Here));
        // After an upgrade both have the same time, and the source wins.
        let (_, peer, goal) = target.into_iter().chain(source).max_by_key(|(since, ..)| *since)?;
        (delivery != goal && self.transfers.uses_tunnel()).then_some(peer)
    }
}

impl VipCore {
    /// The addresses whose responses must leave through both nodes of a move, each with the other node. Anti-spoofing
    /// admits them only from the assigned node, and that changes at an unknown moment while the hook runs.
    pub fn mirrored_addresses(&self) -> BTreeMap<IpAddr, u64> {
        let mut mirrored = BTreeMap::new();
        for router in self.staying() {
            if let Some(peer) = router.unassigned_tunnel_peer() {
                mirrored.extend(router.settings().all_addresses().map(|address| (address, peer)));
            }
        }
        mirrored
    }
}
