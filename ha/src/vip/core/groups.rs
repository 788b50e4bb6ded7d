//! Runs the sync groups ([`crate::vip::sync_group`]): executes their steps, and extends planned moves to whole groups.

use std::collections::BTreeSet;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use super::{Router, VipCore};
use crate::vip::Role;
use crate::vip::holder::Holder;
use crate::vip::sync_group::{Group, Step};

/// Steps of a group in one turn, for each member: barred, consenting, claiming, and one to spare. Further steps wait
/// for the next turn.
const STEPS_MAX: usize = 4;

impl VipCore {
    /// Brings the members of each group to the same role.
    pub(super) fn poll_groups(&mut self, now: Time) {
        let names: BTreeSet<String> =
            self.staying().filter_map(|router| router.settings().sync_group.clone()).collect();
        self.groups.retain(|name, _| names.contains(name));
        for name in names {
            for _ in 0..STEPS_MAX * self.members(&name).count() {
                let mut group = self.groups.remove(&name).unwrap_or_default();
                let members: Vec<&Router> = self.members(&name).collect();
                let moving = members.iter().any(|member| self.node.handovers.has_move(member.name()));
                let holders: Vec<&Holder> = members.iter().map(|member| &member.holder).collect();
                let step = group.step(now, &name, &holders, moving);
                let step = step.and_then(|(member, step)| Some((members.get(member)?.id, step)));
                self.groups.insert(name.clone(), group);
                let Some((member, step)) = step else { break };
                if let Some(router) = self.routers.iter_mut().find(|router| router.id == member) {
                    router.take_step(now, step, &mut self.node);
                }
            }
        }
    }

    /// When [`VipCore::poll_groups`] wants to be called next.
    pub(super) fn group_timeout(&self) -> Option<Time> {
        let timeout = |(name, group): (&String, &Group)| {
            let holders: Vec<&Holder> = self.members(name).map(|member| &member.holder).collect();
            group.poll_timeout(&holders)
        };
        self.groups.iter().filter_map(timeout).min()
    }

    /// The members of a group that are to stay, in the order of the configuration.
    fn members(&self, group: &str) -> impl Iterator<Item = &Router> {
        self.staying().filter(move |router| router.group() == Some(group))
    }

    /// These virtual routers, and the other members of their groups.
    pub(super) fn with_their_groups(&self, names: Vec<String>) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for name in names {
            let group = self.named(&name).and_then(Router::group);
            let members = group.into_iter().flat_map(|group| self.members(group));
            let members = members.filter(|member| member.holder.role() == Role::Active);
            let members: Vec<String> = members.map(|member| member.name().to_owned()).collect();
            for name in std::iter::once(name).chain(members) {
                if !all.contains(&name) {
                    all.push(name);
                }
            }
        }
        all
    }

    /// Stops a router that could not keep its addresses from preempting, and the rest of its group too: one member
    /// that takes over would draw the others along.
    pub(super) fn stand_back(&mut self, group: Option<&str>, name: &str) {
        for router in &mut self.routers {
            if router.name() == name || (group.is_some() && !router.leaving && router.group() == group) {
                router.holder.stand_back();
            }
        }
    }

    /// Whether the router represents its group, or has none.
    pub(super) fn leads(&self, router: &Router) -> bool {
        let first = router.group().and_then(|group| self.members(group).next());
        first.is_none_or(|first| first.id == router.id)
    }

    /// The node that takes a virtual router, and all that move with it.
    ///
    /// # Errors
    /// Why no node can take them.
    pub(super) fn best_standby(&self, now: Time, name: &str, to: Option<&str>) -> Result<u64, String> {
        let peers = &self.node.peers;
        let ranked = self.named(name).into_iter().flat_map(|router| &router.rank.ranking.peers);
        let best = ranked
            .map(|(id, _)| peers.name(*id))
            .find(|peer| peers.best_standby(now, name, Some(peer)).is_ok());
        let to = to.or(best.as_deref());
        let Some(group) = self.named(name).and_then(Router::group) else {
            return peers.best_standby(now, name, to);
        };
        let names: Vec<&str> = self.members(group).map(Router::name).collect();
        let Some(first) = names.first() else { return peers.best_standby(now, name, to) };
        let of = |member: &str, to: Option<&str>| {
            let together = |why| match member == name {
                true => why,
                false => format!("its group {group} moves as one: {member}: {why}"),
            };
            peers.best_standby(now, member, to).map_err(together)
        };
        // All members go to the best node for the first.
        let node = of(first, to)?;
        let to = peers.name(node);
        names.iter().try_for_each(|member| of(member, Some(&to)).map(drop))?;
        Ok(node)
    }
}

impl Router {
    fn group(&self) -> Option<&str> {
        self.settings().sync_group.as_deref()
    }

    fn take_step(&mut self, now: Time, step: Step, node: &mut super::Node) {
        let actions = match step {
            Step::Bar(why) => self.holder.bar(now, why),
            Step::Consent => self.holder.consent(now),
            Step::Claim => self.holder.claim(now),
            Step::StepDown(why) => self.holder.step_down(now, &why),
            Step::Report(why) => {
                // An alert needs an all-clear, so that is left to the conditions `no-holder` and `node-lost`.
                let what = "no other router advertises the address, and this node does not take it";
                return node.emit_event(Severity::Warning, &self.subject, what, why);
            }
        };
        self.act(now, actions, node);
    }
}
