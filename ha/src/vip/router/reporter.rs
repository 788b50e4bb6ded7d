//! Reports the role of one virtual router: to the operator and the hooks by events, and to the peers.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use crate::vip::peers::message::PeerMessage;
use crate::vip::role::Role;
use crate::vip::shared::{Node, Vip};

/// A router that has not joined the election by then reports the role `down`. Local hooks need a role after each start.
const START_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Reporter {
    /// The role in the last event.
    role: Role,
    /// No role has been reported yet, by this process or by its predecessor.
    owes_first_role: bool,
    /// See [`crate::vip::peers::message::RouterStatus::takeovers`].
    takeovers: u32,
    /// The text of the last event about a rehearsal, while it fails.
    blocker: Option<String>,
    /// The last source of the router's adverts. The peers need it even if the interface has lost it.
    last_source: Option<IpAddr>,
}

impl Reporter {
    pub(super) fn new(node: &Node) -> Self {
        let owes_first_role = !node.upgrade.has_predecessor();
        Self { role: Role::Down, owes_first_role, takeovers: 0, blocker: None, last_source: None }
    }

    pub(super) fn takeovers(&self) -> u32 {
        self.takeovers
    }

    pub(super) fn remember_source(&mut self, source: Option<IpAddr>) {
        self.last_source = source.or(self.last_source);
    }

    /// Records an event of the holder. The first one in a new role has that role as its kind.
    pub(super) fn report(
        &mut self,
        severity: Severity,
        what: String,
        why: String,
        vip: &Vip,
        node: &mut Node,
    ) {
        let before = std::mem::replace(&mut self.role, vip.role());
        let has_changed = before != self.role;
        if has_changed && vip.is_active() {
            self.takeovers = self.takeovers.wrapping_add(1);
        }
        // The predecessor process held the address, so this is no move between nodes.
        let is_inherited = vip.is_active() && before == Role::Down && node.upgrade.inherits(vip.name());
        let kind = if has_changed && !is_inherited { self.role.word() } else { "" };
        vip.emit_kind(node, severity, kind, what, why);
    }

    /// Reports the role of a router that stays down after its start, such as that of a node that is drained, or is
    /// stopped again at once.
    pub(super) fn report_first_role(&mut self, now: Time, vip: &Vip, node: &mut Node) {
        self.owes_first_role &= vip.role() == Role::Down && !vip.is_leaving;
        if self.owes_first_role && (now.since(vip.holder.since()) >= START_TIMEOUT || node.is_stopping) {
            self.owes_first_role = false;
            report_role(vip.holder.reason(), vip, node);
        }
    }

    /// Records an event if the worst blocker has changed, and returns whether it has. The condition `cannot-hold`
    /// raises the warning.
    pub(super) fn report_blocker(&mut self, vip: &Vip, node: &mut Node) -> bool {
        let blocker = vip.holder.blocker().map(|blocker| blocker.what);
        if blocker == self.blocker {
            return false;
        }
        let (kind, what) = match blocker {
            Some(_) => ("rehearsal-failed", "this node cannot set everything up, and is the last resort"),
            None => ("rehearsal-passed", "this node can set everything up again"),
        };
        vip.emit_kind(node, Severity::Info, kind, what, blocker.clone().unwrap_or_default());
        self.blocker = blocker;
        true
    }

    /// Call it when the Active role has ended. If this node, or the daemon that it watches, has released the address
    /// without a new holder, the peers need not wait for their timers.
    pub(super) fn notify_release(&self, vip: &Vip, node: &mut Node) {
        let role_after_release = if vip.only_watches() { Role::Standby } else { Role::Down };
        if vip.role() == role_after_release
            && !vip.holder.is_ours()
            && let Some(source) = self.last_source
        {
            node.send_message(None, PeerMessage::released(vip.name(), &source.to_string()));
        }
    }
}

/// Reports the present role, so that its hooks run.
pub(super) fn report_role(why: &str, vip: &Vip, node: &mut Node) {
    let role = vip.role();
    vip.emit_kind(node, Severity::Info, role.word(), format!("this node {}", role.describe()), why);
}
