//! Ends the proxied sessions whose clients another node has reset, or can no longer reach this one. Neither sends a
//! packet here, so the sessions would keep their locks at the server, and fill it.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::Mode;
use cygnet_ha::vip::{PeerTerms, Role, VipView};
use cygnet_netlink::network::kernel::Kernel;
use cygnet_traffic::proxy::Sweep;

use super::Sessions;
use crate::features::old_processes::OldProcesses;
use crate::shared::context::{NodeContext, Traffic};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The probes after the last change of an address. They wait until the neighbours know the holder, because a response
/// that goes to another node resets a healthy client; the second one makes up for a lost packet.
const PROBES_AFTER: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(15)];
/// How much later a probe is sent while another node is silent. That node may be a second holder in a split.
const SILENCE_DELAY: Duration = Duration::from_secs(30);
/// The time after which the connections to a lost address are closed. Quiet ones go on if it returns sooner.
pub(crate) const CLOSE_AFTER: Duration = Duration::from_secs(30);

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
}

/// The sweeps of one virtual router.
struct Timers {
    situation: Situation,
    /// The start of the situation.
    since: Time,
    probes_sent: usize,
    has_closed: bool,
    /// The first loss of the address since the last probe. Short terms as the holder do not postpone the closing, or the
    /// sessions of each term would add up while a link flaps.
    lost: Option<Time>,
}

impl Timers {
    fn new(situation: Situation, now: Time) -> Self {
        Self { situation, since: now, probes_sent: 0, has_closed: false, lost: None }
    }

    fn update(&mut self, situation: Situation, now: Time) {
        if situation != self.situation {
            let has_lost = self.situation.role == Role::Active && situation.role != Role::Active;
            let lost = self.lost.or(has_lost.then_some(now)).filter(|_| !situation.has_kept);
            *self = Self { lost, ..Self::new(situation, now) };
        }
    }

    fn take_probe(&mut self, delay: Duration, now: Time) -> bool {
        let is_due =
            PROBES_AFTER.get(self.probes_sent).is_some_and(|after| self.since + *after + delay <= now);
        if !is_due || self.situation.is_contested {
            return false;
        }
        self.probes_sent += 1;
        if self.situation.role == Role::Active {
            self.lost = None;
        }
        true
    }

    fn take_close(&mut self, now: Time) -> bool {
        if !self.situation.is_elsewhere {
            return false;
        }
        let is_settled = !self.has_closed && self.since + CLOSE_AFTER <= now;
        self.has_closed |= is_settled;
        let is_away = self.situation.role != Role::Active;
        self.lost.take_if(|lost| is_away && *lost + CLOSE_AFTER <= now).is_some() || is_settled
    }
}

/// Decides when the connections to each address are swept. Pure.
#[derive(Default)]
struct Schedule {
    routers: BTreeMap<String, Timers>,
    /// When each address was last configured.
    configured: BTreeMap<IpAddr, Time>,
}

impl Schedule {
    /// Returns the addresses for which a sweep is due.
    fn step(&mut self, views: &[VipView], has_silent_peer: bool, now: Time) -> Sweep {
        let (mut before, mut due) = (std::mem::take(&mut self.routers), Sweep::default());
        let delay = if has_silent_peer { SILENCE_DELAY } else { Duration::ZERO };
        for view in views {
            let situation = Situation::of(view);
            let mut timers = before.remove(&view.name).unwrap_or_else(|| Timers::new(situation, now));
            timers.update(situation, now);
            if timers.take_probe(delay, now) {
                due.probe.extend(&view.addresses);
            }
            if timers.take_close(now) {
                due.close.extend(&view.addresses);
            }
            self.routers.insert(view.name.clone(), timers);
            self.configured.extend(view.addresses.iter().map(|address| (*address, now)));
        }
        // An address that has left the configuration will not return.
        let removed = self.configured.extract_if(.., |_, last| *last + PROBES_AFTER[0] <= now);
        due.close.extend(removed.map(|(address, _)| address));
        due
    }
}

