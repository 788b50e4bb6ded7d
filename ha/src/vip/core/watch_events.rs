//! Selects the watchers' events that deserve an entry in the history.

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use crate::vip::peers::Peers;
use crate::vip::role::Role;
use crate::vip::shared::{Node, Vip};
use crate::vip::watch::WatchEvent;

/// Records a watcher's event. `vip`: the virtual router that it concerns, if any.
pub(super) fn report(now: Time, interface: &str, vip: Option<&Vip>, event: &WatchEvent, node: &mut Node) {
    let severity = match event {
        // If that lasts, the conditions `no-holder` and `two-holders` raise the alert.
        WatchEvent::TimedOut { .. } | WatchEvent::SecondHolder { .. } => Severity::Warning,
        _ => event.severity(),
    };
    match vip {
        Some(vip) if !needs_report(event, vip) || concerns_two_peers(now, event, vip, &node.peers) => {}
        Some(vip) => vip.emit_kind(node, severity, event.name(), event.to_string(), ""),
        None => {
            node.emit_event(severity, format!("interface {interface}"), event.name(), event.to_string(), "");
        }
    }
}

fn needs_report(event: &WatchEvent, vip: &Vip) -> bool {
    match (vip.settings().mode, event) {
        // The adverts of another daemon on this node are not captured.
        (Mode::Watch, WatchEvent::NothingHeard { .. } | WatchEvent::TimedOut { .. }) => !vip.is_active(),
        (Mode::Hold, WatchEvent::NothingHeard { .. }) => false,
        // The holder reports every change of its own role, and the watcher sees only the other routers.
        (
            Mode::Hold,
            WatchEvent::Appeared { .. }
            | WatchEvent::Changed { .. }
            | WatchEvent::Resigned { .. }
            | WatchEvent::TimedOut { .. },
        ) => vip.role() == Role::Standby,
        _ => true,
    }
}

/// A third node cannot tell a planned move to a lower priority from a conflict. If it is one, the two nodes report it.
fn concerns_two_peers(now: Time, event: &WatchEvent, vip: &Vip, peers: &Peers) -> bool {
    let (WatchEvent::SecondHolder { holder: one, rival: other, .. }
    | WatchEvent::Changed { from: one, to: other, .. }) = *event
    else {
        return false;
    };
    let is_peer = |source| peers.advertiser(now, vip.name(), source).is_some();
    !vip.only_watches() && vip.role() == Role::Standby && is_peer(one) && is_peer(other)
}
