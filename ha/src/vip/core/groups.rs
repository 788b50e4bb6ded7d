//! Runs one [`Group`] for each sync group, and executes its steps.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use crate::vip::holder::Holder;
use crate::vip::router::{Routers, VirtualRouter};
use crate::vip::shared::{Node, RouterId};
use crate::vip::sync_group::{Group, Step};

/// Steps of a group in one turn, for each member: barred, consenting, claiming, and one to spare. Further steps wait
/// for the next turn.
const STEPS_MAX: usize = 4;

/// The sync groups by name.
#[derive(Default)]
pub(super) struct SyncGroups(BTreeMap<String, Group>);

impl SyncGroups {
    /// Brings the members of each group to the same role.
    pub(super) fn poll(&mut self, now: Time, routers: &mut Routers, node: &mut Node) {
        let names: BTreeSet<String> =
            routers.staying().filter_map(|router| router.settings().sync_group.clone()).collect();
        self.0.retain(|name, _| names.contains(name));
        for name in names {
            let group = self.0.entry(name.clone()).or_default();
            let ids: Vec<RouterId> = routers.members(&name).map(VirtualRouter::id).collect();
            for _ in 0..STEPS_MAX * ids.len() {
                let is_moving =
                    routers.members(&name).any(|member| node.planned_moves.has_move(member.name()));
                let Some((member, step)) = group.step(now, &name, &holders(routers, &name), is_moving) else {
                    break;
                };
                if let Some(router) = routers.by_id_mut(ids[member]) {
                    take_step(now, step, router, node);
                }
            }
        }
    }

    pub(super) fn poll_timeout(&self, routers: &Routers) -> Option<Time> {
        self.0.iter().filter_map(|(name, group)| group.poll_timeout(&holders(routers, name))).min()
    }
}

fn holders<'r>(routers: &'r Routers, group: &str) -> Vec<&'r Holder> {
    routers.members(group).map(VirtualRouter::holder).collect()
}

fn take_step(now: Time, step: Step, router: &mut VirtualRouter, node: &mut Node) {
    match step {
        Step::Bar(why) => router.feed(now, node, |holder| holder.bar(now, why)),
        Step::Consent => router.feed(now, node, |holder| holder.consent(now)),
        Step::Claim => router.feed(now, node, |holder| holder.claim(now)),
        Step::StepDown(why) => router.feed(now, node, |holder| holder.step_down(now, &why)),
        Step::Report(why) => {
            // An alert needs an all-clear, so that is left to the conditions `no-holder` and `node-lost`.
            let what = "no other router advertises the address, and this node does not take it";
            router.vip().emit(node, Severity::Warning, what, why);
        }
    }
}