/// Runs until it is dropped.
pub(crate) async fn sweep(node: Arc<NodeContext>, sessions: Arc<Sessions>) {
    let mut schedule = Schedule::default();
    loop {
        if schedule.configured.is_empty() {
            node.wait_for_vips().await;
        }
        node.beat.sleep(POLL_INTERVAL).await;
        let now = node.now().round_down(POLL_INTERVAL);
        let mut due = schedule.step(&node.vip_views(), has_silent_peer(&node), now);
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

/// Resets the connections to the addresses that a stop is about to remove, in this process and in the old ones.
pub(crate) async fn reset_before_stop(
    node: &NodeContext,
    traffic: Option<&Arc<Traffic>>,
    old: &OldProcesses,
) {
    let views = node.vip_views();
    // An address stays if another program has put it here, or if this node is its owner (priority 255).
    let is_ours = |view: &VipView| view.mode == Mode::Hold && view.priority != u8::MAX;
    let leaving = views.iter().filter(|view| is_ours(view) || view.moved.left.is_some());
    let close: Vec<IpAddr> = leaving.flat_map(|view| &view.addresses).copied().collect();
    let in_old = old.sweep(Sweep { close: close.clone(), ..Sweep::default() });
    let here = Traffic::blocking(traffic, move |traffic| traffic.workers.close_addresses(&close));
    if let (Some(count @ 1..), ()) = tokio::join!(here, in_old) {
        tracing::warn!("{count} connections to virtual addresses had not ended and were reset");
    }
}

fn has_silent_peer(node: &NodeContext) -> bool {
    node.view().balancers().any(|peer| peer.report().is_none())
}

/// The addresses on all interfaces. A move or `spread` keeps a virtual address on the loopback.
pub(crate) async fn local_addresses() -> io::Result<Vec<IpAddr>> {
    let snapshot = Kernel::connect()?.interfaces().await?;
    if snapshot.truncated {
        return Err(io::Error::other("the host has too many interfaces"));
    }
    Ok(snapshot.addresses.iter().map(|own| own.address).collect())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::tests::fake::vip;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Step {
        Probe,
        Close,
    }

    fn steps(view_at: impl Fn(u64) -> VipView) -> Vec<(u64, Step)> {
        steps_with_silence(view_at, 0..0)
    }

    /// The steps in the first minute, with their seconds.
    fn steps_with_silence(view_at: impl Fn(u64) -> VipView, silence: Range<u64>) -> Vec<(u64, Step)> {
        let (mut schedule, mut steps) = (Schedule::default(), Vec::new());
        for second in 0..60 {
            let due = schedule.step(
                &[view_at(second)],
                silence.contains(&second),
                Time::ZERO + Duration::from_secs(second),
            );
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

    #[test]
    fn probes_wait_for_a_silent_node_but_not_for_ever() {
        let holder = |_| VipView { role: Role::Active, ..vip() };
        assert_eq!(steps_with_silence(holder, 2..10), [10, 15].map(|second| (second, Step::Probe)));
        assert_eq!(steps_with_silence(holder, 2..60), [33, 45].map(|second| (second, Step::Probe)));
    }

    /// The seconds at which a node closes connections if it holds the address during `terms`.
    fn closes(terms: impl Fn(u64) -> bool) -> Vec<u64> {
        let steps = steps(|second| {
            let role = if terms(second) { Role::Active } else { Role::Standby };
            VipView { role, peer_terms: PeerTerms { ended: 0, is_current: !terms(second) }, ..vip() }
        });
        steps.into_iter().filter(|(_, step)| *step == Step::Close).map(|(second, _)| second).collect()
    }

    #[test]
    fn only_a_term_that_is_long_enough_for_a_probe_postpones_the_closing() {
        assert_eq!(closes(|second| second % 8 < 2), [34]);
        assert_eq!(closes(|second| second < 2 || (10..20).contains(&second)), [50]);
    }
}
