//! How much the clients depend on a port, and on the other ports of this node. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;

use crate::features::probes::target::Target;
use crate::types::probes::Port;

/// A port is in use for this long after it has served a client.
pub(super) const IN_USE_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Usage {
    /// When the port last served a client.
    pub(super) used: Option<Time>,
    /// This node serves clients on other ports, which a move would put at risk.
    pub(super) are_others_in_use: bool,
    /// The service does not depend on this port, which may be closed on purpose.
    pub(super) is_secondary: bool,
    /// When this node last got the new clients.
    pub(super) held: Option<Time>,
}

impl Usage {
    pub(super) fn update(&mut self, now: Time, target: &Target, in_use: &BTreeMap<Port, String>) {
        self.are_others_in_use = !in_use.is_empty();
        self.is_secondary = target.is_redirect
            || in_use.iter().any(|(port, service)| *port != target.port && *service == target.service);
        if target.serves || target.awaits_hook && target.keeps_address {
            self.held = Some(now);
        }
    }

    pub(super) fn has_served_within(&self, now: Time, period: Duration) -> bool {
        self.used.is_some_and(|at| now.since(at) < period)
    }
}
