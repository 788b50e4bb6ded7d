//! The virtual routers of this node, by ID, by name and by sync group.

use std::ops::{Deref, DerefMut};

use cygnet_base::time::Time;

use super::VirtualRouter;
use crate::vip::peers::Peers;
use crate::vip::shared::RouterId;
use crate::vip::takeover::Blocker;

/// All virtual routers in the order of their creation, also those that are leaving.
#[derive(Default)]
pub(crate) struct Routers(Vec<VirtualRouter>);

impl Deref for Routers {
    type Target = [VirtualRouter];

    fn deref(&self) -> &[VirtualRouter] {
        &self.0
    }
}

impl DerefMut for Routers {
    fn deref_mut(&mut self) -> &mut [VirtualRouter] {
        &mut self.0
    }
}

impl Routers {
    pub(crate) fn push(&mut self, router: VirtualRouter) {
        self.0.push(router);
    }

    /// Drops the leaving routers that have removed all that they can from the kernel.
    pub(crate) fn remove_ended(&mut self) {
        self.0.retain(|router| !router.is_leaving() || !router.is_idle() || router.holder().is_ours());
    }

    pub(crate) fn by_id(&self, id: RouterId) -> Option<&VirtualRouter> {
        self.iter().find(|router| router.id() == id)
    }

    pub(crate) fn by_id_mut(&mut self, id: RouterId) -> Option<&mut VirtualRouter> {
        self.iter_mut().find(|router| router.id() == id)
    }

    /// The routers that are configured.
    pub(crate) fn staying(&self) -> impl Iterator<Item = &VirtualRouter> {
        self.iter().filter(|router| !router.is_leaving())
    }

    pub(crate) fn staying_mut(&mut self) -> impl Iterator<Item = &mut VirtualRouter> {
        self.iter_mut().filter(|router| !router.is_leaving())
    }

    pub(crate) fn named(&self, name: &str) -> Option<&VirtualRouter> {
        self.staying().find(|router| router.name() == name)
    }

    pub(crate) fn named_mut(&mut self, name: &str) -> Option<&mut VirtualRouter> {
        self.staying_mut().find(|router| router.name() == name)
    }

    /// The lowest priority that is configured here.
    pub(crate) fn lowest_priority(&self) -> u8 {
        self.staying().map(|router| router.vip().configured_priority).min().unwrap_or(u8::MAX)
    }

    /// The members of a sync group.
    pub(crate) fn members(&self, group: &str) -> impl Iterator<Item = &VirtualRouter> {
        self.staying().filter(move |router| router.group() == Some(group))
    }

    /// Whether the router represents its sync group, or has none.
    pub(crate) fn leads(&self, router: &VirtualRouter) -> bool {
        let first = router.group().and_then(|group| self.members(group).next());
        first.is_none_or(|first| first.id() == router.id())
    }

    /// These virtual routers, and the Active members of their sync groups.
    pub(crate) fn with_their_groups(&self, names: Vec<String>) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for name in names {
            let group = self.named(&name).and_then(VirtualRouter::group);
            let members = group.into_iter().flat_map(|group| self.members(group));
            let active =
                members.filter(|member| member.vip().is_active()).map(|member| member.name().to_owned());
            for name in std::iter::once(name).chain(active) {
                if !all.contains(&name) {
                    all.push(name);
                }
            }
        }
        all
    }

    /// Stops a router that could not keep its addresses from preempting, and the rest of its sync group too: one member
    /// that takes over would draw the others along.
    pub(crate) fn stand_back(&mut self, position: usize) {
        let name = self[position].name().to_owned();
        let group = self[position].settings().sync_group.clone();
        for router in self.iter_mut() {
            let is_member = group.is_some() && !router.is_leaving() && router.group() == group.as_deref();
            if is_member || router.name() == name {
                router.holder_mut().stand_back();
            }
        }
    }

    /// The peer that can take a virtual router and the rest of its sync group: the one named `to`, or else the best.
    ///
    /// # Errors
    /// Why no peer can take them.
    pub(crate) fn new_holder(
        &self,
        now: Time,
        name: &str,
        to: Option<&str>,
        peers: &Peers,
    ) -> Result<u64, String> {
        let router = self.named(name);
        let ranked = router.into_iter().flat_map(|router| &router.rank().ranking.peers);
        let best = ranked
            .map(|(id, _)| peers.name(*id))
            .find(|peer| peers.best_standby(now, name, Some(peer)).is_ok());
        let to = to.or(best.as_deref());
        let Some(group) = router.and_then(VirtualRouter::group) else {
            return peers.best_standby(now, name, to);
        };
        let standby_for = |member: &str, to: Option<&str>| {
            peers.best_standby(now, member, to).map_err(|why| {
                if member == name { why } else { format!("its group {group} moves as one: {member}: {why}") }
            })
        };
        // All members go to the best node for the first.
        let first = self.members(group).next().map_or(name, VirtualRouter::name);
        let new_holder = standby_for(first, to)?;
        for member in self.members(group) {
            standby_for(member.name(), Some(&peers.name(new_holder)))?;
        }
        Ok(new_holder)
    }
}

/// The worst blocker of these routers, with the router's name.
pub(crate) fn worst_blocker<'r>(
    routers: impl Iterator<Item = &'r VirtualRouter>,
) -> Option<(&'r str, Blocker)> {
    let blockers = routers.filter_map(|router| Some((router.name(), router.vip().blocker()?)));
    blockers.max_by_key(|(_, blocker)| blocker.shortfall())
}
