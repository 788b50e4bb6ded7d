//! Uses the results of the rehearsals in the elections.
//!
//! A node that cannot set everything up is the last resort. It preempts no holder, and it yields to a peer that serves
//! as much and lacks less. It still takes an address that has no holder.

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use super::types::RouterId;
use super::{Node, Router, VipCore};
use crate::vip::Blocker;

impl VipCore {
    /// Handles the results of a rehearsal.
    pub(super) fn on_rehearsed(&mut self, now: Time, results: Vec<(RouterId, Vec<Blocker>)>) {
        let mut has_changed = false;
        for (id, blockers) in results {
            let Some(router) = self.routers.iter_mut().find(|router| router.id == id) else { continue };
            let actions = router.holder.rehearsed(blockers);
            if !actions.is_empty() {
                router.act(now, actions, &mut self.node);
            }
            has_changed |= router.report_blocker(&mut self.node);
        }
        if has_changed {
            self.ready(now, self.node.readiness.clone());
        }
    }
}

impl Router {
    /// Decides whether a failure to add an address ends the role. Another router gets one chance to do better: a peer
    /// that stands by, or a router outside the cluster, which is silent until then.
    pub(super) fn update_last_resort(&mut self, now: Time, node: &Node) {
        let peers = &node.peers;
        let has_other = peers.is_empty()
            || peers.has_watcher(now, self.name())
            || peers.best_standby(now, self.name(), None).is_ok();
        self.holder.set_last_resort(!has_other || self.holder.is_troubled());
    }

    /// Records an event if the worst blocker has changed, and returns whether it has. The condition `cannot-hold`
    /// raises the warning.
    fn report_blocker(&mut self, node: &mut Node) -> bool {
        let blocker = self.holder.blocker().map(|blocker| blocker.what);
        if blocker == self.reported_blocker {
            return false;
        }
        let (kind, what) = match blocker {
            Some(_) => ("rehearsal-failed", "this node cannot set everything up, and is the last resort"),
            None => ("rehearsal-passed", "this node can set everything up again"),
        };
        node.emit_event_of_kind(
            Severity::Info,
            &self.subject,
            kind,
            what,
            blocker.clone().unwrap_or_default(),
        );
        self.reported_blocker = blocker;
        true
    }
}
