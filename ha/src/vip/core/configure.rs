//! New settings: which elections go on, end and begin.

use std::net::IpAddr;

use cygnet_base::time::Time;
use cygnet_base::vip::{PRIORITY_OWNER, PeerNode, VipSettings};

use super::preferred::GRACE;
use super::transfer::upgrade::Upgrade;
use super::types::{Order, Readiness};
use super::{Router, VipCore};
use crate::vip::election::Preemption;
use crate::vip::holder::Holder;
use crate::vip::ranking::LostServices;

/// The reason for ending the election of a removed address.
const NOT_CONFIGURED: &str = "it is not configured any more";
const OTHER_SETTINGS: &str = "its settings have changed; a new election begins";

impl VipCore {
    /// Takes over the new set of addresses.
    pub(super) fn configure(&mut self, now: Time, wanted: &[VipSettings]) {
        let node = &mut self.node;
        for router in self.routers.iter_mut().filter(|router| !router.leaving) {
            if let Some(settings) =
                wanted.iter().find(|wanted| router.holder.settings().can_change_to(wanted))
            {
                if std::mem::replace(&mut router.base_priority, settings.priority) != settings.priority {
                    router.holder.allow_preemption();
                }
                router.transfers.set_drain_policy(settings.drain_policy);
                let priority = if settings.priority == PRIORITY_OWNER {
                    settings.priority
                } else {
                    router.rank.damper.priority(settings.priority)
                };
                if router.settings().mode != settings.mode {
                    router.set_mode(now, settings.mode, node);
                }
                let is_renamed = router.name() != settings.name;
                let mut actions = router.holder.retune(now, settings);
                if is_renamed {
                    router.follow_name(node);
                }
                actions.extend(router.holder.set_priority(now, priority));
                if router.settings().sync_group != settings.sync_group {
                    actions.extend(router.holder.set_group(now, settings.sync_group.clone()));
                }
                router.act(now, actions, node);
                continue;
            }
            router.leaving = true;
            let goes_on = wanted.iter().any(|settings| settings.name == router.name());
            let why = if goes_on { OTHER_SETTINGS } else { NOT_CONFIGURED };
            let actions = router.holder.stop(now, why);
            router.act(now, actions, node);
            router.end_transfer(now, why, node);
        }
        for settings in wanted {
            if self.staying().any(|router| router.holder.settings().can_change_to(settings)) {
                continue;
            }
            // A router that failed to remove an address must not take it from its successor, which sees the mark and
            // handles it.
            let leaving = self.routers.iter_mut().filter(|router| router.leaving);
            let same_place = leaving.filter(|router| {
                (router.settings().virtual_mac, router.settings().routed)
                    == (settings.virtual_mac, settings.routed)
            });
            for router in same_place {
                let stays = |address: &IpAddr| {
                    router.settings().interface_of(*address) == settings.interface_of(*address)
                };
                let addresses: Vec<IpAddr> = settings.all_addresses().filter(stays).collect();
                router.holder.cede(&addresses);
            }
            let router = self.begin(now, settings);
            self.routers.push(router);
        }
        self.routers.retain(|router| !router.is_over());
        self.configure_spreads(now, wanted);
        self.ready(now, self.node.readiness.clone());
    }

    /// Creates a virtual router. It continues as Active if the predecessor process holds it.
    fn begin(&mut self, now: Time, settings: &VipSettings) -> Router {
        let (id, salt) = (self.node.draw(), self.node.draw());
        let mut holder = Holder::new(now, settings.clone(), salt);
        if !self.node.peers.is_empty() {
            holder.set_grace(GRACE);
        }
        if self.node.succeeds.is_some() || self.spreads.is_paused {
            holder.begin_upgrade();
        }
        if self.node.inherits(&settings.name) {
            holder.succeed();
        }
        let mut router = Router::new(id, holder);
        router.is_unreported = self.node.succeeds.is_none();
        router
    }

    /// Begins or ends an upgrade in the old process. The new one may win an election meanwhile, and add the address.
    pub(super) fn pause(&mut self, now: Time, is_paused: bool) {
        self.node.upgrade = if is_paused { Upgrade::UnderWay } else { Upgrade::Ended(now) };
        self.node.changed = true;
        self.spreads.is_paused = is_paused;
        if is_paused {
            self.routers.iter_mut().for_each(|router| router.holder.begin_upgrade());
        } else {
            self.routers.iter_mut().for_each(|router| router.holder.end_upgrade());
            self.node.order(Order::RequestSnapshot);
        }
    }

    /// Notifies every holder whether this node can serve.
    pub(super) fn ready(&mut self, now: Time, readiness: Readiness) {
        // A predecessor process of a released version that stays a standby would remove the address as stale.
        let defers_preemption =
            !readiness.allows_preemption() || self.ranker.lost.is_incomplete || self.node.succeeds.is_some();
        for router in &mut self.routers {
            router.assignment = readiness.assignments.get(router.name()).cloned();
            router.holder.limit_preemption(match self.node.ending {
                Some(_) => Preemption::Never,
                None if defers_preemption || router.holder.has_failed_rehearsal() => Preemption::Deferred,
                None => Preemption::Allowed,
            });
            let actions = match readiness.ready && self.spreads.is_starting(router.name()) {
                true => router.holder.ready(now, false, "it is joining the other nodes"),
                false => router.holder.ready(now, readiness.ready, &readiness.reason),
            };
            router.act(now, actions, &mut self.node);
        }
        self.node.readiness = readiness;
        self.node.changed = true;
    }

    pub(super) fn set_lost(&mut self, now: Time, lost: LostServices) {
        let before = std::mem::replace(&mut self.ranker.lost, lost);
        if before.is_incomplete != self.ranker.lost.is_incomplete {
            self.ready(now, self.node.readiness.clone());
        }
    }

    /// Applies a new list of peers. A worse holder among them gets time to hand over before it is preempted.
    pub(super) fn set_peers(&mut self, now: Time, nodes: &[PeerNode]) {
        self.node.peers.set(nodes);
        self.node.knows_peers_since.get_or_insert(now);
        let grace = if self.node.peers.is_empty() { std::time::Duration::ZERO } else { GRACE };
        self.routers.iter_mut().for_each(|router| router.holder.set_grace(grace));
        self.status.due = now;
    }
}
