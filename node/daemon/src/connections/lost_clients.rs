//! Ends the proxied sessions whose clients another node has reset, or can no longer reach this one. Neither sends a
//! packet here, so the sessions would keep their locks at the server, and fill it.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::time::Time;
use cygnet_ha::vip::{PeerTerms, Role, VipView};
use cygnet_netlink::kernel::Kernel;
use cygnet_traffic::proxy::Sweep;
use tokio::time::sleep;

use super::sessions::Sessions;
use crate::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Probe the clients, if the address is on this host.
    Probe,
    /// Close the connections, if another node has the address and this host does not.
    Close,
}

/// The steps after the last change of an address. Probes wait until the neighbours know the holder, because a response
/// that goes to another node resets a healthy client; the second one makes up for a lost packet. Quiet connections go on
/// if the address returns before they are closed.
const STEPS: [(Duration, Step); 3] = [
    (Duration::from_secs(3), Step::Probe),
    (Duration::from_secs(15), Step::Probe),
    (Duration::from_secs(30), Step::Close),
];

/// The state of an address, as far as it decides which node gets the clients' packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Situation {
    role: Role,
    peer_terms: PeerTerms,
    /// Another router has the address, as its reports or its advertisements show.
    is_elsewhere: bool,
    /// Two nodes have an address that only one may have.
    is_contested: bool,
    /// A move keeps connections on this node.
    has_kept: bool,
}

impl Situation {
    fn of(view: &VipView) -> Self {
        let is_elsewhere = view.peer_terms.is_current || view.role == Role::Standby && view.holder.is_some();
        Self {
            role: view.role,
            peer_terms: view.peer_terms,
            is_elsewhere,
            is_contested: is_elsewhere && view.role == Role::Active && view.spread.is_none(),
            has_kept: view.moved.left.is_some(),
        }
    }

    fn allows(self, step: Step) -> bool {
        match step {
            Step::Probe => !self.is_contested,
            Step::Close => self.is_elsewhere,
        }
    }
}

/// Decides when the connections to each address are swept. Pure.
#[derive(Default)]
struct Schedule {
    /// For each virtual router: its situation, and since when it has that.
    routers: BTreeMap<String, (Situation, Time)>,
    last_step: Time,
}

impl Schedule {
    /// Returns the addresses for which a step is due.
    fn step(&mut self, views: &[VipView], now: Time) -> Sweep {
        let (before, previous) =
            (std::mem::take(&mut self.routers), std::mem::replace(&mut self.last_step, now));
        let mut due = Sweep::default();
        for view in views {
            let situation = Situation::of(view);
            let unchanged = before.get(&view.name).filter(|(known, _)| *known == situation);
            let since = unchanged.map_or(now, |(_, since)| *since);
            self.routers.insert(view.name.clone(), (situation, since));
            for (after, step) in STEPS {
                if previous < since + after && since + after <= now && situation.allows(step) {
                    let addresses = if step == Step::Probe { &mut due.probe } else { &mut due.close };
                    addresses.extend(&view.addresses);
                }
            }
        }
        due
    }
}

/// Runs until it is dropped.
pub(crate) async fn sweep(node: Arc<NodeContext>, sessions: Arc<Sessions>) {
    let mut schedule = Schedule::default();
    loop {
        sleep(POLL_INTERVAL).await;
        let mut due = schedule.step(&node.vip_views(), Time::ZERO + node.started.elapsed());
        if due == Sweep::default() {
            continue;
        }
        match local_addresses().await {
            Ok(local) => {
                due.probe.retain(|address| local.contains(address));
                due.close.retain(|address| !local.contains(address));
                sessions.sweep(due).await;
            }
            Err(error) => tracing::warn!(%error, "cannot look for connections whose clients are gone"),
        }
    }
}

/// The addresses on all interfaces. A move or `spread` keeps a virtual address on the loopback.
async fn local_addresses() -> io::Result<Vec<IpAddr>> {
    let snapshot = Kernel::connect()?.interfaces().await?;
    if snapshot.truncated {
        return Err(io::Error::other("the host has too many interfaces"));
    }
    Ok(snapshot.addresses.iter().map(|own| own.address).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::vip;

    /// The steps in the first minute, with their seconds.
    fn steps(view_at: impl Fn(u64) -> VipView) -> Vec<(u64, Step)> {
        let (mut schedule, mut steps) = (Schedule::default(), Vec::new());
        for second in 0..60 {
            let due = schedule.step(&[view_at(second)], Time::ZERO + Duration::from_secs(second));
            steps.extend((!due.probe.is_empty()).then_some((second, Step::Probe)));
            steps.extend((!due.close.is_empty()).then_some((second, Step::Close)));
        }
        steps
    }

    #[test]
    fn a_holder_probes_after_each_term_of_another_node_and_not_during_it() {
        let view_at = |second: u64| {
            let peer_terms =
                PeerTerms { ended: (second >= 40).into(), is_current: (20..40).contains(&second) };
            VipView { role: Role::Active, peer_terms, ..vip() }
        };
        assert_eq!(steps(view_at), [3, 15, 43, 55].map(|second| (second, Step::Probe)));
    }

    #[test]
    fn connections_are_closed_only_if_another_node_has_the_address() {
        let closes = |is_current: bool| {
            let view = VipView { role: Role::Down, peer_terms: PeerTerms { ended: 0, is_current }, ..vip() };
            steps(|_| view.clone()).contains(&(30, Step::Close))
        };
        assert!(closes(true) && !closes(false));
    }
}
